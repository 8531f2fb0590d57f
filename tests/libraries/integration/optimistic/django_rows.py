"""Checks optimistic locking under Django, whose settings need a process of their own. The argument is a URL."""

import sys
from collections.abc import Callable
from contextlib import nullcontext
from contextvars import Context
from functools import partial
from typing import Any

import django
import pymysql
import pytest
from django.conf import settings
from django.db import DatabaseError, OperationalError, connection, models, transaction
from sqlalchemy import create_engine
from tests.support import snippets

from quorate import optimistic, outbox
from quorate.errors import UsageError

rival = create_engine(sys.argv[1], isolation_level="AUTOCOMMIT").connect()
url = rival.engine.url
login = url.translate_connect_args(["HOST", "NAME", "USER", "PASSWORD", "PORT"])
pymysql.install_as_MySQLdb()
database = {"ENGINE": f"django.db.backends.{url.get_backend_name()}", **login}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["concurrency"])
django.setup()


def run_as_rival(statement: str) -> None:
    Context().run(rival.exec_driver_sql, statement)


def deadlock() -> None:
    raise OperationalError from pymysql.OperationalError(1213, "Deadlock found")


def check_row() -> None:
    row = optimistic.Row(connection, "stock", {"id": 1})
    committed: list[int] = []

    def sell(stock: optimistic.RowValues) -> dict[str, int]:
        run_as_rival("update stock set units = 5, version = 2 where version = 1")
        run_as_rival("update stock set version = 4 where version = 3")
        outbox.add(stock.connection, "stock", 1, "sold", {})
        transaction.on_commit(lambda: committed.append(stock["units"]))
        return {"units": stock["units"] - 1}

    assert optimistic.update(row, sell).version == "3"
    with transaction.atomic():  # As with ATOMIC_REQUESTS.
        assert optimistic.retry(transaction.atomic(optimistic.update))(row, sell).version == "5"
    assert committed == [5, 4]
    with pytest.raises(optimistic.AfterCommitError):
        optimistic.retry(optimistic.update)(row, lambda _: transaction.on_commit(deadlock) or {})
    transaction.set_autocommit(False)
    with pytest.raises(UsageError, match="not in a declared transaction"):
        optimistic.update(row, sell)
    transaction.set_autocommit(True)


def check_savepoints() -> None:
    """A released savepoint remains after a conflict, unless the attempt contains the block around it."""
    attempts: list[None] = []

    def charge_then_conflict() -> None:
        attempts.append(None)
        with optimistic.transaction(connection):
            outbox.add(connection, "stock", 1, "charged", {})
        if len(attempts) % 2:
            raise optimistic.ConflictError("a later write has met a conflict")

    with transaction.atomic():
        optimistic.retry(transaction.atomic(charge_then_conflict))()
        with pytest.raises(optimistic.PartialCommitError):
            optimistic.retry(charge_then_conflict)()
        transaction.set_rollback(True)


class Wallet(models.Model):  # type: ignore[misc]
    balance: Any = models.IntegerField(default=100)
    history: Any = models.JSONField(default=list)

    class Meta:
        app_label = "bank"


def check_commits() -> None:
    """A function is repeated only if nothing remains of what it has written through the ORM."""

    def outcome(write: Callable[[], object]) -> type:
        @optimistic.retry(attempts=2)
        def request() -> None:
            write()
            deadlock()

        with pytest.raises((optimistic.PartialCommitError, optimistic.RetriesExhaustedError)) as caught:
            request()
        return caught.type

    def with_failing_hook() -> None:
        with transaction.atomic():
            transaction.on_commit(deadlock)
            create()

    def rolled_back() -> None:
        with transaction.atomic():
            create()
            transaction.set_rollback(True)

    def after_a_rollback() -> None:
        rolled_back()
        create()

    create, wallets = Wallet.objects.create, Wallet.objects
    for request in nullcontext, transaction.atomic:
        with request():
            for write in create, transaction.atomic(create), with_failing_hook, after_a_rollback:
                count = wallets.count()
                assert (outcome(write), wallets.count()) == (optimistic.PartialCommitError, count + 1)
            for write in (
                transaction.atomic(wallets.count),
                rolled_back,
                partial(wallets.filter(pk=0).update, balance=0),
            ):
                assert outcome(write) is optimistic.RetriesExhaustedError
            assert all(hook is deadlock for _, hook, _ in connection.run_on_commit)
            connection.run_on_commit.clear()


