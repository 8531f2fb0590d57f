"""Checks optimistic locking under Django, whose settings need a process of their own. The argument is a URL."""

import sys
from contextlib import nullcontext
from typing import Any

import django
import pymysql
import pytest
from django.conf import settings
from django.db import DatabaseError, OperationalError, connection, models, transaction
from sqlalchemy import create_engine
from tests.support import snippets

from quorate import optimistic, outbox

rival = create_engine(sys.argv[1], isolation_level="AUTOCOMMIT").connect()
url = rival.engine.url
login = url.translate_connect_args(["HOST", "NAME", "USER", "PASSWORD", "PORT"])
pymysql.install_as_MySQLdb()
database = {"ENGINE": f"django.db.backends.{url.get_backend_name()}", **login}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["concurrency"])
django.setup()


def deadlock() -> None:
    raise OperationalError from pymysql.OperationalError(1213, "Deadlock found")


def check_row() -> None:
    row = optimistic.Row(connection, "stock", {"id": 1})
    committed: list[int] = []

    def sell(stock: optimistic.RowValues) -> dict[str, int]:
        rival.exec_driver_sql("update stock set units = 5, version = 2 where version = 1")
        rival.exec_driver_sql("update stock set version = 4 where version = 3")
        outbox.add(stock.connection, "stock", 1, "sold", {})
        transaction.on_commit(lambda: committed.append(stock["units"]))
        return {"units": stock["units"] - 1}

    assert optimistic.update(row, sell).version == "3"
    with transaction.atomic():  # As with ATOMIC_REQUESTS.
        assert optimistic.retry(transaction.atomic(optimistic.update))(row, sell).version == "5"
    assert committed == [5, 4]
    with pytest.raises(optimistic.AfterCommitError):
        optimistic.retry(optimistic.update)(row, lambda _: transaction.on_commit(deadlock) or {})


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


def check_the_guide() -> None:
    """Run the example for django-concurrency, and check the warning about ``update_fields``."""
    names: dict[str, Any] = {"__name__": "concurrency.guide", "Taken": KeyError}
    exec(snippets.snippet("guides/optimistic.md", "AutoIncVersionField", "python"), names)
    seats = names["Seat"].objects
    with connection.schema_editor() as editor:
        editor.create_model(names["Seat"])

    def book_for_bob(**_signal: object) -> None:
        rival.exec_driver_sql("update concurrency_seat set taken_by = 'Bob', version = 2 where version = 1")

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
check_the_guide()
