"""What the search has not raced or compared makes it incomplete."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.explore.support.generated import SCHEMA
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

from quorate.cli.commands.explore import exit_status
from quorate.explore.requests.kinds import RecordedTraffic


@dataclass
class WithKinds(Simulation):
    """A route that begins with ``edit`` updates ``a``. Routes such as ``add_1`` and ``add_2`` are kinds of one."""

    is_recorded: bool = True
    schema: str = SCHEMA

    def _recording(self) -> RecordedTraffic:
        traffic = super()._recording()
        kinds = [
            kind._replace(name=kind.name.replace("_", " #"), updated=frozenset(["a"] if "/edit" in kind.name else []))
            for kind in traffic.kinds
        ]
        return traffic._replace(kinds=kinds)


@pytest.mark.parametrize("deleted", [1, 2])
def test_a_deletion_and_an_update_must_meet_on_a_row(tmp_path: Path, deleted: int) -> None:
    async def edit(process: Process) -> None:
        async with process.transaction() as sql:
            await sql("SELECT x FROM a WHERE id = 1 FOR UPDATE")
            await sql("UPDATE a SET x = 2 WHERE id = 1")

    async def discard(process: Process) -> None:
        await process.sql(f"DELETE FROM a WHERE id = {deleted}")

    result = WithKinds({"web": Program({"edit": edit, "discard": discard})}, "later = false").search(tmp_path)
    assert ["gap | never_met | POST /discard and POST /edit" in gap for gap in result.gaps] == [True] * (deleted != 1)


def test_the_pairs_of_a_smaller_kind_come_last_but_are_raced(tmp_path: Path) -> None:
    async def add(process: Process) -> None:
        if not await process.sql("SELECT x FROM b WHERE x = 2"):
            await process.sql("INSERT INTO notes (x) VALUES (1)")

    async def add_with_part(process: Process) -> None:
        await add(process)
        await process.sql("INSERT INTO parts (x, owner) VALUES (1, 1)")

    async def close(process: Process) -> None:
        if not await process.sql("SELECT x FROM notes"):
            await process.sql("UPDATE b SET x = 2")

    web = Program({"add_1": add, "add_2": add_with_part, "close": close})
    result = WithKinds({"web": web}, "later = false").search(tmp_path)
    pairs = [{action.name for action in outcome.actions} for found in result.findings for outcome in found.outcomes]
    assert pairs.index({"POST /add #2", "POST /close"}) < pairs.index({"POST /add #1", "POST /close"})


def test_allow_partial_excuses_no_request_that_was_never_replayed(tmp_path: Path) -> None:
    async def slow(process: Process) -> None:
        await process.compute(2)
        await process.sql("UPDATE b SET x = 2")

    web = Program(dict.fromkeys("abcdefghijklmnopqrst", slow))
    result = WithKinds({"web": web}, "later = false").search(tmp_path, budget=90)
    assert [gap.partition(":")[0] for gap in result.gaps] == [
        "These requests, because the budget has left no time to replay them"
    ]
    assert exit_status(result, allows_partial=True) == 3


@pytest.mark.parametrize("table", ["notes", "b"])
def test_a_request_that_writes_what_each_start_adds_is_a_gap(tmp_path: Path, table: str) -> None:
    async def add_demo_row(process: Process) -> None:
        await process.sql("INSERT INTO notes (x) VALUES (100)")

    async def pay(process: Process) -> None:
        await process.sql(f"UPDATE {table} SET x = x - 10")

    apps = {"web": Program({"pay": pay}, background=add_demo_row)}
    keys, line = "later = false\nraces = false", "gap | restarted_data | notes"
    gaps = Simulation(apps, keys, schema=SCHEMA).search(tmp_path).gaps
    assert [line in gap for gap in gaps] == [True] * (table == "notes")
    assert not Simulation(apps, f"{keys}\naccept = ['{line}']", schema=SCHEMA).search(tmp_path).gaps


def test_a_job_that_writes_what_each_start_adds_is_a_gap(tmp_path: Path) -> None:
    async def work(process: Process) -> None:
        await process.sql("INSERT INTO notes (x) VALUES (100)")
        while True:
            await process.sleep(0.2)
            with suppress(ConnectionError):
                if await process.sql("SELECT x FROM b WHERE x = 7"):
                    await process.sql("UPDATE b SET x = 8")
                    await process.sql("UPDATE notes SET x = x - 10")

    async def order(process: Process) -> None:
        await process.sql("UPDATE b SET x = 7")

    apps = {"web": Program({"order": order}), "worker": Program(background=work)}
    (gap,) = Simulation(apps, "later = false\nraces = false", schema=SCHEMA).search(tmp_path).gaps
    assert "gap | restarted_data | notes" in gap
