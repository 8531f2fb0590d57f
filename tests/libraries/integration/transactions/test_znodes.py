"""Tests of znode writes that commit atomically with the decision, in an unmodified Apache or Quorate ensemble."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_acl, make_digest_acl
from tests.libraries.support.bank import START, TRANSACTION_TIMEOUT, Bank
from tests.support.flaky_proxy import FlakyProxy

from quorate.errors import UsageError
from quorate.transactions import AbortedError
from quorate.transactions import Coordinator as AsyncCoordinator
from quorate.transactions.drivers.ensemble import EnsembleError
from quorate.transactions.logs.kv import KvLog
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.sync import Coordinator, Transaction

_roots = count()


@pytest.fixture
def client(ensemble: str) -> Iterator[KazooClient]:
    """Yield a plain client that does not use transactions."""
    made = KazooClient(ensemble)
    made.start()
    yield made
    made.stop()
    made.close()


@pytest.fixture
def root(client: KazooClient) -> str:
    """Return a new znode with one child."""
    path = f"/app-{next(_roots)}"
    client.create(path)
    client.create(path + "/stock", b"10")
    return path


@pytest.fixture
def coordinator(ensemble: str) -> Iterator[Coordinator]:
    with Coordinator(f"zookeeper://{ensemble}", sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made


def aborted(coordinator: Coordinator, work: Callable[[Transaction], object]) -> str:
    tx = coordinator.transaction()
    with pytest.raises(AbortedError) as raised, tx:
        work(tx)
    assert tx.state == "aborted"
    return str(raised.value).partition(": ")[2]


def test_writes_are_applied_in_order_at_commit(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    client.create(root + "/old")
    client.create(root + "/old/leaf")
    acl = [make_acl("world", "anyone", read=True)]
    with coordinator.transaction() as tx:
        assert tx.znodes.get(root + "/stock") == b"10"
        assert tx.znodes.get(root + "/new/leaf") is None
        assert not tx.znodes.exists(root + "/new")
        assert tx.znodes.exists(root + "/old")
        tx.znodes.set(root + "/stock", b"9", version=0)
        tx.znodes.set(root + "/stock", b"8")
        tx.znodes.create(root + "/new", b"parent")
        tx.znodes.create(root + "/new/leaf", b"child", acl=acl)
        tx.znodes.delete(root + "/old/leaf", version=0)
        tx.znodes.delete(root + "/old")
        tx.znodes.check(root, 0)
        assert client.get(root + "/stock")[0] == b"10"
        assert tx.znodes.get(root + "/stock") == b"10"
    value, stat = client.get(root + "/stock")
    assert (value, stat.version) == (b"8", 2)
    assert client.get(root + "/new")[0] == b"parent"
    assert client.get_acls(root + "/new/leaf")[0] == acl
    assert sorted(client.get_children(root)) == ["new", "stock"]


def test_read_only_transaction_validates_its_reads(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        tx.znodes.get(root + "/stock")

    def changed(tx: Transaction) -> None:
        tx.znodes.get(root + "/stock")
        client.set(root + "/stock", b"11")

    assert aborted(coordinator, changed) == f"znode {root}/stock: it has been changed"


Interference = tuple[str, Callable[[Any, str], object], Callable[[KazooClient, str], object], str]
INTERFERENCES: list[Interference] = [
    (
        "set",
        lambda z, root: z.get(root + "/stock"),
        lambda c, root: c.set(root + "/stock", b"11"),
        "/stock: it has been changed",
    ),
    (
        "deleted",
        lambda z, root: z.get(root + "/stock"),
        lambda c, root: c.delete(root + "/stock"),
        "/stock: it does not exist",
    ),
    ("created", lambda z, root: z.get(root + "/no"), lambda c, root: c.create(root + "/no"), "/no: it exists"),
    (
        "created above",
        lambda z, root: z.get(root + "/no/leaf"),
        lambda c, root: c.create(root + "/no/leaf", makepath=True),
        "/no: it exists",
    ),
    (
        "gone",
        lambda z, root: z.exists(root + "/stock"),
        lambda c, root: c.delete(root + "/stock"),
        "/stock: it does not exist",
    ),
    ("come", lambda z, root: z.exists(root + "/no"), lambda c, root: c.create(root + "/no"), "/no: it exists"),
    (
        "come and set by us",
        lambda z, root: (z.get(root + "/no"), z.create(root + "/no")),
        lambda c, root: c.create(root + "/no"),
        "/no: it exists",
    ),
    (
        "read twice",
        lambda z, root: (z.get(root + "/stock"), z.set(root + "/stock", b"1")),
        lambda c, root: c.set(root + "/stock", b"11"),
        "/stock: it has been changed",
    ),
    (
        "checked",
        lambda z, root: z.check(root + "/stock", 0),
        lambda c, root: c.set(root + "/stock", b"11"),
        "/stock: it has been changed",
    ),
    (
        "version of a set",
        lambda z, root: z.set(root + "/stock", b"1", version=0),
        lambda c, root: c.set(root + "/stock", b"11"),
        "/stock: its version is not 0",
    ),
    (
        "version of a deletion",
        lambda z, root: z.delete(root + "/stock", version=0),
        lambda c, root: c.set(root + "/stock", b"11"),
        "/stock: its version is not 0",
    ),
    (
        "set of what is gone",
        lambda z, root: z.set(root + "/stock", b"1"),
        lambda c, root: c.delete(root + "/stock"),
        "/stock: it does not exist",
    ),
    (
        "deletion of a parent",
        lambda z, root: z.delete(root + "/stock"),
        lambda c, root: c.create(root + "/stock/leaf"),
        "/stock: it has children",
    ),
    (
        "creation without a parent",
        lambda z, root: z.create(root + "/stock/leaf"),
        lambda c, root: c.delete(root + "/stock"),
        "/stock/leaf: its parent does not exist",
    ),
]


@pytest.mark.parametrize(
    ("operation", "interferes", "message"),
    [case[1:] for case in INTERFERENCES],
    ids=[case[0] for case in INTERFERENCES],
)
def test_conflicting_change_aborts(
    client: KazooClient,
    root: str,
    coordinator: Coordinator,
    operation: Callable[[Any, str], object],
    interferes: Callable[[KazooClient, str], object],
    message: str,
) -> None:
    """The transaction aborts with a reason, and none of its writes is applied."""

    def work(tx: Transaction) -> None:
        tx.znodes.create(root + "/before")
        operation(tx.znodes, root)
        tx.znodes.create(root + "/after")
        interferes(client, root)

    def undisturbed(tx: Transaction) -> None:
        operation(tx.znodes, root)
        raise KeyError

    # Without the interference, the operation itself raises no error.
    with pytest.raises(KeyError), coordinator.transaction() as tx:
        undisturbed(tx)
    assert aborted(coordinator, work) == f"znode {root}{message}"
    assert not {"before", "after"} & set(client.get_children(root))


@pytest.mark.slow
def test_first_of_two_reads_is_validated(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    def work(tx: Transaction) -> None:
        assert tx.znodes.get(root + "/stock") == b"10"
        client.set(root + "/stock", b"11")
        assert tx.znodes.get(root + "/stock") == b"11"
        tx.znodes.set(root + "/stock", b"12")

    assert aborted(coordinator, work) == f"znode {root}/stock: it has been changed"
    assert client.get(root + "/stock")[0] == b"11"


@pytest.mark.slow
def test_exists_does_not_conflict_with_a_data_change(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        assert tx.znodes.exists(root + "/stock")
        client.set(root + "/stock", b"11")
        tx.znodes.create(root + "/note")
    assert client.exists(root + "/note")


@pytest.mark.slow
def test_reading_a_missing_znode_creates_nothing(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        assert tx.znodes.get(root + "/no/where/at/all") is None
        tx.znodes.set(root + "/stock", b"9")
    assert client.get_children(root) == ["stock"]


@pytest.mark.slow
def test_create_needs_no_separate_absence_check(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    before = client.get(root)[1].cversion
    with coordinator.transaction() as tx:
        assert tx.znodes.get(root + "/no") is None
        tx.znodes.create(root + "/no")
    assert client.get(root)[1].cversion == before + 1


@pytest.mark.slow
def test_reading_below_an_ephemeral_znode(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    client.create(root + "/here", ephemeral=True)
    with coordinator.transaction() as tx:
        assert tx.znodes.get(root + "/here/leaf") is None
        tx.znodes.set(root + "/stock", b"9")
    assert client.get(root + "/stock")[0] == b"9"


@pytest.mark.slow
def test_acl_denial_is_reported(client: KazooClient, root: str, coordinator: Coordinator) -> None:
    client.set_acls(root + "/stock", [make_digest_acl("app", "secret", all=True)])
    with (
        pytest.raises(EnsembleError, match=rf"znode {root}/stock: its ACL does not allow that"),
        coordinator.transaction() as tx,
    ):
        tx.znodes.get(root + "/stock")
    assert aborted(coordinator, lambda tx: tx.znodes.set(root + "/stock", b"1")) == (
        f"znode {root}/stock: its ACL does not allow that"
    )


@pytest.mark.slow
@pytest.mark.parametrize("path", ["", "/", "app", "/app/", "//app", "/app/../x", "/a\0b", "/\ud800", b"/app", None])
def test_invalid_path_is_rejected(coordinator: Coordinator, path: Any) -> None:
    tx = coordinator.transaction()
    for use in (
        tx.znodes.get,
        tx.znodes.exists,
        tx.znodes.create,
        tx.znodes.delete,
        lambda path: tx.znodes.check(path, 0),
    ):
        with pytest.raises(UsageError, match="is not a valid znode path, expected one like /app/leader"):
            use(path)


@pytest.mark.slow
def test_invalid_operations_are_rejected(root: str, coordinator: Coordinator) -> None:
    tx = coordinator.transaction()
    with pytest.raises(UsageError, match="a znode's value is bytes, not str"):
        tx.znodes.set(root + "/stock", "text")  # type: ignore[arg-type]  # deliberately wrong
    with pytest.raises(UsageError, match="'1' is not a znode version"):
        tx.znodes.set(root + "/stock", b"", version="1")  # type: ignore[arg-type]  # deliberately wrong
    tx.znodes.set(root + "/stock", b"1")
    uses: list[Callable[[], object]] = [
        lambda: tx.znodes.set(root + "/stock", b"2", version=0),
        lambda: tx.znodes.delete(root + "/stock", version=0),
        lambda: tx.znodes.check(root + "/stock", 0),
    ]
    for use in uses:
        with pytest.raises(UsageError, match=f"znode {root}/stock was already written by this transaction"):
            use()
    tx.rollback()
    with pytest.raises(UsageError, match="is aborted: it accepts no further operations"):
        tx.znodes.set(root + "/stock", b"1")


# ---- Availability of tx.kv and tx.znodes


@pytest.mark.slow
def test_kv_is_unavailable_with_a_zookeeper_log(coordinator: Coordinator) -> None:
    with pytest.raises(
        UsageError, match=r"there is no tx\.kv, because this coordinator's decision log is in ZooKeeper: use tx\.znodes"
    ):
        coordinator.transaction().kv  # noqa: B018


@pytest.mark.slow
def test_znodes_are_unavailable_with_other_logs(tmp_path: Path) -> None:
    with Coordinator(tmp_path / "decisions", sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        for attribute in ("kv", "znodes"):
            why = rf"there is no tx\.{attribute}, because this coordinator's decision log is not in a store"
            with pytest.raises(UsageError, match=why):
                getattr(coordinator.transaction(), attribute)
    with Coordinator("127.0.0.1:1", sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        assert isinstance(coordinator.engine.log, KvLog)
        with pytest.raises(UsageError, match=r"no tx\.znodes, .* is in the key-value store: use tx\.kv"):
            coordinator.transaction().znodes  # noqa: B018


# ---- Lost responses


@pytest.fixture
def proxy(ensemble: str) -> Iterator[FlakyProxy]:
    with FlakyProxy(0.0) as made:
        made.target = ensemble
        yield made


def test_lost_response_does_not_apply_writes_twice(client: KazooClient, root: str, proxy: FlakyProxy) -> None:
    """The response to the decision is lost, and another client changes the znode before the retry.

    The transaction commits exactly once.
    """

    def watch(when: str, point: str) -> None:
        if (when, point) == ("before", "log: commit"):
            if not proxy.cuts:
                proxy.due = 1
            else:
                client.set(root + "/stock", b"7")

    with Coordinator(
        f"zookeeper://{proxy.address}", sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        with coordinator.transaction() as tx:
            assert tx.znodes.get(root + "/stock") == b"10"
            tx.znodes.set(root + "/stock", b"9", version=0)
            tx.znodes.create(root + "/sold")
        assert tx.state == "committed"
    assert proxy.cuts == 1
    value, stat = client.get(root + "/stock")
    assert (value, stat.version) == (b"7", 2)
    assert client.exists(root + "/sold")


@pytest.mark.slow
def test_counter_is_exact_with_connection_losses(client: KazooClient, root: str, proxy: FlakyProxy) -> None:
    """A transaction that is reported as committed counts once, and an aborted one does not count."""
    with Coordinator(f"zookeeper://{proxy.address}", sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        proxy.chance = 0.04
        committed = 0
        while committed < 40 or proxy.cuts < 10:
            try:
                with coordinator.transaction(timeout=20.0) as tx:
                    number = int(tx.znodes.get(root + "/stock") or b"")
                    tx.znodes.set(root + "/stock", b"%d" % (number + 1))
                    tx.znodes.create(f"{root}/at-{number}")
            except EnsembleError:
                # A read failed, so nothing was decided.
                continue
            committed += 1
        proxy.chance = 0.0
    value, stat = client.get(root + "/stock")
    assert (int(value), stat.version) == (10 + committed, committed)
    assert len(client.get_children(root)) == committed + 1


# ---- With a database


@pytest.mark.slow
def test_database_and_znodes_in_one_transaction(bank: Bank, ensemble: str, client: KazooClient, root: str) -> None:
    out = "update accounts set balance = balance - 7 where id = 1"

    def balances() -> tuple[int, int]:
        return bank.balances()[0][0], int(client.get(root + "/stock")[0])

    with Coordinator(
        f"zookeeper://{ensemble}", bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as coordinator:

        def move(tx: Transaction, *, meanwhile: Callable[[], object] = lambda: None) -> None:
            tx.enlist("orders").execute(out)
            stock = int(tx.znodes.get(root + "/stock") or b"")
            tx.znodes.set(root + "/stock", b"%d" % (stock + 7))
            meanwhile()

        def doomed(tx: Transaction) -> None:
            move(tx)
            fail(tx)

        with coordinator.transaction() as tx:
            move(tx)
        assert balances() == (START - 7, 17)
        # The znode check fails.
        message = aborted(coordinator, lambda tx: move(tx, meanwhile=lambda: client.set(root + "/stock", b"17")))
        assert message == f"znode {root}/stock: it has been changed"
        assert balances() == (START - 7, 17)
        # The database votes no.
        message = aborted(coordinator, doomed)
        assert "orders: " in message
        assert balances() == (START - 7, 17)
        with coordinator.transaction(acknowledge="decided") as tx:
            move(tx)
        assert client.get(root + "/stock")[0] == b"24"
    assert bank.balances()[0][0] == START - 14
    bank.assert_no_locks()


def fail(tx: Transaction) -> None:
    """Run a failing statement, so that the database branch cannot commit."""
    connection = tx.enlist("orders")
    with pytest.raises(Exception, match="duplicate key"):
        connection.execute("insert into accounts values (1, 1)")


# ---- With asyncio


@pytest.mark.slow
def test_database_and_znodes_with_asyncio(bank: Bank, ensemble: str, client: KazooClient, root: str) -> None:
    async def disturbed(coordinator: AsyncCoordinator) -> None:
        async with coordinator.transaction() as tx:
            await tx.znodes.get(root + "/stock")
            await asyncio.to_thread(client.set, root + "/stock", b"18")
            tx.znodes.delete(root + "/note", version=0)

    async def run() -> None:
        address = f"zookeeper://{ensemble}"
        async with AsyncCoordinator(
            address, bank.participants(), space="async", sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as coordinator:
            async with coordinator.transaction() as tx:
                orders = await tx.enlist("orders")
                await orders.execute("update accounts set balance = balance - 7 where id = 1")
                assert await tx.znodes.get(root + "/stock") == b"10"
                assert await tx.znodes.get(root + "/note") is None
                assert await tx.znodes.exists(root)
                tx.znodes.set(root + "/stock", b"17")
                tx.znodes.create(root + "/note", b"n")
            assert client.get(root + "/note")[0] == b"n"
            with pytest.raises(AbortedError, match="stock: it has been changed"):
                await disturbed(coordinator)
            forgetful = coordinator.transaction()
            _ = forgetful.znodes.exists(root + "/note")
            forgetful.znodes.delete(root + "/note")
            with pytest.raises(UsageError, match=r"tx\.znodes\.exists\(\) at .* was not awaited"):
                await forgetful.commit()
            with pytest.raises(UsageError, match=r"no tx\.kv"):
                coordinator.transaction().kv  # noqa: B018
            assert client.exists(root + "/note")
            report = await coordinator.sweep()
            assert (report.heuristic, report.unknown, report.unreachable) == ([], [], {})

    asyncio.run(run())
    assert bank.balances()[0][0] == START - 7


@pytest.mark.slow
def test_user_supplied_client(ensemble: str, client: KazooClient, root: str) -> None:
    async def run(log: ZooKeeperLog) -> None:
        async with (
            AsyncCoordinator(log, sweep_every=0.1, timeout=TRANSACTION_TIMEOUT) as coordinator,
            coordinator.transaction() as tx,
        ):
            tx.znodes.set(root + "/stock", b"1")

    with closing(ZooKeeperLog(client, "users")) as log:
        asyncio.run(run(log))
        with (
            Coordinator(log, sweep_every=0.1, timeout=TRANSACTION_TIMEOUT) as coordinator,
            coordinator.transaction() as tx,
        ):
            tx.znodes.set(root + "/stock", b"2")
    assert client.get(root + "/stock")[0] == b"2"
