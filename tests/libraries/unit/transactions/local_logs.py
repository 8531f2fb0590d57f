"""Helpers that fill and inspect a local decision log."""

from pathlib import Path

from quorate.transactions.gtid import Gtid, new
from quorate.transactions.logs import local
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord

NOW = 1_700_000_000.0


def gtid(number: int, at: float = NOW) -> Gtid:
    return new("unit", at, 5.0, number)


def record(number: int, decision: Decision = Decision.COMMIT, reason: str = "") -> DecisionRecord:
    named = gtid(number)
    return DecisionRecord(named, decision, [Branch(named, "a", "1"), Branch(named, "b")], NOW, "me", reason)


def decisions(log: LocalLog) -> dict[str, str]:
    return {found.gtid.text: found.decision.value for found in [*log.records(), *log.finished("", 1 << 30)]}


def entries(path: Path) -> list[int]:
    """Return the offset of each entry, followed by the end offset of the last one."""
    data = path.read_bytes()
    at = len(local._MAGIC)
    found = [at]
    while (entry := local._entry(data, at)) is not None:
        at = entry[3]
        found.append(at)
    return found


def fill(log: LocalLog, count: int, name: str = "me", first: int = 0) -> None:
    """Append ``count`` decisions and forget them."""
    for start in range(first, first + count, 50):
        numbers = range(start, min(start + 50, first + count))
        with log._locked():
            log._catch_up()
            for number in numbers:
                log._append([(local._RECORD, record(number, reason=name).pack(), None)])
        log.forget([gtid(number) for number in numbers], 0.0)
