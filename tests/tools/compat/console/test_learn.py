"""The demos' pages in a real browser: in the console, and as single files."""

import os
import re
import subprocess
import sys
import sysconfig
import tempfile
import venv
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from tests.support.browser import CHROMIUM, Page
from tests.support.console import MARKUP, Ui, console_of, get, page_of
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.up import Up

from quorate.console.query import url
from quorate.demos import MECHANISMS
from quorate.demos.events import Step
from quorate.demos.narration import CheckFailedError, Demo
from quorate.demos.page import recording, render

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

RUN = url("learn/run", name="paxos")
WALK = """(() => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const dispatch = (key) => document.body.dispatchEvent(new KeyboardEvent("keydown", { key, bubbles: true }));
  return Array.from({ length: Number(all("#position")[0].max) + 1 }, (_, index) => {
    dispatch(index ? "ArrowRight" : "Home");
    return {
      text: all("#sentence .text")[0].textContent,
      leaders: all(".node.leads[data-status=up]").map((node) => node.dataset.name),
      flies: all(".flight").length > 0,
      showsActor: all(".node.active").length === 0 || all(".node.active").some((node) => {
        const { top, bottom } = node.getBoundingClientRect();
        return top >= 0 && bottom <= all(".narration")[0].getBoundingClientRect().top + 1;
      }),
      fits: document.documentElement.scrollWidth <= innerWidth,
    };
  });
})()"""
"""Returns what the page shows at each step."""


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page("about:blank", tmp_path_factory.mktemp("profile")) as page:
        page.resize(360, 640)
        yield page


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    browser.errors.clear()
    yield browser
    assert browser.errors == []


def text_of(page: Page, selector: str) -> str:
    return str(page.run(f"document.querySelector({selector!r}).textContent"))


def click(page: Page, selector: str) -> None:
    page.run(f"document.querySelector({selector!r}).click()")


def open_recording(page: Page, folder: Path, name: str) -> list[Step]:
    events = recording(name)
    (folder / "page.html").write_text(render(name, events), encoding="utf-8")
    page.open((folder / "page.html").as_uri())
    return [event for event in events if isinstance(event, Step)]


@pytest.mark.parametrize("name", MECHANISMS)
def test_a_page_shows_every_step_in_both_languages_on_a_phone(page: Page, tmp_path: Path, name: str) -> None:
    steps = open_recording(page, tmp_path, name)
    assert text_of(page, "#verdict") == "Recorded run: all checks passed"
    for language in ("en", "zh"):
        shown = [(each["text"], each["flies"], each["fits"], each["showsActor"]) for each in page.run(WALK)]
        assert shown == [(step.text[language], bool(step.target), True, True) for step in steps]
        click(page, "#language")


def test_the_mouse_and_the_keyboard_play_and_step(page: Page, tmp_path: Path) -> None:
    steps = open_recording(page, tmp_path, "paxos")
    page.press("End", 35)
    page.press("ArrowLeft", 37)
    picture = text_of(page, ".stage")
    click(page, "#back")
    assert text_of(page, "#sentence .text") == steps[-3].text["en"]
    page.click("#next")
    assert text_of(page, ".stage") == picture
    page.press(" ", 32)
    page.until(f"document.querySelector('#count').textContent.startsWith('{len(steps)} /')")
    for label in ("Pause", "Play"):
        click(page, "#play")
        assert text_of(page, "#play") == label
    click(page, "#part-2")
    assert text_of(page, "#sentence .text").startswith("2. ")
    click(page, "a[href='#rule']")
    assert "Prepare" in text_of(page, "#rule[open] pre")


def test_a_failed_check_is_a_failure_and_never_markup(page: Page, tmp_path: Path) -> None:
    with pytest.raises(CheckFailedError) as failed:
        Demo("0").check(False, "Alice now has {balance}", balance=MARKUP)
    (file := tmp_path / "page.html").write_text(render("2pc", [Step("failure", failed.value.reason)]), encoding="utf-8")
    page.open(file.as_uri())
    assert text_of(page, "#verdict.bad") == "The demo failed"
    assert text_of(page, "#failure:not([hidden])").endswith(f"does not hold: Alice now has {MARKUP}")


