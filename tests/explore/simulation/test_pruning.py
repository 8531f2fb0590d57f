"""The search reaches every wrong result that an exhaustive search reaches, although it runs fewer experiments."""

import time
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
from tests.explore.support.exhaustive import Exhaustive, State
from tests.explore.support.generated import Block, Routes, generate, simulation_of
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation
from tests.support import soaking

from quorate.explore.explain.findings import Verdict
from quorate.explore.judge.comparison import Checker, Comparison

NOTE = "INSERT INTO notes (x) VALUES ({v})"
READ_A, SAVE_A = "SELECT x FROM a WHERE id = 1", "UPDATE a SET x = {v} + 1 WHERE id = 1"
READ_B = "SELECT x FROM b"


def transaction(*statements: str) -> list[Block]:
    return [Block(statements, is_transaction=True)]


def autocommit(*statements: str) -> list[Block]:
    return [Block(statements)]


PROGRAMS: dict[str, Routes] = {
    "lost update": {"one": transaction(READ_A, SAVE_A)},
    "write skew in one statement": {
        "one": autocommit("UPDATE a SET x = b.x + 1 FROM b WHERE a.id = 1"),
        "two": autocommit("UPDATE b SET x = a.x + 1 FROM a WHERE a.id = 1"),
    },
    "count after the insert": {"one": transaction(NOTE, "SELECT count(*) FROM notes", "IF 2: REJECT")},
    "deadlock": {
        "one": transaction("UPDATE a SET y = 2 WHERE id = 1", "UPDATE b SET x = 2"),
        "two": transaction("UPDATE b SET x = 2", "UPDATE a SET y = 2 WHERE id = 1"),
    },
    "later round of a loop": {
        "one": autocommit(NOTE, NOTE, NOTE),
        "two": transaction("DELETE FROM notes", "UPDATE b SET x = 2"),
    },
    "flag that is set and cleared": {
        "one": autocommit("UPDATE b SET x = 0", "UPDATE b SET x = 1"),
        "two": transaction(READ_B, NOTE),
    },
    "join during a transfer": {
        "one": autocommit("UPDATE a SET x = 0 WHERE id = 1", "UPDATE b SET x = 2"),
        "two": transaction("SELECT a.x + b.x FROM a, b WHERE a.id = 1", NOTE),
    },
    "query that depends on an earlier one": {
        "one": transaction(READ_B, "SELECT y FROM a WHERE id = {v}", NOTE),
        "two": transaction("UPDATE b SET x = 2", "UPDATE a SET y = 5 WHERE id = 1"),
    },
    "code that only the competitor's write enables": {
        "one": autocommit("UPDATE b SET x = 2") + transaction(READ_A, SAVE_A),
        "two": transaction(READ_B, NOTE, "IF 2: UPDATE a SET x = x + 10 WHERE id = 1"),
    },
    "row that is added and deleted": {
        "one": autocommit("INSERT INTO tags (x) VALUES (1)", "DELETE FROM tags"),
        "two": transaction("INSERT INTO tags (x) VALUES (1) ON CONFLICT DO NOTHING RETURNING x", NOTE),
    },
    "parent that is deleted": {
        "one": transaction("SELECT count(*) FROM parts", "IF 0: DELETE FROM a WHERE id = 1"),
        "two": transaction("INSERT INTO parts (x, owner) VALUES (1, 1)"),
    },
    "deletion that waits for a new child": {
        "one": autocommit("INSERT INTO parts (x, owner) VALUES (0, 2)", "INSERT INTO parts (x, owner) VALUES (0, 1)"),
        "two": autocommit("SELECT count(*) FROM parts", "DELETE FROM a WHERE id = 1", NOTE),
    },
    "view and trigger": {
        "one": transaction("SELECT x FROM totals", "UPDATE audited SET x = {v}"),
        "two": transaction(READ_B, "UPDATE a SET x = {v} + 1 WHERE id = 1"),
    },
    "crash between writes whose errors are undone": {"one": [Block([NOTE, "SET k"], on_failure="undo")]},
    "crash between writes whose errors are retried": {
        "one": [Block([NOTE], on_failure="retry"), Block(["SET k"], on_failure="retry")]
    },
}
"""Each has a bug that one way to prune could hide."""

