"""``quorate up`` never starts an empty Redis server as the master of one that has data."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.cli import up_format
from quorate.cluster.data_dir import DataFolder
from quorate.cluster.services import redis, redis_folders

RDB_HEAD = b"REDIS0011\xfa\x09redis-ver\x057.2.4\xfa\x0aredis-bits\xc0\x40\xfa\x05ctime\xc2\xff\xfe\xfa\x6b"
RDB_END = b"\xff" + bytes(8)


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[DataFolder]:
    """Server 1 was the master, and is empty. Server 3 has written last."""
    made = DataFolder(str(tmp_path))
    made.choose_ports(3, None)
    made.write()
    store(made, 1, "base.rdb", RDB_HEAD + RDB_END)
    store(made, 1, "incr.aof", b"")
    store(made, 2, "incr.aof", b"*1\r\n")
    store(made, 3, "base.rdb", RDB_HEAD + b"\xfe\0\0\1k\1v" + RDB_END)
    elect(made, 1)
    yield made
    os.close(made.lock)


def store(folder: DataFolder, number: int, suffix: str, data: bytes) -> None:
    path = Path(folder.member("redis", number), f"appendonlydir/appendonly.aof.1.{suffix}")
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    os.utime(path, (number, number))


def port(folder: DataFolder, number: int) -> int:
    return folder.ports["redis"][number - 1]["server"]


def elect(folder: DataFolder, number: int) -> None:
    state = f"sentinel monitor mymaster 127.0.0.1 {port(folder, number)} 2\nsentinel config-epoch mymaster 1\n"
    Path(folder.path, "sentinel/1/state.conf").write_text(state)


def masters(folder: DataFolder) -> dict[int, int]:
    return redis_folders.followed(folder.layout("redis", 1, ()))


@pytest.mark.parametrize("deleted", [(), ("redis/1",), ("redis/1", "sentinel")])
def test_the_newest_copy_replaces_an_empty_master(folder: DataFolder, deleted: tuple[str, ...]) -> None:
    for name in deleted:
        shutil.rmtree(Path(folder.path, name))
    folder.write()
    assert set(masters(folder).values()) == {port(folder, 3)}
    lines = [line for file in Path(folder.path).glob("sentinel/*/*.conf") for line in file.read_text().splitlines()]
    assert {int(line.split()[4]) for line in lines if " monitor " in line} == {port(folder, 3)}


def test_a_failover_outlasts_the_folders_of_the_sentinels(folder: DataFolder) -> None:
    elect(folder, 2)
    folder.write()
    shutil.rmtree(Path(folder.path, "sentinel"))
    folder.write()
    assert set(masters(folder).values()) == {port(folder, 2)}


@pytest.mark.parametrize("deleted", ["redis/1", "redis/1/appendonlydir"])
def test_an_emptied_master_restarts_only_as_a_replica(folder: DataFolder, deleted: str) -> None:
    shutil.rmtree(Path(folder.path, deleted))
    assert "it has lost its data" in up_format.prepare(folder, "redis", 1)
    elect(folder, 2)
    assert not up_format.prepare(folder, "redis", 1)
    assert masters(folder)[port(folder, 1)] == port(folder, 2)


@pytest.mark.parametrize(("saved_at", "expected"), [(100, 3), (300, 2)])
def test_a_failover_that_only_one_side_could_save(folder: DataFolder, saved_at: int, expected: int) -> None:
    """The sentinels name server 2, and so does its own file. The other servers name server 3."""
    elect(folder, 2)
    folder.write()
    os.utime(Path(folder.path, "sentinel/1/state.conf"), (saved_at, saved_at))
    for number, text in ((1, f"replicaof 127.0.0.1 {port(folder, 3)}\n"), (3, "")):
        file = Path(folder.member("redis", number), redis_folders.FILE)
        file.write_text(text)
        os.utime(file, (200, 200))
    for _ in range(2):
        folder.write()
        assert set(masters(folder).values()) == {port(folder, expected)}
        assert f" {port(folder, expected)} 2" in Path(folder.path, "sentinel/1/state.conf").read_text()


def test_a_folder_chooses_only_among_the_installed_servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second, foreign = (tmp_path / name / "redis-server" for name in ("first", "second", "data"))
    for program in (first, second, foreign):
        program.parent.mkdir()
        program.touch(0o755)
    monkeypatch.setenv("PATH", f"{first.parent}{os.pathsep}{second.parent}")
    for noted, expected in ((second, second), (foreign, first)):
        (foreign.parent / "program").write_text(f"{noted}\n")
        assert redis.find(str(foreign.parent)) == str(expected)


def test_a_sentinels_state_cannot_name_a_program(folder: DataFolder) -> None:
    file = Path(folder.path, "sentinel/1/state.conf")
    lines = (
        "sentinel notification-script mymaster foreign",
        'SENTINEL "client-reconfig-scrip\\x74" mymaster foreign',
        "include foreign",
        "user alice on nopass",
    )
    file.write_text(file.read_text() + "\n".join(lines))
    folder.write()
    assert "foreign" not in file.read_text()
    assert "user alice" in file.read_text()
