"""What a transaction reads, what it writes, and which sessions it ends."""

from collections.abc import Callable
from functools import partial

import pytest
from tests.servers.unit.registry.replica_bench import Bench, setting

from quorate.servers.kv.protocol.rows import lease_row
from quorate.servers.registry.state.records import (
    CRITICAL,
    CURATOR,
    EUREKA,
    OUT_OF_SERVICE,
    OUTPUT_MAX,
    PASSING,
    RECORD_MAX,
    WARNING,
    Check,
    Instance,
    Node,
    node_key,
)
from quorate.servers.registry.state.replica import Plan
from quorate.servers.registry.state.rows import Table
from quorate.servers.registry.state.transaction import Transaction

CHECK = Check("c", status=PASSING)
NODE, WEB, DB = Node("n", address="10.0.0.1"), Instance("web", "w", "n", checks=(CHECK,)), Instance("db", "d", "m")
NAMED = Table("named", lambda document: document["Name"])
LEASE = 7


@pytest.fixture
def bench() -> Bench:
    """A catalog with NODE, WEB and DB, and a session on the node that depends on the check of WEB."""
    bench = Bench()
    bench.store(NODE, WEB, DB)
    bench.commit(lambda transaction: transaction.bind_session(LEASE, "n", [CHECK.id]))
    return bench


def begin(bench: Bench) -> Transaction:
    return Transaction(bench.machine.tables.rows, bench.catalog)


def remove_node(transaction: Transaction) -> None:
    transaction.set(NODE.key, None)


def both(
    first: Callable[[Transaction], object], second: Callable[[Transaction], object]
) -> Callable[[Transaction], object]:
    return lambda transaction: (first(transaction), second(transaction))


def remove_web(transaction: Transaction) -> None:
    transaction.set(WEB.key, None)


def test_reads_see_the_transactions_earlier_writes(bench: Bench) -> None:
    transaction = begin(bench)
    assert (transaction.instance(NODE.key), transaction.node("m")) == (None, None)
    assert transaction.node("n") == bench.catalog.nodes()["n"]
    for record in (WEB._replace(port=1), DB._replace(port=2)):
        transaction.set(record.key, record)
    transaction.deregister_node("n")
    assert [transaction.record(one.key) for one in (NODE, WEB, DB)] == [None, None, DB._replace(port=2)]


@pytest.mark.parametrize(
    ("read", "change"),
    [
        (lambda one: one.instance(WEB.key), remove_web),
        (lambda one: one.node("m"), setting(Node("m"))),
        (setting(WEB._replace(port=1)), setting(WEB._replace(port=2))),
        (lambda one: one.has_session(LEASE), remove_web),
        (lambda one: one.get(NAMED, "k"), lambda one: one.put(NAMED, "k", {"Name": "a"})),
        (lambda one: one.find(NAMED, "a"), lambda one: one.put(NAMED, "k", {"Name": "a"})),
        (lambda one: one.expect_no_renewal(WEB, "c"), lambda one: one.renew(WEB, "c")),
        (lambda one: one.instance(WEB.key), setting(WEB.with_check(CHECK._replace(status=WARNING)))),
        (setting(Instance("blue", "x", "n")), setting(Instance("green", "X", "n"))),
        (setting(Instance("app", "x", "n", source=EUREKA)), setting(Instance("APP", "x", "m", source=EUREKA))),
        (setting(Instance("app", "x", "n")), setting(Instance("app", "x", "n", source=CURATOR))),
        (setting(NODE.with_check(Check("new"))), setting(WEB.with_check(Check("NEW")))),
        (lambda one: one.holder("n", "new"), setting(WEB.with_check(Check("new")))),
        (setting(Node("x")), setting(Node("X"))),
        (setting(Node("x", "id")), setting(Node("y", "id"))),
    ],
)
def test_a_transaction_is_not_applied_if_something_that_it_read_has_changed(
    bench: Bench, read: Plan, change: Plan
) -> None:
    transaction = begin(bench)
    read(transaction)
    transaction.delete(NAMED, "other")
    operations = transaction.operations()
    assert bench.committed.hold(operations)
    bench.elsewhere(change)
    assert not bench.committed.hold(operations)


