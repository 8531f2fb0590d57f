"""Bug: a worker looks for a new order on a read replica, and drops its job if the order is not there.

Exposed by: a replica that lags behind the commit of the order.
Fix: ask the primary if the replica lacks the row.
"""

import os
import sys
import time
from contextlib import suppress

import psycopg
from _shared import FIXED, database, serve

FIND = "SELECT name, total FROM orders WHERE name = %s"


def order(name):
    with database() as db:
        db.execute("INSERT INTO orders VALUES (%s, 30)", [name])
        db.execute("INSERT INTO jobs VALUES (%s)", [name])


def write_invoice(db, job):
    with psycopg.connect(os.environ["REPLICA_URL"]) as replica:
        found = replica.execute(FIND, job).fetchone()
    if FIXED and not found:
        found = db.execute(FIND, job).fetchone()
    if found:
        db.execute("INSERT INTO invoices VALUES (%s, %s)", found)


while sys.argv[1] == "worker":
    with suppress(psycopg.Error), database() as db:
        for job in db.execute("DELETE FROM jobs RETURNING name").fetchall():
            write_invoice(db, job)
    time.sleep(0.1)
serve(order)
