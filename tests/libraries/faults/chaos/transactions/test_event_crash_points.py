"""The bank over PostgreSQL, MySQL and Kafka, with a fault before and after each step of a commit and of its recovery.

The coordinator reports the steps in a run without faults. Each of these points gets a coordinator of its own, so that
one crash of a server hits all points at once. Afterwards the rows of both databases, the events that a read_committed
consumer gets, the committed offsets and the reported outcomes match, and nothing is prepared, open or locked.

CI runs the cases of ``IN_CI``, at the steps that change something in Kafka or decide. ``make soak`` runs all cases at
all steps.
"""

import itertools
import math
import secrets
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple, cast

import pytest
from confluent_kafka import Producer
from tests.libraries.faults.chaos.transactions import event_worker
from tests.libraries.faults.chaos.transactions.crash_runner import crash_each
from tests.libraries.faults.chaos.transactions.event_worker import EVENTS, INPUT, INPUT_RECORDS, PARTITIONS, Point, Task
from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT
from tests.libraries.support.bank import START, Bank, until
from tests.support.databases import MySQL, Postgres, why_no_mysql, why_no_postgres
from tests.support.kafka import APACHE, OURS
from tests.support.kafka_observer import Observer, SharedCluster
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S

from quorate.common.time_units import SECOND
from quorate.transactions.protocol.timings import GRACE

AT_ONCE = 4
BATCH = 40
"""The number of processes for one call of ``crash_each``, which has a time limit."""
ACCOUNTS = 2000
CONNECTIONS = "1000"
"""The limit of each database. About 240 coordinators can be paused at once, each with several connections."""
ROUNDS = 8
"""The number of attempts to reach a point. On a busy machine, a transaction may time out before it."""
SHORT, LONG, NEVER = 2.0, 60.0, 900.0
"""Timeouts in seconds. With NEVER, Kafka does not hide a transaction that recovery has left open."""
DECIDED: Point = ("after", "log: decide", 1)
PREPARED: Point = ("before", "log: decide", 1)
KAFKA_WRITES = ("write the entry", "InitProducerId", "TxnOffsetCommit", "Produce", "EndTxn", "log: decide")


class Scenario(NamedTuple):
    """The work that a fault interrupts.

    Attributes:
        action: A function of ``event_worker``.
        expected: A point that the action must have.
        before: The number of earlier transfers, whose transactional id the action uses again.
        crash: The point at which an earlier coordinator has died.
        timed_out: True if Kafka has aborted that coordinator's transaction.
        in_ci: The ends of the names of the steps that CI covers.
    """

    action: str
    expected: Point
    before: int = 0
    crash: Point | None = None
    timed_out: bool = False
    in_ci: tuple[str, ...] = KAFKA_WRITES


SCENARIOS = {
    "first-commit": Scenario("transfer", ("after", "events: InitProducerId", 1)),
    "commit": Scenario("transfer", ("after", "events: EndTxn", 1), before=1),
    "rollback": Scenario("refused_transfer", ("after", "events: rollback", 1), before=1),
    "recover-commit": Scenario("sweep", ("after", "events: commit", 1), crash=DECIDED),
    "recover-abort": Scenario("sweep", ("after", "events: rollback", 1), crash=PREPARED),
    "republish": Scenario("sweep", ("after", "events: Produce", 1), crash=DECIDED, timed_out=True),
}


