"""Bug: the consumer is not idempotent, so a payment that is delivered again is credited again.

Exposed by: a lost response to COMMIT, or a kill before OffsetCommit.
Fix: insert the payment's id under a unique key, in the credit's transaction. A SELECT is not enough: a consumer that
pauses after it loses its partition, and its successor passes the same check.
"""

from _shared import FIXED, database, records, subscribe

consumer = subscribe("payments", {"enable.auto.commit": False})
for record in records(consumer):
    payment = record.value().decode()
    with database() as db:
        if not FIXED or db.execute("INSERT INTO seen VALUES (%s) ON CONFLICT DO NOTHING", [payment]).rowcount:
            db.execute("UPDATE wallet SET balance = balance + 10")
    consumer.commit(record, asynchronous=False)
