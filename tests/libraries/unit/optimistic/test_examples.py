"""The example in the guide, on a new SQLite database."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from tests.support import snippets

from quorate import optimistic, outbox


@pytest.fixture
def names() -> Iterator[dict[str, Any]]:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.executescript(
            "create table stock (item text primary key, units int, version int);"
            "insert into stock values ('apples', 10, 1), ('pears', 10, 1);" + ";".join(outbox.ddl("sqlite"))
        )
        yield {"connection": connection, "optimistic": optimistic, "outbox": outbox}


def test_the_guide_sells_and_deletes_a_row(names: dict[str, Any]) -> None:
    exec(snippets.snippet("fix/optimistic.md", "optimistic.delete", "python"), names)
    assert names["sold"].value["units"] == 9
    assert names["connection"].execute("select item, type from stock, quorate_outbox").fetchall() == [("pears", "sold")]


@pytest.mark.parametrize("page", ["fix/optimistic.md", "fix/optimistic.zh-CN.md"])
def test_the_first_example_prints_what_the_guide_shows(page: str, capsys: pytest.CaptureFixture[str]) -> None:
    snippets.run(page, "import sqlite3")
    assert capsys.readouterr().out == snippets.snippet(page, "Ann has the seat", "text")