class Stage:
    """The servers of one test, its tasks, and the outcomes that they have reported."""

    def __init__(self, bank: Bank, kafka: Observer, decisions: str, folder: Path, all_steps: bool) -> None:
        self.bank = bank
        self.kafka = kafka
        self.tasks: list[Task] = []
        self.reported: dict[str, str] = {}
        self.prefix = f"t{secrets.token_hex(3)}-"
        self.short = SHORT
        """The timeout that is meant to expire. It grows whenever a task has missed its point."""
        self.kafka_times_out = False
        self._decisions = decisions
        self._folder = folder
        self._all_steps = all_steps
        self._files = itertools.count()
        self._certain: dict[int, int] = {}
        """The number of transfers of each account whose coordinator has died right before or after its decision."""
        kafka.abort_all()
        bank.roll_back_all()
        bank.open()
        for run in (bank.pg_run, bank.my_run):
            run("drop table if exists transfers")
            run("create table transfers (name varchar(99), account int)")

    def task(self, action: str, before: int = 0, **changed: Any) -> Task:
        """Return a task with a new space and account."""
        number = len(self.tasks) + 1
        task = Task(
            postgres=self.bank.postgres.conninfo,
            # With TLS, PyMySQL loads the system's CAs for each connection, which takes longer than a transfer.
            mysql=self.bank.mariadb.parameters | {"ssl_disabled": True},
            kafka=self.kafka.cluster.bootstrap,
            decisions=self._decisions,
            space=f"{self.prefix}{number}",
            account=number,
            timeout=LONG,
            kafka_timeout=self.short if self.kafka_times_out else NEVER,
            action=action,
            before=before,
            strike=DECIDED,
            struck="",
        )
        self.tasks.append(changed_task(task, **changed))
        return self.tasks[-1]

    def arrange(self, scenario: Scenario, count: int, **changed: Any) -> list[Task]:
        """Return ``count`` tasks that are ready for the scenario's action."""
        if scenario.crash is None:
            return [self.task(scenario.action, scenario.before, **changed) for _ in range(count)]
        ready: list[Task] = []
        for _ in range(ROUNDS):
            changed |= {"kafka_timeout": self.short} if scenario.timed_out else {}
            changed |= {"timeout": self.short if scenario.crash == PREPARED else LONG, "strike": scenario.crash}
            ready += self.crash([self.task("transfer", **changed) for _ in range(count - len(ready))])
            if len(ready) == count:
                break
            self.short += SHORT
        assert len(ready) == count
        self._certain |= {task["account"]: int(scenario.crash == DECIDED) for task in ready}
        if scenario.crash == PREPARED:
            # Recovery aborts only a transaction that is overdue.
            time.sleep(self.short + GRACE / SECOND)
        if scenario.timed_out:
            self.wait_for_kafka_timeout()
        return [changed_task(task, action=scenario.action) for task in ready]

    def points(self, scenario: Scenario) -> list[Point]:
        """Return the scenario's points. Of several runs the shortest counts, because a timeout adds steps."""
        traces: list[list[Point]] = []
        for _ in range(ROUNDS):
            for task in self.arrange(scenario, 2, kafka_timeout=NEVER):
                traces.append([])
                self.reported |= event_worker.run(task, traces[-1].append)
            traces = [trace for trace in traces if scenario.expected in trace]
            if len(traces) >= 2:
                break
            self.short += SHORT
        return [point for point in min(traces, key=len) if self._all_steps or point[1].endswith(scenario.in_ci)]

    def at_every_point(self, scenario: Scenario, fault: Callable[[list[Task]], list[Task]]) -> None:
        """Apply the fault, which returns the tasks that have reached their points, until it has hit every point.

        A sweep handles its participants concurrently, so some of its points occur only in some runs. Each round
        therefore gives a missed point twice as many tasks, up to about one batch in total.
        """
        left = self.points(scenario)
        for attempt in range(ROUNDS):
            points = left * min(2**attempt, math.ceil(BATCH / len(left)))
            tasks = self.arrange(scenario, len(points))
            reached = fault([changed_task(task, strike=point) for task, point in zip(tasks, points, strict=True)])
            left = [point for point in left if all(task["strike"] != point for task in reached)]
            if not left:
                return
            self.short += SHORT
        raise AssertionError(f"these points were never reached: {left}")

    # ---- Faults

    def crash(self, tasks: list[Task]) -> list[Task]:
        """Run each task in a process that is killed at its point. Return those that have reached it."""
        tasks = [changed_task(task, struck=str(self._folder / f"struck-{next(self._files)}")) for task in tasks]
        for first in range(0, len(tasks), BATCH):
            crash_each(event_worker.__name__, [dict(task) for task in tasks[first : first + BATCH]], AT_ONCE)
        return [task for task in tasks if Path(task["struck"]).exists()]

    @contextmanager
    def paused(self, tasks: list[Task]) -> Iterator[tuple[list[Task], threading.Event]]:
        """Run each task in a thread that waits at its point. Yield those that do, and the event that resumes them."""
        reached: list[Task] = []
        resume = threading.Event()
        arrived = [threading.Event() for _ in tasks]

        def run(task: Task, arrival: threading.Event) -> dict[str, str]:
            def reach(point: Point) -> None:
                if point == task["strike"]:
                    reached.append(task)
                    arrival.set()
                    resume.wait()

            try:
                return event_worker.run(task, reach)
            finally:
                arrival.set()

        with ThreadPoolExecutor(len(tasks)) as threads:
            try:
                results = []
                for number, task in enumerate(tasks):
                    results.append(threads.submit(run, task, arrived[number]))
                    assert number < AT_ONCE or arrived[number - AT_ONCE].wait(TIMEOUT_S)
                assert all(arrival.wait(TIMEOUT_S) for arrival in arrived)
                yield reached, resume
            finally:
                resume.set()
        for result in results:
            self.reported |= result.result()

    def wait_for_kafka_timeout(self) -> None:
        until(lambda: not self.kafka.unfinished(), "Kafka aborts the open transactions", TIMEOUT_S, 0.1)

    # ---- The result

    def recover(self, tasks: Sequence[Task]) -> None:
        def one(task: Task) -> None:
            with closing(event_worker.coordinator_of(task)) as coordinator:
                event_worker.recover(coordinator)

        with ThreadPoolExecutor(AT_ONCE) as threads:
            list(threads.map(one, tasks))

    def verify(self) -> Counter[int]:
        """Check that all systems agree and nothing is left over. Return the number of each account's transfers."""
        self.recover(self.tasks)
        self.bank.check()
        self.kafka.wait_for_markers()
        assert self.kafka.unfinished() == {}
        until(lambda: self.kafka.is_stable(EVENTS, PARTITIONS), "no partition has an open transaction", TIMEOUT_S)
        rows = Counter(self.bank.pg_run("select name, account from transfers"))
        assert Counter(self.bank.my_run("select name, account from transfers")) == rows
        assert set(rows.values()) <= {1}
        names = {name for name, _ in rows}
        records = self.kafka.read_committed(EVENTS, range(PARTITIONS))
        events = Counter((partition, value.decode()) for partition, value in records if self.prefix in value.decode())
        assert events == Counter(itertools.product(range(PARTITIONS), names))
        for name, outcome in self.reported.items():
            assert outcome == "doubt" or (outcome == "committed") == (name in names), f"{name} was reported {outcome}"
        counts = Counter(account for _, account in rows)
        offsets = self.kafka.offsets([task["space"] for task in self.tasks], INPUT)
        assert offsets == [counts[task["account"]] for task in self.tasks]
        return counts

    def verify_transfers(self) -> None:
        counts = self.verify()
        assert {account: counts[account] for account in self._certain} == self._certain
        moved = [AMOUNT * counts[account] for account in range(1, ACCOUNTS + 1)]
        assert self.bank.balances() == [(START - amount, START + amount) for amount in moved]


