"""Bug: two schedulers both run a job that becomes due ten minutes after the action.

Exposed by: advancing the clock, and pausing one scheduler's INSERT while a second scheduler runs.
Fix: lock the job while it runs.
Hard because: only a later clock starts the scheduler's work. Seen in django-q 1.0.2.
"""

import sys
import time

from _shared import FIXED, database, serve


def remind(customer):
    with database() as db:
        db.execute("INSERT INTO jobs (customer, due) VALUES (%s, %s)", [customer, time.time() + 600])


def schedule():
    while True:
        with database() as db:
            query = "SELECT id, customer FROM jobs WHERE due < %s" + " FOR UPDATE SKIP LOCKED" * FIXED
            for job, customer in db.execute(query, [time.time()]).fetchall():
                db.execute("INSERT INTO reminders (customer) VALUES (%s)", [customer])
                db.execute("DELETE FROM jobs WHERE id = %s", [job])
        time.sleep(0.2)


schedule() if sys.argv[1] == "schedule" else serve(remind)
