"""Apache's Java command-line client (ZooKeeperMain) with several addresses, when its member fails.

The client's session, ephemeral nodes and watches move to another member, and it sees other clients' changes. The output
must be the same on an Apache ensemble and a Quorate ensemble. ``test_zkcli.py`` compares the individual commands.
"""

import re
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from tests.servers.integration.zookeeper.java_cli import CommandLine, command_line
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.processes import four_letter_word, why_no_apache
from tests.support.recordings import Recording
from tests.support.zookeeper_wire import RawClient, create_body, path_version_body, set_body

from quorate.servers.zookeeper.protocol.constants import Op

pytestmark = [pytest.mark.compat, pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())]


def followers_command_line(ensemble: Ensemble, folder: Path) -> AbstractContextManager[CommandLine]:
    """Connect to a follower, whose loss causes no election. An election might disconnect the client a second time."""
    leader = ensemble.leader()
    addresses = ",".join(member.address for member in ensemble.members if member is not leader)
    return command_line(addresses, folder / "client.log")


def member_of(ensemble: Ensemble) -> Member:
    """Return the member that holds the only session."""
    holders = [
        member
        for member in ensemble.members
        if member.process.alive and "sid=0x" in four_letter_word(member.host, member.client_port, "cons")
    ]
    assert len(holders) == 1, holders
    return holders[0]


def change(member: Member, op: int, body: bytes) -> None:
    with RawClient(member.host, member.client_port) as client:
        assert client.call(op, body)[-1].err == 0
        assert client.call(Op.CLOSE_SESSION)[-1].err == 0


def session(kind: str, folder: Path) -> list[str]:
    """Run the scenario and return the client's output, with times and ids masked."""
    with Ensemble([kind] * 3, folder) as ensemble, followers_command_line(ensemble, folder) as client:
        client.type("create /seen one", "create -e /mortal mine", "create /once x", "addWatch /seen", "get -w /once")
        client.type("stat /mortal")
        client.wait_for("numChildren = 0")
        connected = member_of(ensemble)
        others = [member for member in ensemble.members if member is not connected]

        change(others[0], Op.SET_DATA, set_body("/seen", b"two"))
        client.wait_for("NodeDataChanged path:/seen")
        change(others[1], Op.CREATE, create_body("/seen/child", b"x"))
        client.wait_for("NodeCreated path:/seen/child")
        change(others[0], Op.DELETE, path_version_body("/seen/child"))
        client.wait_for("NodeDeleted path:/seen/child")

        connected.kill()
        client.wait_for("state:Disconnected type:None")
        client.wait_for("state:SyncConnected type:None", 2)
        for member in others:
            member.wait_serving()
        # The watches were restored: the persistent watch fires again, and the one-time watch fires for the first time.
        change(others[0], Op.SET_DATA, set_body("/once", b"y"))
        client.wait_for("NodeDataChanged path:/once")
        change(others[1], Op.SET_DATA, set_body("/seen", b"three"))
        client.wait_for("NodeDataChanged path:/seen", 2)
        change(others[0], Op.SET_DATA, set_body("/once", b"z"))
        client.type("sync /once", "get /once", "get /mortal", "getEphemerals /", "set -s /seen four", "ls -R /")
        client.wait_for("NodeDataChanged path:/seen", 3)
        client.wait_for("^/zookeeper/quota$")
        client.quit()
        # The ephemeral node is deleted with the session.
        with RawClient(others[0].host, others[0].client_port) as last:
            assert last.call(Op.SYNC, b"\0\0\0\1/")[-1].err == 0
            assert last.call(Op.EXISTS, b"\0\0\0\7/mortal\0")[-1].err == -101
        return masked(client.lines)


def masked(lines: list[str]) -> list[str]:
    text = "\n".join(lines)
    text = re.sub(r"(127\.0\.0\.1:\d+,?)+", "HOSTS", text)
    text = re.sub(r"time = .*", "time = TIME", text)
    text = re.sub(r"Zxid = 0x\w+", "Zxid = ZXID", text)
    text = re.sub(r"zxid: \d+", "zxid: ZXID", text)
    text = re.sub(r"ephemeralOwner = 0x(?!0\n)\w+", "ephemeralOwner = SESSION", text)
    return text.splitlines()


def split_output(lines: list[str]) -> tuple[list[str], list[str]]:
    """Split the output into responses and events, because a separate thread prints the events."""
    events = [line for line in lines if line.startswith("WatchedEvent")]
    return [line for line in lines if not line.startswith("WatchedEvent")], events


def test_the_session_outlives_its_member_as_with_apache(recording: Recording, tmp_path: Path) -> None:
    responses, events = split_output(session(OURS, tmp_path / "ours"))
    apache_responses, apache_events = recording.responses(lambda: split_output(session(THEIRS, tmp_path / "theirs")))
    assert responses == apache_responses
    assert events == apache_events