def changed_task(task: Task, **changed: Any) -> Task:
    return cast(Task, {**task, **changed})


@pytest.fixture(scope="module")
def bank(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bank]:
    if reason := why_no_postgres() or why_no_mysql():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("databases")
    postgres = Postgres(folder / "postgres", {"max_connections": CONNECTIONS, "max_prepared_transactions": "400"})
    mysql = MySQL(folder / "mysql", {"max-connections": CONNECTIONS})
    with postgres, mysql:
        yield Bank(postgres, mysql, ACCOUNTS)


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with closing(SharedCluster(tmp_path_factory, {EVENTS: PARTITIONS, INPUT: 1})) as shared:
        yield shared


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    with KvCluster(tmp_path_factory.mktemp("store")) as cluster:
        cluster.steady()
        yield cluster


@pytest.fixture
def stage(request: pytest.FixtureRequest, bank: Bank, brokers: SharedCluster, tmp_path: Path) -> Stage:
    kind, size, all_steps = request.param
    decisions = ",".join(request.getfixturevalue("store").addresses)
    return Stage(bank, brokers.get(kind, size), decisions, tmp_path, all_steps)


# ---- Faults. Each takes the tasks, and returns those that have reached their points.


def coordinator_dies(stage: Stage, tasks: list[Task]) -> list[Task]:
    return stage.crash([changed_task(task, timeout=stage.short) for task in tasks])


