"""A model environment for the replicas of one partition.

It has in-memory logs, a controller that decides as Kafka's does, and messages that are delayed or lost. It tests
``kafka.replication`` alone. Whole nodes run in ``python -m lab simulate kafka``.
"""

from collections.abc import Callable, Sequence
from itertools import combinations
from random import Random

from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.replication.contract import DivergingEpoch, FetchPosition, FollowerAction, ProposeIsr
from quorate.servers.kafka.replication.partition import Partition

Record = tuple[int, int]
"""A record's leader epoch and value."""
LAG = 1000


class Epochs:
    """A model of Kafka's ``LeaderEpochFileCache``. The entries are (epoch, first offset), and both increase."""

    def __init__(self, entries: Sequence[tuple[int, int]] = ()) -> None:
        self.entries = list(entries)

    @property
    def latest(self) -> int:
        return self.entries[-1][0] if self.entries else -1

    def assign(self, epoch: int, start: int) -> None:
        if epoch > self.latest:
            while self.entries and self.entries[-1][1] >= start:
                self.entries.pop()
            self.entries.append((epoch, start))

    def end_of(self, epoch: int, log_end: int) -> tuple[int, int]:
        if epoch < 0 or not self.entries or epoch > self.latest:
            return -1, -1
        if epoch == self.latest:
            return epoch, log_end
        lower = [known for known, _ in self.entries if known <= epoch]
        return lower[-1] if lower else epoch, next(start for known, start in self.entries if known > epoch)

    def epoch_of(self, offset: int) -> int:
        return max((epoch for epoch, start in self.entries if start <= offset), default=-1)

    def truncate(self, end: int) -> None:
        self.entries = [entry for entry in self.entries if entry[1] < end]


class Log:
    def __init__(self) -> None:
        self.records: list[Record] = []
        self.epochs = Epochs()
        self.start_offset = 0
        self.high_watermark = 0
        self.durable_offset = 0
        self.damaged = self.incomplete = self.rejoined = self.truncating = False
        self.lost = False
        self.expected_end = -1
        self.checkpointed_end = 0
        self.repair_offset = 0
        self.head_end = -1
        """The offset before which all segments are gone, or -1."""

    @property
    def last_epoch(self) -> int:
        return self.epochs.latest

    def caught_up(self) -> None:
        self.lost = False

    def skip_lost(self, leader_epoch: int) -> None:
        self.expected_end = -1

    def accept_loss(self) -> None:
        self.lost = self.damaged = self.incomplete = False

    def missing_head_end(self) -> int:
        return self.head_end

    def skip_missing_head(self, offset: int) -> None:
        assert self.start_offset < offset <= self.head_end
        self.delete_before(offset)
        self.high_watermark, self.repair_offset = max(self.high_watermark, offset), offset
        if offset == self.head_end:
            self.damaged, self.head_end = False, -1

    @property
    def end_offset(self) -> int:
        return self.start_offset + len(self.records)

    def append(self, records: Sequence[Record]) -> None:
        for record in records:
            self.epochs.assign(record[0], self.end_offset)
            self.records.append(record)
        self.durable_offset = self.end_offset

    def read(self, offset: int) -> list[Record]:
        return self.records[offset - self.start_offset :]

    def truncate(self, offset: int) -> None:
        del self.records[max(0, offset - self.start_offset) :]
        self.epochs.truncate(min(offset, self.end_offset))
        self.durable_offset = self.end_offset

    def truncate_fully(self, start: int) -> None:
        self.records, self.start_offset, self.durable_offset = [], start, start
        self.epochs = Epochs()

    def delete_before(self, offset: int) -> None:
        if offset > self.start_offset:
            del self.records[: offset - self.start_offset]
            self.start_offset = offset


class Metadata:
    """The metadata after one change: the partition state, and the epochs of the unfenced and the registered brokers."""

    def __init__(self, state: PartitionState, alive: dict[int, int], registered: dict[int, int]) -> None:
        self.state, self.alive, self.registered = state, alive, registered


