"""``HoldCommit`` pauses a request between its statements and its commit, and the client notices only the delay."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import psycopg
import pytest
from tests.support.clusters import running_cluster
from tests.support.fault_policies import through_proxy
from tests.support.limits import TIMEOUT_S

from quorate.faults.hold_commit import HoldCommit
from quorate.faults.policy import Exchange, Fault, FaultPolicy
from quorate.faults.protocols.postgres import PostgresRequest
from quorate.faults.request import RequestOutcome
from quorate.testing import Cluster

pytestmark = pytest.mark.slow


class CommitHolder(FaultPolicy):
    def __init__(self) -> None:
        self.held: SimpleQueue[tuple[bool, Callable[[], object]]] = SimpleQueue()
        """For each held commit, whether it has rows, and the function that releases it from any thread."""
        self._hold = HoldCommit(self._executed)

    def _executed(self, has_rows: bool) -> None:
        loop = asyncio.get_running_loop()
        self.held.put((has_rows, lambda: loop.call_soon_threadsafe(self._hold.release)))

    def arrived(self, exchange: Exchange) -> Fault | None:
        return self._hold if isinstance(exchange.request, PostgresRequest) and exchange.request.is_transaction else None

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        return self.arrived(exchange)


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
