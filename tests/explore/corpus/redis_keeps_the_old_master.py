"""Bug: the sentinels are asked only once, so every write after a failover goes to a replica.

Exposed by: a Redis failover. No write is lost, because WAIT confirms each.
Fix: a client that asks the sentinels whenever it reconnects.
"""

import os

from _shared import FIXED, serve
from redis import Redis, Sentinel

sentinel = Sentinel([("localhost", 26379)])
name = os.environ["REDIS_SENTINEL_MASTER"]
redis = sentinel.master_for(name) if FIXED else Redis(*sentinel.discover_master(name))


def join(member):
    _, copies = redis.pipeline(transaction=False).sadd("members", member).wait(2, 500).execute()
    return 200 if copies == 2 else 503


serve(join)
