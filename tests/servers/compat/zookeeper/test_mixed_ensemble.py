"""Mixed ensembles of Apache ZooKeeper and Quorate: each syncs from the other by SNAP, DIFF and TRUNC.

Each implementation also acknowledges the other's writes. After every scenario, all members have the same tree,
including every stat field, and no member has seen a digest mismatch.
"""

from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.mixed_ensemble import (
    DIFF,
    SNAP,
    TRUNC,
    call,
    exists,
    mixed,
    new_output,
    start,
    write,
)
from tests.servers.compat.zookeeper.uncommitted_txn import append_uncommitted_create
from tests.support.ensembles import OURS, THEIRS, THEIRS_3_8, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_trees import assert_equal_trees, metrics
from tests.support.zookeeper_wire import RawClient, create_body, path_version_body, path_watch_body, set_body

from quorate.servers.zookeeper.protocol.constants import Op

BEYOND_MEMORY = 600
"""More than the 500 transactions that a leader keeps in memory."""


def write_history(leader: Member, transactions: int) -> None:
    """Write a long history on few nodes, because each comparison reads all nodes of all members."""
    write(leader, "/before")
    with RawClient(leader.host, leader.client_port) as client:
        xids = [client.send(Op.SET_DATA, set_body("/before", b"%d" % number)) for number in range(transactions)]
        assert [frame.err for frame in client.read_until(xids[-1])] == [0] * transactions
        call(client, Op.CLOSE_SESSION, b"")


def rejoin_with_uncommitted_tail(ensemble: Ensemble, member: Member, path: str) -> None:
    """Stop ``member``, add a transaction that no other member has to its log, and restart it."""
    ensemble.wait_converged()
    zxid = member.zxid
    member.stop()
    assert ensemble.leader().zxid == zxid, "nothing is written meanwhile"
    append_uncommitted_create(member.folder, zxid + 1, path)
    start(member)


@pytest.mark.parametrize("apache", [THEIRS, pytest.param(THEIRS_3_8, marks=pytest.mark.soak)])
def test_quorate_follows_apache(tmp_path: Path, apache: str) -> None:
    """Sid 1 never wins against an equal history, so Apache leads."""
    with mixed(tmp_path, OURS, apache, apache) as ensemble:
        ours, *theirs = ensemble.members
        start(*theirs)
        leader = ensemble.leader()
        write_history(leader, BEYOND_MEMORY)

        start(ours)
        assert ours.mode == "follower"
        assert metrics(leader)["snap_count"] != "0", "an empty member joins by SNAP"
        assert_equal_trees(ensemble)
        write(ours, "/through-us")

        ours.stop()
        write(leader, "/absent")
        sent = metrics(leader)
        start(ours)
        now = metrics(leader)
        assert int(now["diff_count"]) == int(sent["diff_count"]) + 1, "came back by DIFF"
        assert now["snap_count"] == sent["snap_count"]
        assert_equal_trees(ensemble)

        rejoin_with_uncommitted_tail(ensemble, ours, "/uncommitted")
        assert ours.mode == "follower"
        assert "truncating the log" in ours.process.output()
        assert not exists(ours, "/uncommitted")
        write(ours, "/after-truncation")

        ours.kill()
        write(leader, "/killed")
        start(ours)
        assert_equal_trees(ensemble)

        other = next(member for member in theirs if member is not leader)
        other.stop()
        write(leader, "/on-our-acknowledgement")
        write(ours, "/on-our-acknowledgement-through-us")
        start(other)


@pytest.mark.parametrize("apache", [pytest.param(THEIRS, marks=pytest.mark.soak), THEIRS_3_8])
def test_quorate_leads_apache(tmp_path: Path, apache: str) -> None:
    """The Quorate members, sids 2 and 3, win against an equal history."""
    with mixed(tmp_path, apache, OURS, OURS) as ensemble:
        theirs, *ours = ensemble.members
        start(*ours)
        leader = ensemble.leader()
        write_history(leader, BEYOND_MEMORY * 2)

        start(theirs)
        assert theirs.mode == "follower"
        assert SNAP in theirs.process.output()
        assert_equal_trees(ensemble)
        write(theirs, "/through-them")

        theirs.stop()
        write(leader, "/absent")
        output = theirs.process.output()
        start(theirs)
        assert DIFF in new_output(theirs, output)
        assert SNAP not in new_output(theirs, output)
        assert_equal_trees(ensemble)

        output = theirs.process.output()
        rejoin_with_uncommitted_tail(ensemble, theirs, "/uncommitted")
        assert theirs.mode == "follower"
        assert TRUNC in new_output(theirs, output)
        assert not exists(theirs, "/uncommitted")
        write(theirs, "/after-truncation")

        theirs.stop()
        theirs.wipe()
        output = theirs.process.output()
        start(theirs)
        assert SNAP in new_output(theirs, output)
        assert_equal_trees(ensemble)

        other = next(member for member in ours if member is not leader)
        other.kill()
        write(leader, "/on-their-acknowledgement")
        write(theirs, "/on-their-acknowledgement-through-them")
        start(other)


