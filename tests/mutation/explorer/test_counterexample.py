"""The rendering of counterexamples, and the ``quorate explore`` command."""

import sys
from html.parser import HTMLParser
from pathlib import Path

import pytest
from tests.mutation.explorer.mutants import MUTANTS, mutated

from quorate.cli.main import main
from quorate.verification.explorer.counterexample import Counterexample, Row
from quorate.verification.explorer.explorer import Explorer
from quorate.verification.explorer.zab import Bounds, ZabSpace
from quorate.verification.explorer.zab_trace_format import format_trace


def example() -> Counterexample:
    request, response = Row(), Row()
    request.add_line(0, "asks <everyone> & waits")
    request.add_line(0, "-> 2: a question that is so long that it does not fit into one line of its lane")
    response.add_line(1, "<- 1: a question")
    response.arrows.append((0, 0, 1))
    return Counterexample("Broken: as planned", ["one", "two", "three"], [request, response])


def test_text_has_parallel_lanes_and_numbered_steps() -> None:
    assert example().text(width=86).splitlines() == [
        "Broken: as planned",
        "the shortest counterexample has 2 steps:",
        "",
        "step  one                       two                       three",
        "   1  asks <everyone> & waits",
        "        -> 2: a question that",
        "          is so long that it",
        "          does not fit into",
        "          one line of its lane",
        "   2                            <- 1: a question",
        "",
        "Broken: as planned",
    ]


class Page(HTMLParser):
    VOID = ("meta", "!doctype")

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.arrows = 0
        self.texts: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag not in self.VOID:
            self.open.append(tag)
        self.arrows += ("class", "arrow") in attrs

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.arrows += ("class", "arrow") in attrs

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.texts.append(data.strip())


def parsed(page: str) -> Page:
    parser = Page()
    parser.feed(page)
    parser.close()
    assert parser.open == []
    return parser


def test_html_is_well_formed_and_escaped() -> None:
    page = parsed(example().html())
    assert page.arrows == 1
    assert "asks <everyone> & waits" in page.texts
    assert {"one", "two", "three", "Broken: as planned"} <= set(page.texts)


def test_zab_trace_uses_protocol_terms() -> None:
    patches, limits, _ = MUTANTS["forgets the accepted epoch over a restart"]
    with mutated(*patches):
        space = ZabSpace(Bounds(**limits))
        found = Explorer(space).run()
        assert found.trace is not None
        counterexample = format_trace(space, found.trace, found.violation)
    text = counterexample.text(width=150)
    for words in (
        "is elected by 2",
        "-> 1: FOLLOWERINFO accepted epoch 0",
        "on disk: accepted epoch 1",
        "-> 2: LEADERINFO epoch 1",
        "-> 1: ACKEPOCH current epoch 0, last 0.0",
        "-> 3: NEWLEADER 1.0",
        "CRASHES",
        "restarts from its disk",
        "Leadership1: members 1 and 2 both lead epoch 1",
    ):
        assert words in text
    page = parsed(counterexample.html())
    assert page.arrows == text.count("<- ")
    assert max(map(len, text.splitlines())) <= 150


# ---- Command


def test_command_reports_visited_states(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["explore", "zab", "--crashes", "0", "--epochs", "1"]) == 0
    out = capsys.readouterr().out
    assert "states generated" in out
    assert "no violation; every state within the bounds was visited" in out


@pytest.mark.parametrize(
    ("bound", "value"), [("--max-states", "100"), ("--depth", "9"), ("--time-budget", "0.000001s")]
)
def test_command_reports_limiting_bound(bound: str, value: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["explore", "zab", bound, value]) == 0
    assert f"no violation in the visited states; stopped by {bound}" in capsys.readouterr().out


def test_command_renders_violation_and_fails(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "120")
    patches, _, _ = MUTANTS["commits with a minority"]
    page = tmp_path / "trace.html"
    with mutated(*patches):
        assert main(["explore", "zab", "--crashes", "0", "--epochs", "1", "--html", str(page)]) == 1
    out = capsys.readouterr().out
    assert "CommittedLogDurability: 1.1 was applied and is on the disk of 1 only" in out
    assert f"drawn in {page}" in out
    assert parsed(page.read_text()).arrows > 5


def test_command_explores_reconfigs(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    patches, _, _ = MUTANTS["commits a reconfig with only the new quorum"]
    words = ["--voters", "1,2", "--reconfig", "1,3", "--established", "--transactions", "0", "--crashes", "0"]
    with mutated(*patches):
        assert main(["explore", "zab", *words]) == 1
    out = capsys.readouterr().out
    assert "proposes a reconfig to voters 1,3" in out
    assert "is on the disk of 1, 3 only: no old quorum" in out


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["zab", "--time-budget", "5x"], "--time-budget '5x' is not a duration"),
        (["zab", "--time-budget", "0"], "--time-budget '0' is not a duration"),
        (["zab", "--members", "9"], "the number of members must be from 1 to 7, not 9"),
        (["zab", "--depth", "-1"], "--depth must not be negative"),
        (["zab", "--reconfig", "1;2"], "--reconfig is '1;2', expected member numbers with commas"),
        (["zab", "--voters", "1,4"], "the voters must be different members from 1 to 3, not [1, 4]"),
        (["zab", "--established", "--elections"], "cannot have --elections"),
        (["raft"], "invalid choice: 'raft'"),
    ],
)
def test_command_rejects_bad_arguments_in_one_line(
    words: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["explore", *words]) == 2
    err = capsys.readouterr().err
    assert message in err
    assert err.count("\n") == 1


def test_progress_is_shown_only_on_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    words = ["explore", "zab", "--crashes", "0", "--depth", "5"]
    main(words)
    assert capsys.readouterr().err == ""
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    main(words)
    assert "depth 4: " in capsys.readouterr().err
