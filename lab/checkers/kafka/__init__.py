"""The checker for Kafka's guarantees to producers and consumers, with the rules of Jepsen's Kafka workload.

All values in the history are JSON. A partition is any name, such as ``"topic-0"``. A message is any string or number
that is sent only once. The operations are::

    name    key        value                                       result, if ok
    send    partition  message                                     its offset, or None if it is unknown
    assign  -          {partition: offset to begin at, or None}    None
    poll    -          None, or "end"                              {partition: [[offset, message], ...]}
    delete  partition  offset: earlier messages may be gone        None

- A ``send`` is ``ok`` only if its acknowledgement guarantees durability: acks=all with enough in-sync replicas.
  Otherwise it is ``unknown``, or ``fail`` if the message was certainly never written. One producer is one process, and
  may have many sends in flight.
- An ``assign`` is recorded whenever a consumer's position changes other than by a poll: for a new consumer, a seek or a
  rebalance. With None, the start position is not checked.
- A ``poll`` with the value "end" states that the consumer has read its partitions up to end offsets that it requested
  after the poll began. Every test should end with one for each partition, or the loss of the last messages goes
  undetected.

Source: the comments of jepsen.tests.kafka (Jepsen 0.3), for the names and meanings of the anomalies.
"""

from lab.checkers.history import History
from lab.checkers.kafka import consumers, producers
from lab.checkers.kafka.findings import Findings
from lab.checkers.kafka.partition import partitions_of

__all__ = ["check"]


def check(history: History, *, idempotent: bool = True) -> list[str]:
    """Check a history of Kafka clients.

    Args:
        history: The operations, as this module describes them.
        idempotent: If False, a producer's retries may duplicate a message, and reorder concurrent sends.

    Returns:
        One sentence per finding. It starts with the anomaly: ``lost write``, ``duplicate``, ``inconsistent offsets``,
        ``aborted read``, ``unwritten read``, ``poll skip``, ``non-monotonic poll`` or ``non-monotonic send``.

    Raises:
        UsageError: The history does not have this form.
    """
    findings = Findings()
    partitions = partitions_of(history, findings, idempotent=idempotent)
    consumers.check(history, partitions, findings)
    producers.check(partitions, findings, idempotent=idempotent)
    return findings.reported()
