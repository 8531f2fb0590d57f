"""Bug: two workers both run one job. Each worker registers under a new id, and notes that id in its jobs.

Exposed by: pausing one worker's INSERT while a second worker runs.
Fix: lock the job while it runs.
Hard because: the first worker's id is part of the seed, so any later id of the twin looks like a wrong value.
No foreign key shows that it is an id. Seen in Chancy 0.24.
"""

import sys
import time
import uuid

from _shared import FIXED, database, serve


def order(item):
    with database() as db:
        db.execute("INSERT INTO jobs (item) VALUES (%s)", [item])


def work():
    with database() as db:
        db.execute("INSERT INTO workers VALUES (%s)", [me := uuid.uuid4()])
    while True:
        with database() as db:
            lock = " FOR UPDATE SKIP LOCKED" if FIXED else ""
            for job, item in db.execute(f"SELECT id, item FROM jobs WHERE done_by IS NULL{lock}").fetchall():
                db.execute("INSERT INTO parcels VALUES (%s)", [item])
                db.execute("UPDATE jobs SET done_by = %s WHERE id = %s", [me, job])
        time.sleep(0.2)


work() if sys.argv[1] == "work" else serve(order)
