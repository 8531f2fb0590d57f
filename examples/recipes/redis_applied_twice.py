"""Bug: the client repeats an INCR whose response was lost, so a purchase earns two points.

Exposed by: a lost response to INCRBY.
Fix: one script records the update's id and applies it. The id is kept for a day, which must outlast all retries.
"""

import os
from uuid import uuid4

from _shared import FIXED, serve
from redis import Redis

ADD_ONCE = "if redis.call('SET', KEYS[1], 1, 'NX', 'EX', 86400) then redis.call('INCR', KEYS[2]) end"

host, port = os.environ["REDIS_HOSTS"].split(",")[0].rsplit(":", 1)
redis = Redis(host, int(port))  # Since redis-py 6, it retries after a connection error.


def award():
    if FIXED:
        redis.eval(ADD_ONCE, 2, f"applied:{uuid4()}", "points")
    else:
        redis.incr("points")


serve(award)