@pytest.mark.soak
def test_leadership_moves_between_kinds(tmp_path: Path) -> None:
    """Kill the leader repeatedly. Each time another member wins, and the killed member rejoins as a follower."""
    with mixed(tmp_path, THEIRS, OURS, THEIRS) as ensemble:
        ensemble.start()
        leaders = []
        for round_ in range(5):
            leader = ensemble.leader()
            leaders.append(leader.kind)
            write(leader, f"/round-{round_}")
            leader.kill()
            survivor = ensemble.leader()
            survivor.wait_serving()
            write(survivor, f"/round-{round_}-without")
            start(leader)
            assert_equal_trees(ensemble)
        assert set(leaders) == {OURS, THEIRS}, "with equal histories the higher sid leads, and sid 2 is Quorate"


def test_sessions_move_between_kinds(tmp_path: Path) -> None:
    """The member ids do not fit into the byte that a session id reserves for them."""
    with mixed(tmp_path, THEIRS, OURS, OURS, sids=(300, 1011, (1 << 63) - 2)) as ensemble:
        ensemble.start()
        theirs, first, second = ensemble.members
        watcher = RawClient(second.host, second.client_port)
        client = RawClient(theirs.host, theirs.client_port, timeout_ms=8000)
        shake = client.handshake
        call(client, Op.CREATE, create_body("/mine", b"", None, 1))
        for member in (first, theirs, second, theirs, first):
            client.close()
            client = RawClient(
                member.host, member.client_port, timeout_ms=8000, session=shake.session, password=shake.password
            )
            assert client.handshake.session == shake.session
            assert client.handshake.password == shake.password
            call(client, Op.SET_DATA, set_body("/mine", b"%d" % member.sid))
        call(watcher, Op.SYNC, path_version_body("/mine")[:-4])
        assert watcher.call(Op.EXISTS, path_watch_body("/mine", True))[-1].err == 0
        call(client, Op.CLOSE_SESSION, b"")
        client.close()
        event = watcher.read()
        assert event.xid == -1, "expected a deletion event"
        for member in ensemble.members:
            assert not exists(member, "/mine")

        expiring = RawClient(theirs.host, theirs.client_port, timeout_ms=2000)
        call(expiring, Op.CREATE, create_body("/mortal", b"", None, 1))
        expiring.close()
        wait_until(lambda: not exists(second, "/mortal"), TIMEOUT_S, "the Quorate leader expires the session")
        watcher.call(Op.CLOSE_SESSION)
        watcher.close()


@pytest.mark.soak
def test_observers_of_both_kinds(tmp_path: Path) -> None:
    with mixed(tmp_path, THEIRS_3_8, OURS, THEIRS, OURS, THEIRS_3_8, observers=(4, 5)) as ensemble:
        voters, (our_observer, their_observer) = ensemble.members[:3], ensemble.members[3:]
        start(voters[0], voters[2])
        start(voters[1], our_observer, their_observer)
        assert our_observer.mode == "observer"
        assert their_observer.mode == "observer"
        assert ensemble.leader() is voters[2], "the higher sid of the first two voters leads"
        write(our_observer, "/through-our-observer")
        write(their_observer, "/through-their-observer")
        assert_equal_trees(ensemble)
        our_observer.stop()
        write(ensemble.leader(), "/absent")
        start(our_observer)
        assert_equal_trees(ensemble)

        voters[2].stop()
        assert ensemble.leader().kind == OURS, "with equal histories sid 2 wins over sid 1"
        for observer in (our_observer, their_observer):
            # lambda default
            wait_until(lambda o=observer: o.mode == "observer", TIMEOUT_S, "observes the Quorate leader")  # type: ignore[misc]
        write(our_observer, "/ours-leads-our-observer")
        write(their_observer, "/ours-leads-their-observer")
        start(voters[2])


@pytest.mark.parametrize(
    "kinds", [[OURS], pytest.param([OURS, THEIRS], marks=pytest.mark.soak)], ids=["to Quorate", "and back"]
)
def test_members_are_replaced_one_by_one(tmp_path: Path, kinds: list[str]) -> None:
    """An Apache ensemble is migrated to Quorate and back, on the same data directories and without downtime."""
    with mixed(tmp_path, THEIRS_3_8, THEIRS_3_8, THEIRS_3_8) as ensemble:
        ensemble.start()
        write(ensemble.leader(), "/theirs")
        for kind in kinds:
            for member in ensemble.members:
                ensemble.wait_converged()
                member.stop()
                ensemble.replace(member, kind)
                start(member)
                ensemble.leader()
                # lambda default
                wait_until(lambda m=member: bool(m.mode), TIMEOUT_S, "serves under a leader")  # type: ignore[misc]
                write(member, f"/{kind}-{member.sid}")
            tree = assert_equal_trees(ensemble)
            assert {"/theirs", f"/{kind}-1", f"/{kind}-2", f"/{kind}-3"} <= tree.keys()
