"""Runs the requests of test_confirmed_writes.py with redis-py: its recipe, or one of Quorate's two helpers.

python -m tests.servers.compat.sentinel.clients.confirm recipe|sync|aio HOST:PORT
"""

import asyncio
import os
import runpy
import sys
import threading
from functools import cache
from typing import Any

import redis
import redis.asyncio
from tests.support.processes import ROOT

from quorate.clients.sentinel import aio, sync

VARIANT, ADDRESS = sys.argv[1:]
SENTINELS = [(ADDRESS.split(":")[0], int(ADDRESS.split(":")[1]))]
RECIPE = runpy.run_path(str(ROOT / "examples/confirmed_writes/confirmed_writer.py"))["ConfirmedWriter"]
LOOP = asyncio.new_event_loop()


@cache
def master(name: str, timeout: float) -> Any:
    sentinel: Any = redis.asyncio.Sentinel if VARIANT == "aio" else redis.Sentinel
    return sentinel(SENTINELS, socket_timeout=timeout + 2).master_for("mymaster")


@cache
def writer(name: str, timeout: float) -> Any:
    return RECIPE(SENTINELS, "mymaster", timeout)


def run(name: str, timeout: float, form: str, key: str) -> Any:
    if form == "write":
        return master(name, timeout).sadd(key, "x")
    if form == "wait":
        return master(name, timeout).wait(1, round(timeout * 1000))
    if VARIANT == "recipe":
        if form == "transaction":
            return writer(name, timeout).execute(["MULTI"], ["SADD", key, "x"], ["EXEC"])
        return writer(name, timeout).execute(["SADD", key, "x"])
    pipeline = master(name, timeout).pipeline(transaction=form == "transaction").sadd(key, "x")
    if VARIANT == "aio":
        return asyncio.run_coroutine_threadsafe(aio.execute_confirmed(pipeline, timeout=timeout), LOOP).result()
    return sync.execute_confirmed(pipeline, timeout=timeout)


def respond(number: str, name: str, timeout_ms: str, form: str, key: str) -> None:
    try:
        result = f"ok {run(name, int(timeout_ms) / 1000, form, key)}"
    except redis.RedisError as error:
        result = f"error {type(error).__name__}: {error}"
    os.write(1, f"{number} {result}\n".encode())


if __name__ == "__main__":
    threading.Thread(target=LOOP.run_forever, daemon=True).start()
    for line in sys.stdin:
        threading.Thread(target=respond, args=line.split(), daemon=True).start()
