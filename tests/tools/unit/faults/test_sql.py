"""What the proxy reads from SQL."""

import random

import pytest

from quorate.faults.protocols.sql import analyze

CASES = {
    'UPDATE ONLY "shop"."Order Items" SET a = 1 FROM stock': "UPDATE writes Order Items",
    "insert into A(b) select b from c on conflict (b) do update set b = 1": "INSERT writes a",
    "with x as (delete from a returning *) insert into b table x": "DELETE writes a,b",
    "merge into a using b on true when matched then delete": "MERGE writes a",
    "select * from a left join b using (id) for no key update skip locked": "SELECT locks a,b",
    "select pg_advisory_xact_lock($1)": "SELECT locks",
    r"select '\', E'\'; delete from a', $x$; $$ delete from a$x$ /* ; commit */ -- ; commit": "SELECT",
    "select 1 # 2; end": "SELECT; COMMIT",
    "copy a to stdout; copy (select from a) to stdout; copy a (b) from stdin": "COPY a; COPY a; COPY writes a",
    "truncate table a, s.b": "TRUNCATE writes locks a,b",
    "create function f() returns int begin atomic select case when a then 1 end; end; abort": "CREATE writes; ROLLBACK",
    "rollback to savepoint s; commit prepared 'a'": "ROLLBACK_TO; COMMIT_PREPARED writes",
}


@pytest.mark.parametrize("sql", CASES)
def test_a_statement_is_described(sql: str) -> None:
    described = [
        " ".join(filter(None, [one.command, "writes" * one.writes, "locks" * one.locks, ",".join(one.tables)]))
        for one in analyze(sql).statements
    ]
    assert "; ".join(described) == CASES[sql]


def test_the_text_has_no_values() -> None:
    assert analyze("insert into t1\n values ('it''s', 1.5), ($1, $$a$$)").text == "insert into t1 values (?)"


def test_long_lists_of_columns_do_not_hide_the_condition() -> None:
    columns = ", ".join(f'"t"."{name}"' for name in "abcdef")
    assert analyze(f'SELECT {columns} FROM "t" FOR UPDATE').text == "SELECT t.a, t.b, t.c, … FROM t FOR UPDATE"
    update = "UPDATE t SET a=1, b=NULL, c=3, d='x'::uuid, e=5 WHERE id=1"
    assert analyze(update).text == "UPDATE t SET a=?, b=NULL, c=?, … WHERE id=?"


def test_any_text_is_accepted() -> None:
    """After an error, the adapter would pair later responses with the wrong requests."""
    words, generator = [*" ".join(CASES).split(), "prepare", "execute", *"();.,\"'\0"], random.Random(1)
    for _ in range(500):
        analyze(" ".join(generator.choices(words, k=generator.randrange(6))))
