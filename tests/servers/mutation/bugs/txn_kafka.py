"""Planted bugs in the Kafka participant. They are part of the catalog in ``txn``."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Patch

from lab.simulation.transactions.options import FAULTS
from lab.simulation.transactions.run import SIMULATION
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.transactions.errors import UnknownBranchError, VotedNoError
from quorate.transactions.participants.kafka import participant
from quorate.transactions.participants.kafka.client import BrokerState, Client, Position, Producer
from quorate.transactions.participants.kafka.entries import IdEntry, Status
from quorate.transactions.participants.kafka.events import Event, Group, Offset
from quorate.transactions.participants.kafka.participant import KafkaParticipant
from quorate.transactions.protocol.flow import Flow
from quorate.transactions.protocol.participant import Branch

_commit = KafkaParticipant._commit
_commit_branch = KafkaParticipant.commit
_write = KafkaParticipant._write
_produce = Client.produce
_commit_offsets = Client.commit_offsets
_read_outcome = Client.read_outcome
_is_free = IdEntry.is_free


def _returning(value: object) -> Any:
    """Return a method that is a flow with this result."""

    def method(*_: object) -> Flow[object]:
        yield from ()
        return value

    return method


def _free_after_a_second(self: IdEntry, time: float) -> bool:
    return _is_free(self, time) or (self.is_unfinished and time > self.at + 1)


def _commit_any_attempt(self: KafkaParticipant, branch: Branch, entry: IdEntry) -> Flow[IdEntry]:
    return _commit(self, branch, entry._replace(status=Status.OPEN))


def _write_attempts_blindly(self: KafkaParticipant, entry: IdEntry) -> Flow[IdEntry]:
    while True:
        try:
            return (yield from _write(self, entry))
        except participant._ChangedError:
            if entry.attempt == 1:
                raise
        register = yield from self._call_log("read the entry", self._decisions.read_register, self.name, entry.name)
        entry = entry._replace(version=register.version)


def _produce_ignoring_refusals(
    self: Client, producer: Producer, events: Sequence[Event], until: float
) -> Flow[Position | None]:
    try:
        return (yield from _produce(self, producer, events, until))
    except VotedNoError as error:
        if error.code != "INVALID_RECORD":
            raise
        return None


def _commit_quietly(self: KafkaParticipant, branch: Branch) -> Flow[None]:
    with suppress(UnknownBranchError):
        yield from _commit_branch(self, branch)


def _unreadable_means_aborted(self: Client, producer: Producer, position: Position, until: float) -> Flow[BrokerState]:
    state = yield from _read_outcome(self, producer, position, until)
    return BrokerState.ABORTED if state is BrokerState.SUPERSEDED else state


def _commit_offsets_anonymously(
    self: Client, producer: Producer, offsets: Sequence[Offset], until: float
) -> Flow[None]:
    return _commit_offsets(self, producer, [one._replace(group=Group(one.group.id)) for one in offsets], until)


def _overlap(self: KafkaParticipant, active: Any, offsets: Sequence[Offset], until: float) -> Flow[None]:
    yield from ()
    active.partitions = frozenset(offset.key for offset in offsets)


def _abort_trusting_refusals(
    self: KafkaParticipant, producer: Producer, until: float
) -> Flow[tuple[BrokerState, Producer | None]]:
    return BrokerState.ABORTED, (yield from self._client.end(producer, False, until))


_BASE: Final = {
    "kafka": True,
    "processes": 3,
    "strands": 1,
    "postgres": 0,
    "mariadb": 1,
    "consumers": True,
    "large_events": 0.0,
    "retain_bytes": 2000,
    "timeout": 500 * MILLISECOND,
    "sweep_every": 500 * MILLISECOND,
    "kafka_loss_rate": 0.05,
    "duration": 10 * SECOND,
    "faults": 30,
}


def _bug(name: str, description: str, patch: Patch, *faults: str, issue: str = "", **options: object) -> Bug:
    """Define a bug that runs with only the given faults."""
    return Bug(
        SIMULATION, name, description, patch, issue=issue, faults=faults, without=FAULTS, options=_BASE | options
    )


KAFKA_BUGS: Final = (
    _bug(
        "fenced-means-aborted",
        "The errors 48, 49 and 90 of EndTxn count as proof of an abort.",
        Patch(KafkaParticipant, "_investigate", _returning(BrokerState.ABORTED)),
        "terminate",
        "die",
        "sleep",
    ),
    _bug(
        "unreadable-means-aborted",
        "A transaction whose records cannot be read counts as aborted.",
        Patch(Client, "read_outcome", _unreadable_means_aborted),
        "terminate",
        "no_read_right",
    ),
    _bug(
        "partition-not-read",
        "The outcome is given up as unknown although a partition still shows it.",
        Patch(Client, "read_outcome", _returning(BrokerState.SUPERSEDED)),
        "terminate",
    ),
    _bug(
        "id-reused-too-early",
        "A transactional id goes to another branch before its own has ended.",
        Patch(IdEntry, "is_free", _free_after_a_second),
        "die",
        "sleep",
        sweep_every=5 * SECOND,
    ),
    _bug(
        "id-never-reused",
        "A process does not use its transactional ids again.",
        Patch(KafkaParticipant, "_take_idle", lambda *_: None),
        transactions=20,
    ),
    _bug(
        "incomplete-attempt-committed",
        "Events that are being published again are committed before all of them are written.",
        Patch(KafkaParticipant, "_commit", _commit_any_attempt),
        "early_timeout",
        "refused_records",
        "die",
        "sleep",
        "silent_broker",
    ),
    _bug(
        "republished-without-compare",
        "Events are published again without a compare-and-set of their entry.",
        Patch(KafkaParticipant, "_write", _write_attempts_blindly),
        "early_timeout",
        "sleep",
        kafka_timeout=200 * MILLISECOND,
    ),
    _bug(
        "refused-record-ignored",
        "The branch votes yes although Kafka has refused a record.",
        Patch(Client, "produce", _produce_ignoring_refusals),
        "refused_records",
    ),
    _bug(
        "loss-not-reported",
        "A commit succeeds although Kafka has aborted events that were too large to keep.",
        Patch(KafkaParticipant, "commit", _commit_quietly),
        "early_timeout",
        retain_bytes=0,
    ),
    _bug(
        "no-rewind-guard",
        "A consumer may commit while an earlier transaction's offsets are unfinished.",
        Patch(KafkaParticipant, "_republished_offsets", _returning([])),
        "die",
        "sleep",
        "rebalance",
        kafka_timeout=200 * MILLISECOND,
    ),
    _bug(
        "no-rewind-after-republishing",
        "A consumer that started from the old offsets goes on after they were committed again.",
        Patch(KafkaParticipant, "_demand_rewind", _returning(None)),
        "early_timeout",
        "slow_markers",
        "sleep",
        "rebalance",
        kafka_timeout=200 * MILLISECOND,
        strands=0,
    ),
    _bug(
        "zombie-not-fenced",
        "Offsets are committed without the consumer's member id and generation.",
        Patch(Client, "commit_offsets", _commit_offsets_anonymously),
        "sleep",
        "rebalance",
        timeout=3 * SECOND,
    ),
    _bug(
        "offsets-overtake",
        "A consumer's transaction is prepared while its previous one is still being applied.",
        Patch(KafkaParticipant, "_await_turn", _overlap),
        "early_timeout",
        "kafka_loss",
        "leader_change",
        issue="a former Quorate bug",
        impatient=1.0,
    ),
    _bug(
        "refused-abort-is-done",
        "A transaction counts as ended because a deposed coordinator has refused its abort.",
        Patch(KafkaParticipant, "_abort", _abort_trusting_refusals),
        "deposed",
        "leader_change",
        "refused_records",
        issue="a former Quorate bug",
    ),
)
