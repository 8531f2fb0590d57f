"""The code blocks of docs/fix/outbox.md run as they are, and a real relay has the documented metrics."""

import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest
from scripts import metrics_reference
from tests.support import snippets
from tests.support.clusters import running_cluster
from tests.support.databases import Postgres, why_no_postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports, wait_until

from quorate import outbox

pytestmark = pytest.mark.slow

PAGE = "fix/outbox.md"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    if reason := why_no_postgres():
        pytest.skip(reason)
    with Postgres(tmp_path_factory.mktemp("guide") / "postgres") as running:
        yield running


def shell(script: str) -> None:
    done = subprocess.run(["bash", "-eo", "pipefail", "-c", script], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stderr


@contextmanager
def background(*command: str) -> Iterator[None]:
    with subprocess.Popen(command) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


def test_the_quick_start_ships_each_order_once(server: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    url, topic, (port,) = f"postgresql://postgres@127.0.0.1:{server.port}/shop", "outbox.event.order", free_ports(1)
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("create database shop")
    with running_cluster(kafka=1) as cluster, psycopg.connect(url, autocommit=True) as connection:
        monkeypatch.setenv("DATABASE_URL", url)
        monkeypatch.setenv("KAFKA_BOOTSTRAP_SERVERS", cluster.kafka.hosts)
        for program in server.program("psql"), sys.executable:
            monkeypatch.setenv("PATH", os.path.dirname(program), prepend=os.pathsep)
        shell(re.sub(r"(?m)^(pip|export) .*", "", snippets.snippet(PAGE, "pip install", "sh")))
        snippets.run(PAGE, "outbox.add(")
        with background("quorate", "outbox", "relay", "--http", f"127.0.0.1:{port}"):
            (first,) = cluster.kafka.records(topic, at_least=1, timeout=TIMEOUT_S)
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
                exported = set(re.findall(r"(?m)^quorate_\w+", response.read().decode()))
        assert (first.key, first.value, dict(first.headers)["type"]) == (b"17", b'{"item": "apples"}', b"created")
        assert metrics_reference.documented(metrics_reference.RELAY) == exported
        assert set(re.findall(r"quorate_outbox\w+", (ROOT / "deploy/prometheus/alerts.yml").read_text())) <= exported

        cluster.kafka.produce(topic, first.value, key=first.key, headers=dict(first.headers))
        with connection.transaction():
            outbox.add(connection, "order", 18, "created", {"item": "pears"})
        relay = snippets.run(PAGE, "outbox.Relay(", os=os, outbox=outbox)["relay"]
        try:
            wait_until(
                lambda: not connection.execute("select 1 from quorate_outbox").fetchall(), TIMEOUT_S, "the relay"
            )
        finally:
            relay.stop()
        consumer = snippets.snippet(PAGE, "outbox.Consumer(")
        with background(sys.executable, "-c", consumer):
            cluster.kafka.wait_for_group("shipping", topic, timeout=TIMEOUT_S)
        assert connection.execute("select * from shipments order by id").fetchall() == [(17, "apples"), (18, "pears")]

        refused = "insert into quorate_outbox (id, aggregatetype, aggregateid, type) values (%s, 'a', 'b', 'c')"
        connection.execute(refused, (event_id := "00000000-0000-0000-0000-000000000001",))
        status, discard = snippets.snippet(PAGE, "outbox discard", "sh").splitlines()
        shell(status)
        connection.execute("update quorate_outbox set error = 'refused'")
        shell(discard.replace("ID", event_id))
        assert connection.execute("select 1 from quorate_outbox").fetchall() == []
