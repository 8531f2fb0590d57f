"""Tests of the decision log contract for the databases and Quorate's store.

Each user of a log opens its own instance, as separate processes would.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest
from tests.libraries.support.bank import Bank
from tests.libraries.support.decisions import drop_database_logs
from tests.support.clusters import running_cluster, store_client
from tests.support.limits import TIMEOUT_S

from quorate.clients.kv.sync import Client
from quorate.errors import RemoteProtocolError, UsageError
from quorate.testing import KvService
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.executors.aio import StepHook, no_hook
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.kv_log import KvLog
from quorate.transactions.protocol.decision_log import REGISTER_BYTES_MAX, TOO_LATE, Register, all_records
from quorate.transactions.protocol.flow import invoke
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord, Resolution, amended
from quorate.transactions.protocol.sweep_claims import claim_sweep

BEGAN = 1_800_000_000.0
TIMEOUT = 5.0
_spaces = count()
_random = count(1)


class LogStorage:
    """The storage of one decision log, with its own space. Each call of ``open`` returns an independent instance."""

    def __init__(self, open_: Callable[[str], Any]) -> None:
        self.space = f"space-{next(_spaces)}"
        self._open = open_

    def open(self, space: str = "") -> Any:
        return self._open(space or self.space)

    def gtid(self, began: float = BEGAN) -> Gtid:
        return new(self.space, began, TIMEOUT, next(_random))


@pytest.fixture(scope="module")
def store() -> Iterator[KvService]:
    with running_cluster(kv=1) as running:
        yield running.kv


@pytest.fixture(params=["store", "orders", pytest.param("stock", marks=pytest.mark.slow)])
def place(request: pytest.FixtureRequest) -> Iterator[LogStorage]:
    with ExitStack() as ended:
        if request.param in ("orders", "stock"):
            bank = Bank(*request.getfixturevalue("servers"))
            ended.callback(drop_database_logs, bank)

            def open_in_database(space: str) -> DatabaseLog:
                (database,) = [one for one in bank.participants() if one.name == request.param]
                ended.callback(database.close)
                return DatabaseLog(database, space)

            yield LogStorage(open_in_database)
        else:
            cluster: KvService = request.getfixturevalue("store")
            yield LogStorage(lambda space: KvLog(ended.enter_context(store_client(cluster)), space))


def do(log: Any, method: str, *arguments: Any, watch: StepHook = no_hook) -> Any:
    return BlockingExecutor(watch).run(invoke(method, log, getattr(log, method), *arguments))


def claims(log: Any, time: float, participants: str = "orders stock") -> bool:
    return BlockingExecutor().run(claim_sweep(log, participants.split(), "sweeper", time, 10.0))


def commit(gtid: Gtid, by: str = "one") -> DecisionRecord:
    return DecisionRecord(
        gtid, Decision.COMMIT, [Branch(gtid, "orders", "731"), Branch(gtid, "stock")], gtid.began + 1, by
    )


def abort(gtid: Gtid, by: str = "another") -> DecisionRecord:
    return DecisionRecord(gtid, Decision.ABORT, [Branch(gtid, "orders")], gtid.deadline + 3, by, "its time is up")


def packed(records: Sequence[DecisionRecord]) -> list[bytes]:
    return sorted(record.pack() for record in records)


def settle(log: Any, gtids: Sequence[Gtid]) -> list[DecisionRecord]:
    records = [amended(do(log, "decide", commit(gtid)), done=True) for gtid in gtids]
    do(log, "amend", records)
    return records


class TestSettledRecords:
    @pytest.mark.slow
    def test_they_are_paged_in_the_order_of_their_start(self, place: LogStorage) -> None:
        log, open_ = place.open(), commit(place.gtid(BEGAN + 2))
        gtids = [place.gtid(BEGAN + later) for later in (0, 0, 0.001, 1, 40, 2000, 2000.5, 9e4, 4e7)]
        do(log, "decide", open_)
        settle(log, gtids[::-1])
        for at, after in enumerate(["", *[gtid.text for gtid in gtids]]):
            assert [record.gtid for record in do(place.open(), "finished", after, 3)] == gtids[at : at + 3]
        assert [record.gtid for record in do(log, "finished", open_.gtid.text, 100)] == gtids[4:]
        assert packed(do(log, "records")) == packed([open_])
        do(log, "forget", gtids[:5], 0.0)
        assert [record.gtid for record in do(log, "finished", "", 100)] == gtids[5:]

    def test_they_are_not_decided_again(self, place: LogStorage) -> None:
        log, late, gtid = place.open(), place.open(), place.gtid()
        do(late, "decide", commit(place.gtid()))
        (record,) = settle(log, [gtid])
        do(log, "records")
        for other in (late, log, place.open()):
            assert packed([do(other, "decide", abort(gtid)), do(other, "read", gtid)]) == packed([record] * 2)

    @pytest.mark.slow
    def test_heuristic_outcome_unsettles_one_until_it_is_acknowledged(self, place: LogStorage) -> None:
        log = place.open()
        first, second = settle(log, [place.gtid(), place.gtid()])
        do(log, "records")
        lost = amended(first, heuristic={"orders": "aborted"})
        do(log, "amend", [lost])
        do(log, "amend", [first])
        assert packed(do(place.open(), "records")) == packed([do(log, "read", first.gtid)]) == packed([lost])
        assert packed(do(log, "finished", "", 1)) == packed([second])
        acknowledged = amended(lost, resolved=Resolution("operator", BEGAN, "repaired"))
        do(log, "amend", [acknowledged])
        assert list(do(log, "records")) == []
        assert packed(do(log, "finished", "", 5)) == packed([acknowledged, second])

    @pytest.mark.slow
    def test_outcome_that_arrives_during_a_listing_is_kept(self, place: LogStorage) -> None:
        log, another = place.open(), place.open()
        for step in count():
            (record,) = settle(log, [place.gtid()])
            lost, steps = amended(record, heuristic={"orders": "aborted"}), count()

            def amend(*_: Any, step: int = step, lost: DecisionRecord = lost, steps: Any = steps) -> None:
                if next(steps) == step:
                    assert do(another, "decide", abort(lost.gtid)).decision is Decision.COMMIT
                    do(another, "amend", [lost])

            do(log, "records", watch=amend)
            if next(steps) <= step:
                break
            assert packed(do(log, "records")) == packed([lost])
            do(log, "amend", [amended(lost, resolved=Resolution("operator", BEGAN, "repaired"))])
            assert list(do(log, "records")) == []


class TestRegisters:
    def test_write_needs_the_stored_version(self, place: LogStorage) -> None:
        one, another = place.open(), place.open()
        assert do(one, "read_register", "events", "a") is None
        assert not do(one, "write_register", "events", "a", 1, b"absent")
        assert do(one, "write_register", "events", "a", 0, b"first")
        assert do(another, "read_register", "events", "a") == Register("a", 1, b"first")
        assert do(another, "write_register", "events", "a", 1, b"")
        for version in (0, 1, 3):
            assert not do(one, "write_register", "events", "a", version, b"stale")
        assert do(place.open(), "read_register", "events", "a") == Register("a", 2, b"")

    @pytest.mark.slow
    def test_registers_belong_to_a_space_and_a_participant(self, place: LogStorage) -> None:
        log, gtid = place.open(), place.gtid()
        do(log, "decide", commit(gtid))
        assert list(do(log, "registers", "events")) == []
        for participant, name in (("events", "b"), ("events", "a"), ("events-2", "a")):
            assert do(log, "write_register", participant, name, 0, participant.encode())
        assert do(place.open(place.space + "-2"), "write_register", "events", "a", 0, b"another space")
        assert packed(do(log, "records")) == packed([commit(gtid)])
        do(log, "forget", [gtid], gtid.deadline + 1)
        assert list(do(place.open(), "registers", "events")) == [("a", 1, b"events"), ("b", 1, b"events")]

    @pytest.mark.slow
    def test_largest_value_is_stored(self, place: LogStorage) -> None:
        one, another = place.open(), place.open()
        for version, value in enumerate([bytes(REGISTER_BYTES_MAX), bytes(range(250)) * (REGISTER_BYTES_MAX // 250)]):
            assert do(one, "write_register", "events", "a", version, value)
            assert list(do(another, "registers", "events")) == [("a", version + 1, value)]
        with pytest.raises(UsageError, match="900001 bytes"):
            do(one, "write_register", "events", "a", 2, bytes(REGISTER_BYTES_MAX + 1))
        with pytest.raises(UsageError, match="not a valid register name"):
            do(one, "write_register", "events", "a/b", 0, b"")

    @pytest.mark.slow
    def test_racing_writes_have_one_winner(self, place: LogStorage) -> None:
        logs = [place.open() for _ in range(3)]
        barrier = threading.Barrier(len(logs))

        def write(writer: int, version: int) -> bool:
            barrier.wait(TIMEOUT_S)
            return bool(do(logs[writer], "write_register", "events", "a", version, bytes([writer])))

        with ThreadPoolExecutor(len(logs)) as threads:
            for version in range(4):
                won = list(threads.map(write, range(len(logs)), [version] * len(logs)))
                assert sorted(won) == [False, False, True]
                assert do(logs[0], "read_register", "events", "a") == ("a", version + 1, bytes([won.index(True)]))

    @pytest.mark.slow
    def test_write_is_one_request(self, place: LogStorage) -> None:
        log = place.open()
        do(log, "write_register", "events", "a", 0, b"")
        points: set[str] = set()
        for name, version in (("a", 1), ("b", 0)):
            assert do(log, "write_register", "events", name, version, b"", watch=lambda _, point: points.add(point))
        assert {point.rpartition(": ")[2] for point in points} <= {"write_register", "write register"}


class TestContract:
    def test_first_decision_wins(self, place: LogStorage) -> None:
        one, another = place.open(), place.open()
        gtid = place.gtid()
        first = commit(gtid)
        assert do(one, "decide", first).pack() == first.pack()
        assert do(one, "decide", first).pack() == first.pack()
        assert do(another, "decide", abort(gtid)).pack() == first.pack()
        assert do(another, "read", gtid).pack() == first.pack()
        assert do(place.open(), "decide", abort(gtid)).pack() == first.pack()

    @pytest.mark.slow
    def test_undecided_transaction_has_no_record(self, place: LogStorage) -> None:
        log = place.open()
        assert do(log, "read", place.gtid()) is None
        assert list(do(log, "records")) == []

    @pytest.mark.slow
    def test_racing_commit_and_abort_get_the_same_decision(self, place: LogStorage) -> None:
        logs = [place.open(), place.open()]
        gtids = [place.gtid() for _ in range(30)]
        barrier = threading.Barrier(2)

        def decide(log: Any, make: Callable[[Gtid], DecisionRecord]) -> list[DecisionRecord]:
            found = []
            for gtid in gtids:
                barrier.wait(TIMEOUT_S)
                found.append(do(log, "decide", make(gtid)))
            return found

        with ThreadPoolExecutor(2) as threads:
            results = [threads.submit(decide, log, make) for log, make in zip(logs, (commit, abort), strict=True)]
            decided = [future.result() for future in results]
        assert packed(decided[0]) == packed(decided[1])
        assert packed(decided[0]) == packed(do(place.open(), "records"))

    @pytest.mark.slow
    def test_records_are_amended_and_forgotten_in_batches(self, place: LogStorage) -> None:
        log = place.open()
        records = [commit(place.gtid()) for _ in range(600)]
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda record: do(log, "decide", record), records))
        for record in records:
            record.done = True
        records[7].heuristic["stock"] = "rolled back"
        do(log, "amend", records)
        assert packed(BlockingExecutor().run(all_records(place.open()))) == packed(records)
        assert do(place.open(), "read", records[7].gtid).heuristic == {"stock": "rolled back"}
        horizon = records[0].gtid.deadline + 1
        # Another instance has just forgotten some of the records.
        do(place.open(), "forget", [record.gtid for record in records[10:20]], horizon)
        do(log, "forget", [record.gtid for record in records[1:]], horizon)
        assert packed(BlockingExecutor().run(all_records(place.open()))) == packed(records[:1])

    def test_transactions_below_the_horizon_are_presumed_aborted(self, place: LogStorage) -> None:
        one, another = place.open(), place.open()
        old, unfinished, young = place.gtid(), place.gtid(), place.gtid(BEGAN + 100)
        for gtid in (old, unfinished):
            do(one, "decide", commit(gtid))
        # Let the other instance see the state before the horizon moves.
        do(another, "decide", commit(place.gtid(BEGAN + 100)))
        do(one, "forget", [old], old.deadline + 1)
        for log in (one, another, place.open()):
            assert do(log, "decide", commit(old)).reason == TOO_LATE
            found = do(log, "read", old)
            assert (found.decision, found.reason) == (Decision.ABORT, TOO_LATE)
            never = place.gtid()
            assert do(log, "decide", commit(never)).reason == TOO_LATE
            assert do(log, "read", never).reason == TOO_LATE
            assert do(log, "read", unfinished).decision is Decision.COMMIT
            assert do(log, "decide", abort(unfinished)).decision is Decision.COMMIT
            assert do(log, "read", young) is None
        assert do(another, "decide", commit(young)).decision is Decision.COMMIT

    def test_horizon_never_moves_back(self, place: LogStorage) -> None:
        one, another = place.open(), place.open()
        gtid = place.gtid()
        do(one, "forget", [], gtid.deadline + 1)
        do(another, "forget", [], gtid.deadline - 100)
        assert do(another, "decide", commit(gtid)).reason == TOO_LATE
        assert list(do(one, "records")) == []

    def test_only_one_sweep_claim_succeeds(self, place: LogStorage) -> None:
        logs = [place.open() for _ in range(6)]
        barrier = threading.Barrier(len(logs))

        def claim(log: Any) -> bool:
            barrier.wait(TIMEOUT_S)
            return claims(log, BEGAN)

        with ThreadPoolExecutor(len(logs)) as threads:
            assert sorted(threads.map(claim, logs)) == [False] * 5 + [True]
        assert not claims(logs[0], BEGAN + 9.9)
        assert claims(logs[1], BEGAN + 10)
        assert not claims(logs[0], BEGAN + 10)
        assert not claims(logs[0], BEGAN + 10, "stock orders")
        assert claims(logs[0], BEGAN + 10, "orders billing")
        # A clock that jumped back does not block the claim.
        assert claims(logs[0], BEGAN - 1000)

    @pytest.mark.slow
    def test_interleaved_register_writes_have_one_winner(self, place: LogStorage) -> None:
        """A second write is injected at every step of the first."""
        other = place.open()
        others: list[bool] = []
        results = self.at_every_step(
            place,
            lambda gtid: others.append(do(other, "write_register", "events", f"{gtid.began:.0f}", 0, b"another")),
            lambda gtid: ("write_register", "events", f"{gtid.began:.0f}", 0, b"one"),
        )
        assert [one + another for one, another in zip(results, others, strict=True)] == [1] * len(results)

    def test_read_racing_with_the_horizon_never_reports_a_false_abort(self, place: LogStorage) -> None:
        """A commit and a horizon advance are injected at each step of a read, which must return committed or
        undecided.
        """

        def inject(gtid: Gtid) -> None:
            assert do(rival, "decide", commit(gtid)).decision is Decision.COMMIT
            do(rival, "forget", [], gtid.deadline + 1)

        rival = place.open()
        found = self.at_every_step(place, inject, lambda gtid: ("read", gtid))
        assert {None if record is None else record.decision for record in found} <= {None, Decision.COMMIT}

    def test_commit_racing_with_abort_and_forget_gets_the_same_decision(self, place: LogStorage) -> None:
        def inject(gtid: Gtid) -> None:
            results.append(do(rival, "decide", abort(gtid)))
            do(rival, "forget", [gtid], gtid.deadline + 1)

        rival = place.open()
        results: list[DecisionRecord] = []
        found = self.at_every_step(place, inject, lambda gtid: ("decide", commit(gtid)))
        assert [record.decision for record in found] == [record.decision for record in results]
        assert Decision.ABORT in [record.decision for record in found]

    def at_every_step(
        self, place: LogStorage, inject: Callable[[Gtid], None], what: Callable[[Gtid], Any]
    ) -> list[Any]:
        """Run an operation once per step, inject a fault at that step, and return the results.

        The steps are the points before and after each call that the operation makes.
        """
        began = BEGAN
        found: list[Any] = []
        for step in count():
            # Start beyond the horizon of the previous round.
            began += 100
            gtid = place.gtid(began)
            seen = count()
            injected = False

            def watch(when: str, point: str, gtid: Gtid = gtid, seen: Iterator[int] = seen, step: int = step) -> None:
                nonlocal injected
                if next(seen) == step:
                    injected = True
                    inject(gtid)

            result = do(place.open(), *what(gtid), watch=watch)
            if not injected:
                return found
            found.append(result)
        raise AssertionError


@pytest.mark.slow
@pytest.mark.parametrize("place", ["store"], indirect=True)
def test_corrupt_record_is_skipped_and_reported(place: LogStorage) -> None:
    """One corrupt record does not block the recovery of other transactions."""
    log = place.open()
    good, bad = place.gtid(), place.gtid()
    for gtid in (good, bad):
        do(log, "decide", commit(gtid))
    assert isinstance(log.client, Client)
    log.client.coordinator.decisions(log.client.put, log.key(bad), b"hello")
    assert packed(do(log, "records")) == packed([commit(good)])
    (message,) = log.unreadable
    assert bad.text in message
    assert "invalid decision record" in message
    with pytest.raises(RemoteProtocolError, match="invalid decision record"):
        do(log, "read", bad)
