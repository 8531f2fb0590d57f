"""Writes new keys through redis-py's asyncio client, and logs the number and time of each acknowledged write.

python -m tests.servers.compat.sentinel.clients.asynchronous OUT PREFIX HOST:PORT,HOST:PORT
"""

import asyncio
import os
import sys
import time
from itertools import count

import redis.asyncio
from redis.asyncio.sentinel import Sentinel


async def main(path: str, prefix: str, addresses: str) -> None:
    out = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    sentinels = [(host, int(port)) for host, _, port in (one.rpartition(":") for one in addresses.split(","))]
    client: redis.asyncio.Redis = Sentinel(sentinels, socket_timeout=2.0).master_for("mymaster")
    for number in count():
        try:
            await client.set(f"{prefix}{number}", "x")
        except redis.RedisError, OSError:
            await asyncio.sleep(0.004)
        else:
            os.write(out, f"{number} {time.time():.4f}\n".encode())
            await asyncio.sleep(0.001)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