each_pipeline = pytest.mark.parametrize("is_recorded", [False, True], ids=["actions", "recorded"])


def check(routes: Routes, exhaustive: Exhaustive, folder: Path, *, is_recorded: bool, is_judged: bool) -> int:
    """Check that the search reaches all wrong results, and return their number."""
    wrong = exhaustive.wrong_states()
    simulation = simulation_of(routes, is_recorded=is_recorded)
    result = simulation.search(folder)
    reached = set(map(State.of, simulation.endings))
    assert not [(str(trial), state) for state, trial in wrong.items() if state not in reached], routes
    if is_judged:
        reported = [outcome for outcome in result.outcomes if outcome.verdict in (Verdict.WRONG, Verdict.DOUBTFUL)]
        accused = {tuple(sorted(route.removeprefix("POST /") for route in outcome.routes)) for outcome in reported}
        assert {tuple(route for route, _ in state.statuses) for state in wrong} <= accused, routes
        assert wrong or not result.findings, routes
    return len(wrong)


@pytest.fixture
def without_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let every run pass, because judging and confirming the wrong ones takes most of a search's time."""
    monkeypatch.setattr(Checker, "compare", lambda _, observation: Comparison(observation.actions, None))


@each_pipeline
@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.usefixtures("without_verdict")
def test_the_search_reaches_a_known_bug(tmp_path: Path, name: str, is_recorded: bool) -> None:
    exhaustive = Exhaustive(simulation_of(PROGRAMS[name]))
    assert exhaustive.is_searchable
    assert check(PROGRAMS[name], exhaustive, tmp_path, is_recorded=is_recorded, is_judged=False)


@pytest.mark.parametrize("has_work_at_start", [False, True])
def test_an_error_replaces_no_kill_if_the_app_works_outside_requests(tmp_path: Path, has_work_at_start: bool) -> None:
    async def send_later(process: Process) -> None:
        await process.sleep(0.1)
        with suppress(ConnectionError):
            await process.set(receipt="sent")

    async def pay(process: Process) -> None:
        await process.set(order="paid")
        if not has_work_at_start:
            process.spawn(send_later)

    async def check_orders(process: Process) -> None:
        await process.get("order")

    web = Program({"pay": pay}, background=check_orders if has_work_at_start else None)
    outcomes = Simulation({"web": web}, "later = false\nraces = false").search(tmp_path).outcomes
    kills = [outcome for outcome in outcomes if outcome.fault.startswith("kill") and "order" in outcome.point]
    assert kills
    assert Verdict.EQUIVALENT not in [kill.verdict for kill in kills]


def check_generated(folder: Path, programs: int, *, is_recorded: bool, is_judged: bool) -> None:
    deadline, wrong = time.monotonic() + soaking.seconds(0), 0
    for seed in count(soaking.seed()):
        exhaustive = Exhaustive(simulation_of(generate(seed)))
        if exhaustive.is_searchable:
            print(f"QUORATE_SEED={seed}")  # noqa: T201
            wrong += check(generate(seed), exhaustive, folder, is_recorded=is_recorded, is_judged=is_judged)
            programs -= 1
        if programs <= 0 and wrong and time.monotonic() > deadline:
            return


@pytest.mark.slow
@pytest.mark.chaos
@each_pipeline
@pytest.mark.usefixtures("without_verdict")
def test_the_search_reaches_the_bugs_of_generated_programs(tmp_path: Path, is_recorded: bool) -> None:
    check_generated(tmp_path, 6, is_recorded=is_recorded, is_judged=False)


@pytest.mark.slow
@pytest.mark.chaos
@each_pipeline
def test_the_search_reports_the_bugs_of_generated_programs(tmp_path: Path, is_recorded: bool) -> None:
    check_generated(tmp_path, 2, is_recorded=is_recorded, is_judged=True)
