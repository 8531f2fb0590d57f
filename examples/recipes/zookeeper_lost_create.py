"""Bug: a retried create of a sequential znode adds the job again. The search for its id misses a job that has run.

Exposed by: a lost response to the create.
Fix: create a marker in the same transaction. It outlives the job; delete it once no caller can retry any more.
"""

import sys
from contextlib import suppress
from threading import Event
from uuid import uuid4

from _shared import FIXED, commit, serve, zookeeper
from kazoo.exceptions import NodeExistsError, NoNodeError


def enqueue(job):
    if FIXED:
        transaction = client.transaction()
        transaction.create(f"/submitted/{job}")
        transaction.create("/queue/job-", sequence=True)
        with suppress(NodeExistsError):
            commit(transaction)
    elif not any(name.startswith(job) for name in client.get_children("/queue")):
        client.create(f"/queue/{job}-", sequence=True)


def submit():
    client.retry(enqueue, str(uuid4()))


def work():
    """Run the waiting jobs, and wait for more. A lost connection also triggers the watch."""
    changed = Event()
    for job in client.get_children("/queue", watch=lambda _: changed.set()):
        transaction = client.transaction()
        transaction.delete(f"/queue/{job}")
        transaction.create("/done/job-", b"printed", sequence=True)
        with suppress(NoNodeError):  # Another worker has run it.
            commit(transaction)
    changed.wait()


client = zookeeper()
for folder in "/queue", "/submitted", "/done":
    client.ensure_path(folder)
if sys.argv[1] == "work":
    while True:
        client.retry(work)
else:
    serve(submit)
