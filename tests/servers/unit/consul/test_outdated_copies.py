"""No write, consistent read or access decision is answered from an outdated copy. The clusters are simulated."""

from collections.abc import Iterator

import pytest
from tests.support.virtual_servers import VirtualServers

from quorate.servers.consul.acl.resolver import AclResolver

NODE = {"Node": "n", "Address": "10.9.9.9", "Service": {"Service": "web"}}
ROOT = "token=root"


def access() -> AclResolver:
    return AclResolver(True, "root")


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers(access=access) as servers:
        yield servers


def token(servers: VirtualServers, rules: str, sid: int = 1) -> dict[str, str]:
    policy = servers.put(f"acl/policy?{ROOT}", {"Name": "policy", "Rules": rules}, sid)
    created: dict[str, str] = servers.put(f"acl/token?{ROOT}", {"Policies": [{"ID": policy["ID"]}]}, sid)
    return created


@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize(
    ("method", "target", "body"),
    [
        ("PUT", "catalog/deregister?", {"Node": "n", "ServiceID": "web"}),
        ("PUT", "txn?", [{"Node": {"Verb": "get", "Node": {"Node": "n"}}}]),
        ("PUT", "session/destroy/00000000-0000-4000-8000-000000000001?", None),
        ("DELETE", "acl/token/00000000-0000-4000-8000-000000000001?", None),
        ("GET", "query/web/execute?consistent&", None),
        ("GET", "health/service/web?", None),
    ],
)
def test_a_server_that_is_cut_off_answers_nothing(
    servers: VirtualServers, role: str, method: str, target: str, body: object
) -> None:
    sid = servers.leader if role == "leader" else servers.followers[0]
    servers.cut_off(sid)
    assert servers.request(sid, method, f"/v1/{target}{ROOT}", body).status == 500


def test_a_server_that_is_behind_knows_the_latest_tokens(servers: VirtualServers) -> None:
    leader, slow = servers.leader, servers.followers[0]
    servers.cut_off(slow)
    created = token(servers, 'key_prefix "" { policy = "write" }', leader)
    write = servers.send(slow, "PUT", f"/v1/kv/a?token={created['SecretID']}")
    servers.world.network.heal()
    servers.until(lambda: write.status != 0, "the write ends")
    assert write.status == 200

    servers.cut_off(slow)
    assert servers.request(leader, "DELETE", f"/v1/acl/token/{created['AccessorID']}?{ROOT}").status == 200
    write = servers.send(slow, "PUT", f"/v1/kv/a?token={created['SecretID']}")
    servers.world.network.heal()
    servers.until(lambda: write.status != 0, "the write ends")
    assert write.status == 403


def test_two_servers_cannot_give_one_name_to_two_policies(servers: VirtualServers) -> None:
    sent = [servers.send(sid, "PUT", f"/v1/acl/policy?{ROOT}", {"Name": "same"}) for sid in (1, 2, 3)]
    servers.advance(1)
    assert sorted(exchange.status for exchange in sent) == [200, 500, 500]


def test_an_ended_session_is_not_found_whatever_the_token_may_do(servers: VirtualServers) -> None:
    servers.put(f"catalog/register?{ROOT}", NODE)
    own = "token=" + token(servers, 'session "n" { policy = "write" }')["SecretID"]
    session = servers.put(f"session/create?{own}", {"Node": "n", "Checks": []})["ID"]
    assert servers.request(2, "PUT", f"/v1/session/renew/{session}").status == 403
    for _ in range(2):
        assert servers.put(f"session/destroy/{session}?{own}")
    assert servers.request(2, "PUT", f"/v1/session/renew/{session}?{own}").status == 404


def test_a_lone_survivor_serves_stale_reads_and_snapshots(servers: VirtualServers) -> None:
    servers.put(f"catalog/register?{ROOT}", NODE)
    servers.advance(5)
    for sid in (2, 3):
        servers.world.kill(sid, powered=True, reason="the test")
    servers.restart(1)
    assert len(servers.get(f"catalog/service/web?stale&{ROOT}")) == 1
    assert servers.request(1, "GET", f"/v1/snapshot?stale&{ROOT}").status == 200
    assert servers.request(1, "GET", f"/v1/snapshot?{ROOT}").status == 500
