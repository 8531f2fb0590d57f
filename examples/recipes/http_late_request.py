"""Bug: a shop cancels a reservation that has timed out, and makes a new one. The first one arrives afterwards.

Exposed by: a call between two services that is executed after its caller has given up.
Fix: the stock service remembers a cancellation, and refuses a reservation that follows it.
"""

import os
from urllib.request import Request, urlopen
from uuid import uuid4

from _shared import FIXED, database, serve


def call(path):
    urlopen(Request(os.environ["STOCK"] + path, method="POST"), timeout=3).close()


def buy():
    order = uuid4()
    try:
        call(f"/reserve/{order}")
    except TimeoutError:
        call(f"/cancel/{order}")
        call(f"/reserve/{uuid4()}")


def reserve(order):
    with database() as db:
        if FIXED and not db.execute("INSERT INTO seen VALUES (%s) ON CONFLICT DO NOTHING", [order]).rowcount:
            return 409
        db.execute("INSERT INTO reservations VALUES (%s)", [order])
    return 200


def cancel(order):
    with database() as db:
        if FIXED:
            db.execute("INSERT INTO seen VALUES (%s) ON CONFLICT DO NOTHING", [order])
        db.execute("DELETE FROM reservations WHERE id = %s", [order])


serve(buy, reserve, cancel)
