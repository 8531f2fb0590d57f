"""Tests of Django's ORM in coordinator transactions on real PostgreSQL and MariaDB.

The drivers are psycopg and mysqlclient. PyMySQL replaces mysqlclient if that is not installed.
"""

import asyncio
import contextlib
import importlib.util
import io
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import django
import pymysql
import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import DatabaseError, IntegrityError, close_old_connections, connection, connections, models, transaction
from django.db.transaction import TransactionManagementError
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.decisions import drop_database_logs
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support import snippets
from tests.support.databases import ON_MYSQL
from tests.support.processes import free_ports

from quorate import transactions
from quorate.errors import UsageError
from quorate.transactions import AbortedError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.django import participant
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

KIND = "mysql" if ON_MYSQL else "mariadb"


@pytest.fixture(scope="module")
def models_of(servers: tuple[Any, Any]) -> tuple[Any, Any]:
    """Return the Order model, stored in PostgreSQL, and the Item model, stored in MariaDB."""
    postgres, mariadb = servers
    lacks_mysqlclient = importlib.util.find_spec("MySQLdb") is None
    if lacks_mysqlclient:
        pymysql.install_as_MySQLdb()
        # Alias the submodules too. Otherwise they load twice, and each exception becomes two classes.
        for name, module in [item for item in sys.modules.items() if item[0].startswith("pymysql.")]:
            sys.modules[name.replace("pymysql", "MySQLdb", 1)] = module
    settings.configure(
        DATABASES={
            "default": {
                "ENGINE": "django.db.backends.postgresql",
                "HOST": "127.0.0.1",
                "PORT": postgres.port,
                "USER": "postgres",
                "NAME": "postgres",
                "CONN_MAX_AGE": 0,
            },
            "stock": {
                "ENGINE": "django.db.backends.mysql",
                "HOST": "127.0.0.1",
                "PORT": mariadb.port,
                "USER": "tester",
                "NAME": "test",
                "CONN_MAX_AGE": None,
            },
        },
        # Django's connections get another time zone than recovery's.
        USE_TZ=False,
        TIME_ZONE="Asia/Tokyo",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        SECRET_KEY="test",
    )
    django.setup()
    connections["stock"].ensure_connection()
    if lacks_mysqlclient:
        # Django has finished importing it. Hide the alias from other tests.
        for name in [name for name in sys.modules if name.partition(".")[0] == "MySQLdb"]:
            del sys.modules[name]

    class Order(models.Model):  # type: ignore[misc]  # Django has no types
        item = models.CharField(max_length=20, unique=True)
        amount = models.IntegerField()

        class Meta:
            app_label = "shop"

    class Item(models.Model):  # type: ignore[misc]  # Django has no types
        name = models.CharField(max_length=20, unique=True)
        left = models.PositiveIntegerField()

        class Meta:
            app_label = "shop"

    return Order, Item


@pytest.fixture
def shop(models_of: tuple[Any, Any], bank: Bank) -> Iterator[tuple[Any, Any]]:
    """Yield the models, with no orders and ten apples in stock."""
    for alias, model in zip(("default", "stock"), models_of, strict=True):
        with connections[alias].schema_editor() as editor:
            editor.create_model(model)
    models_of[1].objects.using("stock").create(name="apples", left=10)
    yield models_of
    for alias, model in zip(("default", "stock"), models_of, strict=True):
        assert connections[alias].get_autocommit()
        assert not connections[alias].in_atomic_block
        with connections[alias].schema_editor() as editor:
            editor.delete_model(model)
        connections[alias].close()


def stock() -> Any:
    return participant("stock", kind=KIND)


