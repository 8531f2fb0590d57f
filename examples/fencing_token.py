"""Protects an account with the fencing token of a ZooKeeper lock. See docs/fix/locks.md."""

import sqlite3

from kazoo.client import KazooClient

bank = sqlite3.connect(":memory:")  # in place of your database
bank.execute("create table account (name text, amount int, fence bigint)")
bank.execute("insert into account values ('ann', 100, 0)")


def withdraw(amount, token):
    """Return True on success, or False if a later holder of the lock has written."""
    change = "update account set amount = amount - ?, fence = ? where name = 'ann' and fence <= ?"
    return bank.execute(change, (amount, token, token)).rowcount == 1


def token_of(lock):
    return zk.exists(f"{lock.path}/{lock.node}").czxid


zk = KazooClient("127.0.0.1:31101,127.0.0.1:31102,127.0.0.1:31103")
zk.start()
lock = zk.Lock("/locks/ann")
with lock:
    first = token_of(lock)
with lock:
    print(withdraw(10, token_of(lock)))
print(withdraw(90, first))  # the first holder wakes up
zk.stop()