class Controller:
    """A model of Kafka's ``ReplicationControlManager`` and ``PartitionChangeBuilder``, with eligible leader
    replicas.
    """

    def __init__(self, replicas: tuple[int, ...], min_isr: int) -> None:
        self.min_isr = min(min_isr, len(replicas))
        epochs = dict.fromkeys(replicas, 1)
        self.history = [Metadata(PartitionState(replicas[0], 0, 0, replicas, replicas), epochs, epochs)]

    @property
    def now(self) -> Metadata:
        return self.history[-1]

    def fence(self, broker: int) -> None:
        alive = {id: epoch for id, epoch in self.now.alive.items() if id != broker}
        state = self.now.state
        isr = tuple(id for id in state.isr if id != broker)
        self._change(isr, alive, self.now.registered, ())

    def register(self, broker: int, clean: bool) -> int:
        """Register a new incarnation, which starts fenced, and return its broker epoch."""
        epoch = len(self.history) + 1
        alive = {id: known for id, known in self.now.alive.items() if id != broker}
        isr = tuple(id for id in self.now.state.isr if id != broker)
        self._change(isr, alive, {**self.now.registered, broker: epoch}, () if clean else (broker,))
        return epoch

    def unfence(self, broker: int) -> None:
        alive = {**self.now.alive, broker: self.now.registered[broker]}
        self._change(self.now.state.isr, alive, self.now.registered, ())

    def alter(self, leader: int, proposal: ProposeIsr) -> PartitionState | ErrorCode:
        state = self.now.state
        if proposal.leader_epoch < state.leader_epoch:
            return ErrorCode.FENCED_LEADER_EPOCH
        if leader != state.leader:
            return ErrorCode.INVALID_REQUEST
        if proposal.partition_epoch < state.partition_epoch:
            return ErrorCode.INVALID_UPDATE_VERSION
        alive = self.now.alive
        for id, epoch in proposal.isr:
            if id not in alive or epoch not in (-1, alive[id]):
                return ErrorCode.INELIGIBLE_REPLICA
        self._change(tuple(id for id, _ in proposal.isr), alive, self.now.registered, ())
        return self.now.state

    def _change(
        self, isr: tuple[int, ...], alive: dict[int, int], registered: dict[int, int], unclean: tuple[int, ...]
    ) -> None:
        state = self.now.state
        elr: tuple[int, ...] = ()
        last: tuple[int, ...] = ()
        if len(isr) < self.min_isr:
            held = [id for id in state.replicas if id in (*state.isr, *state.elr) and id not in isr]
            elr = tuple(id for id in held if id not in unclean)
            last = state.last_known_elr
        leader, recovering = state.leader, False
        electable = isr or elr
        if leader not in electable or leader not in alive:
            leader = next((id for id in state.replicas if id in electable and id in alive), -1)
            if leader < 0 and not electable and len(last) == 1 and last[0] in alive:
                leader, recovering = last[0], True
        if leader >= 0 and leader not in isr:
            isr, elr, last = (leader,), tuple(id for id in elr if id != leader), ()
        if not isr and state.leader >= 0:
            last = (state.leader,)
        new = PartitionState(
            leader,
            state.leader_epoch + (leader != state.leader),
            state.partition_epoch,
            isr,
            state.replicas,
            elr=elr,
            last_known_elr=last,
            recovering=recovering,
        )
        if new != state:
            new.partition_epoch += 1
        self.history.append(Metadata(new, alive, registered))


