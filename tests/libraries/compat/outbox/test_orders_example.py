"""Runs the commands in the README of examples/orders."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from tests.support.clusters import running_cluster
from tests.support.databases import Postgres, why_no_postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import PACKAGES, ROOT, free_ports, wait_until

FOLDER = ROOT / "examples" / "orders"
_, START, LOOK, EXPLORE_NAIVE, EXPLORE = re.findall(r"```sh\n(.*?)```", (FOLDER / "README.md").read_text(), re.DOTALL)


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    if reason := why_no_postgres():
        pytest.skip(reason)
    folders = [str(Path(program).parent) for program in (sys.executable, Postgres.program("psql"))]
    with Postgres(tmp_path / "postgres") as postgres:
        yield {
            **os.environ,
            "DATABASE_URL": postgres.url.replace("+psycopg", ""),
            "PATH": os.pathsep.join([*folders, os.environ["PATH"]]),
            "PYTHONPATH": PACKAGES,
            "no_proxy": "localhost",
        }


def run(commands: str, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["sh", "-ec", commands], cwd=FOLDER, env=environment, capture_output=True, text=True)


def test_a_repeated_order_is_counted_once(environment: dict[str, str], tmp_path: Path) -> None:
    log = tmp_path / "log"
    with running_cluster(kafka=1) as cluster, log.open("w") as output:
        environment["KAFKA_BOOTSTRAP_SERVERS"] = cluster.kafka.hosts
        command = ["sh", "-ec", START.replace("8000", str(free_ports(1)[0]))]
        shell = subprocess.Popen(command, cwd=FOLDER, env=environment, stdout=output, stderr=output, process_group=0)
        try:
            assert shell.wait() == 0, log.read_text()
            (record,) = cluster.kafka.records("outbox.event.order", at_least=1, timeout=TIMEOUT_S)[:1]
            # A relay that dies before it has deleted the event causes such a duplicate.
            cluster.kafka.produce("outbox.event.order", record.value, key=record.key, headers=dict(record.headers))
            cluster.kafka.wait_for_group("sales", "outbox.event.order", timeout=TIMEOUT_S)
            wait_until(lambda: "pending  0\n" in run(LOOK, environment).stdout, TIMEOUT_S, "the outbox is empty")
            assert re.search(r"apples \| +3\n", run(LOOK, environment).stdout), log.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_search_finds_both_bugs_of_the_naive_programs(environment: dict[str, str]) -> None:
    done = run(EXPLORE_NAIVE, environment)
    sys.stdout.write(done.stdout)
    assert done.returncode == 1, done.stderr
    assert "missing record outbox.event.order" in done.stdout
    assert "amount is 6, expected 3" in done.stdout


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_search_finds_nothing_with_the_outbox_and_the_inbox(environment: dict[str, str]) -> None:
    done = run(EXPLORE, environment)
    sys.stdout.write(done.stdout)
    assert done.returncode == 0, done.stderr
    for request in ("Produce", "OffsetCommit"):
        assert re.search(rf"kafka {request} .* \d+ passed", done.stdout)
    # A relay was killed after Kafka had stored its record, so the inbox had work to do.
    assert "Copies of a message, which the receiver must ignore" in done.stdout
