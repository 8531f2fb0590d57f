"""Commands see all acknowledged writes, although a member opens a local session without asking its leader."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.zookeeper_wire import RawClient, create_body
from tests.tools.integration.cli.test_backup import quorate

from quorate.common.jute import pack_string
from quorate.servers.zookeeper.persistence.snapshot import load_unnamed_snapshot
from quorate.servers.zookeeper.protocol.constants import Op

pytestmark = pytest.mark.slow

LOCAL = {"localSessionsEnabled": "true", "syncLimit": "30"}


def relay(listener: socket.socket, leader: Member) -> None:
    """Forward one quorum link. Hold the leader's packets from the write of /late until a request for / arrives."""
    address = leader.host, leader.quorum_port
    with suppress(OSError), listener.accept()[0] as down, socket.create_connection(address) as up:
        held = b""
        while data := (source := select.select([up, down], [], [])[0][0]).recv(1 << 16):
            if source is down:
                up.sendall(data)
                if pack_string("/") in data:
                    down.sendall(held)
                    held = b""
            elif held or b"/late" in data:
                held += data
            else:
                down.sendall(data)


@pytest.fixture
def lagging(tmp_path: Path) -> Iterator[Member]:
    """A follower that has not received the acknowledged creation of /late."""
    with socket.create_server(("127.0.0.1", 0)) as listener, closing(Ensemble([OURS] * 3, tmp_path, LOCAL)) as ensemble:
        listener.settimeout(TIMEOUT_S)
        follower, *others = ensemble.members
        for member in others:
            member.start()
        leader = ensemble.leader()
        text = follower.config.read_text()
        follower.config.write_text(text.replace(f":{leader.quorum_port}:", f":{listener.getsockname()[1]}:"))
        thread = threading.Thread(target=relay, args=(listener, leader))
        thread.start()
        ensemble.start()
        with RawClient(leader.host, leader.client_port) as client:
            assert client.call(Op.CREATE, create_body("/late"))[-1].err == 0
        yield follower
    thread.join()


def test_backup_of_a_lagging_member_has_all_acknowledged_writes(lagging: Member, tmp_path: Path) -> None:
    quorate("backup", "zookeeper", lagging.config, tmp_path / "backup")
    (snapshot,) = (tmp_path / "backup/version-2").iterdir()
    assert "/late" in load_unnamed_snapshot(snapshot.read_bytes(), snapshot.name).nodes


def test_znode_reads_all_acknowledged_writes_from_a_lagging_member(lagging: Member) -> None:
    assert "/late" in quorate("znode", "list", "--address", lagging.address)


@pytest.mark.compat
def test_backup_of_an_apache_leader_before_the_first_write_of_its_epoch(tmp_path: Path) -> None:
    """Such a leader reports a zxid that is in no log."""
    with Ensemble([OURS, THEIRS], tmp_path, LOCAL) as ensemble:
        assert ensemble.leader().kind == THEIRS
        quorate("backup", "zookeeper", ensemble.leader().config, tmp_path / "backup")
