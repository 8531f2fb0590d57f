"""Bug: an idempotency key is kept in Redis, apart from the payment. A retry pays again once the key's claim is gone.

Exposed by: a lost response to COMMIT, which frees the claim. After a crash or in a slow request, the claim expires.
Fix: insert the key in the payment's transaction. A retry that overlaps waits for that row, and nothing has to expire.
"""

import os

from _shared import FIXED, database, serve
from redis import Redis

redis = Redis.from_url(os.environ["REDIS_URL"])


def charge(db, amount):
    db.execute("INSERT INTO payments VALUES (%s)", [amount])
    return 201


def pay_with_claim(key, amount):
    if stored := redis.set(key, 409, nx=True, get=True, ex=60):
        return int(stored)
    try:
        with database() as db:
            status = charge(db, amount)
    except Exception:
        redis.delete(key)
        raise
    redis.set(key, status, ex=86400)
    return status


def pay_once(key, amount):
    with database() as db:
        if db.execute("INSERT INTO requests VALUES (%s, %s) ON CONFLICT DO NOTHING", [key, amount]).rowcount:
            db.execute("UPDATE requests SET status = %s WHERE id = %s", [charge(db, amount), key])
        first_amount, status = db.execute("SELECT amount, status FROM requests WHERE id = %s", [key]).fetchone()
    return status if amount == first_amount else 422


def pay(key, amount):
    return (pay_once if FIXED else pay_with_claim)(key, int(amount))


serve(pay)
