"""The custom participant in ``examples/folder.py``, in one transaction with PostgreSQL.

Wherever the coordinator crashes during the commit, files and row are written atomically and nothing stays prepared.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from examples.folder import Folder
from tests.libraries.faults.chaos.transactions.crash_runner import crash_each
from tests.libraries.faults.chaos.transactions.folder_worker import coordinator_of, write
from tests.libraries.support.bank import until
from tests.libraries.support.bank_fixtures import log_store
from tests.support.databases import Postgres, why_no_postgres

from quorate.transactions import AbortedError

__all__ = ["log_store"]


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    if reason := why_no_postgres():
        pytest.skip(reason)
    with Postgres(tmp_path_factory.mktemp("databases") / "postgres") as server:
        yield server


@pytest.fixture
def task(postgres: Postgres, log_store: str, tmp_path: Path) -> dict[str, Any]:
    with psycopg.connect(postgres.conninfo) as connection:
        connection.execute("drop table if exists reports")
        connection.execute("create table reports (key text)")
    Folder.create(tmp_path / "reports")
    return {
        "postgres": postgres.conninfo,
        "folder": str(tmp_path / "reports"),
        "decisions": log_store,
    }


def points(task: dict[str, Any]) -> list[list[str]]:
    """Return the crash points of a commit, as the executor names them."""
    found: list[list[str]] = []
    with coordinator_of(task, lambda when, point: found.append([when, point])) as coordinator:
        write(coordinator, "counted")
    first = next(number for number, (_, point) in enumerate(found) if point.endswith(": prepare"))
    # Later amendments of the decision record are not part of the commit.
    return [crash_point for crash_point in found[first:] if "amend" not in crash_point[1]]


def there(task: dict[str, Any], key: str) -> set[bool]:
    with psycopg.connect(task["postgres"]) as connection:
        ((rows,),) = connection.execute("select count(*) from reports where key = %s", (key,)).fetchall()
    return {rows == 1, *[(Path(task["folder"]) / key / name).exists() for name in ("one", "other")]}


def nothing_prepared(coordinator: Any) -> bool:
    coordinator.sweep()
    report = coordinator.sweep()
    return not report.in_doubt and not report.unreachable and not report.foreign


def test_commit_is_atomic_at_every_crash_point(task: dict[str, Any]) -> None:
    """One process per point crashes, all in parallel. A single recovery follows."""
    crash_points = points(task)
    assert len(crash_points) > 12
    tasks = [task | {"key": f"k{number}", "strike": crash_point} for number, crash_point in enumerate(crash_points)]
    crash_each("tests.libraries.faults.chaos.transactions.folder_worker", tasks, len(tasks))
    with coordinator_of(task) as coordinator:
        until(lambda: nothing_prepared(coordinator), "recovery")
    outcomes = [there(task, f"k{number}") for number in range(len(crash_points))]
    assert all(len(outcome) == 1 for outcome in outcomes), outcomes
    ends = [outcome == {True} for outcome in outcomes]
    decided = crash_points.index(["after", "log: commit"])
    assert ends == [number >= decided for number in range(len(crash_points))]


def test_no_vote_aborts_transaction(task: dict[str, Any]) -> None:
    (Path(task["folder"]) / "no" / "one").mkdir(parents=True)
    with coordinator_of(task) as coordinator:
        with pytest.raises(AbortedError, match="no/one cannot be a file"):
            write(coordinator, "no")
        write(coordinator, "yes")
    assert there(task, "yes") == {True}
    assert not (Path(task["folder"]) / "no" / "other").exists()
