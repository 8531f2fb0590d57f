"""Bug: a stale cache. The writer deletes the key before it commits, so a reader puts the old value back for a day.

Exposed by: pausing the writer's COMMIT while the reader runs.
Fix: the reader fills the cache under a shared lock, which waits for the writer and makes the next one wait.
Hard because: only a key with a TTL is wrong. Seen in django-waffle 0.14.0.
"""

import os

from _shared import FIXED, database, serve
from redis import Redis

cache = Redis.from_url(os.environ["REDIS_URL"])


def enable(name):
    with database() as db:
        db.execute("UPDATE switches SET state = 'on' WHERE name = %s", [name])
        cache.delete(name)


def page(name):
    if cache.get(name) is None:
        with database() as db:
            lock = " FOR SHARE" if FIXED else ""
            (state,) = db.execute(f"SELECT state FROM switches WHERE name = %s{lock}", [name]).fetchone()
            cache.set(name, state, ex=86400)


serve(enable, page)
