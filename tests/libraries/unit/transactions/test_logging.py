"""Log records: one per finished transaction, with structured fields."""

import logging
import time
from collections.abc import Iterator
from typing import Any

import pytest
from tests.libraries.unit.transactions.fake_participant import NO, FakeParticipant
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.transactions import AbortedError, Branch, Outcome, Prepared
from quorate.transactions import gtid as gtids
from quorate.transactions.protocol import recovery
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    with caplog.at_level(logging.DEBUG, "quorate.transactions"):
        yield caplog


def fields(line: logging.LogRecord, *names: str) -> list[Any]:
    return [getattr(line, name) for name in names]


def test_each_finished_transaction_logs_one_record(lines: pytest.LogCaptureFixture) -> None:
    one, other, dissenter = FakeParticipant("one"), FakeParticipant("other"), FakeParticipant("against", NO)
    names: list[str] = []

    def move(*participants: FakeParticipant, fails: bool = False) -> None:
        with coordinator.transaction() as tx:
            names.append(tx.gtid)
            for participant in participants:
                tx.enlist(participant)
            if fails:
                raise ZeroDivisionError

    with Coordinator(MemoryLog(), [one, other, dissenter], sweep_every=None) as coordinator:
        move(one, other)
        with pytest.raises(AbortedError):
            move(one, dissenter)
        with pytest.raises(ZeroDivisionError):
            move(other, fails=True)
    committed, aborted, rolled_back = lines.records
    assert fields(committed, "levelname", "gtid", "outcome", "participants") == [
        "DEBUG",
        names[0],
        "committed",
        ["one", "other"],
    ]
    assert committed.getMessage() == f"transaction {names[0]}: committed"
    assert committed.seconds > 0  # type: ignore[attr-defined]  # an extra field of the log record
    assert fields(aborted, "levelname", "gtid", "outcome", "participants") == [
        "INFO",
        names[1],
        "aborted",
        ["one", "against"],
    ]
    assert aborted.getMessage() == f"transaction {names[1]}: against: out of stock"
    assert fields(rolled_back, "levelname", "gtid", "outcome", "seconds") == ["DEBUG", names[2], "aborted", None]


def test_recovery_logs_the_same_fields(lines: pytest.LogCaptureFixture) -> None:
    one, gone = FakeParticipant("one"), FakeParticipant("gone")

    def unreachable() -> list[Any]:
        raise OSError("connection refused")

    gone.recover = unreachable  # type: ignore[method-assign]  # simulates an outage
    old = gtids.new("default", time.time() - 100, 1.0, 5)
    one.prepared[old.text] = Branch(old, "one")
    with Coordinator(MemoryLog(), [one, gone], sweep_every=None) as coordinator:
        coordinator.sweep()
    (ended,) = (line for line in lines.records if "rolled" in line.getMessage())
    assert fields(ended, "levelname", "gtid", "participant") == ["WARNING", old.text, "one"]
    warnings = [line for line in lines.records if "cannot reach" in line.getMessage()]
    # an extra field of the log record
    assert {(line.levelname, line.participant) for line in warnings} == {("WARNING", "gone")}  # type: ignore[attr-defined]


class Idempotent(FakeParticipant):
    """Like the store and Kafka, it ends a branch a second time without an error."""

    def _end(self, branch: Branch, outcome: Outcome) -> None:
        self.prepared.pop(branch.gtid.text, None)
        self.outcomes[branch.gtid.text] = outcome


@pytest.mark.parametrize(("end", "late"), [("commit", False), ("commit", True), ("rollback", True)])
def test_transaction_that_ends_during_a_sweep_is_not_recovered(
    lines: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, end: str, late: bool
) -> None:
    """With ``late``, the sweep is paused until after the deadline."""
    one = Idempotent("one")
    monkeypatch.setattr(recovery, "_is_late", lambda *_: late)
    with Coordinator(MemoryLog(), [one], sweep_every=None, timeout=600.0) as coordinator:
        tx = coordinator.transaction()
        tx.enlist(one)
        tx.prepare()

        def stale_list() -> list[Prepared]:
            listed = FakeParticipant.recover(one)
            if listed:
                getattr(tx, end)()
            return listed

        monkeypatch.setattr(one, "recover", stale_list)
        report = coordinator.sweep()
    assert (report.committed, report.aborted) == ([], [])
    assert [line.getMessage() for line in lines.records if line.levelno > logging.DEBUG] == []


def test_overtaking_another_process_is_no_warning(lines: pytest.LogCaptureFixture) -> None:
    one = FakeParticipant("one")
    gtid = gtids.new("default", time.time(), 600.0, 5)
    one.prepared[gtid.text] = Branch(gtid, "one")
    with Coordinator(MemoryLog(), [one], sweep_every=None) as coordinator:
        coordinator.engine.log.decide(DecisionRecord(gtid, Decision.COMMIT, [Branch(gtid, "one")], gtid.began, "other"))
        coordinator.sweep()
    assert [(line.levelname, line.getMessage()) for line in lines.records] == [
        ("INFO", f"recovery committed {gtid} at one")
    ]
