"""Bug: two workers both send one payout. The call has no idempotency key, so the receiver pays twice.

Exposed by: pausing the call of one worker while a second worker runs. No request is refused or lost.
Fix: lock the row while it is sent, and give the call a key.
Hard because: the second call looks like a permitted copy, although it has no key and nothing has failed.
"""

import os
import sys
import time
from urllib.request import urlopen

from _shared import FIXED, database, post, serve


def approve(customer):
    with database() as db:
        db.execute("INSERT INTO payouts (customer) VALUES (%s)", [customer])


def work():
    while True:
        with database() as db:
            lock = " FOR UPDATE SKIP LOCKED" if FIXED else ""
            for payout, customer in db.execute(f"SELECT id, customer FROM payouts WHERE NOT sent{lock}").fetchall():
                if FIXED:
                    post(f"/pay/{customer}", payout)
                else:
                    urlopen(f"{os.environ['HTTP_URL']}/pay/{customer}", b"amount=100").close()
                db.execute("UPDATE payouts SET sent = true WHERE id = %s", [payout])
        time.sleep(0.2)


work() if sys.argv[1] == "work" else serve(approve)
