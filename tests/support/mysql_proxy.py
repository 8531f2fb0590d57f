"""MySQL and MariaDB behind a proxy in the test's process."""

from collections.abc import Iterator, Mapping

import pytest
from tests.support import databases

from quorate.faults.policy import Exchange, Fault, FaultPolicy
from quorate.faults.protocols.mysql import MySqlRequest
from quorate.faults.request import RequestOutcome


@pytest.fixture(scope="module", params=[pytest.param("mysql", marks=pytest.mark.compat), "mariadb"])
def started(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[databases.XaServer]:
    is_mysql = request.param == "mysql"
    if reason := databases.why_no_mysql() if is_mysql else databases.why_no_mariadb():
        pytest.skip(reason)
    with (databases.MySQL if is_mysql else databases.MariaDB)(tmp_path_factory.mktemp("wire") / "server") as running:
        running.query("create table orders (id int primary key, note longtext, at datetime, price double)")
        yield running


@pytest.fixture
def server(started: databases.XaServer) -> databases.XaServer:
    started.query("delete from orders")
    return started


class Script(FaultPolicy):
    """Keeps the requests that name a table or write, and gives faults to those with certain numbers, from 1."""

    keeps_values = True

    def __init__(self, before: Mapping[int, Fault] = {}, after: Mapping[int, Fault] = {}) -> None:
        self.requests: list[MySqlRequest] = []
        self._before, self._after = before, after

    def arrived(self, exchange: Exchange) -> Fault | None:
        assert isinstance(exchange.request, MySqlRequest)
        if exchange.request.names["table"] or exchange.request.write:
            self.requests.append(exchange.request)
            exchange.number = len(self.requests)
        return self._before.get(exchange.number)

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        return self._after.get(exchange.number)