def check_instances() -> None:
    """The change of a failed attempt to an instance is never saved, whether or not that attempt had saved it."""

    def pay(payer: Any, *, fails_after_save: bool, refreshes: bool = False) -> None:
        with optimistic.transaction(connection):
            if refreshes:
                payer.refresh_from_db()
            payer.balance -= 10
            payer.history.append("paid")
            if fails_after_save or not conflicts:
                payer.save()
            if conflicts:
                raise conflicts.pop()

    def stored() -> object:
        return Wallet.objects.values_list("balance", "history").get(pk=wallet.pk)

    for fails_after_save in False, True:
        wallet, conflicts = Wallet(), [optimistic.ConflictError()]
        optimistic.retry(pay)(wallet, fails_after_save=fails_after_save)
        assert stored() == (90, ["paid"])

        wallet, conflicts = Wallet.objects.create(), [optimistic.ConflictError()]
        with_deposit = optimistic.retry(on_conflict=lambda *_: Wallet.objects.update(balance=600))
        with pytest.raises(UsageError, match="load it inside"):
            with_deposit(pay)(wallet, fails_after_save=fails_after_save)
        assert stored() == (600, [])

        wallet, conflicts = Wallet.objects.create(), [optimistic.ConflictError()]
        with_deposit(pay)(wallet, fails_after_save=fails_after_save, refreshes=True)
        assert stored() == (590, ["paid"])
        conflicts.append(optimistic.ConflictError())
        with pytest.raises(UsageError, match="load it inside"):
            optimistic.retry(partial(pay, wallet))(fails_after_save=fails_after_save)
        assert stored() == (590, ["paid"])


def check_the_guide() -> None:
    """Run the example for django-concurrency, and check the warning about ``update_fields``."""
    names: dict[str, Any] = {"__name__": "concurrency.guide", "Taken": KeyError}
    exec(snippets.snippet("fix/optimistic.md", "AutoIncVersionField", "python"), names)
    seats = names["Seat"].objects
    with connection.schema_editor() as editor:
        editor.create_model(names["Seat"])

    def book_for_bob(**_signal: object) -> None:
        run_as_rival("update concurrency_seat set taken_by = 'Bob', version = 2 where version = 1")

    for name, request in ("1A", nullcontext), ("1B", transaction.atomic):
        seats.create(name=name)
        models.signals.pre_save.connect(book_for_bob)
        with pytest.raises(KeyError), request():
            names["book"](name, "Ann")
        models.signals.pre_save.disconnect(book_for_bob)
    assert [seat.taken_by for seat in seats.all()] == ["Bob", "Bob"]

    first, second = seats.get(name="1A"), seats.get(name="1A")
    first.save(update_fields=["taken_by"])
    second.save(update_fields=["taken_by", "version"])
    with pytest.raises(DatabaseError) as caught:
        first.save(update_fields=["taken_by", "version"])
    assert optimistic.is_conflict(caught.value)

    # An edit of related rows saves no seat, and must still use up the version.
    first, second = seats.get(name="1B"), seats.get(name="1B")
    if_match = str(first.version)
    optimistic.check_version(first, if_match)
    with pytest.raises(optimistic.ConflictError):
        optimistic.check_version(second, if_match)
    first.save()


check_row()
check_savepoints()
with connection.schema_editor() as schema:
    schema.create_model(Wallet)
check_commits()
check_instances()
check_the_guide()
