"""Runs py-eureka-client in its own process, because its threads keep running and register again after a stop.

``python_client.py URL register NAME`` registers an instance and deregisters it when the input ends. Each input line
sets a status, and an empty line deletes the override.

``python_client.py URL watch NAME`` prints a line for each change of that application's instances.
"""

import asyncio
import logging
import os
import sys

from py_eureka_client.eureka_client import EurekaClient

PAUSE = 0.05


async def keep_awake() -> None:
    """Wake the loop regularly. The client's heartbeat thread releases a shared asyncio.Lock without waking it."""
    while True:  # noqa: ASYNC110
        await asyncio.sleep(PAUSE)


async def register(client: EurekaClient) -> None:
    awake = asyncio.create_task(keep_awake())
    await client.start()
    print("registered", flush=True)  # noqa: T201
    while line := await asyncio.to_thread(sys.stdin.readline):
        if status := line.strip():
            await client.status_update(status)
        else:
            await client.delete_status_override()
    await client.stop()
    awake.cancel()


async def watch(client: EurekaClient, name: str) -> None:
    await client.start()
    before = None
    while True:
        found = client.applications.get_application(name).instances
        shown = " ".join(f"{one.hostName}:{one.port.port}/{one.vipAddress}/{one.status}" for one in found)
        if shown != before:
            before = shown
            print(shown, flush=True)  # noqa: T201
        await asyncio.sleep(PAUSE)


async def main(url: str, mode: str, name: str) -> None:
    client = EurekaClient(
        eureka_server=url,
        app_name=name if mode == "register" else "looking",
        should_register=mode == "register",
        instance_host="127.0.0.1",
        instance_port=8080,
        renewal_interval_in_secs=1,
        duration_in_secs=4,
        metadata={"zone": "a"},
    )
    await (register(client) if mode == "register" else watch(client, name))


if __name__ == "__main__":
    # The client logs to stdout.
    logging.disable()
    asyncio.run(main(*sys.argv[1:]))
    os._exit(0)
