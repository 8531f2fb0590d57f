"""Bug: each copy of a web app has a scheduler thread, and two copies both run a job that is due after ten minutes.

Exposed by: advancing the clock, and pausing one copy's INSERT while a second copy starts.
Fix: lock the job while it runs.
Hard because: the thread sleeps until the next job is due, and never polls. So the app does not seem to work in the
background, and recorded traffic gives no reason to advance the clock. Seen in APScheduler 3.11.
"""

import os
import threading
import time
from contextlib import suppress

import psycopg
from _shared import FIXED, database, serve

DELAY = float(os.environ.get("DELAY", 600))
wake = threading.Event()


def remind(customer):
    with database() as db:
        db.execute("INSERT INTO jobs (customer, due) VALUES (%s, %s)", [customer, time.time() + DELAY])
    wake.set()


def schedule():
    while True:
        sleep = 1
        with suppress(psycopg.Error), database() as db:
            due = db.execute("SELECT id, customer FROM jobs WHERE due <= %s" + " FOR UPDATE" * FIXED, [time.time()])
            for job, customer in due.fetchall():
                db.execute("INSERT INTO reminders (customer) VALUES (%s)", [customer])
                db.execute("DELETE FROM jobs WHERE id = %s", [job])
            [next_due] = db.execute("SELECT min(due) FROM jobs").fetchone()
            db.commit()
            sleep = next_due - time.time() if next_due else 3600
        wake.wait(sleep)
        wake.clear()


threading.Thread(target=schedule, daemon=True).start()
serve(remind)
