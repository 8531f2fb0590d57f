"""The standalone core, and an ensemble with a single voter."""

import pytest
from tests.servers.unit.consensus.zab.harness import Solo, entries, zxid

from quorate.errors import LocalProtocolError
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.messages import REQUEST, Service, State, ZabEntry
from quorate.servers.consensus.zab.replica import (
    Adopt,
    Append,
    InstallSnapshot,
    RoleChange,
    StoreAcceptedEpoch,
    StoreCurrentEpoch,
    Synced,
)
from quorate.servers.consensus.zab.standalone import Standalone


def zxids(events: list[object]) -> list[int]:
    return [event.zxid for event in events if isinstance(event, ZabEntry)]


def test_recovered_entries_are_committed_at_start() -> None:
    core = Standalone(zxid(1, 2), entries(1, 3, 4), 10)
    core.start(0)
    events = core.drain().events
    assert zxids([*events]) == [zxid(1, 3), zxid(1, 4)]
    assert events[-1] == RoleChange(State.LEADING, 0, 1, True)
    assert core.leading
    assert core.next_zxid == zxid(1, 5)
    assert core.deadline() == NEVER


def test_recovered_entries_are_not_served_until_durable() -> None:
    core = Standalone(0, entries(0, 1, 2), 10)
    recovered = core.recovering()
    core.start(0)
    assert core.drain().events == []
    assert not core.leading
    core.persisted(recovered)
    assert zxids([*core.drain().events]) == [1, 2]
    assert core.leading


def test_a_replacement_is_served_only_when_durable_and_commits_no_old_proposal() -> None:
    core = Standalone(0, [], 10)
    core.start(0)
    core.propose(b"logged")
    (append,) = core.drain().writes
    core.propose(b"waiting")
    core.replace(zxid(7, 0), "tree")
    drained = core.drain()
    assert [type(write) for write in drained.writes] == [StoreAcceptedEpoch, InstallSnapshot, StoreCurrentEpoch]
    assert drained.events == [RoleChange(State.LOOKING, -1, 0, False), Adopt(zxid(7, 0), "tree")]
    for write in (append, *drained.writes):
        assert (core.leading, core.drain().events) == (False, [])
        core.persisted(write.token)
    assert core.drain().events == [RoleChange(State.LEADING, 0, 7, True)]
    assert core.propose(b"new") == zxid(7, 1)


def test_nothing_is_committed_before_it_is_durable() -> None:
    core = Standalone(0, [], 10)
    core.start(0)
    core.drain()
    first, second = core.propose(b"a"), core.propose(b"b")
    drained = core.drain()
    assert [first, second] == [1, 2]
    assert drained.events == []
    (write,) = drained.writes
    assert isinstance(write, Append)
    assert [entry.payload for entry in write.entries] == [b"a", b"b"]
    core.propose(b"c")
    core.persisted(write.token)
    drained = core.drain()
    assert zxids([*drained.events]) == [1, 2]
    core.persisted(drained.writes[0].token)
    assert zxids([*core.drain().events]) == [3]


def test_sync_waits_for_earlier_proposals() -> None:
    core = Standalone(0, [], 10)
    core.start(0)
    core.sync(0, "early")
    assert core.drain().events[-1] == Synced(0, "early")
    core.propose(b"a")
    core.sync(0, "late")
    (write,) = core.drain().writes
    core.persisted(write.token)
    assert core.drain().events[-1] == Synced(0, "late")


def test_sync_keeps_its_order_within_commit_batch() -> None:
    core = Standalone(0, [], 10)
    core.start(0)
    core.drain()
    core.propose(b"a")
    core.sync(0, "first")
    core.sync(0, "second")
    core.propose(b"b")
    core.sync(0, "third")
    (write,) = core.drain().writes
    core.persisted(write.token)
    delivered = [event.zxid if isinstance(event, ZabEntry) else event for event in core.drain().events]
    assert delivered == [1, Synced(0, "first"), Synced(0, "second"), 2, Synced(0, "third")]


def test_peer_messages_raise_local_protocol_error() -> None:
    core = Standalone(0, [], 10)
    with pytest.raises(LocalProtocolError):
        core.send_to_leader(Service(REQUEST, b""))
    with pytest.raises(LocalProtocolError):
        core.send_to_learner(-1, Service(REQUEST, b""))


def test_a_single_voter_elects_itself_and_enters_a_new_epoch_in_order() -> None:
    solo = Solo(1, voters=(1,), tail=entries(3, 1, 2), accepted_epoch=4, current_epoch=3)
    assert solo.role.state == State.LEADING
    assert not solo.role.serving
    done = solo.persist()
    assert [type(write) for write in done] == [StoreAcceptedEpoch, StoreCurrentEpoch]
    assert solo.applied() == [zxid(3, 1), zxid(3, 2)]
    assert solo.role == RoleChange(State.LEADING, 1, 5, True)
    assert solo.peer.propose(b"x") == zxid(5, 1)
    solo.drain()
    assert solo.applied() == [zxid(3, 1), zxid(3, 2)]
    solo.persist()
    assert solo.applied()[-1] == zxid(5, 1)


def test_a_single_voter_serves_its_observers() -> None:
    solo = Solo(1, voters=(1,), observers=(2,))
    solo.persist()
    solo.inform(-1, 2, observer=True)
    assert solo.take(-1) != []


def test_only_durable_batches_and_their_syncs_complete() -> None:
    core = Standalone(0, [], 10)
    core.start(0)
    writes = []
    for key in ("first", "second"):
        core.propose(key.encode())
        core.sync(0, key)
        writes += core.drain().writes
    assert writes == [Append([ZabEntry(1, b"first")], 1), Append([ZabEntry(2, b"second")], 2)]
    core.persisted(1)
    assert core.drain().events == [ZabEntry(1, b"first"), Synced(0, "first")]


def test_standalone_server_never_follows_and_has_no_configuration() -> None:
    core = Standalone(0, [], 1)
    core.start(0)
    assert (core.leading, core.following) == (True, False)
    with pytest.raises(LocalProtocolError, match="no configuration"):
        core.reconfigure(b"", None, Configuration())


def test_nothing_is_served_before_the_start() -> None:
    core = Standalone(0, [], 1)
    core.persisted(core.recovering())
    assert not core.leading


def test_held_proposals_wait_for_a_later_drain() -> None:
    core = Standalone(0, [], 1)
    core.start(0)
    core.propose(b"a")
    assert (core.drain(hold=True).writes, core.open_writes()) == ([], (1, 0))
    assert (len(core.drain().writes), core.open_writes()) == (1, (0, 1))