def coordinator_dies_and_kafka_times_out(stage: Stage, tasks: list[Task]) -> list[Task]:
    reached = coordinator_dies(stage, tasks)
    stage.wait_for_kafka_timeout()
    return reached


def coordinator_pauses_and_kafka_times_out(stage: Stage, tasks: list[Task]) -> list[Task]:
    """The coordinator resumes within its own timeout, so it must publish again itself."""
    with stage.paused(tasks) as (reached, _):
        stage.wait_for_kafka_timeout()
    return reached


def coordinator_pauses_until_after_recovery(stage: Stage, tasks: list[Task]) -> list[Task]:
    """The coordinator resumes after Kafka's timeout and another coordinator's recovery, and must not publish again."""
    with stage.paused([changed_task(task, timeout=stage.short) for task in tasks]) as (reached, _):
        stage.wait_for_kafka_timeout()
        stage.recover(tasks)
    return reached


def postgres_dies(stage: Stage, tasks: list[Task]) -> list[Task]:
    return _server_dies(stage, tasks, stage.bank.postgres)


def mysql_dies(stage: Stage, tasks: list[Task]) -> list[Task]:
    return _server_dies(stage, tasks, stage.bank.mariadb)


def kafka_coordinator_dies(stage: Stage, tasks: list[Task]) -> list[Task]:
    """A single broker is restarted. Of three, another takes over, and recovery runs before the dead one is back."""
    cluster, victim = stage.kafka.cluster, stage.kafka.coordinator_of("any")
    if len(cluster.nodes) == 1:
        reached = _server_dies(stage, tasks, victim)
    else:
        with stage.paused(tasks) as (reached, _):
            stage.kafka.prepare_for_crash()
            victim.kill()
        stage.recover(tasks)
        victim.start()
    cluster.serving()
    return reached


def _server_dies(stage: Stage, tasks: list[Task], server: Any) -> list[Task]:
    with stage.paused(tasks) as (reached, resume):
        if server in stage.kafka.cluster.nodes:
            if stage.kafka.cluster.kind == APACHE and tasks[0]["kafka_timeout"] < NEVER:
                # See ``Observer.prepare_for_crash``.
                stage.wait_for_kafka_timeout()
            stage.kafka.prepare_for_crash()
        server.kill()
        resume.set()
        server.start()
    return reached


TIMEOUT_FAULTS = (
    coordinator_dies_and_kafka_times_out,
    coordinator_pauses_and_kafka_times_out,
    coordinator_pauses_until_after_recovery,
)
FAULTS = (coordinator_dies, *TIMEOUT_FAULTS, postgres_dies, mysql_dies, kafka_coordinator_dies)
IN_CI = {
    OURS: [
        ("first-commit", coordinator_dies),
        ("commit", coordinator_pauses_until_after_recovery),
        ("republish", kafka_coordinator_dies),
    ],
    APACHE: [
        ("commit", coordinator_pauses_and_kafka_times_out),
    ],
}


def case(kind: str, size: int, all_steps: bool, *arguments: Any) -> Any:
    names = [getattr(argument, "__name__", str(argument)) for argument in arguments]
    name = "-".join([kind, f"x{size}", *names, *(["all"] if all_steps else [])])
    marks = [pytest.mark.timeout(900), *([pytest.mark.soak] if all_steps else [])]
    return pytest.param((kind, size, all_steps), *arguments, id=name, marks=marks)


