"""Formatting a member's directory, and the checks of its configuration file against it."""

import os
import re
import shutil
from pathlib import Path

import pytest

from quorate.cluster.data_dir import DataFolder
from quorate.cluster.uniform import formatting
from quorate.errors import CorruptionError, UsageError
from quorate.node.store import config as nodeconfig
from quorate.node.store import directory
from quorate.node.store.config import KvConfig
from quorate.servers.consensus.paxos.members import PaxosMember


def members(*sids: int, host: str = "old") -> tuple[PaxosMember, ...]:
    return tuple(PaxosMember(sid, dict.fromkeys(("peer", "client", "http"), f"{host}:{sid}")) for sid in sids)


def log(config: KvConfig) -> None:
    """Leave the directory as a member does that has a log."""
    Path(config.data_dir, "journal").mkdir(exist_ok=True)
    Path(config.data_dir, directory.FILE).write_bytes(directory.check(config)._replace(has_log=True).pack())


@pytest.fixture
def config(tmp_path: Path) -> KvConfig:
    """Return the settings of a member of a cluster of three that has run."""
    config = KvConfig("my node.toml", 1, str(tmp_path / "new/data"), members(1, 2, 3))
    directory.create(config, joins=False)
    log(config)
    return config


@pytest.mark.parametrize(
    ("edit", "remedy"),
    [
        ({"members": members(1, 2, 3, host="new")}, "`quorate member move 'my node.toml'`"),
        ({"cluster": "other"}, "`quorate restore kv 'my node.toml' /"),
        ({"accept_quorum": 1}, "`quorate restore kv 'my node.toml' /"),
        ({"sid": 2}, "belongs to member 1"),
    ],
)
def test_edit_is_refused_with_its_command(config: KvConfig, edit: dict[str, object], remedy: str) -> None:
    with pytest.raises(UsageError, match=re.escape(remedy)):
        directory.check(config._replace(**edit))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("listed", "remedy"),
    [
        (members(1, 2, 3, 4), "`quorate member add 4 --file 'my node.toml' --peer old:4 --client old:4 "),
        (members(1, 2), "`quorate member remove 3 --file 'my node.toml'`"),
        (members(1, 2) + members(3, host="new"), "To move member 3"),
    ],
)
def test_only_the_cluster_judges_the_other_members(
    config: KvConfig, listed: tuple[PaxosMember, ...], remedy: str
) -> None:
    edited = config._replace(members=listed)
    assert directory.check(edited) == directory.check(config)
    assert not directory.difference(edited, directory.member_list(listed), edited=True)
    assert remedy in directory.difference(edited, directory.member_list(config.members), edited=True)


@pytest.mark.parametrize("damage", ["no identity", "flipped identity", "no log"])
def test_incomplete_directory_is_neither_served_nor_formatted(config: KvConfig, damage: str) -> None:
    identity = Path(config.data_dir, directory.FILE)
    if damage == "no identity":
        identity.unlink()
    elif damage == "flipped identity":
        identity.write_bytes(identity.read_bytes().replace(b"old:2", b"old:9"))
    else:
        Path(config.data_dir, "journal").rmdir()
    with pytest.raises(CorruptionError, match="`quorate rejoin kv "):
        directory.check(config)
    with pytest.raises(UsageError, match="was not changed"):
        directory.create(config, joins=False)


def test_up_founds_a_store_only_if_no_member_has_data(tmp_path: Path) -> None:
    def start() -> list[bool]:
        folder = DataFolder(str(tmp_path))
        folder.choose_ports(3, None)
        folder.write(["kv"])
        for number in (1, 2, 3):
            formatting.prepare(folder, "kv", number)
        os.close(folder.lock)
        return [directory.check_owner(nodeconfig.load(str(file))).founder for file in files]

    files = [tmp_path / f"kv/{number}/node.toml" for number in (1, 2, 3)]
    founder, joiner = True, False
    assert start() == [founder] * 3
    third = nodeconfig.load(str(tmp_path / "kv/3/node.toml"))
    log(third)
    shutil.rmtree(tmp_path / "kv/1")
    assert start() == [joiner, founder, founder]
    shutil.rmtree(tmp_path / "kv")
    assert start() == [founder] * 3