def test_the_command_writes_the_page_of_a_run_that_fails(page: Page, tmp_path: Path) -> None:
    file, closed = tmp_path / "page.html", f"host=127.0.0.1 port={free_ports(1)[0]} password=sekret"
    command = [sys.executable, "-m", "quorate", "demo", "outbox", "--lang=zh", f"--html={file}", "--postgres", closed]
    assert subprocess.run(command, capture_output=True, timeout=TIMEOUT_S, check=False).returncode == 1
    assert b"sekret" not in file.read_bytes()
    page.open(file.as_uri())
    assert text_of(page, "#failure:not([hidden])").startswith("演示失败PostgreSQL: ")


def test_a_read_only_console_plays_recordings_but_runs_no_demo(page: Page) -> None:
    with Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}") as ui:
        assert get(ui.url + RUN, body=b"run").status == 405
        assert get(ui.url + RUN).status == 404
        page.open(ui.url + url("learn/demo", name="zab"))
        assert page.run("document.querySelector('.node') !== null")
        assert text_of(page, "#verdict").startswith("Recorded run")


def test_the_console_runs_a_demo_until_its_page_is_closed(
    page: Page, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # pytest's own folders have paths that are too long for unix sockets, so the demo would not use them.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        monkeypatch.setenv("TMPDIR", folder)
        options = ("--services", "kv=1", "--faults", "--with-parent", "--console-port", "0")
        up = Up("--data-dir", str(tmp_path / "data"), *options, lines=1)
        try:
            console = console_of(up)
            assert get(console.partition("/?")[0] + RUN, body=b"run").status == 403
            assert get(page_of(console, RUN), {"Origin": "http://example.com"}, b"run").status == 403
            assert get(page_of(console, url("learn/run", name="all")), body=b"run").status == 404
            page.open(page_of(console, url("learn")))
            page.follow("a[href$='demo?name=paxos']")
            supervisor = psutil.Process(up.process.pid)
            processes, files = set(supervisor.children(recursive=True)), os.listdir(folder)
            click(page, "#run")
            page.until("document.querySelector('#verdict').innerText == 'Running' && !!document.querySelector('.node')")
            started = set(supervisor.children(recursive=True)) - processes
            # The demo must not end by itself.
            next(process for process in started if "quorate.demos" in process.cmdline()).suspend()
            page.open("about:blank")
            wait_until(lambda: not any(map(is_alive, started)), TIMEOUT_S, "the end of the demo's processes")
            page.open(page_of(console, url("learn/demo", name="paxos")))
            page.until("!document.querySelector('#stopped').hidden")
            assert page.run("['#failure', '#replay'].map((id) => document.querySelector(id).hidden)") == [True, False]
            page.until("!document.querySelector('#run').disabled")
            assert (set(supervisor.children(recursive=True)), os.listdir(folder)) == (processes, files)
        finally:
            up.end()


def test_the_console_runs_a_demo_to_its_end(page: Page) -> None:
    with Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}", "--write") as ui:
        page.open(page_of(ui.printed, url("learn/demo", name="paxos")))
        click(page, "#run")
        page.until("!document.querySelector('#run').disabled")
        assert text_of(page, "#verdict") == "All checks passed"


@pytest.mark.slow
def test_a_demo_names_the_package_that_it_lacks_and_offers_the_recording(page: Page, tmp_path: Path) -> None:
    venv.create(tmp_path, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(tmp_path)}))
    for installed in Path(sysconfig.get_path("purelib")).iterdir():
        if not installed.name.startswith("kazoo"):
            (packages / installed.name).symlink_to(installed)
    with Ui("--kv", f"127.0.0.1:{free_ports(1)[0]}", "--write", python=str(tmp_path / "bin/python")) as ui:
        page.open(page_of(ui.printed, url("learn/demo", name="zab")))
        click(page, "#run")
        page.until("!document.querySelector('#failure').hidden")
        assert re.search("kazoo.*install", text_of(page, "#failure"))
        assert "Traceback" not in text_of(page, "#failure")
        click(page, "#replay:not([hidden])")
        assert text_of(page, "#verdict").startswith("Recorded run")


def is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
