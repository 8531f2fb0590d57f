"""Bug: if Redis cannot be read, the shop assumes that a customer is new, and gives the discount again.

Exposed by: an error of the read.
Fix: the request fails.
"""

import os

from _shared import FIXED, database, serve
from redis import Redis, RedisError

redis = Redis.from_url(os.environ["REDIS_URL"])


def order(customer):
    try:
        is_known = redis.sismember("customers", customer)
    except RedisError:
        if FIXED:
            return 503
        is_known = False
    with database() as db:
        db.execute("INSERT INTO orders VALUES (%s, %s)", [customer, 100 if is_known else 50])
    return 200


serve(order)
