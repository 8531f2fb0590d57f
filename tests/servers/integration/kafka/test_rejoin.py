"""Tests for the files that ``quorate rejoin kafka-controller`` leaves."""

from pathlib import Path

import pytest
from tests.support.kafka import format_file

from quorate.node.maintenance import rejoin
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.kafka.quorum.kraft_import import GUARD


class KilledError(Exception):
    pass


@pytest.mark.parametrize("syncs", range(4))
def test_interrupted_rejoin_can_be_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, syncs: int) -> None:
    folder, file = tmp_path / "__cluster_metadata-0", tmp_path / "server.properties"
    file.write_text(
        f"process.roles=controller\nnode.id=1\nlog.dirs={tmp_path}\nlisteners=CONTROLLER://localhost:9093\n"
        "controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@a:9093,2@b:9093,3@c:9093\n"
    )
    format_file(file)
    (folder / "quorate").mkdir()
    (folder / "quorate" / "old").touch()
    (folder / GUARD).touch()
    remaining = [*range(syncs)]

    def sync(_: str) -> None:
        if not remaining:
            raise KilledError
        remaining.pop()

    with monkeypatch.context() as patch:
        patch.setattr(rejoin, "sync", sync)
        with pytest.raises(KilledError):
            rejoin.kafka_controller(str(file))
    rejoin.kafka_controller(str(file))
    assert [path.name for path in (folder / "quorate").iterdir()] == [JOINING]
    assert (folder / "set-aside-1" / "quorate" / "old").exists()
    assert not (folder / GUARD).exists()