def test_an_unchanged_record_is_not_written_unless_a_command_needs_the_checks(bench: Bench) -> None:
    transaction = begin(bench)
    setting(NODE, WEB)(transaction)
    transaction.set(node_key("m"), None)
    assert transaction.operations() == []
    transaction.command = 1, b""
    assert len(transaction.operations()) == 3


def test_a_record_that_is_too_large_is_rejected(bench: Bench) -> None:
    assert str(bench.commit(setting(WEB._replace(reason="x" * RECORD_MAX)))).startswith("the record is too large")


@pytest.mark.parametrize(
    ("plan", "survives"),
    [
        (setting(WEB.with_check(CHECK._replace(status=WARNING))), True),
        (lambda one: one.rename(WEB.key._replace(service="renamed")), True),
        (both(setting(NODE.with_check(CHECK)), remove_web), True),
        (setting(WEB.with_check(CHECK._replace(status=CRITICAL))), False),
        (setting(WEB._replace(checks=())), False),
        (remove_web, False),
        (lambda one: one.deregister_node("n"), False),
    ],
)
def test_a_session_ends_when_its_check_fails_or_goes(bench: Bench, plan: Plan, survives: bool) -> None:
    assert bench.commit(plan) is None
    assert (lease_row(LEASE) in bench.committed.rows, begin(bench).has_session(LEASE)) == (survives, survives)


def test_a_check_that_stays_critical_is_no_write(bench: Bench) -> None:
    failed = WEB.with_check(CHECK._replace(status=CRITICAL))
    bench.store(failed)
    transaction = begin(bench)
    setting(failed)(transaction)
    assert transaction.operations() == []


def test_deregistering_a_node_removes_instances_that_the_member_has_not_seen(bench: Bench) -> None:
    bench.elsewhere(setting(Instance("unseen", "u", "n")))
    assert bench.commit(lambda transaction: transaction.deregister_node("n")) is None
    assert (list(bench.catalog.all()), list(bench.catalog.nodes())) == ([DB.key], ["m"])


def test_a_node_that_loses_its_record_keeps_its_instances_and_they_count_as_changed(bench: Bench) -> None:
    bench.elsewhere(setting(Instance("unseen", "u", "n")))
    bench.commit(remove_node)
    indexes = [
        (bench.catalog.index_of(one), bench.committed.index(f"service/{one}".encode())) for one in ("web", "unseen")
    ]
    assert indexes == [(bench.revision, bench.revision)] * 2


def test_removing_a_nodes_record_does_not_revive_an_instance(bench: Bench) -> None:
    bench.elsewhere(remove_web)
    assert bench.commit(remove_node) is None
    assert bench.catalog.on_node("n") == ()
    bench.store(NODE, WEB)
    assert bench.commit(both(remove_web, remove_node)) is None
    assert bench.catalog.on_node("n") == ()


def test_the_rows_have_the_documented_names_and_parents(bench: Bench) -> None:
    bench.commit(lambda transaction: transaction.put(NAMED, "..", {"Name": "a.b"}))
    eureka = Instance("app", "E", "X", checks=(Check("lease:E"),), source=EUREKA)
    bench.store(Node("X", "ID"), eureka, Instance("app", "C", "X", source=CURATOR))
    assert {name: row.parents for name, row in bench.committed.rows.items()} == {
        b"nodes n": (),
        b"service w@n": (b"service/web", b"on n"),
        b"checks c@n": (b"service w@n",),
        b"service d@m": (b"service/db", b"on m"),
        b"nodes x": (),
        b"nodes.unique id": (b"nodes x",),
        b"service eureka/APP/E": (b"service/app", b"on x"),
        b"checks eureka/APP/lease%3AE": (b"service eureka/APP/E",),
        b"service curator/app/C": (b"service/app", b"on x"),
        b"leases 7": (b"on n", b"healthy c@n"),
        b"named %2E%2E": (),
        b"named.unique a.b": (b"named %2E%2E",),
    }


