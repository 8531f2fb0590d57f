"""Scripted scenarios with expected traces (``testdata/scenarios.txt``), modeled on etcd/raft's interaction tests."""

import os
from pathlib import Path

from tests.libraries.unit.transactions.memory import EPOCH, Memory, MemoryLog, Store, World

from quorate.errors import QuorateError
from quorate.transactions.errors import ConnectionBrokenError, TransactionError
from quorate.transactions.protocol.commit import EnlistedBranch, commit
from quorate.transactions.protocol.participant import Branch, Vote
from quorate.transactions.protocol.recovery import sweep

FILE = Path(__file__).parent / "testdata" / "scenarios.txt"
OUTPUT_PREFIX = "    "
"""The prefix of expected output lines."""


class Scenario:
    """Interprets the commands of one scenario. Each command returns its output lines."""

    def __init__(self) -> None:
        self.world = World()
        self.log = MemoryLog()
        self.one = {name: Memory(Store(name)) for name in "ab"}
        self.gtid = self.world.gtid()
        self.branches = []
        for name, participant in self.one.items():
            branch = Branch(self.gtid, name)
            participant.begin(branch)
            self.branches.append(EnlistedBranch(branch, participant))

    def run(self, line: str) -> list[str]:
        self.world.points.clear()
        match line.split():
            case ["vote", name, *vote]:
                self.one[name].vote = Vote(" ".join(vote))
            case ["lose", "the", "response", "to", "decide"]:
                self.log.loses.append("after")
            case ["log", state]:
                self.log.down = state == "down"
            case ["fail", name, method]:
                self.one[name].fails[method] = ConnectionBrokenError("lost")
            case ["heal", name]:
                self.one[name].fails.clear()
            case ["pass", seconds]:
                self.world.time += float(seconds)
            case ["turn", "back", "the", "clock"]:
                self.world.time = EPOCH
            case ["by", "hand", name, *what, "at", method]:
                self.one[name].hook = lambda called: (
                    self._end_manually(name, " ".join(what)) if called == method else None
                )
            case ["prepare"]:
                for enlisted in self.branches:
                    enlisted.participant.prepare(enlisted.branch)
                return [self.ends()]
            case ["commit"]:
                return [*self._commit(), self.ends()]
            case ["sweep"]:
                return [*self._sweep(), self.ends()]
            case _:
                raise AssertionError(f"unknown command: {line}")
        return []

    def _end_manually(self, name: str, what: str) -> None:
        self.one[name].hook = lambda called: None
        self.one[name].store.end_manually(self.gtid, what)

    def _points(self) -> list[str]:
        """Return the recorded calls, with consecutive repetitions collapsed."""
        shown: list[str] = []
        for point in self.world.points:
            if not shown or shown[-1].removesuffix(" (repeated)") != point:
                shown.append(point)
            else:
                shown[-1] = f"{point} (repeated)"
        return shown

    def _commit(self) -> list[str]:
        try:
            self.world.run(commit(self.gtid, self.branches, self.log, "me"))
        except TransactionError as error:
            result = f"raised {type(error).__name__}: {str(error).partition(': ')[2]}"
        else:
            result = "result: committed"
        return [*self._points(), result]

    def _sweep(self) -> list[str]:
        try:
            report = self.world.run(sweep(self.one, self.log, "unit", "sweeper"))
        except QuorateError as error:
            return [*self._points(), f"no sweep: {error}"]
        found = [f"heuristic: {participant} {what}" for _, participant, what in report.heuristic]
        return [*self._points(), *found]

    def ends(self) -> str:
        states = ", ".join(f"{name} {one.store.branches[self.gtid.text]}" for name, one in self.one.items())
        record = self.log.kept.get(self.gtid.text)
        kept = "no record"
        if record is not None:
            heuristics = f" against {', '.join(f'{name} {what}' for name, what in record.heuristic.items())}"
            kept = f"{record.decision.name}{' done' if record.done else ''}{heuristics if record.heuristic else ''}"
        return f"=> {states}; {kept}"


def replay(text: str) -> str:
    scenario = Scenario()
    out: list[str] = []
    for line in text.splitlines():
        if line.startswith(OUTPUT_PREFIX):
            continue
        out.append(line)
        if line.startswith("=="):
            scenario = Scenario()
        elif line and not line.startswith("#"):
            out += [OUTPUT_PREFIX + shown for shown in scenario.run(line)]
    return "\n".join(out) + "\n"


def test_scenarios_match_expected_traces() -> None:
    text = FILE.read_text()
    found = replay(text)
    if os.environ.get("QUORATE_REWRITE"):
        FILE.write_text(found)
    assert found == text
