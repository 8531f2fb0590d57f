"""Bug: a holder retries its write after it has lost its lock, and overwrites the next holder's change.

Exposed by: a session expiry before the write, after which the lock passes to another caller.
Fix: check the lock's znode in the same transaction as the write.
"""

from _shared import FIXED, commit, serve, zookeeper


def write(client, lock, total):
    transaction = client.transaction()
    if FIXED:
        transaction.check(f"/lock/{lock.node}", -1)
    transaction.set_data("/total", total)
    commit(transaction)


def count():
    client = zookeeper()  # Each caller stands for another host.
    try:
        with (lock := client.Lock("/lock")):
            total = b"%d" % (int(client.get("/total")[0] or 0) + 1)
            client.retry(write, client, lock, total)
    finally:
        client.stop()


installer = zookeeper()
for path in "/lock", "/total":
    installer.ensure_path(path)
installer.stop()
serve(count)
