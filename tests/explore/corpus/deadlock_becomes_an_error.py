"""Bug: two transfers lock their accounts in opposite orders. One deadlocks, and its caller gets status 500.

Exposed by: pausing the second UPDATE of one transfer while the other runs. The data is that of a serial run.
Fix: lock the accounts in one order.
"""

from _web import FIXED, database, serve


def transfer(source, target):
    changes = [(source, -10), (target, 10)]
    with database() as db:
        for account, amount in sorted(changes) if FIXED else changes:
            db.execute("UPDATE accounts SET balance = balance + %s WHERE name = %s", [amount, account])
    return 200, {}


serve(transfer)
