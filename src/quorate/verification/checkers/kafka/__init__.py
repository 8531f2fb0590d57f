"""What Kafka guarantees its producers and consumers, judged by what they saw: the rules of Jepsen's Kafka workload.

The operations of a history, all of JSON. A partition is any name, such as ``"topic-0"``; a message is any string or number that is sent once::

    name    key        value                                       result, if ok
    send    partition  message                                     its offset, or None if the client was not told
    assign  -          {partition: offset to begin at, or None}    None
    poll    -          None, or "end"                              {partition: [[offset, message], ...]}
    delete  partition  offset: earlier messages may be gone        None

- A ``send`` is ``ok`` only if the acknowledgement promises that the message stays: acks=all with enough in-sync replicas. Else it is ``unknown``; ``fail`` says that the message was
  surely never written. One producer is one process, and may have many sends open at once.
- ``assign`` is recorded whenever a consumer's position changes other than by its polls: for a new consumer, a seek, a rebalance. None: begins at a place that is not judged.
- A ``poll`` with the value "end" says that the consumer has then read its partitions up to their ends, which it asked for after the poll began. Every test should end with one
  for each partition: else the loss of the last messages goes unseen.

Source: the comments of jepsen.tests.kafka (Jepsen 0.3) for the names and meanings of the anomalies.
"""

from quorate.verification.checkers.kafka import consumers, producers
from quorate.verification.checkers.kafka.findings import Findings
from quorate.verification.checkers.kafka.partition import partitions_of
from quorate.verification.history import History

__all__ = ["check"]


def check(history: History, *, idempotent: bool = True) -> list[str]:
    """What is wrong with the history, a sentence each, which begins with the anomaly's name.

    ``lost write``, ``duplicate``, ``inconsistent offsets``, ``aborted read``, ``unwritten read``, ``poll skip``, ``non-monotonic poll``, ``non-monotonic send``.
    Without ``idempotent``, a producer's own retries may write a message twice, and change the order of sends that are open at once.
    Raises UsageError for what is no such history.
    """
    findings = Findings()
    partitions = partitions_of(history, findings, idempotent=idempotent)
    consumers.check(history, partitions, findings)
    producers.check(partitions, findings, idempotent=idempotent)
    return findings.reported()
