"""The invariants of the Kafka participant. The decision log is the reference for events, as it is for rows."""

from collections.abc import Callable
from typing import NamedTuple

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.world import World
from lab.simulation.transactions.kafka_cluster import INPUT_PARTITIONS, NAME, SimKafka
from quorate.servers.kafka.coordinator.transaction.metadata import TransactionMetadata
from quorate.transactions.participants.kafka import entries
from quorate.transactions.participants.kafka.entries import IdEntry, Status
from quorate.transactions.protocol.decision_log import Register
from quorate.transactions.protocol.records import Decision, DecisionRecord, unpack

_IDS_PER_PROCESS = 8
"""The ids that a process needs without faults: four transactions, those that are being applied, and spare ones."""


class Sent(NamedTuple):
    """The Kafka work of one transaction.

    Attributes:
        values: the values of its events, each of which starts with the gtid and a space.
        retained: False if they exceed ``retain_bytes``.
        inputs: the offsets that it has processed, by input partition.
    """

    values: list[bytes]
    retained: bool
    inputs: dict[int, range]


class KafkaInvariants:
    """Observes the decision log and the cluster.

    Attributes:
        sent: the work of each transaction that has enlisted Kafka.
        abandoned: the transactions whose entries have become LOST or UNKNOWN.
        alerts: the transactions for which a heuristic or unknown outcome of Kafka was reported.
    """

    def __init__(self, world: World, record: Callable[[str], DecisionRecord | None]) -> None:
        self._world = world
        self._record = record
        self.cluster = SimKafka(world, self._check_tracked)
        self.sent: dict[str, Sent] = {}
        self.abandoned: dict[str, Status] = {}
        self.alerts: set[str] = set()
        self.entries_lost = False
        """True after a failover of the log's database. The log is then no reference any more."""
        self._committed: set[str] = set()
        self._entries: dict[str, IdEntry] = {}
        self._republished = 0
        self._processed = [0] * INPUT_PARTITIONS
        self._repeatable: set[int] = set()
        """The input partitions whose offsets were in a branch that was given up."""

    def observe(self, key: bytes, value: bytes) -> None:
        """Check a write to the decision log."""
        if self.entries_lost:
            if f"/{NAME}/".encode() in key:
                entry = entries.unpack(Register("", 0, value))
                if entry.status in (Status.LOST, Status.UNKNOWN):
                    self.abandoned[entry.gtid.text] = entry.status
        elif b"/d/" in key:
            record = unpack(value)
            gtid = record.gtid.text
            if record.decision is Decision.COMMIT and gtid in self.sent and gtid not in self._committed:
                self._committed.add(gtid)
                self._check_inputs(gtid)
        elif f"/{NAME}/".encode() in key:
            name = key.decode().rpartition("/")[2]
            before, entry = self._entries.get(name), entries.unpack(Register(name, 0, value))
            self._entries[name] = entry
            text = f"entry {name}: {entry.gtid} {entry.status.value} {entry.producer and entry.producer[:3]}"
            self._world.trace.note(self._world.scheduler.now, kinds.CLIENT, NAME, text=text)
            self._world.probe(f"kafka: entry {entry.status.value}")
            if entry.status is Status.REPUBLISHING and before is not None and before.status is Status.OPEN:
                self._check_new_id(before, entry)
            if entry.status in (Status.LOST, Status.UNKNOWN) and before is not None and before.is_unfinished:
                self._check_abandoned(before, entry.status)

    def _check_inputs(self, gtid: str) -> None:
        for index, offsets in self.sent[gtid].inputs.items():
            expected = self._processed[index]
            if offsets.start > expected or (offsets.start < expected and index not in self._repeatable):
                self._world.report_violation(
                    f"{gtid}: it has processed input {index} from offset {offsets.start}, expected {expected}"
                )
            self._processed[index] = max(expected, offsets.stop)
            self._world.probe("kafka: input processed")

    def _check_new_id(self, before: IdEntry, entry: IdEntry) -> None:
        """Check that a complete attempt is not repeated with its own id. Each process may create one for the next."""
        assert before.producer is not None
        assert entry.producer is not None
        self._republished += 1
        if entry.producer.transactional_id == before.producer.transactional_id:
            self._world.report_violation(f"{entry.gtid}: its events are published again with the same id")

    def _check_abandoned(self, entry: IdEntry, status: Status) -> None:
        """Check that a branch is lost only if it was too large, and unknown only if the evidence is destroyed."""
        gtid, cluster = entry.gtid.text, self.cluster
        sent = self.sent[gtid]
        self.abandoned[gtid] = status
        self._repeatable.update(sent.inputs)
        assert entry.producer is not None
        name = entry.producer.transactional_id
        if status is Status.LOST and sent.retained:
            self._world.report_violation(f"{gtid}: its events are given up, although they fit in retain_bytes")
        # After the transaction's timeout, a deposed coordinator that lacks the id is taken for the id's expiry.
        unreadable = not cluster.readable or not set(sent.values).isdisjoint(cluster.deleted)
        if status is Status.UNKNOWN and not (unreadable and name in cluster.erased | cluster.misreported):
            self._world.report_violation(f"{gtid}: its outcome is recorded as unknown, although Kafka knows it")

    def _check_tracked(self, name: str, state: TransactionMetadata) -> None:
        """Check that recovery could have ended a transaction that has stayed open until Kafka's timeout."""
        if self.entries_lost:
            return
        tracked = [entry.producer[:3] for entry in self._entries.values() if entry.is_unfinished and entry.producer]
        if (name, state.producer_id, state.epoch) not in tracked and name not in self.cluster.misreported:
            self._world.report_violation(f"{name} has stayed open with epoch {state.epoch}, and no entry names it")

    def is_unknown(self, gtid: str) -> bool:
        """Return True if only an operator can finish the transaction."""
        return self.abandoned.get(gtid) is Status.UNKNOWN

    def left(self) -> list[str]:
        """Return what has not ended yet: Kafka transactions, entries, requests, and the reports of losses."""
        left = self.cluster.left()
        if self.entries_lost:
            return left
        left += [f"entry {name} of {entry.gtid}" for name, entry in self._entries.items() if entry.is_unfinished]
        unreported = [self._record(gtid) for gtid in self.abandoned if gtid not in self.alerts]
        left += [f"the report of {record.gtid}" for record in unreported if record is not None and not record.done]
        return left + ["a request"] * self.cluster.in_flight

    def check_final_state(self, reported: dict[str, str], processes: int, failures: int) -> None:
        """Check the events, the group's offsets and the number of ids.

        Args:
            reported: the outcome that each transaction's application got.
            processes: the number of processes that have run.
            failures: the number of failures outside Kafka after which a process may need another id.
        """
        if self.entries_lost:
            return
        cluster, violation = self.cluster, self._world.report_violation
        published: dict[str, list[bytes]] = {}
        for value in cluster.published:
            published.setdefault(value.partition(b" ")[0].decode(), []).append(value)
        for gtid, sent in self.sent.items():
            self._check_events(gtid, sent, sorted(published.get(gtid, ())), reported.get(gtid, "nothing"))
        for index, expected in enumerate(self._processed):
            offset = cluster.group.committed(index)
            if offset != expected and index not in self._repeatable:
                violation(f"the group's offset of input {index} is {offset}, expected {expected}")
        most = (_IDS_PER_PROCESS + self._republished) * processes + failures + cluster.disruptions
        if cluster.ids_created > most:
            violation(f"{cluster.ids_created} transactional ids were created, expected at most {most}")

    def _check_events(self, gtid: str, sent: Sent, published: list[bytes], reported: str) -> None:
        violation = self._world.report_violation
        committed = gtid in self._committed
        if published and (not committed or reported == "aborted"):
            violation(f"{gtid}: its events are published, but it is not committed; the application got {reported!r}")
        elif published and published != sorted(sent.values):
            violation(f"{gtid}: {len(published)} events are published, expected each of {len(sent.values)} once")
        elif published and self.abandoned.get(gtid) is Status.LOST:
            violation(f"{gtid}: its events are published, but recorded as lost")
        elif sent.values and not published and (committed or reported == "committed"):
            record = self._record(gtid)
            kept = record is not None and (NAME in record.heuristic or not record.done)
            if not (kept and gtid in self.abandoned and gtid in self.alerts):
                violation(f"{gtid}: it is committed, but its events are missing and that is not reported: {record}")
