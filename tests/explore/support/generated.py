"""Generates small web apps, whose routes use a few rows and keys in many different ways.

A route is a list of blocks, each of which is a transaction or a series of single statements. The route has one
variable, ``v``. A statement that returns rows sets it to their first value, and later statements use it as ``{v}``.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final, Literal, NamedTuple

from tests.explore.support.simulation import Program, RejectionError, SimulatedProcess, Simulation, Sql

SCHEMA: Final = """
    CREATE TABLE a (id int PRIMARY KEY, x int, y int);
    CREATE TABLE b (id int PRIMARY KEY, x int);
    CREATE TABLE audited (id int PRIMARY KEY, x int);
    CREATE TABLE notes (id int PRIMARY KEY DEFAULT (nextval()), x int);
    CREATE TABLE tags (id int PRIMARY KEY DEFAULT (nextval()), x int UNIQUE);
    CREATE TABLE parts (id int PRIMARY KEY DEFAULT (nextval()), x int, owner int REFERENCES a ON DELETE CASCADE);
    CREATE VIEW totals AS SELECT sum(x) AS x FROM a;
    CREATE TRIGGER audit AFTER UPDATE ON audited BEGIN UPDATE b SET x = x + 1; END;
    INSERT INTO a VALUES (1, 1, 1), (2, 1, 1);
    INSERT INTO b VALUES (1, 1);
    INSERT INTO audited VALUES (1, 1);
"""
_THEMES: Final = (
    ("SELECT x FROM a WHERE id = <row>", "UPDATE a SET x = {v} + <n> WHERE id = <row>"),
    ("SELECT y FROM a WHERE id = <row>", "UPDATE a SET y = y * 2 + <n> WHERE id = <row>"),
    ("SELECT x FROM a WHERE id = <row> FOR UPDATE", "UPDATE a SET x = x + <n> WHERE id = <row> RETURNING x"),
    ("SELECT x FROM b", "UPDATE b SET x = {v} + <n>", "UPDATE b SET x = <bit>"),
    ("UPDATE b SET x = 0 WHERE x = 1 RETURNING id", "UPDATE b SET x = 1", "SELECT x FROM b"),
    ("SELECT count(*) FROM notes", "INSERT INTO notes (x) VALUES ({v})", "DELETE FROM notes"),
    ("SELECT count(*) FROM tags", "INSERT INTO tags (x) VALUES (<n>)", "DELETE FROM tags WHERE x = <n>"),
    ("INSERT INTO tags (x) VALUES (<n>) ON CONFLICT DO NOTHING RETURNING x", "SELECT max(x) FROM tags"),
    ("INSERT INTO b VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET x = b.x + <n>", "DELETE FROM b", "SELECT x FROM b"),
    (
        "INSERT INTO parts (x, owner) VALUES ({v}, <row>)",
        "DELETE FROM a WHERE id = <row>",
        "SELECT count(*) FROM parts",
    ),
    ("SELECT x FROM totals", "UPDATE a SET x = x - 1 WHERE id = <row> AND (SELECT sum(x) FROM a) > 1"),
    ("UPDATE a SET x = b.x + <n> FROM b WHERE a.id = <row>", "UPDATE b SET x = a.x + <n> FROM a WHERE a.id = <row>"),
    ("SELECT a.x + b.x FROM a, b WHERE a.id = 1", "UPDATE a SET x = x - 1 WHERE id = 1", "UPDATE b SET x = x + 1"),
    ("INSERT INTO notes (x) SELECT count(*) FROM notes", "INSERT INTO notes (x) SELECT x FROM b"),
    ("UPDATE audited SET x = x + <n>", "SELECT x FROM b", "SELECT x FROM audited"),
    ("GET k", "SET k", "INCR k", "GETDEL k"),
)
"""Statements that belong together. A program uses only a few themes, so that its routes often meet."""
_REMEMBER: Final = "INSERT INTO notes (x) VALUES ({v})"


class Block(NamedTuple):
    statements: Sequence[str]
    """SQL, a command for Redis, or ``REJECT``. With the prefix ``IF 1:``, it runs only if ``v`` is 1."""
    is_transaction: bool = False
    on_failure: Literal["fail", "undo", "ignore", "retry"] = "fail"
    """What the route does if a request fails. To undo its work, it deletes the notes before it fails."""


Routes = Mapping[str, Sequence[Block]]


def generate(seed: int) -> Routes:
    random = Random(seed)
    templates = [_REMEMBER, *(template for theme in random.sample(_THEMES, random.randint(1, 3)) for template in theme)]

    def statement() -> str:
        text = "REJECT" if random.random() < 0.05 else random.choice(templates)
        for name, values in ("<row>", "112"), ("<n>", "12"), ("<bit>", "01"):
            text = text.replace(name, random.choice(values))
        return f"IF {random.choice('012')}: {text}" if text == "REJECT" or random.random() < 0.1 else text

    def block() -> Block:
        statements = [statement() for _ in range(random.randint(1, 3))]
        return Block(statements, random.random() < 0.5, random.choice(["fail", "fail", "undo", "ignore", "retry"]))

    while True:
        routes = {name: [block() for _ in range(random.randint(1, 2))] for name in ("one", "two")}
        lines = [line for blocks in routes.values() for block in blocks for line in block.statements]
        if any(line.startswith(("SELECT", "INSERT", "UPDATE", "DELETE")) for line in lines):
            return routes


def simulation_of(routes: Routes, *, is_recorded: bool = False) -> Simulation:
    web = Program({name: partial(_handle, blocks) for name, blocks in routes.items()})
    return Simulation({"web": web}, "quiet = 0.2\nlater = false", is_recorded, SCHEMA)


async def _handle(blocks: Sequence[Block], process: SimulatedProcess) -> None:
    v = 0
    for block in blocks:
        try:
            v = await _run_block(block, process, v)
        except ConnectionError:
            if block.on_failure == "undo":
                await process.sql("DELETE FROM notes")
            if block.on_failure in ("fail", "undo"):
                raise
            if block.on_failure == "retry":
                with suppress(ConnectionError):
                    v = await _run_block(block, process, v)


async def _run_block(block: Block, process: SimulatedProcess, v: int) -> int:
    if not block.is_transaction:
        return await _run_statements(block.statements, process, process.sql, v)
    async with process.transaction() as sql:
        return await _run_statements(block.statements, process, sql, v)


async def _run_statements(statements: Sequence[str], process: SimulatedProcess, sql: Sql, v: int) -> int:
    for line in statements:
        condition, _, statement = line.rpartition(": ")
        if condition not in ("", f"IF {v}"):
            continue
        match statement.split():
            case ["REJECT"]:
                raise RejectionError
            case ["GET", key]:
                v = int(await process.get(key) or 0)
            case ["GETDEL", key]:
                v = int(await process.take(key) or 0)
            case ["SET", key]:
                await process.set(**{key: v + 1})
            case ["INCR", key]:
                await process.increment(key)
            case words:
                rows = await sql(statement.format(v=v))
                if words[0] == "SELECT" or "RETURNING" in words:
                    v = (rows[0][0] or 0) if rows else 0
    return v