class Broker:
    def __init__(self, cluster: Cluster, id: int) -> None:
        self.cluster, self.id = cluster, id
        self.log = Log()
        self.epoch = 1
        self.running = self.clean = True
        self.seen = -1
        """The index of the metadata that the broker has applied, or -1 if it has applied none since it started."""
        self.waiting: list[tuple[int, int]] = []
        """The end offset and value of each write that is not acknowledged yet."""
        self.proposals: list[ProposeIsr] = []
        self.partition = self._partition()

    def _partition(self) -> Partition:
        return Partition(self.id, ReplicationSettings(self.cluster.min_isr, LAG), self.log)

    def alive(self, broker: int) -> int | None:
        return self.cluster.controller.history[self.seen].alive.get(broker)

    def apply_metadata(self, upto: int) -> None:
        """Apply the metadata at index ``upto``, unless this incarnation is not registered in it."""
        metadata = self.cluster.controller.history[upto]
        self.seen = upto
        if metadata.registered[self.id] != self.epoch:
            return
        if self.partition.state_changed(self.cluster.time, metadata.state, self.alive):
            self.waiting.clear()
        self.settle()

    def settle(self) -> None:
        for event in self.partition.drain():
            if isinstance(event, ProposeIsr):
                self.proposals.append(event)
        acknowledged = [write for write in self.waiting if self.partition.outcome(write[0]) == ErrorCode.NONE]
        for write in acknowledged:
            self.waiting.remove(write)
            self.cluster.acknowledged[write[0] - 1] = write[1]

    def produce(self, value: int, acks: int) -> None:
        try:
            self.partition.check_append(acks)
        except KafkaError:
            return
        self.log.append([(self.partition.leader_epoch, value)])
        if acks == -1:
            self.waiting.append((self.log.end_offset, value))
        self.partition.stored(self.cluster.time)
        self.settle()

    def crash(self, lost: int) -> None:
        """Crash the broker, which loses its last ``lost`` records."""
        self.running = False
        self.clean = not lost
        self.seen = -1
        self.waiting.clear()
        self.proposals.clear()
        if lost:
            self.log.truncate(max(self.log.start_offset, self.log.end_offset - lost))

    def restart(self) -> None:
        self.running = True
        self.epoch = self.cluster.controller.register(self.id, self.clean)
        self.log.high_watermark = 0
        self.partition = self._partition()


class Fetch:
    """A fetch in flight to ``leader`` and back.

    ``response`` has the arguments of ``on_fetch_response`` and the records.
    """

    def __init__(self, follower: Broker, leader: int, position: FetchPosition) -> None:
        self.follower, self.leader, self.position = follower, leader, position
        self.epoch, self.log_start = follower.epoch, follower.log.start_offset
        self.partition = follower.partition
        self.response: tuple[ErrorCode, int, int, DivergingEpoch | None, list[Record]] | None = None


