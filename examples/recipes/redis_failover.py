"""Bug: invoice numbers come from a Redis counter, which a failover can set back.

Exposed by: a failover to a replica that lacks the last acknowledged INCR.
Fix: the database refuses a number that it already has, and the application takes the next one.
"""

import os

from _shared import FIXED, database, serve
from redis.sentinel import Sentinel

sentinels = [address.split(":") for address in os.environ["REDIS_SENTINEL_HOSTS"].split(",")]
redis = Sentinel(sentinels).master_for(os.environ["REDIS_SENTINEL_MASTER"])


def invoice(customer):
    with database() as db:
        while True:
            number = redis.incr("invoice_number")
            if not FIXED or db.execute("INSERT INTO numbers VALUES (%s) ON CONFLICT DO NOTHING", [number]).rowcount:
                break
        db.execute("INSERT INTO invoices VALUES (%s, %s)", [number, customer])


serve(invoice)
