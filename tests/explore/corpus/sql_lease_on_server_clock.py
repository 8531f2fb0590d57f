"""Bug: a job is lost if its worker dies, because the claim never ends.

Exposed by: killing the worker after its claim.
Fix: a claim is a lease of ten minutes, measured by the database's clock.
Hard because: the twin recovers only if the later clock also moves SQL's now(). Seen in Chancy 0.24.
"""

import sys
import time

from _shared import FIXED, database, post, serve


def order(item):
    with database() as db:
        db.execute("INSERT INTO jobs (item) VALUES (%s)", [item])


def work():
    is_free = "claimed IS NULL" + (" OR claimed < now() - interval '10 minutes'" if FIXED else "")
    while True:
        with database() as db:
            jobs = db.execute(f"UPDATE jobs SET claimed = now() WHERE {is_free} RETURNING id, item").fetchall()
        for job, item in jobs:
            post(f"/ship/{item}", job)
            with database() as db:
                db.execute("DELETE FROM jobs WHERE id = %s", [job])
        time.sleep(0.2)


work() if sys.argv[1] == "work" else serve(order)
