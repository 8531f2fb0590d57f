"""Bank transfers with a fault before and after each participant message and each decision log write.

The coordinator reports these points in a fault-free run; none is chosen by hand. Each point has a transfer on its own
account, so one fault hits all points at once. Afterwards each transfer is atomic and matches its reported outcome, and
nothing is prepared or locked.
"""

import threading
from collections.abc import Iterator

import pytest
from tests.libraries.faults.chaos.transactions.crash_runner import crash_each
from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT, coordinator_of, move, warm_up
from tests.libraries.support.bank import ACCOUNTS, START, Bank, until
from tests.libraries.support.decisions import drop_database_logs
from tests.support.clusters import running_cluster, steady_leader
from tests.support.databases import Postgres, why_no_mariadb, why_no_postgres, xa_server
from tests.support.limits import TIMEOUT_S

from quorate.errors import QuorateError
from quorate.testing import KvService
from quorate.transactions.protocol.recovery import SweepReport

TIMEOUT = 2.0
AT_ONCE = 6
"""The number of transactions started in parallel. It is small because their timeout is short."""
LATER = ("pause", "postgres", "mariadb")
Point = tuple[str, str]


@pytest.fixture(scope="module")
def bank(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bank]:
    if reason := why_no_postgres() or why_no_mariadb():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("databases")
    postgres = Postgres(folder / "postgres", {"max_connections": "300", "max_prepared_transactions": "300"})
    mariadb = xa_server(folder / "mariadb", {"max-connections": "300"})
    with postgres, mariadb:
        yield Bank(postgres, mariadb)


@pytest.fixture(scope="module")
def store() -> Iterator[KvService]:
    with running_cluster(kv=3) as running:
        steady_leader(running.kv)
        yield running.kv


class Setup:
    """The bank and the coordinator settings for one kind of decision log."""

    def __init__(self, bank: Bank, decisions: str) -> None:
        self.bank = bank
        self.task = {
            "postgres": bank.postgres.conninfo,
            "mariadb": bank.mariadb.parameters,
            "decisions": decisions,
            "timeout": TIMEOUT,
        }
        bank.open()

    def points(self) -> list[Point]:
        """Return the points of one transfer in order, except those of its start, where there is nothing to recover."""
        seen: list[Point] = []
        # No fault is injected here, so the transfer must commit even on a busy machine.
        calm = self.task | {"timeout": 60.0}
        coordinator = coordinator_of(calm, lambda when, point: seen.append((when, point)))
        # The first transfer also checks the servers' settings.
        for _ in range(2):
            seen.clear()
            assert move(coordinator, ACCOUNTS, AMOUNT) == "committed"
        incidental = (": begin", "amend", "register", "register, durably", ": connect")
        found = [point for point in dict.fromkeys(list(seen)) if not point[1].endswith(incidental)]
        coordinator.close()
        assert ("after", "log: decide") in found
        assert ("before", "orders: commit prepared" if calm["decisions"] == "stock" else "stock: xa commit") in found
        assert len(found) < ACCOUNTS
        return found

    def recover(self) -> SweepReport:
        """Run recovery in a new coordinator until no transaction is in doubt."""
        coordinator = coordinator_of(self.task)
        reports: list[SweepReport] = []

        def swept() -> bool:
            try:
                reports.append(coordinator.sweep())
            except QuorateError:
                return False
            found = reports[-1]
            return not found.in_doubt and not found.unreachable and not found.unknown

        try:
            until(swept, "recovery", TIMEOUT_S)
        finally:
            coordinator.close()
        whole = SweepReport()
        for report in reports:
            whole.committed += report.committed
            whole.aborted += report.aborted
            whole.heuristic += report.heuristic
        assert whole.heuristic == []
        return whole

    def verify(self, points: list[Point], reported: dict[int, str]) -> None:
        self.bank.check()
        balances = self.bank.balances()
        for number, point in enumerate(points):
            pg, my = balances[number]
            assert (pg, my) in ((START, START), (START - AMOUNT, START + AMOUNT)), f"{point}: {pg} and {my}"
            moved = pg != START
            outcome = reported.get(number, "doubt")
            assert outcome == "doubt" or (outcome == "committed") == moved, (
                f"{point}: reported {outcome}, {pg} and {my}"
            )


