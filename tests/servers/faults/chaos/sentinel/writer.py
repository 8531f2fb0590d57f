"""A client that writes new keys and records the acknowledged ones.

It is a separate process, so that it can run in a network namespace::

    python -m tests.servers.faults.chaos.sentinel.writer OUT PREFIX WAIT sentinel 10.0.0.4:26379,10.0.0.5:26379
    python -m tests.servers.faults.chaos.sentinel.writer OUT PREFIX WAIT direct 10.0.0.1:6379

``OUT`` gets one line per acknowledged write, with its number and ``time.monotonic()``. If ``WAIT`` is positive, a write
counts once that many replicas confirm it. After an error the outcome is unknown, and the next key follows. The
``sentinel`` mode uses redis-py's ``Sentinel``. SIGTERM stops the process.
"""

import os
import signal
import sys
import time
from itertools import count
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel
from tests.support.redis import MASTER_NAME

from quorate.clients.sentinel import execute_confirmed

WAIT_S = 0.5
PAUSE = 0.004
"""The seconds to sleep after an error."""
SETTINGS: dict[str, Any] = {"socket_timeout": 2.0, "socket_connect_timeout": 0.5, "protocol": 2}


def connect(how: str, where: str) -> redis.Redis:
    addresses = [(host, int(port)) for host, _, port in (one.rpartition(":") for one in where.split(","))]
    settings = {**SETTINGS, "retry": Retry(NoBackoff(), 0)}
    if how == "direct":
        return redis.Redis(host=addresses[0][0], port=addresses[0][1], **settings)
    sentinels = Sentinel(addresses, sentinel_kwargs=settings, **settings)
    master: redis.Redis = sentinels.master_for(MASTER_NAME)
    return master


def write(client: redis.Redis, key: str, replicas: int) -> bool:
    if not replicas:
        return bool(client.set(key, "x"))
    pipeline = client.pipeline(transaction=False)
    pipeline.set(key, "x")
    return bool(execute_confirmed(pipeline, replicas=replicas, timeout=WAIT_S)[0])


def main(out: str, prefix: str, wait: str, how: str, where: str) -> None:
    wait_for_write = True

    def stop(*_: object) -> None:
        nonlocal wait_for_write
        wait_for_write = False

    signal.signal(signal.SIGTERM, stop)
    client = connect(how, where)
    acknowledged = os.open(out, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    for number in count():
        if not wait_for_write:
            break
        try:
            if write(client, f"{prefix}{number}", int(wait)):
                os.write(acknowledged, f"{number} {time.monotonic():.4f}\n".encode())
        except redis.RedisError, OSError:
            time.sleep(PAUSE)


if __name__ == "__main__":
    main(*sys.argv[1:])
