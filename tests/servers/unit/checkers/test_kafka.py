import itertools
import random
from pathlib import Path
from typing import Any

import pytest

from lab.checkers import table
from lab.checkers.history import History, Operation
from lab.checkers.history_reader import read_history
from lab.checkers.kafka import check
from quorate.errors import UsageError

P = "t-0"


class Script:
    """A scripted history of one partition."""

    def __init__(self) -> None:
        self.history = History(itertools.count().__next__, model="kafka")

    def open(self, message: Any, process: str = "p") -> Operation:
        return self.history.invoke(process, "send", P, message)

    def send(self, message: Any, offset: int | None = None, outcome: Any = "ok", process: str = "p") -> None:
        self.history.end(self.open(message, process), outcome, offset)

    def assign(self, offset: int | None = 0, process: str = "c") -> None:
        self.history.end(self.history.invoke(process, "assign", None, {P: offset}), "ok")

    def poll(self, *records: tuple[int, Any], process: str = "c", end: bool = False) -> None:
        operation = self.history.invoke(process, "poll", None, "end" if end else None)
        self.history.end(operation, "ok", {P: [list(record) for record in records]} if records else {})

    def delete(self, offset: int) -> None:
        self.history.end(self.history.invoke("a", "delete", P, offset), "ok")

    def findings(self, idempotent: bool = True) -> list[str]:
        return check(self.history, idempotent=idempotent)


@pytest.fixture
def script() -> Script:
    return Script()


def test_ordered_log_is_valid(script: Script) -> None:
    script.send("a", 0)
    script.send("b", 2)
    script.assign(0, "c")
    script.assign(None, "d")
    script.poll((0, "a"), (2, "b"), process="c", end=True)
    script.poll((2, "b"), process="d", end=True)
    script.assign(0, "d")
    script.poll((0, "a"), process="d")
    assert script.findings() == []


def test_unknown_sends_may_appear_or_not(script: Script) -> None:
    script.send("a", outcome="unknown")
    script.send("b", outcome="unknown")
    script.open("c")
    script.assign()
    script.poll((0, "b"), (1, "c"), end=True)
    assert script.findings() == []


def test_lost_write_skipped_by_consumer(script: Script) -> None:
    for number, message in enumerate("abc"):
        script.send(message, number)
    script.assign()
    script.poll((0, "a"))
    script.poll((2, "c"))
    assert script.findings() == [
        "lost write: 'b' was acknowledged to p at offset 1 of 't-0'; it was never read, although c went past it"
    ]


@pytest.mark.parametrize("offset", [1, None])
def test_lost_write_at_log_end(script: Script, offset: int | None) -> None:
    script.send("a", 0)
    script.send("b", offset)
    script.assign()
    script.poll((0, "a"))
    assert script.findings() == []
    script.poll(end=True)
    script.send("c", 2)
    (found,) = script.findings()
    assert found.startswith("lost write: 'b' was acknowledged to p")


def test_records_before_start_offset_are_not_lost(script: Script) -> None:
    script.send("a", 0)
    script.send("b", 1)
    script.assign(1)
    script.poll((1, "b"), end=True)
    assert script.findings() == []


def test_deleted_records_are_not_lost(script: Script) -> None:
    for number, message in enumerate("abc"):
        script.send(message, number)
    script.assign(0, "d")
    script.poll((0, "a"), (1, "b"), process="d")
    script.delete(2)
    script.assign()
    script.poll((2, "c"), end=True)
    assert script.findings() == []


def test_duplicate(script: Script) -> None:
    script.send("a", 0)
    script.assign()
    script.poll((0, "a"), (1, "a"))
    assert script.findings() == ["duplicate: 'a' is in 't-0' at the offsets 0 and 1"]
    assert script.findings(idempotent=False) == []


def test_inconsistent_offsets(script: Script) -> None:
    script.send("a", 0)
    script.send("b", outcome="unknown")
    script.assign()
    script.poll((0, "b"))
    assert script.findings()[0] == "inconsistent offsets: offset 0 of 't-0' has 'b' for c, and 'a' for others"


def test_aborted_read(script: Script) -> None:
    script.send("a", outcome="fail")
    script.assign()
    script.poll((0, "a"))
    assert script.findings() == ["aborted read: c read 'a' in 't-0', whose send by p failed"]


def test_unwritten_read(script: Script) -> None:
    script.assign()
    script.poll((0, "a"))
    assert script.findings() == ["unwritten read: c read 'a' in 't-0', which was never sent"]


