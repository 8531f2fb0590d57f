"""The witness records of a Kafka participant. They show which branches committed, even if decisions are lost.

Kafka has no place for the name of a transaction. The names are in the decision log (``entries``), but a log inside a
database can lose them in a failover. So with such a log, each branch also writes its global transaction id to a topic
that Quorate owns. This *witness* record is part of the branch's Kafka transaction, so recovery can use it to find lost
decisions (``database_log.losses``). The topic's retention deletes these records.
"""

from quorate.common.time_units import MINUTE, SECOND
from quorate.servers.kafka.protocol import batches
from quorate.transactions.errors import ConfigurationError, VotedNoError
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants.kafka.client import BATCH_BYTES, Client
from quorate.transactions.participants.kafka.events import Event
from quorate.transactions.protocol.flow import Flow, now
from quorate.transactions.protocol.participant import Outcome

_AHEAD_MAX = 50 * MINUTE
"""A record's timestamp is at most this far in the future. By default, brokers refuse more than an hour."""
_COMMIT_MARKER = b"\0\0\0\1"
"""The key of a control record: version 0 and type 1."""


class KafkaWitnesses:
    """The witness records in partition 0 of ``topic``, which belongs to the participant ``name`` in one space."""

    def __init__(self, name: str, client: Client, topic: str) -> None:
        self._name = name
        self._client = client
        self.topic = topic

    def check(self, until: float) -> Flow[None]:
        """Create the topic if necessary. Raises ConfigurationError."""
        try:
            yield from self._client.ensure_topic(self.topic, until)
        except VotedNoError as error:
            raise ConfigurationError(
                f"{self._name}: the witness topic cannot be created or used ({error}); let an administrator create "
                f"{self.topic} with one partition and cleanup.policy=delete, and allow this user Read and Write on it"
            ) from error

    def record(self, gtid: Gtid, until: float) -> Flow[Event]:
        """Return a branch's record. Its timestamp is the branch's deadline, because ``outcomes`` searches by time."""
        yield from self.check(until)
        stamp = min(gtid.deadline, now() + _AHEAD_MAX / SECOND)
        return Event(self.topic, 0, round(stamp * 1000), None, gtid.text.encode(), ())

    def outcomes(self, since: float, until: float) -> Flow[dict[Gtid, Outcome]]:
        """Return the committed and the open branches, at least those with a deadline from ``since`` on."""
        yield from self.check(until)
        found: dict[Gtid, Outcome] = {}
        open_: dict[int, Gtid | None] = {}
        # Read uncommitted records, and evaluate the markers here. A read_committed consumer would stop at the first
        # open transaction, which may stay open until it times out.
        for data in (yield from self._client.read_since((self.topic, 0), round(since * 1000), until)):
            for at, batch in batches.batches(data):
                for record in batches.records(data, at, batch, BATCH_BYTES):
                    if not batch.attributes & batches.CONTROL:
                        open_[batch.producer_id] = parse((record.value or b"").decode("ascii", "replace"))
                    elif (gtid := open_.pop(batch.producer_id, None)) is not None and record.key == _COMMIT_MARKER:
                        found[gtid] = Outcome.COMMITTED
        return {gtid: Outcome.PREPARED for gtid in open_.values() if gtid is not None} | found
