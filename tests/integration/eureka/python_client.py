"""py-eureka-client in a process of its own: its threads go on, and register again, when it is stopped.

eurekaclient.py URL register NAME    an instance, until the input ends; then it says goodbye. Lines are statuses to set, or "" to end an override
eurekaclient.py URL look NAME        a line for each change that it sees of that application's instances
"""

import asyncio
import os
import sys

from py_eureka_client.eureka_client import EurekaClient

PAUSE = 0.05


async def keep_awake() -> None:
    """The client shares an asyncio.Lock with its heartbeat thread, whose release of it does not wake this loop."""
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


async def look(client: EurekaClient, name: str) -> None:
    await client.start()
    before = None
    while True:
        found = client.applications.get_application(name).instances
        shown = " ".join(f"{one.hostName}:{one.port.port}/{one.vipAddress}/{one.status}" for one in found)
        if shown != before:
            before = shown
            print(shown, flush=True)  # noqa: T201
        await asyncio.sleep(PAUSE)


async def main(url: str, what: str, name: str) -> None:
    client = EurekaClient(
        eureka_server=url,
        app_name=name if what == "register" else "looking",
        should_register=what == "register",
        instance_host="127.0.0.1",
        instance_port=8080,
        renewal_interval_in_secs=1,
        duration_in_secs=4,
        metadata={"zone": "a"},
    )
    await (register(client) if what == "register" else look(client, name))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
    os._exit(0)
