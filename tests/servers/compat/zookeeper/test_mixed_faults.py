"""Mixed ensembles in which a member crashes: real uncommitted tails, and failover of kazoo clients.

test_mixed_ensemble.py uses a handmade tail in a separate log file. Here a leader logs proposals that no other member
receives, so the tail is in a file that also contains committed transactions.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient
from tests.servers.compat.zookeeper.mixed_ensemble import TRUNC, call, exists, mixed, new_output, start, write
from tests.support.ensembles import OURS, THEIRS, THEIRS_3_8, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.servers.zookeeper.protocol.constants import Op

TAIL = [f"/tail-{number}" for number in range(5)]
TRUNCATED = "truncating the log"
REPLACED = "quorate.servers.zookeeper.persistence.store: snapshot 0x2"
"""The log line for the installation of the leader's snapshot of the second epoch."""


def logged(member: Member, text: str) -> bool:
    """Return whether ``text`` occurs in one of the member's log files."""
    return any(text.encode() in file.read_bytes() for file in (member.folder / "version-2").glob("log.*"))


def is_paused(member: Member) -> bool:
    """Return whether SIGSTOP has stopped every thread. Java's threads run for a moment after the signal."""
    tasks = Path(f"/proc/{member.process.pid}/task").iterdir()
    try:
        return all((task / "stat").read_text().rpartition(")")[2].split()[0] in "Tt" for task in tasks)
    except FileNotFoundError, ProcessLookupError:  # a thread exited after it was listed
        return False


def leave_uncommitted_tail(leader: Member, followers: list[Member]) -> None:
    """Make ``leader`` log the creates of TAIL without the followers seeing them, and kill all three members.

    The followers are killed while they are paused, so they never read the data in their sockets.
    """
    with RawClient(leader.host, leader.client_port) as client:
        call(client, Op.CREATE, create_body("/last-committed"))
        for follower in followers:
            # lambda default
            wait_until(lambda f=follower: logged(f, "/last-committed"), TIMEOUT_S, "logged by all")  # type: ignore[misc]
            follower.pause()
        wait_until(lambda: all(map(is_paused, followers)), TIMEOUT_S, "the followers are paused")
        for path in TAIL:
            client.send(Op.CREATE, create_body(path))
        wait_until(lambda: all(logged(leader, path) for path in TAIL), TIMEOUT_S, "the leader logs the tail")
        for member in (leader, *followers):
            member.kill()
    for follower in followers:
        assert not any(logged(follower, path) for path in TAIL)


@pytest.mark.parametrize(
    ("survivors", "old", "writes", "log_line"),
    [
        pytest.param(THEIRS_3_8, OURS, False, TRUNCATED, id="ours-rejoins-theirs", marks=pytest.mark.soak),
        pytest.param(THEIRS, OURS, True, REPLACED, id="ours-rejoins-theirs-in-a-later-epoch"),
        pytest.param(OURS, THEIRS, False, TRUNC, id="theirs-rejoins-ours", marks=pytest.mark.soak),
        pytest.param(OURS, THEIRS_3_8, True, TRUNC, id="theirs-rejoins-ours-in-a-later-epoch", marks=pytest.mark.soak),
        pytest.param(OURS, OURS, True, TRUNCATED, id="ours-rejoins-ours-in-a-later-epoch"),
    ],
)
def test_uncommitted_tail_of_dead_leader_is_discarded(
    survivors: str, old: str, writes: bool, log_line: str, tmp_path: Path
) -> None:
    """Across epochs Apache sends SNAP instead of TRUNC. The tail then stays in the old log, before the snapshot."""
    with mixed(tmp_path, survivors, survivors, old) as ensemble:
        first, second, leader = ensemble.members
        start(first, leader)
        start(second)
        assert leader.mode == "leader", "with equal histories the highest sid leads"
        write(leader, "/before")
        leave_uncommitted_tail(leader, [first, second])

        start(first, second)
        if writes:
            write(ensemble.leader(), "/since")
        output = leader.process.output()
        start(leader)
        assert leader.mode == "follower"
        assert log_line in new_output(leader, output)
        for member in ensemble.members:
            assert not any(exists(member, path) for path in TAIL)
        write(leader, "/after")

        leader.kill()
        start(leader)
        tree = assert_equal_trees(ensemble)
        assert {"/before", "/last-committed", "/after"} <= tree.keys()
        assert not tree.keys() & set(TAIL), "the tail must not reappear after a restart"


def holder(ensemble: Ensemble, session: int) -> Member | None:
    """Return the member that the session is connected to."""
    for member in ensemble.members:
        if f"sid=0x{session:x}" in four_letter_word(member.host, member.client_port, "cons"):
            return member
    return None


def becomes(read: Callable[[], Any], value: object, what: str) -> None:
    wait_until(lambda: bool(read() == value), TIMEOUT_S, what)


@pytest.mark.parametrize("rounds", [2, pytest.param(5, marks=pytest.mark.soak)])
def test_kazoo_client_fails_over_when_its_member_dies(tmp_path: Path, rounds: int) -> None:
    """The client moves between Apache and Quorate, and keeps its session, ephemeral node and watch."""
    with mixed(tmp_path, THEIRS, OURS, OURS) as ensemble:
        ensemble.start()
        client = KazooClient(ensemble.addresses, timeout=10.0, randomize_hosts=False)
        client.start(timeout=TIMEOUT_S)
        try:
            session = client.client_id[0]
            client.create("/mine", b"", ephemeral=True)
            client.create("/seen", b"")
            seen: list[bytes] = []
            client.DataWatch("/seen", lambda data, _stat: seen.append(data))
            kinds: list[str] = []
            for round_ in range(rounds):
                wait_until(lambda: holder(ensemble, session) is not None, TIMEOUT_S, "connected")
                member = holder(ensemble, session)
                assert member is not None
                kinds.append(member.kind)
                member.kill()
                ensemble.leader()
                value = b"%d" % round_
                client.retry(client.set, "/mine", value)
                assert client.client_id[0] == session, "the session survives"
                other = next(other for other in ensemble.members if other is not member)
                other.wait_serving()
                with RawClient(other.host, other.client_port) as writer:
                    call(writer, Op.SET_DATA, b"\0\0\0\5/seen" + b"\0\0\0\1" + value + b"\xff\xff\xff\xff")
                    call(writer, Op.CLOSE_SESSION, b"")
                becomes(lambda: seen[-1:], [value], "the watch is restored")
                start(member)
            assert {OURS, THEIRS} <= set(kinds), kinds
            for member in ensemble.members:
                assert exists(member, "/mine")
        finally:
            client.stop()
            client.close()
        for member in ensemble.members:
            assert not exists(member, "/mine"), "deleted with its session"