def test_poll_skip(script: Script) -> None:
    for number, message in enumerate("abcd"):
        script.send(message, number)
    script.assign(0, "d")
    script.poll((0, "a"), (1, "b"), (2, "c"), process="d")
    script.assign()
    script.poll((0, "a"))
    script.poll((3, "d"))
    assert script.findings() == ["poll skip: c skipped to offset 3 of 't-0' without 1 and 1 more, which others read"]


def test_non_monotonic_poll(script: Script) -> None:
    script.send("a", 0)
    script.assign()
    script.poll((0, "a"))
    script.poll((0, "a"))
    assert script.findings() == ["non-monotonic poll: c read 'a' at offset 0 of 't-0' after offset 0"]


def test_non_monotonic_send(script: Script) -> None:
    script.send("a", 5)
    script.send("b", 3, process="q")
    assert script.findings() == ["non-monotonic send: q was given offset 3 of 't-0' for 'b', after p was given 5"]


def test_non_monotonic_concurrent_sends(script: Script) -> None:
    one, two, other = script.open("a"), script.open("b"), script.open("c", "q")
    script.history.end(two, "ok", 1)
    script.history.end(one, "ok", 2)
    script.history.end(other, "ok", 0)
    assert script.findings() == ["non-monotonic send: p was given offset 1 of 't-0' for 'b', after p was given 2"]
    assert script.findings(idempotent=False) == []


def test_many_findings_of_a_kind_are_counted(script: Script) -> None:
    script.assign()
    script.poll(*((number, number) for number in range(1234)))
    findings = script.findings()
    assert len(findings) == 11
    assert findings[-1] == "unwritten read: 1,224 more"


@pytest.mark.parametrize("seed", range(20))
def test_random_logs_pass_and_missing_records_are_found(seed: int) -> None:
    """Producers have several sends in flight, and consumers start at random offsets."""
    stream, script = random.Random(seed), Script()
    log: list[tuple[int, int]] = []
    waiting: list[tuple[Operation, int]] = []
    positions: dict[str, int] = {}
    for number in range(400):
        if stream.random() < 0.5:
            operation = script.open(number, f"p{stream.randrange(3)}")
            if stream.random() < 0.9:
                log.append((log[-1][0] + stream.choice((1, 1, 2)) if log else 0, number))
                waiting.append((operation, log[-1][0]))
            else:
                script.history.end(operation, "fail")
        elif waiting and stream.random() < 0.5:
            operation, offset = waiting.pop(stream.randrange(len(waiting)))
            script.history.end(operation, "ok" if stream.random() < 0.9 else "unknown", offset)
        else:
            name = f"c{stream.randrange(3)}"
            if name not in positions or stream.random() < 0.1:
                positions[name] = stream.randrange(len(log) + 1)
                script.assign(log[positions[name]][0] if positions[name] < len(log) else None, name)
            begin = positions[name]
            positions[name] = min(len(log), begin + stream.randrange(20))
            script.poll(*log[begin : positions[name]], process=name)
    script.assign(0, "last")
    assert script.findings() == []
    done = {op.value for op in script.history.operations if op.name == "send" and op.outcome == "ok"}
    missing = next(number for _, number in log if number in done)
    script.poll(*(record for record in log if record[1] != missing), process="last", end=True)
    (found,) = script.findings()
    assert found.startswith(("lost write", "poll skip"))


def test_model_is_registered_for_quorate_check(script: Script, tmp_path: Path) -> None:
    script.send("a", 0)
    script.send("b", outcome="fail")
    script.assign()
    script.poll((0, "a"), (1, "b"), end=True)
    script.history.write(tmp_path / "history")
    report = table.check_history(read_history(tmp_path / "history"))
    assert (report.outcome, report.details) == (
        "violation",
        "aborted read: c read 'b' in 't-0', whose send by p failed\n",
    )


@pytest.mark.parametrize(
    ("name", "key", "value", "result", "message"),
    [
        (
            "write",
            P,
            1,
            None,
            "the model kafka does not support the operation 'write', only send, assign, poll and delete",
        ),
        ("send", P, 1, "x", "the result of a send is 'x', expected its offset"),
        ("poll", None, None, {P: [[1]]}, "a poll returned [1] of 't-0', expected [offset, message]"),
        ("poll", None, None, {P: [[1, "a"]]}, "c polled 't-0', which it is not assigned to"),
        ("assign", None, [P], None, "an assign of ['t-0'], expected {partition: offset}"),
    ],
)
def test_malformed_history_is_rejected(
    script: Script, name: str, key: Any, value: Any, result: Any, message: str
) -> None:
    script.history.end(script.history.invoke("c", name, key, value), "ok", result)
    with pytest.raises(UsageError) as raised:
        script.findings()
    assert str(raised.value) == f"operation 0: {message}"
