"""Bug: the end of flush() is taken for success, so an invoice that the broker refused is lost silently.

Exposed by: a refusal of Produce.
Fix: check the delivery report.
"""

from queue import SimpleQueue

from _shared import FIXED, new_producer, serve

producer = new_producer({"enable.idempotence": True, "max.in.flight": 1})


def bill(invoice):
    report = SimpleQueue()
    producer.produce("invoices", invoice, on_delivery=lambda error, _: report.put(error))
    producer.flush()
    if FIXED and (error := report.get()):
        raise OSError(error)


serve(bill)
