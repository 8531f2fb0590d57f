"""Bug: the order and the stock are committed one after the other, so a failure leaves only one of them.

Exposed by: any failure between the two commits.
Fix: the first example of docs/fix/transactions.md. The search has no MariaDB, so both are in PostgreSQL.
"""

import os

from _shared import FIXED, database, serve

from quorate.transactions import Postgres
from quorate.transactions.sync import Coordinator

orders = Postgres("orders", os.environ["DATABASE_URL"])
stock = Postgres("stock", os.environ["DATABASE_URL"])


def sell(amount):
    with coordinator.transaction(timeout=5) as tx:
        tx.enlist(orders).execute("insert into orders values ('apples', %s)", (amount,))
        with tx.enlist(stock).cursor() as cursor:
            cursor.execute("update stock set amount = amount - %s where item = 'apples'", (amount,))


def order():
    if FIXED:
        sell(3)
    else:
        with database() as first, database() as second:
            first.execute("insert into orders values ('apples', 3)")
            second.execute("update stock set amount = amount - 3 where item = 'apples'")


with Coordinator(orders, [stock], space="shop") as coordinator:
    serve(order)
