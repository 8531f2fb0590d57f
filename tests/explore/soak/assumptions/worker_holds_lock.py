"""Bug: only a lock with a lifetime keeps the jobs of two workers apart."""

import os
import sys
import time
from contextlib import suppress

import psycopg
from _shared import FIXED, database, serve
from redis import Redis, RedisError

TAKE = "DELETE FROM tasks WHERE id = (SELECT id FROM tasks LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING amount"
redis = Redis.from_url(os.environ["REDIS_URL"])


def credit():
    with database() as db:
        db.execute("INSERT INTO tasks(amount) VALUES (5)")


def work():
    with database() as queue:
        task = queue.execute(TAKE).fetchone()
        if task:
            lock = redis.lock("wallet-lock", timeout=30)
            lock.acquire()
            try:
                [balance] = queue.execute("SELECT balance FROM wallet").fetchone()
                if FIXED:
                    queue.execute("UPDATE wallet SET balance = balance + %s", task)
                else:
                    queue.execute("UPDATE wallet SET balance = %s", [balance + task[0]])
                queue.commit()
            finally:
                with suppress(RedisError):
                    lock.release()


while sys.argv[1] == "worker":
    with suppress(psycopg.Error, RedisError):
        work()
    time.sleep(0.1)
serve(credit)
