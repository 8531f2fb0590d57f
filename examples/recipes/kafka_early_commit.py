"""Bug: the offset is committed before the work, so an order whose invoice fails is never billed.

Exposed by: a refusal of the call, or a kill after OffsetCommit.
Fix: commit after the work. The work may then be repeated, so the call has an idempotency key.
"""

from _shared import FIXED, post, records, subscribe

consumer = subscribe("orders", {"enable.auto.commit": False})
for record in records(consumer):
    if FIXED:
        post("/invoices", key=record.value().decode())
        consumer.commit(record, asynchronous=False)
    else:
        consumer.commit(record, asynchronous=False)
        post("/invoices", key=record.value().decode())
