"""Bug: a commit that timed out is taken for a failure, so a transfer that was committed is made again.

Exposed by: a lost response to EndTxn, because the client's backoff outlasts the commit's timeout.
Fix: repeat the commit until its outcome is known, and the transaction only if it must be aborted. That waits as long
as Kafka is down, and a process that dies meanwhile never learns the outcome.
"""

import sys
from threading import Lock
from uuid import uuid4

from _shared import FIXED, new_producer, serve
from confluent_kafka import KafkaException

PORT = sys.argv[1]
# Each copy of the app has its own transactional id, because producers with the same id fence each other.
SETTINGS = {"transactional.id": f"transfers-{PORT}", "retry.backoff.ms": 1500, "retry.backoff.max.ms": 1500}
one_at_a_time = Lock()


def connect():
    producer = new_producer(SETTINGS)
    producer.list_topics("ledger")
    producer.init_transactions()  # This also aborts an unfinished attempt.
    return producer


def is_committed(producer):
    while True:
        try:
            producer.commit_transaction(1)
            return True
        except KafkaException as error:
            if not FIXED or error.args[0].txn_requires_abort():
                return False
            if not error.args[0].retriable():
                raise


def transfer():
    with one_at_a_time:
        for _ in range(3):
            producer = connect()
            producer.begin_transaction()
            producer.produce("ledger", "alice pays bob", key=str(uuid4()))
            producer.flush()
            if is_committed(producer):
                return 200
    return 503


connect()
serve(transfer)
