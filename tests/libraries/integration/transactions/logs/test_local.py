"""The file-based decision log with several processes, and with a torn write at every offset."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.libraries.unit.transactions.local_logs import decisions, entries, gtid, record
from tests.support.limits import TIMEOUT_S

from quorate.transactions.logs import local
from quorate.transactions.logs.local import LocalLog


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "decisions"


_CHILD = """
import sys
from quorate.transactions.logs.local import LocalLog
from tests.libraries.unit.transactions.local_logs import record
from quorate.transactions.protocol.records import Decision
log = LocalLog(sys.argv[1])
won = 0
for number in range(200):
    mine = record(number, reason=sys.argv[2])
    won += log.decide(mine).reason == sys.argv[2]
print(won)
"""


def test_processes_decide_each_transaction_once(path: Path) -> None:
    root = Path(__file__).parents[5]
    children = [
        subprocess.Popen(
            [sys.executable, "-c", _CHILD, str(path), name],
            stdout=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": f"{root / 'src'}:{root}"},
        )
        for name in ("one", "two")
    ]
    won = [int(child.communicate(timeout=TIMEOUT_S)[0]) for child in children]
    assert sum(won) == 200
    assert len(LocalLog(path).records()) == 200


def test_forked_child_and_parent_exclude_each_other(path: Path) -> None:
    """The file lock belongs to the shared open file description, so it alone would not exclude the child."""
    log = LocalLog(path)
    log.decide(record(1000))
    child = os.fork()
    if not child:
        code = 1
        try:
            for number in range(100):
                log.decide(record(number, reason="child"))
            code = 0
        finally:
            os._exit(code)
    for number in range(100):
        log.decide(record(number, reason="parent"))
    _, status = os.waitpid(child, 0)
    assert status == 0
    assert len(LocalLog(path).records()) == 101
    assert len(log.records()) == 101


def test_processes_lose_no_register_write_across_rewrites(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "_REWRITE_BYTES", 1000)
    monkeypatch.setattr(local, "_PREALLOCATE_BYTES", 1000)
    log = LocalLog(path)
    log.write_register("events", "a", 0, b"")

    def append(letter: bytes) -> None:
        for _ in range(30):
            while (found := log.read_register("events", "a")) is not None:
                if log.write_register("events", "a", found.version, found.value + letter):
                    break

    child = os.fork()
    if not child:
        try:
            append(b"c")
        finally:
            os._exit(0)
    append(b"p")
    os.waitpid(child, 0)
    (found,) = LocalLog(path).registers("events")
    assert (found.version, bytes(sorted(found.value))) == (61, b"c" * 30 + b"p" * 30)
    assert log.read_register("events", "a") == found  # The child may have done its rewrites after our last write.
    assert log._file > 2


def test_child_forked_while_lock_is_held_does_not_deadlock(path: Path) -> None:
    log = LocalLog(path)
    with log._locked():
        child = os.fork()
        if not child:
            os._exit(0 if log._lock.acquire(timeout=TIMEOUT_S) else 1)
    _, status = os.waitpid(child, 0)
    assert status == 0


@pytest.mark.slow
def test_torn_tail_is_truncated_at_every_offset(path: Path, tmp_path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    log.decide(record(2))
    *_, start, end = entries(path)
    whole = path.read_bytes()
    for cut in range(start, end):
        torn = tmp_path / f"torn{cut}"
        torn.write_bytes(whole[:cut] + bytes(len(whole) - cut))
        reopened = LocalLog(torn)
        assert list(decisions(reopened)) == [gtid(1).text]
        reopened.decide(record(3))
        assert list(decisions(LocalLog(torn))) == [gtid(1).text, gtid(3).text]
