"""A member neither executes nor sends commands in another version of the store's formats."""

import pytest
from tests.servers.unit.kv.machines import commit
from tests.support.virtual_consul import MEMBERS, VirtualConsul

from quorate.errors import RemoteProtocolError, StorageError
from quorate.servers.kv.protocol import validation, wire
from quorate.servers.kv.protocol.commands import COUNTS, DELETE_RANGE, HEAD, Write
from quorate.servers.kv.server.server import RequestHandler


def test_write_of_kind_3_is_rejected_in_a_request_and_in_the_log() -> None:
    """The error in ``apply`` stops the member, and the entry stays in its journal."""
    current, kind_at = commit([], [Write(DELETE_RANGE, b"a", b"z")]), HEAD.size + COUNTS.size
    command = current[:kind_at] + b"\3" + current[kind_at + 1 :]
    reason = "a write of unknown kind 3, expected 1, 2, 4, 5 or 6"
    with pytest.raises(RemoteProtocolError, match=reason):
        validation.check(command)
    with VirtualConsul() as cluster:
        leader = cluster.world.leader()
        assert cluster.request(leader, "PUT", "/v1/kv/key", b"value").status == 200
        service = cluster.world.service(leader)
        assert service is not None
        with pytest.raises(StorageError, match=f"entry 7 in the log has {reason}"):
            service.apply(7, command)
        assert b"key" in service.machine.store.current


@pytest.mark.patches
def test_write_is_not_forwarded_to_a_leader_that_rejects_the_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RequestHandler, "_hello", lambda self, id_, body: self.respond(id_, wire.REFUSED, b"version"))
    with VirtualConsul() as cluster:
        follower = next(sid for sid in MEMBERS if sid != cluster.world.leader())
        assert cluster.request(follower, "PUT", "/v1/kv/key", b"value").status == 500
        leader = cluster.world.service(cluster.world.leader())
        assert leader is not None
        assert not leader.machine.store.current
