"""Checks DjangoRow in a process of its own, because Django's settings are global. The argument is a database's URL."""

import asyncio
import sys
from contextlib import suppress
from typing import Any

import django
import pymysql
import pytest
from django.conf import settings
from django.db import DataError, OperationalError, connection, connections, models, transaction
from django.test import override_settings
from sqlalchemy import create_engine
from tests.integration.optimistic.deadlock import swallow_a_deadlock

from quorate import optimistic, outbox
from quorate.errors import UsageError

rival = create_engine(sys.argv[1], isolation_level="AUTOCOMMIT").connect()
url = rival.engine.url
login = url.translate_connect_args(["HOST", "NAME", "USER", "PASSWORD", "PORT"])
pymysql.install_as_MySQLdb()
database = {"ENGINE": f"django.db.backends.{url.get_backend_name()}", **login}
settings.configure(DATABASES={"default": database, "replica": dict(database)})
django.setup()


class Stock(models.Model):  # type: ignore[misc]
    units = models.IntegerField()
    version = models.IntegerField()

    class Meta:
        app_label = "shop"
        db_table = "stock"


row = optimistic.DjangoRow(Stock, 1)
committed: list[int] = []


def sell(stock: Any) -> None:
    rival.exec_driver_sql("update stock set units = 5, version = 2 where version = 1")
    stock.units -= 1
    outbox.add(connection, "stock", 1, "sold", {})
    transaction.on_commit(lambda: committed.append(stock.units))


async def create_and_fail(_stock: Any) -> None:
    await Stock.objects.acreate(id=2, units=0, version=1)
    raise KeyError


def swallow_an_error(**_signal: object) -> None:
    if connection.vendor == "mysql":
        swallow_a_deadlock(rival.engine, connection.cursor().execute)
        return
    with suppress(DataError):
        Stock.objects.filter(units=models.F("units") / 0).exists()


def deadlock() -> None:
    raise OperationalError from pymysql.OperationalError(1213, "Deadlock found")


assert optimistic.update(row, sell).version == "3"
assert asyncio.run(optimistic.aupdate(row, sell)).version == "4"
assert committed == [4, 3]
with pytest.raises(KeyError):
    asyncio.run(optimistic.aupdate(row, create_and_fail))
with pytest.raises(optimistic.MissingValueError):
    optimistic.read(optimistic.DjangoRow(Stock, 2))
with pytest.raises(optimistic.MissingValueError):
    optimistic.update(optimistic.DjangoRow(Stock.objects.filter(units=0), 1), sell)
with pytest.raises(UsageError, match="inside a transaction"), transaction.atomic():
    optimistic.update(row, sell)
with pytest.raises(UsageError, match="change saves"):
    optimistic.update(row, Stock.save)
with pytest.raises(UsageError, match="returned a dict"):
    optimistic.update(row, lambda _: {"units": 0})
with pytest.raises(UsageError, match="no integer field"):
    optimistic.DjangoRow(Stock, 1, version_field="revision")
with pytest.raises(OperationalError):
    optimistic.retry(optimistic.update)(row, lambda _: transaction.on_commit(deadlock))
models.signals.post_save.connect(swallow_an_error)
with pytest.raises(UsageError, match="ended early"):
    optimistic.update(row, sell)
assert committed == [4, 3]
models.signals.post_save.disconnect(swallow_an_error)


def check_django_concurrency() -> None:
    """Its ``save`` and ``update`` each see the writes of the other."""
    from concurrency.exceptions import RecordModifiedError
    from concurrency.fields import AutoIncVersionField

    class Counter(models.Model):  # type: ignore[misc]
        count = models.IntegerField(default=0)
        revision = AutoIncVersionField()

        class Meta:
            app_label = "shop"

    def add_one(counter: Any) -> None:
        rival.exec_driver_sql("update shop_counter set count = 5, revision = 2 where revision = 1")
        counter.count += 1

    with connection.schema_editor() as editor:
        editor.create_model(Counter)
    stale = Counter.objects.create()
    assert optimistic.update(optimistic.DjangoRow(Counter, stale.pk), add_one).version == "3"
    with pytest.raises(RecordModifiedError) as caught:
        stale.save()
    assert optimistic.is_conflict(caught.value)
    assert Counter.objects.values_list("count", "revision").get() == (6, 3)


def check_children_behind_a_router() -> None:
    """An inherited version protects a row's children, unless they come from a replica that lags."""

    class Document(models.Model):  # type: ignore[misc]
        version = models.IntegerField(default=1)

        class Meta:
            app_label = "shop"

    class Order(Document):
        class Meta:
            app_label = "shop"

    class Line(models.Model):  # type: ignore[misc]
        order = models.ForeignKey(Order, models.CASCADE)
        units = models.IntegerField()

        class Meta:
            app_label = "shop"

    class Router:
        def db_for_read(self, _model: object, **_hints: object) -> str:
            return "replica"

        def allow_relation(self, *_instances: object) -> bool:
            return True

    def add_one(order: Any) -> None:
        units = order.line_set.get().units
        rival.exec_driver_sql("update shop_document set version = 2 where version = 1")
        order.line_set.update(units=units + 1)

    with connection.schema_editor() as editor:
        for model in (Document, Order, Line):
            editor.create_model(model)
    order = optimistic.DjangoRow(Order, Line.objects.create(order=Order.objects.create(), units=0).order_id)
    with transaction.atomic("replica"):
        # An old snapshot is a replica that lags.
        connections["replica"].cursor().execute("set transaction isolation level repeatable read")
        assert Line.objects.using("replica").get().units == 0
        assert optimistic.update(order, add_one).version == "3"
        with override_settings(DATABASE_ROUTERS=[Router()]):
            assert optimistic.update(order, lambda _: None).version == "4"
            with pytest.raises(UsageError, match="uses the database 'replica'"):
                optimistic.update(order, add_one)
    assert Line.objects.get().units == 1


check_django_concurrency()
check_children_behind_a_router()
