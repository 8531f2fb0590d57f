"""The coordinator crashes at every point of a transfer from PostgreSQL to a znode, and another one recovers.

The znode is written atomically with the decision, so only PostgreSQL needs recovery afterwards.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient
from tests.libraries.faults.chaos.transactions.crash_runner import crash_each
from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT, coordinator_of, move_to_znode
from tests.libraries.support.bank import START, until
from tests.support.clusters import running_ensemble
from tests.support.databases import Postgres, why_no_postgres
from tests.support.ensembles import OURS, THEIRS
from tests.support.limits import TIMEOUT_S

ACCOUNTS = 64
TIMEOUT = 0.5
BANK = "/bank"
AT_ONCE = 6
"""The number of transactions started in parallel."""
Point = tuple[str, str]


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    if reason := why_no_postgres():
        pytest.skip(reason)
    server = Postgres(tmp_path_factory.mktemp("databases") / "postgres")
    with server:
        yield server


@pytest.fixture(params=[pytest.param(OURS, marks=pytest.mark.soak), THEIRS], ids=["ours", "theirs"])
def ensemble(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    with running_ensemble(request.param, tmp_path / "ensemble") as address:
        yield address


@pytest.fixture
def client(ensemble: str) -> Iterator[KazooClient]:
    made = KazooClient(ensemble)
    made.start()
    yield made
    made.stop()
    made.close()


def run(postgres: Postgres, statement: str) -> list[tuple[Any, ...]]:
    import psycopg

    with psycopg.connect(postgres.conninfo, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def test_coordinator_crash_at_every_point_of_znode_transfer(
    postgres: Postgres, ensemble: str, client: KazooClient
) -> None:
    run(postgres, "drop table if exists accounts")
    run(
        postgres,
        f"create table accounts as select n as id, {START}::bigint as balance from generate_series(1, {ACCOUNTS}) n",
    )
    client.create(BANK)
    for account in range(1, ACCOUNTS + 1):
        client.create(f"{BANK}/{account}", b"%d" % START)
    task = {
        "postgres": postgres.conninfo,
        "decisions": f"zookeeper://{ensemble}",
        "timeout": TIMEOUT,
        "znodes": BANK,
    }
    seen: list[Point] = []
    # No fault is injected here, so the transactions must commit even on a busy machine.
    with closing(
        coordinator_of(task | {"timeout": 60.0}, lambda when, point: seen.append((when, point)))
    ) as coordinator:
        # The first transfer also checks the server's settings.
        for _ in range(2):
            seen.clear()
            move_to_znode(coordinator, BANK, ACCOUNTS, AMOUNT)
        points = [point for point in dict.fromkeys(seen) if not point[1].endswith((": begin", "amend", "register"))]
    for point in (("after", "log: commit"), ("before", "orders: commit"), ("before", "znodes: get")):
        assert point in points
    assert len(points) < ACCOUNTS

    tasks = [task | {"account": number, "strike": list(point)} for number, point in enumerate(points, 1)]
    crash_each("tests.libraries.faults.chaos.transactions.transfer_worker", tasks, AT_ONCE)

    with closing(coordinator_of(task)) as other:
        heuristic: list[tuple[str, str, str]] = []

        def swept() -> bool:
            report = other.sweep()
            heuristic.extend(report.heuristic)
            return not report.in_doubt and not report.unreachable and not report.unknown

        until(swept, "recovery", TIMEOUT_S)
        assert heuristic == []
    assert run(postgres, "select gid from pg_prepared_xacts") == []
    balances = {int(account): int(balance) for account, balance in run(postgres, "select id, balance from accounts")}
    moved = {}
    for number, point in enumerate(points):
        there = int(client.get(f"{BANK}/{number + 1}")[0])
        here = balances[number + 1]
        assert (here, there) in ((START, START), (START - AMOUNT, START + AMOUNT)), f"{point}: {here} and {there}"
        moved[point] = here != START
    assert not moved["before", "log: commit"]
    assert moved["after", "log: commit"]
    assert moved["before", "orders: commit"]
