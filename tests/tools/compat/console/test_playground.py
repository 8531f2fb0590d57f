"""The playground in a real browser, on a console that is read-only and on the documentation site."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle
from pathlib import Path
from random import Random
from threading import Thread
from typing import Any, cast
from urllib.parse import quote

import pytest
from scripts import learn_site
from tests.support.browser import CHROMIUM, Page
from tests.support.console import MARKUP, Ui, get
from tests.support.processes import free_ports

from quorate.console.query import url
from quorate.demos.playground import session
from quorate.demos.playground.challenges import load

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

PLAYGROUNDS = cast(dict[str, Any], session.describe_all())
CLICK_ALL = """(async () => {
  document.body.style.opacity = 0;  // Painting would take most of the time.
  for (const move of %s) await new Promise((done) => {
    const observer = new MutationObserver(() => done(observer.disconnect()));
    observer.observe(document.querySelector("#count"), { childList: true });
    document.querySelector(`[data-move=${move}]`).click();
  });
})()"""


@pytest.fixture(scope="module")
def site_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not learn_site.PYODIDE.exists():
        pytest.skip("Pyodide is not installed: run scripts/deps/web")
    folder = tmp_path_factory.mktemp("site") / "learn"
    for name, content in learn_site.files():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


@contextmanager
def serving(folder: Path) -> Iterator[str]:
    """Yield the URL of the site's folder learn/, on a server that only has files."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder.parent)) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/learn/"
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def site(site_folder: Path) -> Iterator[str]:
    with serving(site_folder) as address:
        yield address


@pytest.fixture(scope="module")
def ui() -> Iterator[Ui]:
    with Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}") as started:
        yield started


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page("about:blank", tmp_path_factory.mktemp("profile"), 360) as page:
        page.reduce_motion()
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


def solve_by_clicks(page: Page, name: str, language: str) -> None:
    """Solve each challenge of the playground that is open."""
    await_moves(page, 0)
    for number, challenge in enumerate(PLAYGROUNDS[name]["challenges"], 1):
        click(page, f"#challenge-{number}")
        page.until(f"location.search.includes('challenge={number}')")
        click(page, "#show-hint")
        assert text_of(page, "#hint") == challenge["hint"][language]
        assert page.run("document.querySelector('#solved').hidden")
        page.run(CLICK_ALL % json.dumps(challenge["solution"]))
        await_moves(page, len(challenge["start"] + challenge["solution"]))
        assert challenge["insight"][language] in text_of(page, "#solved:not([hidden])")
        expected = session.replay(name, ".".join(challenge["start"] + challenge["solution"]))
        assert page.run("document.querySelector('#verdict').matches('.bad')") == bool(expected["violation"])
        assert page.run("document.documentElement.scrollWidth <= innerWidth")


@pytest.mark.parametrize(("name", "language"), list(zip(PLAYGROUNDS, cycle(("en", "zh")))))
def test_clicks_solve_each_challenge_in_the_console(page: Page, ui: Ui, name: str, language: str) -> None:
    visit(page, ui, name)
    page.run(f"document.cookie = 'quorate-language={language}; path=/'")
    try:
        visit(page, ui, name)
        solve_by_clicks(page, name, language)
        for card, caption in PLAYGROUNDS[name]["captions"].items():
            assert caption[language] in page.run(f"document.querySelector(`.node[data-name={card!r}] b`).textContent")
    finally:
        page.run("document.cookie = 'quorate-language=en; path=/'")


@pytest.mark.parametrize(("name", "language"), list(zip(PLAYGROUNDS, cycle(("zh", "en")))))
def test_clicks_solve_each_challenge_on_the_site(page: Page, site: str, name: str, language: str) -> None:
    page.open(site + learn_site.file_name("learn", language))
    page.follow(f"a[href^={name!r}][href*=playground]")
    solve_by_clicks(page, name, language)
    assert page.run(f"performance.getEntriesByType('resource').every(({{ name }}) => name.startsWith({site!r}))")


@pytest.mark.soak
@pytest.mark.parametrize("name", PLAYGROUNDS)
def test_the_site_and_the_console_show_the_same_after_random_moves(page: Page, ui: Ui, site: str, name: str) -> None:
    random, world, moves = Random(0), load(name).world(), []
    for _ in range(session.MOVES_MAX):
        world.play(move := (random.random() < 0.7 and world.next_move()) or random.choice(world.moves()))
        moves.append(str(move))
    visit(page, ui, name, ".".join(moves))
    picture = text_of(page, "#game")
    page.open(site + learn_site.file_name("learn/playground", "en", name) + page.run("location.search"))
    await_moves(page, len(moves))
    assert text_of(page, "#game") == picture


