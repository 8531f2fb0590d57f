"""The state of each Kafka transactional id, which is kept in the decision log.

Kafka has no place for the name of a transaction, and forgets an outcome when its id is used again. So each id has an
*entry*, which names the branch that is using the id, and holds what is needed to finish that branch. The entry is
stored in a register of the log (``protocol.decision_log``).

All changes are compare-and-set. So each producer epoch is used by only one attempt of one branch.

An entry is a JSON object with these fields::

    v, gtid, at  the version, the id's latest transaction, and the time of the write
    status       open (also after an ordinary commit), republishing, committed, aborted, lost or unknown
    producer     [transactional id, producer id, epoch, timeout in ms]. After the branch has finished, it has the next
                 unused epoch, or is null if a new transactional id is needed
    events       each [topic, partition, timestamp, key, value, [[name, value], ...]], with bytes in Base64; or null
    offsets      each [[group, generation, member, instance], topic, partition, offset, leader epoch, metadata]
    attempt      the number of Kafka transactions that the branch has needed since its vote, starting at 1
    position     [topic, partition, offset] of this attempt's first record, from the second attempt on
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from enum import Enum
from typing import Any, NamedTuple

from quorate.common.time_units import HOUR, SECOND
from quorate.errors import RemoteProtocolError
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants.kafka.client import Position, Producer
from quorate.transactions.participants.kafka.events import Event, Group, Offset
from quorate.transactions.protocol.decision_log import Register

VERSION = 1
REWIND_WINDOW = 1 * HOUR
"""The time for which an entry keeps offsets that were committed again because Kafka may have aborted them.

It is far longer than ``max.poll.interval.ms``, within which a consumer that started from the old offsets must commit.
"""
_JSON = json.JSONEncoder(separators=(",", ":"))


class Status(Enum):
    """The status of an entry's branch.

    Attributes:
        OPEN: The producer's transaction is the branch, and Kafka knows its state. A commit decision implies that this
            Kafka transaction contains all of the branch's records. The entry stays OPEN after an ordinary commit, which
            saves a write.
        REPUBLISHING: Kafka has aborted the branch against the decision. The producer's transaction is a new attempt,
            which must not be committed, because it may be incomplete.
        COMMITTED: The branch is committed.
        ABORTED: The branch is rolled back as decided, or its decision record has an acknowledged heuristic outcome.
        LOST: Kafka has aborted the branch against the decision, and the events were too large to keep.
        UNKNOWN: Kafka can no longer show how the branch ended.
    """

    OPEN = "open"
    REPUBLISHING = "republishing"
    COMMITTED = "committed"
    ABORTED = "aborted"
    LOST = "lost"
    UNKNOWN = "unknown"


class IdEntry(NamedTuple):
    """The content of one register.

    Attributes:
        name: The register's name.
        version: The register's version, or 0 if it does not exist yet.
        gtid: The transaction that uses the id, or used it last.
        status: The status of its branch.
        producer: The branch's Kafka transaction while it is unfinished. Afterwards, this is the id's next, unused
            transaction, or None if a new id is needed.
        at: The time of the last change, in seconds since the Unix epoch.
        events: The branch's events, or None if they were too large to keep.
        offsets: The branch's consumer offsets. A COMMITTED entry has only those that were committed again, until
            their consumer has been made to rewind.
        attempt: The number of Kafka transactions that the branch has needed since its vote. The count starts at 1.
        position: The position of the attempt's first record, from the second attempt on. For the first attempt, the
            position is in the branch's token.
    """

    name: str
    version: int
    gtid: Gtid
    status: Status
    producer: Producer | None
    at: float = 0.0
    events: Sequence[Event] | None = ()
    offsets: Sequence[Offset] = ()
    attempt: int = 1
    position: Position | None = None

    @property
    def is_unfinished(self) -> bool:
        return self.status in (Status.OPEN, Status.REPUBLISHING)

    def is_free(self, time: float) -> bool:
        """Return True if another branch may take the entry at this Unix time."""
        if self.status is Status.COMMITTED:
            return not self.offsets or time > self.at + REWIND_WINDOW / SECOND
        return self.status is Status.ABORTED

    def finished(self, status: Status, following: Producer | None) -> IdEntry:
        """Return the entry after its branch has ended as decided. ``following`` is the id's next transaction."""
        offsets = self.offsets if status is Status.COMMITTED and self.attempt > 1 else ()
        return IdEntry(self.name, self.version, self.gtid, status, following, self.at, (), offsets)

    def pack(self) -> bytes:
        found = {
            "v": VERSION,
            "gtid": self.gtid.text,
            "status": self.status.value,
            "producer": self.producer,
            "at": round(self.at, 3),
            "attempt": self.attempt,
            "position": self.position,
            "offsets": self.offsets,
            "events": None if self.events is None else [_event_row(event) for event in self.events],
        }
        return _JSON.encode(found).encode()


def unpack(register: Register) -> IdEntry:
    """Decode a register. Raises RemoteProtocolError if it is invalid."""
    try:
        found = json.loads(register.value)
        if found["v"] != VERSION:
            raise ValueError(f"its version is {found['v']!r}, expected {VERSION}")
        gtid = parse(found["gtid"])
        if gtid is None:
            raise ValueError(f"{found['gtid']!r} is not a transaction id")
        entry = IdEntry(
            register.name,
            register.version,
            gtid,
            Status(found["status"]),
            found["producer"] and Producer(*found["producer"]),
            float(found["at"]),
            None if found["events"] is None else [_event(*row) for row in found["events"]],
            [Offset(Group(*group), *rest) for group, *rest in found["offsets"]],
            int(found["attempt"]),
            found["position"] and Position(*found["position"]),
        )
        if entry.is_unfinished and not entry.producer:
            raise ValueError("it has no producer")
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
        raise RemoteProtocolError(f"the register {register.name} of the decision log is invalid: {error!r}") from None
    return entry


def fit(events: Sequence[Event], size_max: int) -> bool:
    """Return True if the events take at most ``size_max`` bytes in an entry."""
    if sum(event.size for event in events) + len(events) > size_max:
        return False
    return not events or len(_JSON.encode([_event_row(event) for event in events])) <= size_max


def _event_row(event: Event) -> list[Any]:
    headers = [[name, _text(value)] for name, value in event.headers]
    return [event.topic, event.partition, event.timestamp_ms, _text(event.key), _text(event.value), headers]


def _event(topic: str, partition: int, timestamp_ms: int, key: str | None, value: str | None, headers: Any) -> Event:
    pairs = tuple((name, _data(text)) for name, text in headers)
    return Event(topic, partition, timestamp_ms, _data(key), _data(value), pairs)


def _text(data: bytes | None) -> str | None:
    return None if data is None else b64encode(data).decode()


def _data(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text, validate=True)
