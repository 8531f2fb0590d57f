"""Bug: a retried create finds its own lock and takes it for another host's. The lock stays, so no backup runs again.

Exposed by: a lost response to the lock's create.
Fix: use kazoo's Lock, which recognises its own znode by a unique prefix, and clean up as in zookeeper_lock_left_behind.
"""

from contextlib import suppress

from _shared import FIXED, serve, zookeeper
from kazoo.exceptions import NodeExistsError, NoNodeError


class SimpleLock:
    """A lock that is one ephemeral znode."""

    def __init__(self, path):
        self.node = f"{path}/holder"

    def acquire(self, blocking):
        try:
            client.retry(client.create, self.node, ephemeral=True)
        except NodeExistsError:
            return False
        return True

    def release(self):
        with suppress(NoNodeError):
            client.retry(client.delete, self.node)


def remove(lock):
    client.sync(lock.path)  # After a reconnection, the server may be behind.
    for node in client.get_children(lock.path):
        if node.startswith(lock.prefix):
            client.delete(f"{lock.path}/{node}")


def back_up(day):
    """Make the day's backup, unless another host is making one."""
    lock = client.Lock("/lock") if FIXED else SimpleLock("/lock")
    acquired = False
    try:
        acquired = lock.acquire(blocking=False)
        if acquired:
            client.set("/backup", day.encode())
    finally:
        if FIXED:
            client.retry(remove, lock)
        elif acquired:
            lock.release()


client = zookeeper()
for path in "/lock", "/backup":
    client.ensure_path(path)
serve(back_up)
