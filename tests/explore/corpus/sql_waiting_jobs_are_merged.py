"""Bug: two workers both run one export. By design, a request is merged into an export that has not finished yet.

Exposed by: pausing one worker's INSERT while a second worker runs.
Fix: lock the job while it runs.
Hard because: the twin merges two requests, which no serial run does, because serial runs wait for the worker.
Seen in Chancy 0.25.0.
"""

import sys
import time

from _shared import FIXED, database, serve


def export(name):
    with database() as db:
        db.execute("INSERT INTO jobs (name) VALUES (%s) ON CONFLICT DO NOTHING", [name])


def work():
    while True:
        with database() as db:
            lock = " FOR UPDATE SKIP LOCKED" if FIXED else ""
            for (name,) in db.execute(f"SELECT name FROM jobs{lock}").fetchall():
                db.execute("INSERT INTO exports VALUES (%s)", [name])
                db.execute("DELETE FROM jobs WHERE name = %s", [name])
        time.sleep(0.2)


work() if sys.argv[1] == "work" else serve(export)
