"""A member's copy follows the store's rows, and no result of a transaction comes from an outdated copy."""

import pytest
from tests.servers.unit.registry.replica_bench import Bench, setting

from quorate.servers.kv.protocol import commands, wire
from quorate.servers.kv.protocol.rows import PUT, RENEW, RowOperation
from quorate.servers.kv.server.forwarder import OUTCOME_UNKNOWN
from quorate.servers.registry.state.records import Check, Instance, Key, Node, pack
from quorate.servers.registry.state.replica import UNAVAILABLE, Plan
from quorate.servers.registry.state.rows import MEMBERS, Table, record_parents, record_row
from quorate.servers.registry.state.transaction import EditRejectedError, Transaction

WEB, DB = Instance("web", "w", "n"), Instance("db", "d", "m")
COUNTERS = Table("counters")
HOLD_MS = 7100
"""A little more than the time for which a transaction is tried."""
CONFLICTING = "the write was not applied, because it kept conflicting with other writes"


def increment(*names: str) -> Plan:
    def plan(transaction: Transaction) -> None:
        for name in names:
            transaction.put(COUNTERS, name, {"Value": (transaction.get(COUNTERS, name) or {"Value": 0})["Value"] + 1})

    return plan


def counter(bench: Bench, name: str = "a") -> int:
    return int(bench.catalog.documents(COUNTERS)[name]["Value"])


def lose(bench: Bench, times: int = 1, name: str = "a") -> None:
    """Let another member's write overtake the submitted command."""
    for _ in range(times):
        bench.elsewhere(increment(name))
        bench.decide()
        bench.replicate()
        bench.env.go()


# ---- commits


def test_a_write_is_acknowledged_as_soon_as_the_copy_shows_it() -> None:
    bench = Bench()
    outcome = bench.begin(setting(WEB))
    bench.decide()
    bench.elsewhere(increment("a"))
    assert outcome == []
    bench.replicate()
    bench.env.go()
    assert outcome == [None]


@pytest.mark.parametrize(("leader", "error"), [(1, None), (0, OUTCOME_UNKNOWN)])
def test_a_member_that_misses_its_own_write_asks_the_leader(leader: int, error: str | None) -> None:
    bench = Bench()
    bench.leader = leader
    for _ in range(2):
        outcome = bench.begin(setting(WEB._replace(port=bench.revision)))
        bench.decide()
        bench.env.go(HOLD_MS)
        assert outcome == [error]
        bench.replicate()


def test_a_write_that_read_an_outdated_row_is_planned_again() -> None:
    bench = Bench()
    outcome = bench.begin(increment("a"))
    lose(bench)
    bench.settle()
    assert (outcome, counter(bench)) == ([None], 2)


def test_a_rejection_or_an_empty_plan_counts_only_on_a_current_copy() -> None:
    def require_web(transaction: Transaction) -> None:
        if transaction.instance(WEB.key) is None:
            raise EditRejectedError("no web")

    bench = Bench()
    assert bench.commit(require_web) == "no web"
    bench.elsewhere(setting(WEB))
    assert bench.commit(require_web) is None
    bench.leader = 0
    outcome = bench.begin(require_web)
    bench.env.go(HOLD_MS)
    assert outcome == [UNAVAILABLE]


def test_a_committed_transaction_has_the_stores_result() -> None:
    bench, attempts = Bench(), list[Transaction]()

    def plan(transaction: Transaction) -> None:
        attempts.append(transaction)
        setting(WEB)(transaction)

    bench.commit(plan)
    assert [one.result and one.result.revision for one in attempts] == [bench.revision]


def test_a_bug_in_a_plan_fails_only_its_transaction() -> None:
    assert Bench().commit(lambda transaction: 1 / 0) == "Internal Server Error"


def test_a_command_that_is_too_large_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "COMMAND_MAX", 50)
    bench = Bench()
    assert str(bench.commit(setting(WEB))).startswith("the transaction is too large")
    assert not bench.committed.rows


@pytest.mark.parametrize(
    ("status", "repeatable", "wait_ms", "error"),
    [
        (wire.REFUSED, True, 0, "the reason"),
        (wire.UNAVAILABLE, True, 0, UNAVAILABLE),
        (wire.UNKNOWN, False, 0, OUTCOME_UNKNOWN),
        (wire.UNKNOWN, True, HOLD_MS, OUTCOME_UNKNOWN),
        (wire.UNKNOWN, True, 0, None),
    ],
)
def test_only_a_repeatable_write_with_an_unknown_outcome_is_sent_again(
    status: int, repeatable: bool, wait_ms: int, error: str | None
) -> None:
    bench = Bench()
    outcome = bench.begin(setting(WEB), repeatable)
    bench.env.go(wait_ms)
    bench.respond(status, b"the reason")
    bench.settle()
    assert (outcome, len(bench.catalog)) == ([error], 0 if error else 1)


