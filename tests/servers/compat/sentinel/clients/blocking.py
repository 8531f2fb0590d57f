"""Writes new keys through redis-py's blocking client, and logs the number and time of each acknowledged write.

python -m tests.servers.compat.sentinel.clients.blocking OUT PREFIX HOST:PORT,HOST:PORT
"""

import os
import sys
import time
from itertools import count

import redis
from redis.sentinel import Sentinel


def main(path: str, prefix: str, addresses: str) -> None:
    out = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    sentinels = [(host, int(port)) for host, _, port in (one.rpartition(":") for one in addresses.split(","))]
    client: redis.Redis = Sentinel(sentinels, socket_timeout=2.0).master_for("mymaster")
    for number in count():
        try:
            client.set(f"{prefix}{number}", "x")
        except redis.RedisError, OSError:
            time.sleep(0.004)
        else:
            os.write(out, f"{number} {time.time():.4f}\n".encode())
            time.sleep(0.001)


if __name__ == "__main__":
    main(*sys.argv[1:])
