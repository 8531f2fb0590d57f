"""Several writers share one local decision log. Each reads the others' entries, and tells corruption from torn
writes.
"""

import random
import threading
from pathlib import Path

import pytest

from quorate.errors import CorruptionError, StorageError
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord

NOW = 1_700_000_000.0


def record(number: int, tokens: int = 1) -> DecisionRecord:
    gtid = new("log", NOW + number, 5.0, number)
    branches = [Branch(gtid, f"part-{index}", "7" * (number % 40)) for index in range(tokens)]
    return DecisionRecord(gtid, Decision.COMMIT, branches, NOW, "test")


def names(log: LocalLog) -> set[str]:
    return {found.gtid.text for found in [*log.records(), *log.finished("", 1 << 30)]}


@pytest.mark.parametrize("seed", range(3))
def test_each_instance_sees_entries_of_the_other(tmp_path: Path, seed: int) -> None:
    """Entry counts and sizes vary, so that reads end in an entry's header, in its body and just after it."""
    rng = random.Random(seed)
    one, other = LocalLog(tmp_path / "log"), LocalLog(tmp_path / "log")
    written: dict[str, DecisionRecord] = {}
    number = 0
    for _ in range(20):
        writer, reader = rng.choice([(one, other), (other, one)])
        for _ in range(rng.choice([1, 2, 15, 16, 17, 40])):
            number += 1
            made = record(number, rng.choice([1, 1, 1, 30]))
            written[made.gtid.text] = made
            assert writer.decide(made) is made
        gtid = rng.choice(list(written.values())).gtid
        found = reader.decide(DecisionRecord(gtid, Decision.ABORT, [], NOW, "too late"))
        assert found.decision is Decision.COMMIT
        assert names(reader) == set(written)
    one.close()
    other.close()
    again = LocalLog(tmp_path / "log")
    assert names(again) == set(written)
    again.close()


def test_concurrent_threads_agree_on_each_decision(tmp_path: Path) -> None:
    """Half of the threads contend for the same transactions. All get the winning record from either log instance."""
    logs = [LocalLog(tmp_path / "log"), LocalLog(tmp_path / "log")]
    results: list[tuple[int, DecisionRecord]] = []
    start = threading.Barrier(12)

    def work(worker: int) -> None:
        start.wait()
        for number in range(15):
            mine = number if worker % 2 else 1000 * (worker + 1) + number
            proposed = DecisionRecord(record(mine).gtid, Decision.COMMIT, [], NOW, f"worker {worker}")
            results.append((mine, logs[worker % 3 % 2].decide(proposed)))

    threads = [threading.Thread(target=work, args=(worker,)) for worker in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(results) == 12 * 15
    winners: dict[int, str] = {}
    for mine, found in results:
        assert winners.setdefault(mine, found.by) == found.by
    assert len(winners) == 6 * 15 + 15
    for log in logs:
        assert names(log) == {record(mine).gtid.text for mine in winners}
        log.close()
    again = LocalLog(tmp_path / "log")
    for mine, by in winners.items():
        kept = again.read(record(mine).gtid)
        assert kept is not None
        assert kept.by == by
    again.close()


def test_all_batched_threads_get_the_failure(tmp_path: Path) -> None:
    log = LocalLog(tmp_path / "log")
    log.close()
    errors: list[BaseException] = []

    def work(number: int) -> None:
        try:
            log.decide(record(number))
        except StorageError as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(errors) == 8


def fill(path: Path, count: int) -> list[Gtid]:
    log = LocalLog(path)
    made = [record(number) for number in range(count)]
    for one in made:
        log.decide(one)
    log.close()
    return [one.gtid for one in made]


def test_torn_tail_is_truncated(tmp_path: Path) -> None:
    gtids = fill(tmp_path / "log", 50)
    data = bytearray((tmp_path / "log").read_bytes())
    end = len(data.rstrip(b"\0"))
    data[end - 5 : end] = bytes(5)
    (tmp_path / "log").write_bytes(data)
    log = LocalLog(tmp_path / "log")
    assert names(log) == {gtid.text for gtid in gtids[:-1]}
    log.decide(record(100))
    log.close()
    assert len(names(LocalLog(tmp_path / "log"))) == 50


@pytest.mark.parametrize("hole", [64, 2048, 5000])
def test_partially_persisted_unflushed_data_is_tolerated(tmp_path: Path, hole: int) -> None:
    """A crash lost one page but kept later ones. None of that data had been acknowledged."""
    gtids = fill(tmp_path / "log", 60)
    log = LocalLog(tmp_path / "log")
    flushed = len((tmp_path / "log").read_bytes().rstrip(b"\0"))
    log.amend(
        [DecisionRecord(one.gtid, one.decision, one.branches, one.at, one.by, done=True) for one in log.records()]
    )
    log.close()
    data = bytearray((tmp_path / "log").read_bytes())
    data[flushed + 1000 : flushed + 1000 + hole] = bytes(hole)
    assert any(data[flushed + 1000 + hole :])
    (tmp_path / "log").write_bytes(data)
    log = LocalLog(tmp_path / "log")
    assert names(log) == {gtid.text for gtid in gtids}
    assert log.decide(record(100)).decision is Decision.COMMIT
    log.close()
    assert len(names(LocalLog(tmp_path / "log"))) == 61


@pytest.mark.parametrize("hole", [64, 4096, 9000])
def test_hole_in_flushed_data_raises(tmp_path: Path, hole: int) -> None:
    """Flushed entries are zeroed and intact entries follow, as if the disk had lost a page."""
    fill(tmp_path / "log", 200)
    data = bytearray((tmp_path / "log").read_bytes())
    data[5000 : 5000 + hole] = bytes(hole)
    (tmp_path / "log").write_bytes(data)
    with pytest.raises(CorruptionError, match="although it was synced to disk"):
        LocalLog(tmp_path / "log")