def test_a_late_write_fails_only_after_a_conflict_on_a_current_copy() -> None:
    bench = Bench()
    outcome = bench.begin(increment("a"))
    bench.env.go(HOLD_MS)
    lose(bench)
    assert outcome == []
    lose(bench)
    assert (outcome, bench.submitted) == ([CONFLICTING], [])


# ---- contended rows


def contended() -> tuple[Bench, list[str | None]]:
    """Return a bench on which a write of "a" and "b" has conflicted on "a" so often that its writers take turns."""
    bench = Bench()
    bench.commit(increment("b"))
    outcome = bench.begin(increment("b", "a", "new"))
    lose(bench, 3)
    return bench, outcome


def test_the_writers_of_a_contended_row_take_turns() -> None:
    bench, first = contended()
    later = [bench.begin(increment("a")) for _ in range(2)]
    assert len(bench.submitted) == 1
    lose(bench)
    assert len(bench.submitted) == 1
    bench.settle()
    assert ([first, *later], counter(bench), bench.replica.turns) == ([[None]] * 3, 7, {})


@pytest.mark.parametrize(
    "plan", [increment("b"), increment("other"), lambda one: (one.get(COUNTERS, "a"), one.put(COUNTERS, "c", {}))]
)
def test_readers_of_a_contended_row_and_writers_of_other_rows_do_not_wait(plan: Plan) -> None:
    bench, _ = contended()
    bench.begin(plan)
    bench.begin(plan)
    assert len(bench.submitted) == 3


def test_a_write_takes_its_turn_for_a_row_that_was_deleted_meanwhile() -> None:
    bench, first = contended()
    bench.elsewhere(lambda transaction: transaction.delete(COUNTERS, "a"))
    bench.replicate()
    second = bench.begin(increment("a"))
    bench.settle()
    assert (first, second, counter(bench)) == ([None], [None], 2)


@pytest.mark.parametrize(("leader", "error"), [(1, CONFLICTING), (0, UNAVAILABLE)])
def test_a_write_whose_turn_comes_too_late_is_not_sent(leader: int, error: str | None) -> None:
    bench, _ = contended()
    outcome = bench.begin(increment("a"))
    bench.env.go(HOLD_MS)
    bench.leader = leader
    bench.respond(wire.UNKNOWN)
    bench.env.go(100)
    assert (outcome, bench.submitted, bench.replica.turns) == ([error], [], {})


# ---- following the rows


def test_a_heartbeat_reaches_the_listeners_and_changes_no_record() -> None:
    bench, renewed = Bench(), list[tuple[Key, str]]()
    bench.replica.renewal_listeners.append(lambda key, check: renewed.append((key, check)))
    bench.store(WEB)
    bench.commit(increment("a"))
    changes = bench.catalog.changes
    assert bench.commit(lambda transaction: transaction.renew(WEB, "ttl")) is None
    bench.append([RowOperation(RENEW, COUNTERS.row("a"), data=b"ttl")])
    bench.replicate()
    assert (renewed, bench.catalog.changes) == ([(WEB.key, "ttl")], changes)


def test_a_new_replica_starts_with_the_stores_rows() -> None:
    bench = Bench()
    bench.store(WEB)
    assert list(bench.new_replica().catalog.all()) == [WEB.key]


def test_an_invalid_row_does_not_keep_the_others_from_the_catalog() -> None:
    bench = Bench()
    bench.append([RowOperation(PUT, record_row(one), 0, pack(DB), record_parents(one)) for one in (WEB, DB)])
    bench.replicate()
    assert list(bench.catalog.all()) == [DB.key]


@pytest.mark.parametrize(
    "last",
    [
        lambda transaction: transaction.set(WEB._replace(id="second").key, None),
        lambda transaction: transaction.set(DB.key, None),
        lambda transaction: transaction.deregister_node("m"),
        lambda transaction: transaction.put(MEMBERS, "n", {"Address": "n:1"}),
        setting(Node("n", address="10.0.0.1")),
        setting(WEB._replace(port=80)),
        setting(WEB._replace(checks=(Check("c"),))),
        setting(WEB._replace(service="db")),
        setting(DB._replace(service="web")),
        lambda transaction: transaction.set(Node("m").key, None),
    ],
)
def test_a_snapshot_gives_the_same_catalog_and_indexes_as_the_log(last: Plan) -> None:
    def state(snapshot: bool) -> object:
        bench, reloads = Bench(), list[bool]()
        bench.replica.reload_listeners.append(lambda: reloads.append(True))
        bench.store(WEB, WEB._replace(id="second"), DB, Node("m"))
        bench.elsewhere(increment("a"))
        bench.elsewhere(last)
        bench.replicate(snapshot)
        assert len(reloads) == snapshot
        catalog = bench.catalog
        indexes = catalog.index, catalog.index_of("web"), catalog.index_of("db")
        return dict(catalog.all()), dict(catalog.nodes()), catalog.members, counter(bench), indexes

    assert state(snapshot=True) == state(snapshot=False)
