"""One run of a Kafka cluster: a phase with faults, and then a phase in which the cluster must recover fully.

Finally every partition is read from every replica, and the whole history is checked.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from lab.checkers.history import History
from lab.checkers.kafka import check
from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from lab.simulation.kafka import options as swarm
from lab.simulation.kafka.client import AdminClient, KafkaClient
from lab.simulation.kafka.consumers import Consumer, FinalReader
from lab.simulation.kafka.faults import Nemesis
from lab.simulation.kafka.groups import ClassicGroupMember, ModernGroupMember, assignment_problem
from lab.simulation.kafka.producers import IDEMPOTENT, LEADER, PLAIN, Producer
from lab.simulation.kafka.transactions import (
    TRANSACTIONS,
    CommittedReader,
    TransactionalProducer,
    check_transactions,
)
from lab.simulation.kafka.world import TOPIC, World
from quorate.common.time_units import MILLISECOND, SECOND

EVENTS_MAX: Final = 600_000
"""The event limit of the fault phase. A run that reaches it is cut short and does not fail."""
_POLL_INTERVAL: Final = 50 * MILLISECOND
_KINDS: Final = (IDEMPOTENT, PLAIN, IDEMPOTENT, LEADER)


class Run(run.Run[World]):
    """One run of the Kafka simulation."""

    def __init__(self, seed: int, options: dict[str, object], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.logged = self.world.logged
        self.history = History(lambda: self.world.scheduler.now, model="kafka")
        self._clients = 0

    def execute(self) -> Result:
        world, options = self.world, self.world.options
        for sid in world.member_ids:
            world.start(sid)
        admin = AdminClient(self._client("admin"))
        nemesis = Nemesis(world, admin)
        admin.create_topic()
        other = AdminClient(self._client("admin-x", TRANSACTIONS))
        other.create_topic()
        self._until(
            lambda: "" if admin.created and other.created else "there is no topic", "the cluster does not start"
        )
        self._phase("clients begin")
        producers = [
            Producer(self._client(f"p{n}"), self.history, _KINDS[n % len(_KINDS)]) for n in range(options["producers"])
        ]
        consumers = [Consumer(self._client(f"c{n}"), self.history) for n in range(options["consumers"])]
        transactors = [
            TransactionalProducer(self._client(f"x{n}", TRANSACTIONS), bumps_epoch=n >= options["old_transactors"])
            for n in range(options["transactors"])
        ]
        committed: dict[int, int] = {}
        members = [ClassicGroupMember(self._client(f"m{n}"), committed) for n in range(options["members"])]
        members += [ModernGroupMember(self._client(f"a{n}"), committed) for n in range(options["assigned"])]
        nemesis.start()
        self.run_until(world.scheduler.now + options["duration"], EVENTS_MAX)
        self._phase("faults end, all are up")
        healed = world.scheduler.now
        nemesis.stop(world.member_ids)
        before = [producer.acknowledged for producer in producers]

        def stalled_producer() -> str:
            late = [p.client.name for p, count in zip(producers, before, strict=True) if p.acknowledged == count]
            return f"producer {late[0]} does not succeed" if late else ""

        self._until(lambda: world.health_problem() or stalled_producer(), "the cluster does not recover")
        for member in members:
            member.steady = True
        if members:
            self._until(lambda: assignment_problem(members, options["partitions"]), "the group does not recover")
        self.recovery = world.scheduler.now - healed
        writers: list[Producer | TransactionalProducer] = [*producers, *transactors]
        working: list[Producer | TransactionalProducer | Consumer | ClassicGroupMember] = [
            *writers,
            *consumers,
            *members,
        ]
        for client in working:
            client.stopped = True
        self._until(
            lambda: "" if all(writer.idle for writer in writers) else "sends are outstanding",
            "the producers do not finish",
        )
        if not world.failure:
            self._read_all()
        if not world.failure:
            self._read_transactions(transactors)
        if not world.failure:
            for violation in check(self.history):
                world.report_violation(violation)
        world.commits = sum(producer.acknowledged for producer in producers)
        machines = [*world.machines.values(), *world.client_machines]
        return self.result(nemesis.schedule, len(self.history.operations), [machine.name for machine in machines])

    def _client(self, name: str, topic: str = TOPIC) -> KafkaClient:
        self._clients += 1
        machine = self.world.client_machine(self._clients)
        return KafkaClient(self.world, machine.start(Random(f"{self.world.seed}/{name}")), name, topic)

    def _phase(self, text: str) -> None:
        self.world.trace.note(self.world.scheduler.now, kinds.PHASE, "", text=text)

    def _until(self, problem: Callable[[], str], what: str) -> None:
        """Wait until ``problem`` returns "".

        After the timeout, report ``what`` and the problem as a liveness violation.
        """
        options = self.world.options
        timeout = 60 * SECOND + 5 * options["session"] + 3 * options["lag"] + options["delivery_timeout"]
        self.wait_until(lambda: not problem(), timeout, _POLL_INTERVAL, lambda: f"{what}: {problem()}")

    def _read_all(self) -> None:
        """Read every replica into the history. All must have the same records, including every acknowledged one."""
        self._phase("everything is read")
        readers: dict[tuple[int, int], FinalReader] = {}

        def unread() -> str:
            """Read the current replicas, because a delayed reassignment may still replace one."""
            image = self.world.image()
            assert image is not None
            partitions = enumerate(image.topics["t"].partitions)
            replicas = [(number, broker) for number, state in partitions for broker in state.replicas]
            for number, broker in replicas:
                if (number, broker) not in readers:
                    client = self._client(f"r{number}.{broker}")
                    readers[number, broker] = FinalReader(client, self.history, number, broker)
            return next((str(readers[replica]) for replica in replicas if not readers[replica].done), "")

        self._until(unread, "the final read does not finish")

    def _read_transactions(self, transactors: list[TransactionalProducer]) -> None:
        image = self.world.image()
        assert image is not None
        readers = [
            CommittedReader(self._client(f"t{number}.{broker}", TRANSACTIONS), number, broker)
            for number, state in enumerate(image.topics[TRANSACTIONS].partitions)
            for broker in state.replicas
        ]
        self._until(
            lambda: next((str(reader) for reader in readers if not reader.done), ""), "the final read does not finish"
        )
        if not self.world.failure:
            check_transactions(transactors, readers, self.world.report_violation)


SIMULATION = run.ProtocolSimulation(Run, swarm)
