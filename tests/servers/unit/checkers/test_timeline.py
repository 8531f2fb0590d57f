"""Rendering of counterexamples as text and as a self-contained HTML page."""

from html.parser import HTMLParser
from itertools import count

import pytest
from tests.servers.unit.checkers.workload import generate

from lab.checkers.history import History
from lab.checkers.linearizability import Failure, check
from lab.checkers.models import Model, Register
from lab.checkers.timeline import html_page, text_report

pytestmark = pytest.mark.slow

EXPECTED = """\
Until c's read → 1 ended there is an order of the operations; up to that end there is none.

The longest order ends with
         at the start  nothing
  1.  a  write 1       1
  2.  b  write 2       2

and none of these can come next:
  d  write 3 → ?  leads to 3, from which no order continues
  c  read → 1     it read 1, the register holds 2

Timeline (numbers are positions in that order; ✗ ended without a position):
  a  write 1      1  ├─┤
  b  write 2      2      ├─┤
  c  read → 1                  ├─✗
  d  write 3 → ?             ├─────…
"""


def failed(history: History, model: Model) -> Failure:
    failure = check(history, model).failure
    assert failure is not None
    return failure


def stale_read(value: object = 3) -> Failure:
    ticks = count()
    history = History(lambda: next(ticks))
    history.end(history.invoke("a", "write", "<k>", 1), "ok")
    history.end(history.invoke("b", "write", "<k>", 2), "ok")
    history.end(history.invoke("d", "write", "<k>", value), "unknown") if value != 3 else history.invoke(
        "d", "write", "<k>", 3
    )
    history.end(history.invoke("c", "read", "<k>"), "ok", 1)
    third = history.invoke("c", "read", "<k>")
    history.end(third, "ok", value)
    return failed(history, Register())


def test_text_report() -> None:
    assert text_report(stale_read()) == EXPECTED


class Page(HTMLParser):
    """Collects a page's external links, unclosed elements and text."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.open: list[str] = []
        self.links: list[str] = []
        self.tags: list[str] = []
        self.text = ""
        self.feed(text)
        self.close()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)
        self.links += [value or "" for name, value in attrs if name in ("src", "href")]
        if tag not in ("meta", "br"):
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data


def test_page_is_self_contained_and_shows_every_operation() -> None:
    text = html_page(stale_read())
    page = Page(text)
    assert page.open == []
    assert page.links == []
    assert "url(" not in text
    assert "//" not in text
    # One bar per operation: three writes and a read. The other read is invoked after the failure.
    assert page.tags.count("title") == 1 + 4
    assert "it read 1, the register holds 2" in page.text
    assert "No order of the operations on '<k>'" in page.text


def test_history_values_are_escaped() -> None:
    text = html_page(stale_read("<script>alert(1)</script>"))
    assert Page(text).tags.count("script") == 1
    assert "&lt;script&gt;alert(1)" in text


def test_long_history_is_cropped_around_the_failure() -> None:
    history = generate("register", 6, operations=4000, clients=10, keys=1, stale=1)
    failure = failed(history, Register())
    text = text_report(failure)
    assert len(text.splitlines()) < 60
    assert max(map(len, text.splitlines())) < 200
    assert f"{failure.blocked.operation.process} " in text
    assert text.count("✗") == 2
    page = Page(html_page(failure))
    assert page.open == []
    assert page.tags.count("title") <= 601


def test_rendering_is_deterministic() -> None:
    assert html_page(stale_read()) == html_page(stale_read())
