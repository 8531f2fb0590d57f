"""The playground in a real browser, on a console that is read-only."""

import json
from collections.abc import Iterator
from typing import Any, cast

import pytest
from tests.support.browser import CHROMIUM, Page
from tests.support.console import MARKUP, Ui, get
from tests.support.processes import free_ports

from quorate.console.query import url
from quorate.demos.playground import session

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

PLAYGROUNDS = cast(dict[str, Any], session.describe_all())
CHALLENGES = [(name, number) for name, each in PLAYGROUNDS.items() for number in range(1, len(each["challenges"]) + 1)]


@pytest.fixture(scope="module")
def ui() -> Iterator[Ui]:
    with Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}") as started:
        yield started


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page("about:blank", tmp_path_factory.mktemp("profile"), 360) as page:
        yield page


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    browser.errors.clear()
    yield browser
    assert browser.errors == []


def click(page: Page, selector: str) -> None:
    page.run(f"document.querySelector({json.dumps(selector)}).click()")


def text_of(page: Page, selector: str) -> str:
    return str(page.run(f"document.querySelector({json.dumps(selector)}).innerText"))


def await_moves(page: Page, count: int) -> None:
    page.until(f"document.querySelector('#count').textContent.startsWith('{count} /')")


def visit(page: Page, ui: Ui, name: str, moves: str = "") -> None:
    page.open(ui.url + url("learn/playground", name=name, moves=moves or None))
    await_moves(page, len(moves.split(".")) if moves else 0)


@pytest.mark.parametrize(("name", "number"), CHALLENGES)
def test_clicks_solve_a_challenge(page: Page, ui: Ui, name: str, number: int) -> None:
    challenge, language = PLAYGROUNDS[name]["challenges"][number - 1], ("en", "zh")[number % 2]
    visit(page, ui, name)
    page.run(f"document.cookie = 'quorate-language={language}; path=/'")
    visit(page, ui, name)
    click(page, f"#challenge-{number}")
    page.until(f"location.search.includes('challenge={number}')")
    click(page, "#show-hint")
    assert text_of(page, "#hint") == challenge["hint"][language]
    assert page.run("document.querySelector('#solved').hidden")
    for count, move in enumerate(challenge["solution"], len(challenge["start"]) + 1):
        if move == "n":  # Only Run lets time pass for all nodes.
            click(page, "#run")
            await_moves(page, count)
            click(page, "#run")
        else:
            click(page, f"[data-move={move}]")
            await_moves(page, count)
    assert challenge["insight"][language] in text_of(page, "#solved:not([hidden])")
    assert page.run("document.querySelector('#verdict').matches('.bad')") == ("erase" in challenge["task"]["en"])
    assert page.run("document.documentElement.scrollWidth <= innerWidth")
    page.run("document.cookie = 'quorate-language=en; path=/'")


def test_the_url_replays_the_moves_and_undo_takes_one_back(page: Page, ui: Ui) -> None:
    visit(page, ui, "paxos", "t1.d12.d21")
    picture = text_of(page, ".stage")
    for count, move in enumerate(["c12", "x13", "d12"], 4):
        click(page, f"[data-move={move}]")
        await_moves(page, count)
    page.open(page.run("location.href"))
    await_moves(page, 6)
    assert text_of(page, "#sentence .text").startswith("Prepare 1.1")
    click(page, "#reason a")
    assert text_of(page, "#rule[open] pre").startswith("def prepare(")
    for _ in range(3):
        click(page, "#undo")
    await_moves(page, 3)
    assert text_of(page, ".stage") == picture


def test_the_url_of_a_challenge_can_hold_no_move(page: Page, ui: Ui) -> None:
    page.open(ui.url + url("learn/playground", name="paxos", challenge="2") + "&moves=")
    await_moves(page, 0)
    click(page, "[data-move=t2]")
    await_moves(page, 1)
    click(page, "#undo")
    await_moves(page, 0)
    assert page.run("location.search").endswith("&moves=")


def test_the_solution_plays_by_itself(page: Page, ui: Ui) -> None:
    visit(page, ui, "2pc")
    click(page, "#challenge-1")
    page.until("location.search.includes('challenge=1')")
    click(page, "#solution")
    page.until("!document.querySelector('#solved').hidden")


def test_a_bad_url_leaves_a_page_that_works(page: Page, ui: Ui) -> None:
    page.open(ui.url + url("learn/playground", name="paxos", moves=MARKUP))
    assert "is not a move" in page.until("document.querySelector('#failure').innerText")
    click(page, "[data-move=t1]")
    await_moves(page, 1)
    assert get(ui.url + url("learn/playground", name="kafka")).status == 404
    assert get(ui.url + url("learn/replay", name="kafka")).status == 400
