"""A client that writes one new key after the other, and notes which writes were acknowledged. A process, so that it can live in a network namespace.

    python -m tests.faults.chaos.sentinel.writer OUT PREFIX WAIT sentinel 10.0.0.4:26379,10.0.0.5:26379
    python -m tests.faults.chaos.sentinel.writer OUT PREFIX WAIT direct 10.0.0.1:6379

``OUT`` gets a line for each acknowledged write: its number and time.monotonic(). With ``WAIT`` over 0 a write counts once WAIT says that so many replicas have it. What
ended with an error counts as unknown, and the next key follows. Through sentinels the client is redis-py's own ``Sentinel``. Ends with SIGTERM.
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

WAIT_MS = 500
PAUSE = 0.004
"""After an error."""
SETTINGS: dict[str, Any] = {"socket_timeout": 2.0, "socket_connect_timeout": 0.5, "protocol": 2}


def connect(how: str, where: str) -> "redis.Redis":
    addresses = [(host, int(port)) for host, _, port in (one.rpartition(":") for one in where.split(","))]
    settings = {**SETTINGS, "retry": Retry(NoBackoff(), 0)}
    if how == "direct":
        return redis.Redis(host=addresses[0][0], port=addresses[0][1], **settings)
    sentinels = Sentinel(addresses, sentinel_kwargs=settings, **settings)
    master: redis.Redis = sentinels.master_for(MASTER_NAME)
    return master


def write(client: "redis.Redis", key: str, replicas: int) -> bool:
    if not replicas:
        return bool(client.set(key, "x"))
    with client.pipeline(transaction=False) as both:
        both.set(key, "x")
        both.wait(replicas, WAIT_MS)
        stored, copies = both.execute()
    return bool(stored) and copies >= replicas


def main(out: str, prefix: str, wait: str, how: str, where: str) -> None:
    going = True

    def stop(*_: object) -> None:
        nonlocal going
        going = False

    signal.signal(signal.SIGTERM, stop)
    client = connect(how, where)
    acknowledged = os.open(out, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    for number in count():
        if not going:
            break
        try:
            if write(client, f"{prefix}{number}", int(wait)):
                os.write(acknowledged, f"{number} {time.monotonic():.4f}\n".encode())
        except (redis.RedisError, OSError):
            time.sleep(PAUSE)


if __name__ == "__main__":
    main(*sys.argv[1:])