@pytest.fixture
def coordinator(shop: Any, decisions: MemoryLog) -> Iterator[Coordinator]:
    with Coordinator(decisions, [participant(), stock()], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made


def sold(shop: tuple[Any, Any]) -> tuple[dict[str, int], int]:
    """Return the orders and the number of apples left."""
    order, item = shop
    return dict(order.objects.values_list("item", "amount")), item.objects.using("stock").get(name="apples").left


def enlist(tx: Any) -> None:
    tx.enlist(connections["default"])
    tx.enlist(connections["stock"])


def test_documentation_example(shop: tuple[Any, Any], bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.transactions.django.participant", partial(participant, kind=KIND))
    notified: list[str] = []
    names = snippets.run(
        "fix/transactions-frameworks.md", "def sell", Order=shop[0], Item=shop[1], tell=notified.append
    )
    with names["coordinator"]:
        names["sell"]("apples", 3)
        with pytest.raises(DatabaseError):
            names["sell"]("apples", 8)
    assert notified == ["apples"]
    assert sold(shop) == ({"apples": 3}, 7)

    # Django's commands leave Quorate's tables alone.
    def output_of(*command: str) -> str:
        call_command(*command, stdout=(output := io.StringIO()))
        return output.getvalue()

    assert output_of("makemigrations", "--dry-run") == "No changes detected\n"
    assert "quorate" not in output_of("inspectdb")
    assert "managed = False\n        db_table = 'quorate_txn'" in output_of("inspectdb", "--database=stock")
    for alias in ("default", "stock"):
        output_of("flush", "--no-input", f"--database={alias}")
    assert bank.pg_run("select count(*) from quorate.quorate_decisions") == [(1,)]
    assert bank.my_run("select 1 from quorate_txn limit 1")
    drop_database_logs(bank)


_VIEWS = """
from django.db import models

class Order(models.Model):
    item, amount = models.CharField(max_length=20), models.IntegerField()

class Item(models.Model):
    name, left = models.CharField(max_length=20), models.IntegerField()

tell = print
"""
_TESTS = """
import pytest
from django.db import DatabaseError
from django.test import TestCase, TransactionTestCase
from shop.views import *
{}
    def test_rollbacks(self):
        Item.objects.using("stock").create(name="apples", left=10)
        with self.assertRaises(KeyError), coordinator.transaction():
            sell("apples", 3)
            raise KeyError
        with coordinator.transaction() as tx:
            tx.enlist(connections["default"])
            with self.assertRaises(KeyError), transaction.atomic():
                sell("apples", 1)
                raise KeyError
            sell("apples", 2)
        assert (Order.objects.count(), Item.objects.using("stock").get().left) == (1, 8)


class UnlistedTest(TestCase):
    def test_alias_without_a_test_database(self):
        with Coordinator(participant("default"), [participant("postgres")], sweep_every=None) as other:
            with self.assertRaisesRegex(Exception, '"test_postgres" does not exist'), other.transaction() as tx:
                tx.enlist("postgres")


class CommitTest(TransactionTestCase):
    databases = SaleTest.databases
    test_sale = test_after_a_flush = SaleTest.test_sale
    test_rollbacks = SaleTest.test_rollbacks

    def test_log_that_outlives_the_tests_gets_no_marks(self):
        with Coordinator(participant("default"), [participant("stock")], sweep_every=None, space="marks") as other:
            assert other.sweep().unreachable == {{}}
        with connections["stock"].cursor() as cursor:
            cursor.execute("select 1 from quorate.quorate_txn where until < 0")
            assert cursor.fetchall() == []


@pytest.mark.django_db(databases=["default", "stock"])
def test_with_the_mark():
    SaleTest.test_sale(None)
"""


@pytest.mark.parametrize("runner", ["django", "parallel", "pytest"])
def test_documented_test_case_under_the_test_runner(bank: Bank, tmp_path: Path, runner: str) -> None:
    """The role is no superuser, and owns the test databases. Of the real ones, only ``postgres`` exists."""
    server = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": bank.postgres.port, "USER": "dev"}
    databases = {alias: {**server, "NAME": alias} for alias in ("default", "stock", "postgres")}
    databases["stock"]["TEST"] = {"NAME": "scratch"}
    page = "fix/transactions-frameworks.md"
    (tmp_path / "shop").mkdir()
    for name, text in {
        "settings.py": f"DATABASES = {databases!r}; INSTALLED_APPS = ['shop']",
        "shop/__init__.py": "",
        "shop/models.py": _VIEWS,
        "shop/views.py": "from shop.models import *\n" + snippets.snippet(page, "def sell"),
        "shop/tests.py": _TESTS.format(snippets.snippet(page, "class SaleTest")),
    }.items():
        (tmp_path / name).write_text(text.replace('space="shop"', f'space="shop", timeout={TRANSACTION_TIMEOUT}'))
    arguments, summary = {
        "django": (["django", "test", "--settings=settings", "--no-input"], "Ran 7 tests"),
        "parallel": (["django", "test", "--settings=settings", "--no-input", "--parallel=2"], "Ran 7 tests"),
        "pytest": (["pytest", "-p", "pytest_django.plugin", "--ds=settings", "shop/tests.py"], "8 passed"),
    }[runner]
    bank.pg_run("create role dev login createdb")
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", *arguments]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    output = done.stdout + done.stderr
    assert (done.returncode, summary in output) == (0, True), output
    bank.pg_run("drop role dev")  # This fails if a test database is left.


def test_orm_works_as_in_an_atomic_block(shop: tuple[Any, Any], coordinator: Coordinator) -> None:
    order, item = shop
    with pytest.raises(TransactionManagementError, match="outside of a transaction"):
        list(item.objects.using("stock").select_for_update())
    with coordinator.transaction() as tx:
        tx.enlist(connections["stock"])
        items = item.objects.using("stock")
        with pytest.raises(IntegrityError), transaction.atomic(using="stock"):
            items.create(id=items.get().id)
        with contextlib.suppress(KeyError), transaction.atomic(using="stock"):
            items.all().delete()
            raise KeyError
        enlist(tx)
        assert tx.enlist(connections["stock"]) is connections["stock"]
        assert tx.enlist(connection) is connection
        assert order.objects.get_or_create(item="apples", defaults={"amount": 1})[1]
        assert not order.objects.get_or_create(item="apples", defaults={"amount": 2})[1]
        order.objects.bulk_create([order(item=str(number), amount=number) for number in range(5)])
        # This uses a server-side cursor, which must not outlive the transaction.
        assert len(list(order.objects.iterator(chunk_size=2))) == 6
        apples = item.objects.using("stock").select_for_update().get(name="apples")
        apples.left -= 1
        apples.save()
        assert list(order.objects.select_for_update(of=("self",)).filter(item="apples"))
        for alias in ("default", "stock"):
            for forbidden in (transaction.commit, transaction.rollback):
                with pytest.raises(TransactionManagementError, match="forbidden when an 'atomic' block is active"):
                    forbidden(using=alias)
            with pytest.raises(TransactionManagementError):
                transaction.set_autocommit(True, using=alias)
            with pytest.raises(RuntimeError, match="durable"), transaction.atomic(using=alias, durable=True):
                """A durable block promises to commit, so Django rejects it here."""
    orders, left = sold(shop)
    assert (orders["apples"], len(orders), left) == (1, 6, 9)


def test_hooks_run_after_commit_and_are_dropped_on_abort(
    shop: tuple[Any, Any], coordinator: Coordinator, caplog: pytest.LogCaptureFixture
) -> None:
    order, item = shop
    called: list[str] = []

    def hook(name: str) -> Any:
        def called_then() -> None:
            # Each connection is in autocommit mode again and sees the committed data.
            assert [connections[alias].get_autocommit() for alias in ("default", "stock")] == [True, True]
            order.objects.create(item=name, amount=order.objects.count())
            called.append(name)

        return called_then

    with coordinator.transaction() as tx:
        tx.enlist(connections["default"])
        transaction.on_commit(hook("first"))
        transaction.on_commit(lambda: called.remove("nothing"))
        with contextlib.suppress(KeyError), transaction.atomic():
            transaction.on_commit(hook("undone"))
            raise KeyError
        tx.enlist(connections["stock"])
        transaction.on_commit(hook("second"), using="stock")
        order.objects.create(item="apples", amount=1)
        assert called == []
    assert called == ["first", "second"]
    assert [record.levelname for record in caplog.records if "its on_commit hook" in record.message] == ["ERROR"]
    with contextlib.suppress(KeyError), coordinator.transaction() as tx:
        enlist(tx)
        transaction.on_commit(hook("third"))
        order.objects.all().delete()
        item.objects.using("stock").update(left=0)
        raise KeyError
    assert called == ["first", "second"]
    assert sold(shop) == ({"apples": 1, "first": 1, "second": 2}, 10)


def test_transaction_that_django_would_not_commit_is_aborted(
    shop: tuple[Any, Any], coordinator: Coordinator, bank: Bank
) -> None:
    order, item = shop

    def twice() -> None:
        with transaction.atomic(savepoint=False):
            order.objects.create(id=1, item="pears", amount=1)
            order.objects.create(id=1, item="pears", amount=1)

    def fails(tx: Any) -> None:
        with pytest.raises(IntegrityError):
            twice()
        with pytest.raises(TransactionManagementError, match="until the end of the 'atomic' block"):
            order.objects.count()

    def set_rollback(tx: Any) -> None:
        transaction.set_rollback(True, using="stock")

    def closed(tx: Any) -> None:
        connections["stock"].close()

    def reconnected(tx: Any) -> None:
        connections["stock"].close()
        connections["stock"].connect()
        item.objects.using("stock").update(left=2)

    def ended(tx: Any) -> None:
        bank.pg_run(f"select pg_terminate_backend({connections['default'].connection.info.backend_pid})")

    def too_early(tx: Any) -> None:
        with transaction.atomic():
            tx.commit()

    def run_transaction(sabotage: Callable[[Any], None]) -> None:
        with coordinator.transaction() as tx:
            enlist(tx)
            item.objects.using("stock").update(left=1)
            order.objects.create(item="apples", amount=1)
            sabotage(tx)

    for sabotage, error, why in (
        (fails, AbortedError, "default: Django marked the transaction for rollback (duplicate key"),
        (set_rollback, AbortedError, "stock: Django marked the transaction for rollback"),
        (closed, AbortedError, "stock: Django marked the transaction for rollback"),
        (reconnected, AbortedError, "stock: the connection was closed inside the transaction"),
        (ended, AbortedError, "default: "),
        (too_early, UsageError, "tx.commit() cannot be called inside the block"),
    ):
        with pytest.raises(error, match=re.escape(why)):
            run_transaction(sabotage)
        # This also reopens a lost connection.
        assert sold(shop) == ({}, 10)


def test_transaction_stays_in_one_thread(shop: tuple[Any, Any], coordinator: Coordinator) -> None:
    """Otherwise a thread's connection would stay in the atomic block, as under FastAPI or ``sync_to_async``."""
    with (
        ThreadPoolExecutor(1) as threads,
        coordinator.transaction() as tx,
        pytest.raises(UsageError, match="two threads"),
    ):
        threads.submit(lambda: tx.enlist(connections["default"])).result()
    with ThreadPoolExecutor(1) as threads:
        tx = coordinator.transaction()
        tx.enlist(connections["default"])
        for end in (tx.commit, tx.rollback):
            with pytest.raises(UsageError, match="used by two threads"):
                threads.submit(end).result()
        with transaction.atomic(), pytest.raises(UsageError, match="atomic block of the database 'default' is open"):
            tx.commit()
        tx.commit()
    assert tx.state == "committed"
    assert not connections["default"].in_atomic_block


def test_invalid_enlistments_are_rejected(
    shop: tuple[Any, Any], coordinator: Coordinator, decisions: MemoryLog
) -> None:
    with transaction.atomic(), pytest.raises(UsageError, match=r"in an atomic block already.*non_atomic_requests"):
        coordinator.transaction().enlist(connections["default"])
    transaction.set_autocommit(False, using="stock")
    with pytest.raises(UsageError, match="'stock' is not in autocommit mode"):
        coordinator.transaction().enlist(connections["stock"])
    transaction.set_autocommit(True, using="stock")
    with (
        Coordinator(decisions, [stock()], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as other,
        pytest.raises(UsageError, match="the coordinator has no participant of that kind"),
    ):
        other.transaction().enlist(connections["default"])

    async def main() -> None:
        async with AsyncCoordinator(
            decisions, [stock()], sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as asynchronous:
            with pytest.raises(UsageError, match="connections are blocking"):
                await asynchronous.transaction().enlist(connections["stock"])

    asyncio.run(main())
    with ThreadPoolExecutor(1) as threads, pytest.raises(UsageError, match="not the one that Django uses for 'stock'"):
        threads.submit(coordinator.transaction().enlist, connections["stock"]).result()
    with pytest.raises(UsageError, match=r"^QuerySet cannot be enlisted; expected a Django connection"):
        coordinator.transaction().enlist(shop[0].objects.all())


# ---- Requests


def view(request: Any) -> HttpResponse:
    """Sell one apple."""
    order, item = _served["models"]
    with _served["coordinator"].transaction() as tx:
        enlist(tx)
        order.objects.create(item="apples", amount=1)
        item.objects.using("stock").update(left=models.F("left") - 1)
    return HttpResponse("sold")


@transaction.non_atomic_requests  # type: ignore[untyped-decorator]  # Django has no types
def own(request: Any) -> HttpResponse:
    return view(request)


_served: dict[str, Any] = {}
urlpatterns = [path("atomic", view), path("own", own)]


def test_request_handling(shop: tuple[Any, Any], coordinator: Coordinator, monkeypatch: pytest.MonkeyPatch) -> None:
    """ATOMIC_REQUESTS is on. CONN_MAX_AGE closes one connection after each request and keeps the other indefinitely."""
    _served.update(models=shop, coordinator=coordinator)
    monkeypatch.setitem(connections["default"].settings_dict, "ATOMIC_REQUESTS", True)
    kept = connections["stock"].connection
    client = Client()
    assert client.get("/own").content == b"sold"
    with pytest.raises(UsageError, match="non_atomic_requests"):
        client.get("/atomic")
    assert sold(shop) == ({"apples": 1}, 9)
    close_old_connections()
    assert connections["default"].connection is None
    assert connections["stock"].connection is kept


def test_participant_has_the_tls_options(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"ssl_mode": "VERIFY_CA", "ssl": {"ca": "ca.pem"}, "ssl_cert": "own.pem", "ssl_verify_identity": True}
    with monkeypatch.context() as patch:
        patch.setitem(connections["stock"].settings_dict, "OPTIONS", options)
        assert {key: value for key, value in stock().parameters.items() if key.startswith("ssl")} == options


def test_participant_is_created_while_its_server_is_down(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(connections["stock"].settings_dict, "PORT", free_ports(1)[0])
    assert type(participant("stock")) is transactions.MariaDB
    assert type(participant("stock", kind="mysql")) is transactions.MySQL
    with pytest.raises(UsageError, match="kind is 'oracle', expected one of mariadb, mysql"):
        participant("stock", kind="oracle")
    monkeypatch.undo()


@pytest.mark.parametrize("alias", ["default", "stock"])
def test_connection_that_the_server_has_closed_is_replaced(
    shop: tuple[Any, Any], bank: Bank, decisions: MemoryLog, alias: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A worker has no requests, between which Django would test its connections."""
    wrapper = connections[alias]
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:

        def work() -> None:
            with coordinator.transaction() as tx, tx.enlist(wrapper).cursor() as cursor:
                cursor.execute("update accounts set balance = balance where id = 1")

        work()
        if alias == "default":
            backend = f"from pg_stat_activity where pid = {wrapper.connection.info.backend_pid}"
            until(lambda: not bank.pg_run(f"select pg_terminate_backend(pid) {backend}"), "the backend is gone")
        else:
            bank.my_run(f"kill {wrapper.connection.thread_id()}")
        with monkeypatch.context() as patch:
            patch.setitem(wrapper.settings_dict, "PORT", free_ports(1)[0])
            for _ in ("closed", "down"):
                with pytest.raises(transactions.ConnectionBrokenError):
                    work()
        work()


@pytest.mark.parametrize("covered", [("default",), ("stock",), ("default", "stock")])
@pytest.mark.parametrize("failing", ["default", "stock"])
def test_inner_block_covers_both_databases(
    shop: tuple[Any, Any], coordinator: Coordinator, covered: tuple[str, ...], failing: str
) -> None:
    order, item = shop
    called: list[str] = []
    with coordinator.transaction() as tx:
        enlist(tx)
        for name in ("apples", "apples", "pears"):
            with contextlib.suppress(IntegrityError), contextlib.ExitStack() as blocks:
                for alias in covered:
                    blocks.enter_context(transaction.atomic(alias))
                for alias in ("default", "stock"):
                    transaction.on_commit(partial(called.append, name), using=alias)
                item.objects.using("stock").filter(name="apples").update(left=models.F("left") - 1)
                if failing == "stock":
                    item.objects.using("stock").create(name=f"box of {name}", left=1)
                order.objects.create(item=name, amount=1)
    assert sold(shop) == ({"apples": 1, "pears": 1}, 8)
    assert sorted(called) == ["apples", "apples", "pears", "pears"]


def test_atomic_undoes_the_failure_of_a_joined_block(shop: tuple[Any, Any], coordinator: Coordinator) -> None:
    def sell(name: str) -> None:
        with coordinator.transaction() as tx:
            enlist(tx)
            shop[1].objects.using("stock").update(left=models.F("left") - 1)
            shop[0].objects.create(item=name, amount=1)

    with coordinator.transaction() as tx:
        tx.enlist(connections["default"])
        for name in ("apples", "apples", "pears"):
            with contextlib.suppress(IntegrityError), transaction.atomic():
                sell(name)

    def fail_around_a_savepoint() -> None:
        with coordinator.transaction(), contextlib.suppress(KeyError), coordinator.transaction():
            sell("plums")
            with transaction.atomic():
                raise KeyError

    with pytest.raises(AbortedError, match="inner block has failed"):
        fail_around_a_savepoint()
    assert sold(shop) == ({"apples": 1, "pears": 1}, 8)


def test_statement_beside_the_block_is_refused(shop: tuple[Any, Any], coordinator: Coordinator) -> None:
    order, item = shop
    items = item.objects.using("stock")
    with contextlib.suppress(LookupError), coordinator.transaction() as tx:
        tx.enlist(connections["default"])
        tx.enlist("stock")
        with pytest.raises(UsageError, match=r"connections\['stock'\] is not enlisted"):
            items.update(left=0)
        connections["stock"].close()
        with pytest.raises(UsageError, match="is not enlisted"):
            items.count()
        assert connections["stock"].connection is None
        with transactions.outside():
            items.update(left=9)
            with pytest.raises(UsageError, match="cannot run outside"):
                order.objects.create(item="audit", amount=1)
        raise LookupError
    assert sold(shop) == ({}, 9)


def test_async_block_refuses_statements_in_threads(shop: tuple[Any, Any], decisions: MemoryLog) -> None:
    def write() -> None:
        with contextlib.closing(connections["default"]):
            shop[0].objects.create(item="apples", amount=1)

    async def main() -> None:
        async with AsyncCoordinator(decisions, sweep_every=None) as coordinator, coordinator.transaction():
            with pytest.raises(UsageError, match="is not enlisted"):
                await asyncio.to_thread(write)

    asyncio.run(main())


def test_block_inside_atomic_is_refused(coordinator: Coordinator) -> None:
    with transaction.atomic():
        with pytest.raises(UsageError, match="would commit even if the atomic block"), coordinator.transaction():
            pass
        with transactions.outside(), coordinator.transaction() as tx:
            tx.enlist("stock")


def test_caught_failure_of_prepare_still_ends_the_block(shop: tuple[Any, Any], coordinator: Coordinator) -> None:
    def work() -> None:
        with coordinator.transaction() as tx:
            enlist(tx)
            connection.cursor().execute("notify orders")
            with contextlib.suppress(AbortedError):
                tx.prepare()
            with pytest.raises(UsageError, match="accepts no further"):
                shop[1].objects.using("stock").update(left=0)

    with pytest.raises(AbortedError, match="NOTIFY"):
        work()
    assert sold(shop) == ({}, 10)


def test_inner_block_may_be_rolled_back_beside_a_read_only_database(
    shop: tuple[Any, Any], coordinator: Coordinator
) -> None:
    order, item = shop
    with coordinator.transaction() as tx:
        tx.enlist(connections["default"])
        tx.enlist(connections["stock"], read_only=True)
        with pytest.raises(UsageError, match="already enlisted"):
            tx.enlist(connections["default"], read_only=True)
        pears = order.objects.create(item="pears", amount=1)
        with pytest.raises(IntegrityError), transaction.atomic():
            order.objects.create(id=pears.id, item="figs", amount=1)
        with contextlib.suppress(LookupError), transaction.atomic():
            order.objects.create(item="plums", amount=item.objects.using("stock").get().left)
            raise LookupError("no address")
    assert sold(shop) == ({"pears": 1}, 10)
