"""Runs the commands in the READMEs of examples/django_outbox and examples/fastapi_outbox."""

import http.client
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import psycopg
import pytest
from tests.support.clusters import running_cluster
from tests.support.databases import Postgres, why_no_postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import PACKAGES, ROOT, free_ports, wait_until

TOPIC = "outbox.event.order"


class Example(NamedTuple):
    name: str
    shipments: str
    check_and_reverse_migrations: str

    @property
    def folder(self) -> Path:
        return ROOT / "examples" / self.name

    def commands(self) -> list[str]:
        return re.findall(r"```sh\n(.*?)```", (self.folder / "README.md").read_text(), re.DOTALL)

    def run(self, commands: str) -> None:
        subprocess.run(["sh", "-ec", commands], cwd=self.folder, check=True, timeout=TIMEOUT_S)


DJANGO, FASTAPI = [
    Example(
        "django_outbox", "shop_shipment", "python manage.py makemigrations --check; python manage.py migrate shop zero"
    ),
    Example("fastapi_outbox", "shipments", "alembic check; alembic downgrade base"),
]


@pytest.fixture(params=[DJANGO, FASTAPI], ids=lambda example: example.name)
def example(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Example:
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", PACKAGES)
    monkeypatch.setenv("no_proxy", "localhost")
    found: Example = request.param
    return found


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    if reason := why_no_postgres():
        pytest.skip(reason)
    with Postgres(tmp_path_factory.mktemp("examples") / "postgres") as server:
        yield server


@pytest.fixture
def database(example: Example, postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    with psycopg.connect(postgres.conninfo, autocommit=True) as connection:
        connection.execute(f"create database {example.name}")
    settings = {"PGHOST": "127.0.0.1", "PGPORT": str(postgres.port), "PGUSER": "postgres", "PGDATABASE": example.name}
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    with psycopg.connect(autocommit=True) as connection:
        yield connection


def test_unit_test_needs_no_server(example: Example) -> None:
    example.run(example.commands()[1])


@pytest.mark.parametrize(
    "example", [pytest.param(DJANGO, marks=pytest.mark.soak), FASTAPI], indirect=True, ids=lambda example: example.name
)
def test_each_order_is_shipped_once(example: Example, database: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    (port,), contested, unanswered = free_ports(1), uuid4(), uuid4()

    def send(method: str, path: str, body: str | None = None) -> http.client.HTTPConnection:
        client = stack.enter_context(closing(http.client.HTTPConnection("localhost", port, timeout=TIMEOUT_S)))
        client.request(method, path, body, {"Content-Type": "application/json"})
        return client

    def put(order_id: object, item: str) -> http.client.HTTPConnection:
        return send("PUT", f"/orders/{order_id}", json.dumps({"item": item, "price": "1.50"}))

    def wait_for_blocked_inserts(count: int) -> None:
        sql = """select from pg_stat_activity
            where wait_event_type = 'Lock' and query ~* '^insert into ("shop_order"|orders|quorate_outbox) '"""
        wait_until(lambda: database.execute(sql).rowcount == count, TIMEOUT_S, f"{count} requests wait")

    with running_cluster(kafka=1) as cluster, ExitStack() as stack:
        cluster.kafka.create_topic(TOPIC)
        monkeypatch.setenv("KAFKA_BOOTSTRAP_SERVERS", cluster.kafka.hosts)
        start = example.commands()[2].replace("8000", str(port))
        shell = subprocess.Popen(["sh", "-ec", start], cwd=example.folder, process_group=0)
        stack.callback(os.killpg, shell.pid, signal.SIGKILL)
        assert shell.wait(TIMEOUT_S) == 0

        # The lock stops a request between its order and its event, while rivals arrive, or its client leaves.
        with psycopg.connect() as blocker:
            blocker.execute("lock quorate_outbox in share mode")
            first, leaving = put(contested, "pears"), put(unanswered, "plums")
            wait_for_blocked_inserts(2)
            leaving.close()
            rivals = put(contested, "pears"), put(contested, "figs")
            wait_for_blocked_inserts(4)
        assert [client.getresponse().status for client in (first, *rivals)] == [201, 200, 409]
        assert put(unanswered, "plums").getresponse().status == 200

        wait_until(lambda: not database.execute("select from quorate_outbox").rowcount, TIMEOUT_S, "the relay")
        record = cluster.kafka.records(TOPIC, at_least=3, timeout=TIMEOUT_S)[0]
        cluster.kafka.produce(TOPIC, record.value, key=record.key, headers=dict(record.headers))
        cluster.kafka.wait_for_group("shipping", TOPIC, timeout=TIMEOUT_S)
        shipped = database.execute(f"select item from {example.shipments} order by item").fetchall()
        assert shipped == [("apples",), ("pears",), ("plums",)]
        assert send("GET", "/health").getresponse().status == 200
        database.execute("alter table quorate_outbox rename created_at to renamed")
        assert send("GET", "/health").getresponse().status == 503

    example.run(example.check_and_reverse_migrations)
    assert database.execute("select tablename from pg_tables where tablename ~ '^quorate_'").fetchall() == []
