"""Bug: a lost update in data that lives only in Redis, and expires after a month. One of two items leaves the cart.

Exposed by: pausing the SET of one action while the other action runs.
Fix: keep the items in a set, and add to it on the server.
Hard because: the key has a TTL, so it looks like a cache. Web sessions have the same race.
"""

import os

from _shared import FIXED, serve
from redis import Redis

redis = Redis.from_url(os.environ["REDIS_URL"])
MONTH = 30 * 86400


def add(item):
    if FIXED:
        redis.pipeline().sadd("cart", item).expire("cart", MONTH).execute()
    else:
        items = {item, *(redis.get("cart") or b"").decode().split()}
        redis.set("cart", " ".join(sorted(items)), ex=MONTH)


serve(add)
