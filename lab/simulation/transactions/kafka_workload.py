"""The application's use of Kafka: the events of each transaction, and a consume-write-produce loop."""

from collections.abc import Callable
from types import SimpleNamespace

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.transactions.executor import PendingResult
from lab.simulation.transactions.kafka_cluster import BROKERS, GROUP, INPUT, NAME, OUTPUT, OUTPUT_PARTITIONS
from lab.simulation.transactions.kafka_invariants import KafkaInvariants, Sent
from lab.simulation.transactions.world import SPACE, World
from quorate.common.time_units import SECOND
from quorate.transactions.gtid import Gtid
from quorate.transactions.participants.kafka.participant import KafkaParticipant
from quorate.transactions.protocol.commit import EnlistedBranch
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Flow, call, sleep
from quorate.transactions.protocol.participant import Branch

SMALL_RETAIN_BYTES = 2000
"""A value of ``retain_bytes`` that holds a transaction's ordinary events, but not its large ones."""
_LARGE_EVENTS, _LARGE_PADDING = 8, 300
_POLL_SECONDS = 0.1


class KafkaWorkload:
    """One process's Kafka participant and consumer."""

    def __init__(self, world: World, invariants: KafkaInvariants, process: str, log: DecisionLog) -> None:
        self._world = world
        self._invariants = invariants
        self._member = process
        self._stream = RandomStream(world.seed, f"events {process}")
        names = RandomStream(world.seed, f"names {process}")
        self.participant = KafkaParticipant(
            NAME,
            invariants.cluster,
            names.shuffled(BROKERS),
            transaction_timeout=world.options["kafka_timeout"] / SECOND,
            retain_bytes=world.options["retain_bytes"],
            max_open=world.options["max_open"],
            unique=lambda: f"{names.between(0, (1 << 48) - 1):012x}",
        )
        self.participant.use_log(log, SPACE)
        self._generation = 0
        self._positions: dict[int, int] = {}

    def enlist(self, gtid: Gtid, inputs: dict[int, range]) -> EnlistedBranch:
        """Begin a branch, and send some events and the offsets after ``inputs``."""
        stream, options = self._stream, self._world.options
        branch = Branch(gtid, NAME)
        events = self.participant.begin(branch)
        large = stream.chance(options["large_events"])
        count, padding = (_LARGE_EVENTS, _LARGE_PADDING) if large else (stream.between(0, 4), 0)
        values = [f"{gtid.text} {number}".encode() + b"." * padding for number in range(count)]
        for value in values:
            events.send(OUTPUT, value, partition=stream.choice((None, *range(OUTPUT_PARTITIONS))))
        if inputs:
            member = SimpleNamespace(
                group_id=GROUP, generation_id=self._generation, member_id=self._member, group_instance_id=None
            )
            events.send_offsets({(INPUT, index): offsets.stop for index, offsets in inputs.items()}, member)
        needed = SMALL_RETAIN_BYTES + large if values else 0
        self._invariants.sent[gtid.text] = Sent(values, needed <= options["retain_bytes"], inputs)
        return EnlistedBranch(branch, self.participant)

    def consume(self, transact: Callable[[dict[int, range]], PendingResult], until: int) -> Flow[None]:
        """Process the inputs, which never run out. ``transact`` starts a transaction, and resolves to its outcome."""
        world, stream = self._world, self._stream
        remaining = world.options["transactions"]
        while remaining and world.scheduler.now < until:
            # Transactions come in bursts, which are spread over the whole run.
            pause = 0 if stream.chance(0.75) else 4 * world.options["duration"] // world.options["transactions"]
            yield from sleep(stream.around(pause) / SECOND)
            self._poll()
            inputs = {
                index: range(position, position + stream.between(1, 3))
                for index, position in self._positions.items()
                if stream.chance(0.8)
            }
            if not inputs:
                yield from sleep(_POLL_SECONDS)
                continue
            remaining -= 1
            if (yield from call("consumer: transact", transact, inputs)) == "committed":
                self._positions |= {index: offsets.stop for index, offsets in inputs.items()}
            else:
                world.probe("kafka: rewind")
                self._positions.clear()

    def _poll(self) -> None:
        """Follow a rebalance. A partition without a position starts at the committed offset, once that is stable."""
        group = self._invariants.cluster.group
        group.poll(self._member, self._world.scheduler.now)
        for index, (owner, since) in enumerate(group.owners):
            if owner != self._member or since > self._generation:
                self._positions.pop(index, None)
            if owner == self._member and index not in self._positions and group.is_stable(index):
                self._positions[index] = group.committed(index)
        self._generation = group.generation
