"""A server that has committed a write names its leader, and one without a leader says so in every response."""

import json
from functools import partial

import pytest
from tests.support.virtual_cluster import Server, VirtualCluster
from tests.support.virtual_consul import MEMBERS
from tests.support.virtual_servers import VirtualServers

from quorate.common.net.http.message import Response
from quorate.servers.consul.acl.resolver import AclResolver

pytestmark = pytest.mark.slow


def assert_knows_leader(cluster: VirtualCluster, server: Server, checked: list[str], write: Response) -> None:
    """Check the status in the same instant as the write's response. No time passes for these requests."""
    if write.status != 200 or server.name in checked:  # A later response may outlive the leader that sent it.
        return
    assert server.component is not None
    leader = f"{cluster.leader().machine.address}:8300"
    assert [json.loads(one.body) for one in server.begin("GET", "status/leader")] == [leader]
    assert leader in json.loads(server.begin("GET", "status/peers")[0].body)
    assert server.component.stats()["leader_addr"] == leader
    listed = json.loads(server.begin("GET", "operator/raft/configuration")[0].body)["Servers"]
    assert [one["Address"] for one in listed if one["Leader"]] == [leader]
    checked.append(server.name)


def test_a_server_names_the_leader_as_soon_as_it_has_committed_a_write() -> None:
    cluster = VirtualCluster(1, 3, 1, wait=False)
    first, second, third, spare = cluster.servers

    def write_until_committed(*servers: Server) -> None:
        checked: list[str] = []
        for _ in range(3000):
            for server in [one for one in servers if one.name not in checked]:
                server.send("PUT", "kv/key", 1, partial(assert_knows_leader, cluster, server, checked))
            if cluster.run(0.02, lambda: len(set(checked)) == len(servers)):
                return
        raise AssertionError(f"only {checked} commit a write")

    write_until_committed(first, second, third)
    old = cluster.leader()
    old.crash()
    write_until_committed(*[one for one in (first, second, third) if one is not old])
    old.start()
    write_until_committed(old)
    spare.start()
    write_until_committed(spare)


def test_a_stale_read_shows_that_there_is_no_leader() -> None:
    def access() -> AclResolver:
        return AclResolver(True, "root")

    with VirtualServers(access=access) as servers:
        servers.put("kv/key?token=root")
        servers.request(1, "POST", "/v1/query?token=root", {"Name": "web", "Service": {"Service": "web"}})
        for sid in MEMBERS:
            servers.cut_off(sid)
        servers.until(lambda: not servers.registries[1].service.leader, "the member has no leader", 10)
        for target in ("kv/key", "catalog/nodes", "session/list", "query/web/execute", "acl/policies"):
            response = servers.request(1, "GET", f"/v1/{target}?stale&token=root").response
            assert response is not None
            assert dict(response.headers)["X-Consul-KnownLeader"] == "false", target
            assert b'"KnownLeader":true' not in response.body
