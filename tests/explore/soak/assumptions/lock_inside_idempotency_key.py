"""Bug: only a lock of ten seconds protects the stock. The request has taken another key before it."""

import os
from contextlib import suppress

from _shared import FIXED, database, serve
from redis import Redis, RedisError

redis = Redis.from_url(os.environ["REDIS_URL"])


def sell(request):
    if not redis.set(f"request:{request}", "running", nx=True, ex=86400):
        return 409
    lock = redis.lock("lock:stock", timeout=10)
    if not lock.acquire(blocking=False):
        redis.delete(f"request:{request}")
        return 409
    try:
        with database() as db:
            [amount] = db.execute("SELECT amount FROM stock").fetchone()
            db.execute(f"UPDATE stock SET amount = {'amount' if FIXED else amount} - 1")
    finally:
        with suppress(RedisError):
            lock.release()
    redis.set(f"request:{request}", "done", ex=86400)
    return 200


serve(sell)
