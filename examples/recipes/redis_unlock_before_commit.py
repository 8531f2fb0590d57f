"""Bug: a lock is released inside the transaction, so its next holder reads the stock before the commit.

Exposed by: pausing the COMMIT of one caller while the other runs.
Fix: take the lock outside the transaction. It can still expire while it is held, which only the write itself can check.
"""

import os
from contextlib import contextmanager

from _shared import FIXED, database, serve
from redis import Redis

redis = Redis.from_url(os.environ["REDIS_URL"])


@contextmanager
def try_lock(name):
    lock = redis.lock(name, timeout=60)
    is_locked = lock.acquire(blocking=False)
    try:
        yield is_locked
    finally:
        if is_locked:
            lock.release()


def take_one(db):
    [amount] = db.execute("SELECT amount FROM stock").fetchone()
    db.execute("UPDATE stock SET amount = %s", [amount - 1])


def sell():
    if FIXED:
        with try_lock("stock") as is_locked, database() as db:
            return take_one(db) if is_locked else 409
    with database() as db, try_lock("stock") as is_locked:
        return take_one(db) if is_locked else 409


serve(sell)
