"""A real ZooKeeper server removes the leftovers of a crash or a failed write, and nothing else."""

import resource
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support import corruption
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_watch_body

from quorate.common.jute import Reader
from quorate.servers.zookeeper.protocol.constants import Op

pytestmark = pytest.mark.slow

LOG_HEADER = b"ZKLG\0\0\0\2" + bytes(8)


@pytest.fixture
def ensemble(tmp_path: Path) -> Iterator[Ensemble]:
    with Ensemble([OURS], tmp_path, {"snapCount": "10", "preAllocSize": "64"}) as ensemble:
        yield ensemble


def create(member: Member, count: int, data: bytes = b"") -> Iterator[tuple[str, int]]:
    """Create znodes and yield the name and zxid of each once it is acknowledged."""
    with RawClient(member.host, member.client_port, timeout=TIMEOUT_S) as client:
        for number in range(count):
            response = client.call(Op.CREATE, create_body(f"/{number}", data))[-1]
            assert response.err == 0
            yield str(number), response.zxid


def children(member: Member) -> set[str]:
    with RawClient(member.host, member.client_port, timeout=TIMEOUT_S) as client:
        reader = Reader(client.call(Op.GET_CHILDREN, path_watch_body("/"))[-1].body)
    return {reader.string() or "" for _ in range(reader.int32())} - {"zookeeper"}


def zxids(folder: Path, kind: str) -> list[int]:
    return sorted(int(path.suffix[1:], 16) for path in folder.glob(f"{kind}.*"))


def test_unfinished_files_are_removed(ensemble: Ensemble) -> None:
    [member] = ensemble.members
    written = dict(create(member, 30))
    member.kill()
    folder = member.folder / "version-2"
    empty_log = folder / f"log.{max(written.values()) + 1:x}"
    unfinished = [folder / name for name in ("tmp.snapshot.ff", "installed.log.ff", "acceptedEpoch.tmp")]
    for path in (empty_log, *unfinished):
        path.write_bytes(LOG_HEADER)
    ensemble.start()
    assert not [path for path in (empty_log, *unfinished) if path.exists()]
    assert children(member) == written.keys()


def test_torn_tail_is_truncated(ensemble: Ensemble) -> None:
    [member] = ensemble.members
    written = dict(create(member, 3, b"payload"))
    member.kill()
    log = member.folder / "version-2" / "log.1"
    corruption.truncate(log, log.read_bytes().rindex(b"payload"))
    torn_size = log.stat().st_size
    ensemble.start()
    assert log.stat().st_size < torn_size
    assert children(member) == written.keys() - {"2"}


def test_an_interrupted_installation_replaces_the_newer_history(ensemble: Ensemble) -> None:
    """The member crashed after it committed a leader's snapshot and log, which end before its own history does."""
    [member] = ensemble.members
    written = dict(create(member, 100))
    member.stop()
    folder = member.folder / "version-2"
    logs = zxids(folder, "log")
    base = next(zxid for zxid in zxids(folder, "snapshot") if zxid and zxid + 1 in logs)
    end = logs[logs.index(base + 1) + 1]
    (folder / f"snapshot.{base:x}").rename(folder / f"installed.{base + 1:x}.snapshot.{base:x}")
    shutil.copy(folder / f"log.{base + 1:x}", folder / f"installed.log.{base + 1:x}")
    (folder / f"log.{base:x}").write_bytes(LOG_HEADER)  # a log without transactions
    ensemble.start()
    assert not list(folder.glob("installed.*"))
    assert zxids(folder, "log")[-1] <= end
    assert zxids(folder, "snapshot")[-1] < end
    assert children(member) == {name for name, zxid in written.items() if zxid < end}


def test_a_snapshot_that_cannot_be_written_loses_nothing(ensemble: Ensemble) -> None:
    [member] = ensemble.members
    limit = 2 << 20  # larger than any log, but smaller than the tree
    resource.prlimit(member.process.pid, resource.RLIMIT_FSIZE, (limit, limit))
    written: list[str] = []
    with pytest.raises(ServerClosedError):
        written.extend(name for name, _ in create(member, 1000, bytes(50_000)))
    wait_until(lambda: not member.process.alive, TIMEOUT_S, "the member stops")
    assert "tmp.snapshot" in member.process.output()
    ensemble.start()
    assert children(member) >= set(written)


def test_a_member_that_fell_far_behind_installs_a_snapshot(tmp_path: Path) -> None:
    with Ensemble([OURS] * 3, tmp_path, observers=[3]) as ensemble:
        observer = ensemble.member(3)
        observer.stop()
        written = dict(create(ensemble.leader(), 520))
        ensemble.start()
        assert children(observer) == written.keys()
        assert zxids(observer.folder / "version-2", "snapshot")[-1] > 0
        assert not list(observer.folder.glob("version-2/installed.*"))
