"""``HoldCommit`` pauses a request between its statements and its commit, and the client notices only the delay."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from tests.support.clusters import running_cluster
from tests.support.fault_policies import CommitHolder, through_proxy
from tests.support.limits import TIMEOUT_S

from quorate.testing import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster(postgres=1) as running:
        yield running


@pytest.mark.parametrize(
    ("statement", "parameters", "results", "names"),
    [
        ("INSERT INTO guests VALUES ('a;é') RETURNING name", None, [[("a;é",)]], ["a;é"]),
        ("INSERT INTO guests VALUES (%s) RETURNING name", ["a"], [[("a",)]], ["a"]),
        ("INSERT INTO guests VALUES ('a'); SELECT 7; -- end", None, ["INSERT 0 1", [(7,)]], ["a"]),
        ("BEGIN; INSERT INTO guests VALUES ('a'); COMMIT", None, ["BEGIN", "INSERT 0 1", "COMMIT"], ["a"]),
        ("DELETE FROM guests", None, ["DELETE 0"], []),
        ("INSERT INTO guests VALUES ('a'); INSERT INTO guests VALUES (NULL)", None, ["NotNullViolation"], []),
        ("INSERT INTO guests VALUES (%s)", [None], ["NotNullViolation"], []),
    ],
    ids=["simple", "extended", "script", "block", "no-rows", "simple-error", "extended-error"],
)
def test_a_write_is_invisible_until_its_release(
    cluster: Cluster, statement: str, parameters: list[object] | None, results: list[object], names: list[str]
) -> None:
    policy, url = CommitHolder(), cluster.postgres.url

    def send(port: int) -> list[object]:
        with psycopg.connect(url, port=port, autocommit=True) as connection:
            try:
                cursor = connection.execute(statement.encode(), parameters)
                return [
                    result.fetchall() if result.description else result.statusmessage for result in cursor.results()
                ]
            except psycopg.IntegrityError as error:
                return [type(error).__name__]
            finally:
                assert connection.execute("SELECT 1").fetchall() == [(1,)]

    def watch(port: int) -> None:
        with psycopg.connect(url, autocommit=True) as other, ThreadPoolExecutor() as threads:
            other.execute("DROP TABLE IF EXISTS guests; CREATE TABLE guests (name text NOT NULL)")
            response = threads.submit(send, port)
            has_rows, release = policy.held.get(timeout=TIMEOUT_S)
            try:
                assert has_rows == bool(names)
                assert other.execute("TABLE guests").fetchall() == []
                assert not response.done()
            finally:
                release()
            assert response.result(TIMEOUT_S) == results
            assert [name for (name,) in other.execute("TABLE guests")] == names

    through_proxy("postgres", cluster.postgres.addresses[0], watch, policy)
