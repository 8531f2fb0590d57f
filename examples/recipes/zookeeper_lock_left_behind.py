"""Bug: after a failed acquire, kazoo's Lock tries only once to delete its znode. If that stays, no backup runs again.

Exposed by: a refusal of that delete.
Fix: however the attempt ends, find the znode by its unique prefix, and repeat the delete until it is gone.
"""

from _shared import FIXED, serve, zookeeper


def remove(lock):
    client.sync(lock.path)  # After a reconnection, the server may be behind.
    for node in client.get_children(lock.path):
        if node.startswith(lock.prefix):
            client.delete(f"{lock.path}/{node}")


def back_up(day):
    """Make the day's backup, unless another host is making one."""
    lock = client.Lock("/lock")
    try:
        if lock.acquire(blocking=False):
            client.set("/backup", day.encode())
    finally:
        if FIXED:
            client.retry(remove, lock)
        else:
            lock.release()


client = zookeeper()
for path in "/lock", "/backup":
    client.ensure_path(path)
serve(back_up)