CLUSTERS = [(kind, size) for size in (1, 3) for kind in (OURS, APACHE)]
CASES = [
    *[case(kind, 1, False, *chosen) for kind in (OURS, APACHE) for chosen in IN_CI[kind]],
    *[case(*cluster, True, scenario, fault) for cluster in CLUSTERS for scenario in SCENARIOS for fault in FAULTS],
]


@pytest.mark.parametrize(("stage", "scenario", "fault"), CASES, indirect=["stage"])
def test_rows_and_events_match_after_a_fault_at_every_point(
    stage: Stage, scenario: str, fault: Callable[[Stage, list[Task]], list[Task]]
) -> None:
    stage.kafka_times_out = fault in TIMEOUT_FAULTS
    stage.at_every_point(SCENARIOS[scenario], lambda tasks: fault(stage, tasks))
    stage.verify_transfers()


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("home", "scenario", "fault"),
    [
        ("orders", "commit", coordinator_dies),
        ("stock", "commit", coordinator_pauses_until_after_recovery),
        ("orders", "commit", postgres_dies),
    ],
)
def test_decision_log_inside_a_database(
    bank: Bank,
    brokers: SharedCluster,
    tmp_path: Path,
    home: str,
    scenario: str,
    fault: Callable[[Stage, list[Task]], list[Task]],
) -> None:
    stage = Stage(bank, brokers.get(OURS, 1), home, tmp_path, False)
    test_rows_and_events_match_after_a_fault_at_every_point(stage, scenario, fault)


@pytest.mark.parametrize(
    ("stage", "takeover"),
    [
        case(APACHE, 1, False, "recovery-after-poll"),
        *[
            case(*cluster, True, takeover)
            for cluster in CLUSTERS
            for takeover in ("before-timeout", "recovery-after-poll", "recovery-after-vote")
        ],
    ],
    indirect=["stage"],
)
def test_a_consumer_that_dies_at_every_point_processes_each_record_once(stage: Stage, takeover: str) -> None:
    """After Kafka's timeout, the next consumer starts from the old offsets, although its predecessor has committed."""
    producer = Producer({"bootstrap.servers": stage.kafka.cluster.bootstrap, "enable.idempotence": True})
    for _ in range(INPUT_RECORDS - len(stage.kafka.read_committed(INPUT, [0]))):
        producer.produce(INPUT, b"input")
    assert producer.flush(TIMEOUT_S) == 0
    stage.kafka_times_out = takeover != "before-timeout"
    fault = coordinator_dies_and_kafka_times_out if stage.kafka_times_out else coordinator_dies
    stage.at_every_point(
        Scenario("consume_one", DECIDED, in_ci=("log: decide", "EndTxn")), lambda tasks: fault(stage, tasks)
    )
    with ThreadPoolExecutor(2 * AT_ONCE) as threads:
        list(threads.map(event_worker.consume_the_rest, stage.tasks, itertools.repeat(takeover.endswith("poll"))))
    # The next consumer repeats an aborted transfer under the same name.
    stage.reported.clear()
    assert list(stage.verify().values()) == [INPUT_RECORDS] * len(stage.tasks)


@pytest.mark.soak
@pytest.mark.parametrize("stage", [case(APACHE, 1, False), case(OURS, 1, True)], indirect=True)
def test_the_transactional_ids_of_dead_coordinators_are_used_again(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.transactions.participants.kafka.participant.IDLE_TIMEOUT", 0)
    task = stage.task("transfer", before=4)
    for point in [DECIDED, ("before", "events: EndTxn", 1), ("after", "events: EndTxn", 1), DECIDED]:
        stage.crash([changed_task(task, strike=point)])
        stage.recover([task])
    stage.verify_transfers()
    # One process keeps up to three ids, so that it need not wait for Kafka's markers.
    assert 1 <= len(stage.kafka.transactions(f"quorate.{task['space']}.")) <= 3