class Cluster:
    """The brokers, the controller and the fetches in flight. ``acknowledged`` has the acknowledged values by offset."""

    def __init__(self, brokers: int, min_isr: int) -> None:
        self.min_isr = min_isr
        self.time = 0
        self.controller = Controller(tuple(range(1, brokers + 1)), min_isr)
        self.brokers = {id: Broker(self, id) for id in range(1, brokers + 1)}
        self.fetches: list[Fetch] = []
        self.acknowledged: dict[int, int] = {}
        self.value = 0
        for broker in self.brokers.values():
            broker.apply_metadata(0)

    # ---- steps

    def produce(self, broker: Broker, acks: int) -> None:
        self.value += 1
        broker.produce(self.value, acks)

    def send_fetch(self, follower: Broker) -> None:
        position = follower.partition.fetch_position()
        state = follower.partition.state
        if position is not None and state is not None:
            self.fetches.append(Fetch(follower, state.leader, position))

    def handle_fetch(self, fetch: Fetch) -> None:
        leader, position = self.brokers[fetch.leader], fetch.position
        log = leader.log
        if not leader.running:
            self.fetches.remove(fetch)
            return
        records: list[Record] = []
        diverging = None
        error = ErrorCode.NONE
        try:
            diverging = leader.partition.on_fetch(
                self.time,
                fetch.follower.id,
                fetch.epoch,
                position.offset,
                position.last_fetched_epoch,
                position.leader_epoch,
                fetch.log_start,
            )
            if diverging is None:
                records = log.read(position.offset)[:2]
            elif diverging.out_of_range:
                error = ErrorCode.OFFSET_OUT_OF_RANGE
        except KafkaError as exception:
            error = exception.code
        leader.settle()
        fetch.response = (error, log.high_watermark, log.start_offset, diverging, records)

    def handle_response(self, fetch: Fetch) -> None:
        self.fetches.remove(fetch)
        follower = fetch.follower
        if not follower.running or follower.partition is not fetch.partition:
            return
        assert fetch.response is not None
        error, high_watermark, log_start, diverging, records = fetch.response
        action, offset = follower.partition.on_fetch_response(
            fetch.position, error, high_watermark, log_start, diverging
        )
        if action == FollowerAction.APPEND:
            follower.log.append(records)
            follower.log.delete_before(offset)
        elif action == FollowerAction.TRUNCATE:
            follower.log.truncate(offset)
        elif action == FollowerAction.TRUNCATE_FULLY:
            follower.log.truncate_fully(offset)
        follower.partition.stored(self.time)
        follower.settle()

    def alter(self, broker: Broker, lost: bool) -> None:
        proposal = broker.proposals.pop(0)
        response = self.controller.alter(broker.id, proposal)
        broker.partition.on_alter_partition(self.time, proposal, ErrorCode.REQUEST_TIMED_OUT if lost else response)
        broker.settle()

    # ---- invariants

    def check(self) -> None:
        """Check that each leader of the newest epoch has all acknowledged records, and that committed records agree."""
        newest = self.controller.now.state
        for broker in self.brokers.values():
            if broker.running and broker.partition.leading and broker.partition.leader_epoch == newest.leader_epoch:
                self._has_acknowledged(broker)
        for one, other in combinations([broker.log for broker in self.brokers.values() if broker.running], 2):
            start = max(one.start_offset, other.start_offset)
            end = min(one.high_watermark, other.high_watermark)
            if end > start:
                assert one.read(start)[: end - start] == other.read(start)[: end - start], "committed records differ"

    def _has_acknowledged(self, leader: Broker) -> None:
        log = leader.log
        for offset, value in self.acknowledged.items():
            if offset >= log.start_offset:
                found = [record[1] for record in log.read(offset)[:1]]
                assert found == [value], f"{value} at {offset} is lost at leader {leader.id}, which has {found}"


