"""The checks of a reconfig request. They come before the ACL, so any client can make the leader run them."""

import pytest
from tests.servers.unit.consensus.zab.test_reconfiguration import join, member

from quorate.servers.consensus.zab.configuration import TEXT_MAX, Configuration
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.servers.zookeeper.protocol.requests import ReconfigRequest, RequestError
from quorate.servers.zookeeper.server import reconfig


def prepare(joining: str | None = None, leaving: str | None = None, members: str | None = None) -> Configuration:
    solo = member(3)
    solo.lead()
    join(solo, 1, 2)
    reconfigurer = reconfig.Reconfigurer(MemberConfig("zoo.cfg", reconfig_enabled=True), solo.peer)
    return reconfigurer.prepare(ReconfigRequest(joining, leaving, members, -1), solo.peer.next_zxid)


def observer(sid: int, host: str) -> str:
    return f"server.{sid}={host}:1:2:observer;3"


@pytest.mark.parametrize("name", ["joining", "leaving", "members"])
def test_a_list_that_is_longer_than_any_configuration_is_not_parsed(name: str) -> None:
    with pytest.raises(RequestError) as refused:
        prepare(**{name: "," * (TEXT_MAX + 1)})
    assert refused.value.code == Code.BAD_ARGUMENTS


def test_the_work_is_linear_in_the_joining_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[object] = []
    monkeypatch.setattr(reconfig, "is_loopback", seen.append)
    assert len(prepare(",".join([observer(sid, f"host{sid}") for sid in range(10, 110)])).servers) == 103
    assert len(seen) < 1000


def test_an_address_belongs_to_one_server_at_a_time() -> None:
    assert prepare(",".join([observer(4, "a"), observer(4, "a"), observer(4, "b"), observer(5, "a")])).server(5)
    with pytest.raises(RequestError) as refused:
        prepare(f"{observer(4, 'a')},{observer(5, 'a')}")
    assert refused.value.code == Code.BAD_ARGUMENTS
