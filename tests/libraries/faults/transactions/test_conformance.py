"""Runs the conformance kit against the PostgreSQL and MariaDB participants, with crashes and lost responses."""

import pytest
from tests.libraries.support.database_harnesses import RESTARTS, PostgresHarness, XaHarness
from tests.support.databases import Postgres, XaServer

from lab.checkers.conformance import Conformance, Harness


class TestPostgres(Conformance):
    without = ["tidy_keeps_outcomes_that_are_still_needed"]  # noqa: RUF012  # PostgreSQL itself keeps the outcomes

    @pytest.fixture(autouse=True)
    def _server(self, servers: tuple[Postgres, XaServer]) -> None:
        self.server = servers[0]

    def make(self) -> Harness:
        return PostgresHarness(self.server)


class TestPostgresAsync(TestPostgres):
    asynchronous = True
    without = [*RESTARTS, *TestPostgres.without]  # noqa: RUF012  # constant


class TestMariaDB(Conformance):
    @pytest.fixture(autouse=True)
    def _server(self, servers: tuple[Postgres, XaServer]) -> None:
        self.server = servers[1]

    def make(self) -> Harness:
        return XaHarness(self.server)


class TestMariaDBAsync(TestMariaDB):
    asynchronous = True
    without = RESTARTS