def test_a_renamed_instance_keeps_its_checks_and_overwrites_no_other(bench: Bench) -> None:
    bench.commit(lambda transaction: transaction.rename(WEB.key._replace(service="renamed")))
    assert [(one.service, one.checks) for one in bench.catalog.with_id("w")] == [("renamed", WEB.checks)]
    bench.store(WEB._replace(port=1, checks=(), source=EUREKA))
    assert bench.commit(partial(Transaction.rename, key=WEB.key)) is None
    assert [(one.service, one.port) for one in bench.catalog.with_id("w")] == [("web", 1)]


def test_a_record_takes_over_its_ids(bench: Bench) -> None:
    bench.store(Instance("db", "D", "m"), Node("n", "id", checks=(Check("C"),)))
    assert [(one.id, one.checks) for one in bench.catalog.all().values()] == [("w", ()), ("D", ())]
    bench.store(Node("renamed", "id"))
    assert sorted(bench.catalog.nodes()) == ["m", "renamed"]
    bench.store(Node("RENAMED"))
    assert (sorted(bench.catalog.nodes()), begin(bench).node_with_id("id")) == (["RENAMED", "m"], None)


def test_an_instance_keeps_its_checks_when_another_api_takes_it_over(bench: Bench) -> None:
    seen: list[Instance | None] = []
    bench.catalog.listeners.append(lambda key, before, after: seen.append(after))
    bench.store(WEB._replace(source=EUREKA))
    bench.store(WEB)
    assert [one and one.checks for one in seen] == [WEB.checks] * 2
    assert begin(bench).has_session(LEASE)


@pytest.mark.slow
def test_no_size_limit_blocks_a_change_of_status(bench: Bench) -> None:
    def fullest(make: Callable[[str], Instance]) -> Instance:
        return next(one for room in range(200) if not bench.commit(setting(one := make("x" * (RECORD_MAX - room)))))

    full = fullest(lambda text: WEB.with_check(CHECK._replace(notes=text)))
    failed = full.checks[0]._replace(status=CRITICAL, output="y" * RECORD_MAX)
    bench.store(full.with_check(failed))
    assert bench.catalog.instances("web")[0].checks == (failed._replace(output="y" * OUTPUT_MAX),)
    full = fullest(lambda text: DB._replace(tags=(text,)))
    bench.store(full._replace(override=OUT_OF_SERVICE))
    bench.store(full.with_check(Check("new", status=CRITICAL)))


def test_a_unique_value_follows_its_document(bench: Bench) -> None:
    def found() -> list[str]:
        names = [name for name in "ab" if bench.catalog.find(NAMED, name)]
        assert names == [name for name in "ab" if begin(bench).find(NAMED, name)]
        return names

    for name in "aab":
        assert bench.commit(partial(Transaction.put, table=NAMED, key="k", document={"Name": name})) is None
        assert found() == [name]
    bench.commit(lambda transaction: transaction.delete(NAMED, "k"))
    assert (found(), bench.catalog.documents(NAMED.by_unique)) == ([], {})


def test_a_document_is_stored_without_its_indexes_and_ends_with_its_lease(bench: Bench) -> None:
    bench.commit(lambda transaction: transaction.put(NAMED, "k", {"Name": "a"}))
    bench.commit(lambda transaction: transaction.put(NAMED, "k", {"Name": "", "ModifyIndex": 1}, LEASE))
    assert bench.committed.rows[NAMED.row("k")].data == b'{"Name":""}'
    assert not bench.catalog.documents(NAMED.by_unique)
    bench.commit(remove_web)
    assert not bench.catalog.documents(NAMED)
