"""Bug: two schedulers both find that an order has expired, and both return its item to the stock.

Exposed by: pausing an UPDATE of one scheduler while a second one runs.
Fix: lock the rows in the query that finds them. SKIP LOCKED lets the other scheduler go on to other rows.
"""

import time

from _shared import FIXED, database

while True:
    with database() as db:
        lock = " FOR UPDATE SKIP LOCKED" if FIXED else ""
        for [order] in db.execute(f"SELECT id FROM orders WHERE state = 'unpaid' AND due < now(){lock}").fetchall():
            db.execute("UPDATE orders SET state = 'expired' WHERE id = %s", [order])
            db.execute("UPDATE stock SET amount = amount + 1")
    time.sleep(0.1)
