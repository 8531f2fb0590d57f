"""Bug: a holder checks the balance, loses its lock, and withdraws what the next holder has already taken.

Exposed by: a session expiry before the UPDATE, after which the lock passes to another caller.
Fix: the fencing token of docs/fix/locks.md, with PostgreSQL in place of SQLite.
"""

from _shared import FIXED, database, serve, zookeeper


def withdraw(amount, token):
    change = "update account set amount = amount - %s, fence = %s where name = 'ann' and fence <= %s"
    with database() as bank:
        return bank.execute(change, (amount, token, token)).rowcount == 1


def token_of(lock):
    return zk.exists(f"{lock.path}/{lock.node}").czxid


def pay():
    with (lock := zk.Lock("/lock")):
        token = token_of(lock) if FIXED else 0
        withdraw(0, token)  # Otherwise an earlier holder could still write after the read below.
        with database() as bank:
            (balance,) = bank.execute("select amount from account").fetchone()
        return 200 if balance >= 90 and withdraw(90, token) else 409


zk = zookeeper()
zk.ensure_path("/lock")
serve(pay)