@pytest.fixture
def stage(bank: Bank, store: KvService) -> Setup:
    return Setup(bank, store.hosts)


def test_coordinator_crash_at_every_point(stage: Setup) -> None:
    crash_at_every_point(stage)


def crash_at_every_point(stage: Setup) -> None:
    points = stage.points()
    tasks = [stage.task | {"account": number, "strike": list(point)} for number, point in enumerate(points, 1)]
    crash_each("tests.libraries.faults.chaos.transactions.transfer_worker", tasks, AT_ONCE)
    stage.recover()
    stage.verify(points, {})
    # The write of the decision is the commit point.
    decided = [point for point in points if point == ("after", "log: decide")]
    balances = stage.bank.balances()
    assert balances[points.index(decided[0])][0] == START - AMOUNT
    assert balances[points.index(("before", "log: decide"))][0] == START


@pytest.mark.parametrize("home", ["orders", pytest.param("stock", marks=pytest.mark.soak)])
@pytest.mark.parametrize("fault", ["crash", *[pytest.param(one, marks=pytest.mark.soak) for one in LATER]])
def test_log_inside_a_database_at_every_point(bank: Bank, home: str, fault: str) -> None:
    drop_database_logs(bank)
    stage = Setup(bank, home)
    if fault == "pause":
        test_coordinator_paused_at_every_point_until_after_recovery(stage)
    elif fault in ("postgres", "mariadb"):
        test_database_crash_at_every_point(stage, fault)
    else:
        crash_at_every_point(stage)


class BlockedTransfers:
    """Transfers in this process, each blocked at its point until it is released."""

    def __init__(self, stage: Setup, points: list[Point]) -> None:
        self.reported: dict[int, str] = {}
        self.arrived = [threading.Event() for _ in points]
        self.go = threading.Event()
        self._threads = [
            threading.Thread(target=self._one, args=(stage, number, point)) for number, point in enumerate(points)
        ]
        for number, thread in enumerate(self._threads):
            thread.start()
            if number >= AT_ONCE:
                self.arrived[number - AT_ONCE].wait(TIMEOUT_S)
        for number, event in enumerate(self.arrived):
            assert event.wait(TIMEOUT_S), f"{points[number]} was not reached"

    def _one(self, stage: Setup, number: int, point: Point) -> None:
        armed = False

        def watch(when: str, where: str) -> None:
            if armed and (when, where) == point and not self.arrived[number].is_set():
                self.arrived[number].set()
                self.go.wait()

        coordinator = coordinator_of(stage.task, watch)
        try:
            warm_up(coordinator)
            armed = True
            # On a busy machine a transaction may time out before its point. The next one then takes the fault.
            while not self.arrived[number].is_set():
                self.reported[number] = move(coordinator, number + 1, AMOUNT)
        finally:
            coordinator.close()

    def end(self) -> None:
        self.go.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S)
            assert not thread.is_alive()


@pytest.mark.parametrize("victim", ["postgres", "mariadb"])
def test_database_crash_at_every_point(stage: Setup, victim: str) -> None:
    stage.task["timeout"] = 20.0
    points = stage.points()
    blocked = BlockedTransfers(stage, points)
    server = getattr(stage.bank, victim)
    server.kill()
    blocked.go.set()
    server.start()
    blocked.end()
    stage.recover()
    stage.verify(points, blocked.reported)
    assert {"committed", "aborted"} <= set(blocked.reported.values())


def test_store_leader_crash_at_every_point(bank: Bank, store: KvService) -> None:
    stage = Setup(bank, store.hosts)
    stage.task["timeout"] = 20.0
    points = stage.points()
    blocked = BlockedTransfers(stage, points)
    leader = store.leader
    leader.kill()
    blocked.end()
    leader.start()
    steady_leader(store)
    stage.recover()
    stage.verify(points, blocked.reported)
    assert set(blocked.reported.values()) == {"committed"}


def test_coordinator_paused_at_every_point_until_after_recovery(stage: Setup) -> None:
    """The coordinator resumes to find a different decision in the log, or its branch already committed."""
    points = stage.points()
    blocked = BlockedTransfers(stage, points)
    report = stage.recover()
    assert report.aborted
    blocked.end()
    stage.recover()
    stage.verify(points, blocked.reported)
    assert {"committed", "aborted"} <= set(blocked.reported.values())
