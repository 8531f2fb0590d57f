"""Local sessions and read-only mode, with complete members on a virtual network."""

from tests.servers.simulation.zookeeper.test_sessions import Ensemble

from lab.checkers.history import NEVER, Operation
from lab.simulation.zookeeper.client import ZooKeeperClient
from quorate.common.disk import Write
from quorate.common.time_units import SECOND
from quorate.servers.consensus.zab.messages import State, first_zxid
from quorate.servers.zookeeper.persistence.recovery import snapshot_paths
from quorate.servers.zookeeper.persistence.snapshot import snapshot_file
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE, Code


def _ensemble() -> Ensemble:
    return Ensemble(1, local_sessions=True, upgrading=True, read_only=True, snap_count=100_000)


def _connected(ensemble: Ensemble, sid: int, read_only: bool = False, last_zxid: int = 0) -> ZooKeeperClient:
    client = ensemble.at(sid)
    client.session.accepts_read_only, client.session.last_zxid = read_only, last_zxid
    client.start()
    ensemble.until(lambda: client.ready)
    return client


def _call(ensemble: Ensemble, client: ZooKeeperClient, name: str, path: str, **value: object) -> Operation:
    submitted: list[Operation] = []
    client.run_in_process(lambda: submitted.append(client.submit(name, path, value)))
    ensemble.until(lambda: submitted[0].finished != NEVER)
    return submitted[0]


def _wait(ensemble: Ensemble, duration: int) -> None:
    end = ensemble.world.scheduler.now + duration
    ensemble.until(lambda: ensemble.world.scheduler.now >= end)


def test_restarted_member_serves_the_committed_log_and_can_still_truncate_the_rest() -> None:
    ensemble = _ensemble()
    world = ensemble.world
    leader = world.leader()
    others = [sid for sid in world.members if sid != leader]
    writer = _connected(ensemble, leader)
    assert _call(ensemble, writer, "create", "/node", data="committed").outcome == "ok"
    for sid in others:
        world.network.block(world.machines[leader], world.machines[sid])
    pending: list[Operation] = []
    writer.run_in_process(lambda: pending.append(writer.submit("set", "/node", {"data": "uncommitted", "version": -1})))
    _wait(ensemble, SECOND)
    assert pending[0].finished == NEVER
    for sid in world.members:
        world.kill(sid, powered=True)

    world.start(leader)
    reader = _connected(ensemble, leader, read_only=True)
    assert _call(ensemble, reader, "get", "/node", watch=False).result["data"] == "committed"
    assert _call(ensemble, reader, "set", "/node", data="", version=-1).result["error"] == Code.NOT_READ_ONLY

    for sid in others:
        world.start(sid)
    ensemble.until(lambda: world.converged(tuple(others)))
    for sid in others:
        world.network.unblock(world.machines[leader], world.machines[sid])
    ensemble.until(lambda: world.converged(world.members))
    assert "Truncate" in world.probes
    world.compare_trees(world.members)
    assert not world.failure


def test_restarted_member_serves_its_configuration() -> None:
    ensemble = _ensemble()
    world = ensemble.world
    follower = next(sid for sid in world.members if sid != world.leader())
    for sid in world.members:
        world.kill(sid, powered=True)
    world.start(follower)
    _connected(ensemble, follower, read_only=True)
    member = world.member(follower)
    assert member is not None
    assert member.server.tree.nodes[CONFIG_NODE].data == member.configuration.text


def test_upgrade_is_not_taken_for_the_reply_to_a_request_with_xid_0() -> None:
    ensemble = _ensemble()
    client = _connected(ensemble, 1)
    member = ensemble.world.member(1)
    assert member is not None
    # Our client never uses xid 0, but the offset of a resumed session can turn any xid into cxid 0.
    member.server.by_session[client.session.id]._first_cxid = (1 << 31) - 1
    assert _call(ensemble, client, "create", "/owned", data="", ephemeral=True).result["path"] == "/owned"


def test_client_may_have_seen_counter_0_of_an_epoch_without_transactions() -> None:
    """An Apache leader reports that zxid."""
    ensemble = _ensemble()
    member = ensemble.world.member(1)
    assert member is not None
    _connected(ensemble, 1, last_zxid=first_zxid(member.role.epoch))


def test_fuzzy_snapshot_is_completed_before_it_is_served() -> None:
    """The mode was off while the snapshot was written, so the superblock has no committed zxid."""
    ensemble = Ensemble(1, local_sessions=True, snap_count=100_000)
    world = ensemble.world
    leader = world.leader()
    member = world.member(leader)
    assert member is not None
    writer, tree, paths = _connected(ensemble, leader), member.server.tree, ("/first", "/last")
    _call(ensemble, writer, "multi", "/", ops=[("create", path, {"data": "old"}) for path in paths])
    # A multi commits between the two nodes. Writing a snapshot takes no virtual time, so the test writes this one.
    file, pieces = snapshot_paths(tree.last_zxid)[1], snapshot_file(tree, chunk_bytes=1)
    written = [next(pieces)]
    while b"/first" not in written[-1]:
        written.append(next(pieces))
    _call(ensemble, writer, "multi", "/", ops=[("set", path, {"data": "new", "version": -1}) for path in paths])
    data = b"".join([*written, *pieces])
    world.disks[leader].disks[1].submit([Write(file, 0, [data])], lambda error: None)
    _wait(ensemble, SECOND)
    for sid in world.members:
        world.kill(sid, powered=True)

    world.options["read_only"] = True
    world.start(leader)
    reader = _connected(ensemble, leader, read_only=True)
    assert [_call(ensemble, reader, "get", path, watch=False).result["data"] for path in paths] == ["new", "new"]


def test_snapshot_of_an_unfinished_synchronization_is_not_served() -> None:
    """A restarted leader sends its snapshot, which is older than the state that the member has served."""
    ensemble = _ensemble()
    world = ensemble.world
    assert _call(ensemble, _connected(ensemble, 3), "create", "/node", data="").outcome == "ok"
    ensemble.until(lambda: world.converged(world.members))
    for sid in world.members:
        world.kill(sid, powered=True)
    for sids in ((3, 2), (1,)):
        for sid in sids:
            world.start(sid)
        ensemble.until(lambda: world.converged((2, 3)))
    ensemble.until(lambda: world.converged(world.members))
    # Member 3 alone logs an entry of its epoch, so it needs a snapshot later.
    member, writer = world.member(3), _connected(ensemble, 3)
    assert member is not None
    served = member.server.tree.last_zxid
    for sid in (1, 2):
        world.network.block(world.machines[3], world.machines[sid])
    pending: list[Operation] = []
    writer.run_in_process(lambda: pending.append(writer.submit("set", "/node", {"data": "lost", "version": -1})))
    ensemble.until(lambda: world.leader() == 2)
    assert _call(ensemble, _connected(ensemble, 2), "set", "/node", data="new", version=-1).outcome == "ok"
    for sid in (1, 2):
        world.kill(sid, powered=True)
        world.network.unblock(world.machines[3], world.machines[sid])
    world.start(1)
    ensemble.until(lambda: member.server.tree.last_zxid < served)
    world.kill(1, powered=True)

    _wait(ensemble, 10 * SECOND)
    assert (member.role.state, member.server.read_only) == (State.LOOKING, False)

    world.start(2)
    ensemble.until(lambda: world.converged((2, 3)))
    world.kill(2, powered=True)
    ensemble.until(lambda: member.server.read_only)
    reader = _connected(ensemble, 3, read_only=True, last_zxid=served)
    assert _call(ensemble, reader, "get", "/node", watch=False).result["data"] == "new"