class Walk:
    """A sequence of random steps. ``history`` has their names, for the failure message.

    ``lossy`` is the broker that lost records and is not back in sync. There is at most one at a time, because otherwise
    ``min.insync.replicas=2`` guarantees nothing.
    """

    def __init__(self, seed: int, brokers: int = 3, min_isr: int = 2) -> None:
        self.random = Random(seed)
        self.cluster = Cluster(brokers, min_isr)
        self.lossy = 0
        self.history: list[str] = []

    def step(self) -> None:
        choices = self._choices()
        names = [name for name, _, weight in choices for _ in range(weight)]
        name = self.random.choice(names)
        self.history.append(name)
        next(act for other, act, _ in choices if other == name)()
        if self.lossy and self._in_sync(self.lossy):
            self.lossy = 0
        self.cluster.check()

    def settle(self) -> None:
        """Stop all faults, and check that all replicas get in sync with equal logs."""
        cluster, controller = self.cluster, self.cluster.controller
        for _ in range(100):
            for id, broker in cluster.brokers.items():
                if not broker.running:
                    broker.restart()
                if id not in controller.now.alive and controller.now.registered[id] == broker.epoch:
                    controller.unfence(id)
            for broker in cluster.brokers.values():
                if broker.seen < len(controller.history) - 1:
                    broker.apply_metadata(len(controller.history) - 1)
                while broker.proposals:
                    cluster.alter(broker, lost=False)
                if not any(fetch.partition is broker.partition for fetch in cluster.fetches):
                    cluster.send_fetch(broker)
            for fetch in cluster.fetches.copy():
                if fetch.response is None:
                    cluster.handle_fetch(fetch)
            for fetch in cluster.fetches.copy():
                cluster.handle_response(fetch)
            self._time()
            cluster.check()
        state = controller.now.state
        assert sorted(state.isr) == sorted(cluster.brokers), f"not all replicas rejoined the ISR: {state}"
        logs = [broker.log.records for broker in cluster.brokers.values()]
        assert all(log == logs[0] for log in logs), f"the final logs differ: {logs}"
        marks = {broker.log.high_watermark for broker in cluster.brokers.values()}
        assert marks == {len(logs[0])}, f"not all records were committed: {marks} of {len(logs[0])}"

    def _in_sync(self, id: int) -> bool:
        broker, now = self.cluster.brokers[id], self.cluster.controller.now
        return broker.running and id in now.state.isr and now.alive.get(id) == broker.epoch

    def _choices(self) -> list[tuple[str, Callable[[], None], int]]:
        cluster, controller = self.cluster, self.cluster.controller
        choices: list[tuple[str, Callable[[], None], int]] = [("time", self._time, 2)]
        for id, broker in cluster.brokers.items():
            if not broker.running:
                choices.append((f"restart {id}", lambda b=broker: b.restart(), 20))  # type: ignore[misc]
                if id in controller.now.alive:
                    choices.append((f"fence {id}", lambda i=id: controller.fence(i), 20))  # type: ignore[misc]
                continue
            choices.append((f"crash {id}", lambda b=broker: b.crash(0), 1))  # type: ignore[misc]
            if not self.lossy:
                choices.append((f"lose {id}", lambda b=broker: self._lose(b), 1))  # type: ignore[misc]
            if broker.seen < len(controller.history) - 1:
                choices.append((f"learn {id}", lambda b=broker: b.apply_metadata(b.seen + 1), 20))  # type: ignore[misc]
                choices.append((f"jump {id}", lambda b=broker: b.apply_metadata(len(controller.history) - 1), 20))  # type: ignore[misc]
            if id in controller.now.alive:
                choices.append((f"fence {id}", lambda i=id: controller.fence(i), 1))  # type: ignore[misc]
            elif controller.now.registered[id] == broker.epoch:
                choices.append((f"unfence {id}", lambda i=id: controller.unfence(i), 20))  # type: ignore[misc]
            if broker.partition.leading:
                choices.append((f"produce {id}", lambda b=broker: cluster.produce(b, -1), 20))  # type: ignore[misc]
                choices.append((f"produce {id} acks=1", lambda b=broker: cluster.produce(b, 1), 20))  # type: ignore[misc]
            elif not any(f.follower is broker and f.partition is broker.partition for f in cluster.fetches):
                choices.append((f"fetch {id}", lambda b=broker: cluster.send_fetch(b), 50))  # type: ignore[misc]
            if broker.proposals:
                choices.append((f"alter {id}", lambda b=broker: cluster.alter(b, lost=False), 20))  # type: ignore[misc]
                choices.append((f"alter {id} lost", lambda b=broker: cluster.alter(b, lost=True), 1))  # type: ignore[misc]
        for number, fetch in enumerate(cluster.fetches):
            if fetch.response is None:
                choices.append((f"arrive {number}", lambda f=fetch: cluster.handle_fetch(f), 50))  # type: ignore[misc]
            else:
                choices.append((f"response {number}", lambda f=fetch: cluster.handle_response(f), 50))  # type: ignore[misc]
        return choices

    def _lose(self, broker: Broker) -> None:
        self.lossy = broker.id
        broker.crash(self.random.randint(1, 4))

    def _time(self) -> None:
        self.cluster.time += LAG // 2
        for broker in self.cluster.brokers.values():
            if broker.running:
                broker.partition.tick(self.cluster.time)
                broker.settle()
