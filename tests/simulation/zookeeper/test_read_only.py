"""Local sessions and read-only mode, with complete members on a virtual network."""

from tests.simulation.zookeeper.test_sessions import Ensemble

from quorate.consensus.zab.messages import first_zxid
from quorate.simulation.engine.scheduler import SECOND
from quorate.simulation.zookeeper.client import ZooKeeperClient
from quorate.verification.history import NEVER, Operation
from quorate.zookeeper.protocol.constants import Code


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