def test_the_site_plays_a_lesson_and_keeps_its_step_in_the_other_language(page: Page, site: str) -> None:
    page.open(site + "index.html")
    page.follow("a[href='kafka.html']")
    click(page, "#next")
    page.follow("#language")
    assert (text_of(page, "#verdict"), text_of(page, "#count")[:3]) == ("录制的运行：全部校验通过", "2 /")
    assert page.run("document.querySelector('#run').hidden")


@pytest.mark.usefixtures("site")  # Its port stays taken, because the browser has cached the file under that address.
def test_a_site_that_lacks_a_file_says_so(page: Page, site_folder: Path, tmp_path: Path) -> None:
    folder = shutil.copytree(site_folder, tmp_path / "learn", ignore=shutil.ignore_patterns("pyodide.asm.wasm"))
    with serving(folder) as address:
        page.open(address + "zab-playground.html")
        assert "could not be loaded" in page.until("document.querySelector('#failure').innerText")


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


@pytest.mark.parametrize(
    ("old", "new", "kept"),
    [(".d21", "", 2), ("d21", "d2", 2), ("d12", "x12", 2), ("d12", quote(MARKUP), 1), ("&moves=t1.d12.d21", "", 0)],
    ids=["cut after a move", "cut in a move", "edited", "markup", "cut before the moves"],
)
def test_a_damaged_link_says_so_and_keeps_its_valid_moves(page: Page, ui: Ui, old: str, new: str, kept: int) -> None:
    visit(page, ui, "paxos", "t1.d12.d21")
    assert page.run("document.querySelector('#failure').hidden")
    page.open(page.run("location.href").replace(old, new))
    assert page.until("document.querySelector('#failure').innerText").startswith("This link is damaged")
    await_moves(page, kept)
    click(page, "[data-move=t2]")
    await_moves(page, kept + 1)


def test_an_unknown_playground_is_refused(ui: Ui) -> None:
    assert get(ui.url + url("learn/playground", name="raft")).status == 404
    assert get(ui.url + url("learn/replay", name="raft")).status == 400


def test_a_link_needs_no_token_and_shows_nothing_else(page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_CONSOLE_TOKEN", "sekret")
    with Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}") as locked:
        origin = locked.url.partition("/?")[0]
        page.open(origin + url("learn/playground", name="paxos", moves="t1.d12"))
        await_moves(page, 2)
        assert page.run("document.querySelector('aside')") is None
        assert {get(origin + url(path, name="paxos")).status for path in ("learn/demo", "learn/run", "kv/keys")} == {
            403
        }
        page.open(origin + url("learn/playground", name="paxos", moves="t1", token="sekret"))
        await_moves(page, 1)
        assert "sekret" not in page.run("location.href")
        page.open_redirecting(page.run("location.href"))
        assert page.run("document.querySelector('aside') !== null")


def test_the_source_adds_nothing_to_the_history(page: Page, ui: Ui) -> None:
    visit(page, ui, "paxos", "t1")
    before = page.run("navigation.currentEntry.index")
    page.click("#reason a")
    assert page.run("[navigation.currentEntry.index, document.querySelector('#rule').open]") == [before, True]


def test_a_double_click_makes_one_move_and_space_then_runs(page: Page, ui: Ui) -> None:
    visit(page, ui, "paxos", "t1")
    page.click("[data-move=d12]")
    await_moves(page, 2)
    page.click("[data-move=d13]", count=2)
    page.click("#undo")
    await_moves(page, 1)
    page.press(" ", 32)
    assert text_of(page, "#run") == "Pause"


def test_run_pauses_at_the_explanation_of_a_solved_challenge(page: Page, ui: Ui) -> None:
    page.open(ui.url + url("learn/playground", name="optimistic", challenge=1, moves="a10.a20.d10.d20.d01.d02.d10"))
    await_moves(page, 7)
    click(page, "#run")
    await_moves(page, 8)
    assert text_of(page, "#run") == "Run"
    assert page.run("document.querySelector('#solved').getBoundingClientRect().top") > 0


def test_a_fault_does_not_turn_the_buttons_of_all_nodes_red(page: Page, ui: Ui) -> None:
    visit(page, ui, "paxos", "k1")
    colour = "getComputedStyle(document.querySelector({!r})).color"
    assert page.run(colour.format("[data-move=t2]")) == page.run(colour.format("#undo"))
