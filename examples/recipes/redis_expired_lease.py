"""Bug: a Redis lock with a lifetime of ten seconds is all that protects the stock.

Exposed by: a holder that pauses for longer than that, between its read and its write.
Fix: the write checks what was read.
"""

import os
from contextlib import suppress

from _shared import FIXED, database, serve
from redis import Redis
from redis.exceptions import LockNotOwnedError

redis = Redis.from_url(os.environ["REDIS_URL"])


def take_one(db):
    [amount] = db.execute("SELECT amount FROM stock").fetchone()
    check = " WHERE amount = %(read)s" if FIXED else ""
    update = db.execute(f"UPDATE stock SET amount = %(read)s - 1{check}", {"read": amount})
    return 200 if update.rowcount else 409


def sell():
    lock = redis.lock("lock:stock", timeout=10)
    if not lock.acquire(blocking=False):
        return 409
    try:
        with database() as db:
            return take_one(db)
    finally:
        with suppress(LockNotOwnedError):
            lock.release()


serve(sell)
