"""An agent resolves the tokens of its local endpoints through the servers, and caches the result. Time is virtual."""

from typing import Any

import pytest
from tests.support.virtual_agents import Agent, Call, Cluster, VirtualWorld

from quorate.common.net.http.message import Pending, Request
from quorate.servers.consul.acl.resolver import AclResolver
from quorate.servers.consul.agent import token_cache
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.config.model import AclConfig

pytestmark = pytest.mark.slow

WEB = "/v1/agent/service/web"
WEB_IDENTITY = {"ServiceIdentities": [{"ServiceName": "web"}]}
TTL = 0.2


class Site:
    """Servers with ACLs, and an agent with the service "web". ``settings`` are those of the agent's ``acl`` block."""

    def __init__(self, **settings: Any) -> None:
        self.cluster = Cluster(access=AclResolver(True, "root"))
        self.world = self.cluster.world
        self.agent: Agent = self.cluster.agent("a", acl=AclConfig(True, token_ttl=TTL)._replace(**settings))
        self.agent.put("/v1/agent/service/register", {"Name": "web"}, "root")
        token = self.cluster.leader.request("PUT", "/v1/acl/token", WEB_IDENTITY, "root").json
        self.secret: str = token["SecretID"]
        """A token that may read "web"."""
        self._path = f"/v1/acl/token/{token['AccessorID']}"

    def revoke(self, method: str = "DELETE") -> None:
        """Delete the token, or with PUT take away its permissions."""
        assert self.cluster.leader.request(method, self._path, {}, "root").status == 200

    def read(self, secret: str = "") -> int:
        return self.agent.request("GET", WEB, token=secret or self.secret).status

    def read_at_once(self, secret: str = "") -> int:
        """Return the status of a read, or 0 if it waits for a server."""
        return self.agent.send("GET", WEB, token=secret or self.secret).status

    def watch_target(self) -> str:
        return f"{WEB}?hash={self.agent.get(WEB, 'root')['ContentHash']}"

    def watch(self) -> Call:
        query = self.agent.send("GET", self.watch_target(), token=self.secret)
        self.world.advance(0.05)
        assert query.response is None
        return query

    def change_service(self) -> None:
        self.agent.put("/v1/agent/service/register", {"Name": "web", "Port": 81}, "root")

    def lose_servers(self) -> None:
        self.cluster.kill()
        self.world.until(lambda: not self.agent.link.pool.healthy)
        self.world.advance(TTL)


@pytest.mark.parametrize("method", ["DELETE", "PUT"])
def test_a_blocking_query_gets_no_data_once_the_agent_knows_that_its_token_is_revoked(method: str) -> None:
    site = Site()
    query = site.watch()
    site.revoke(method)
    site.world.advance(TTL)
    assert site.read() == 403
    site.change_service()
    site.world.until(lambda: query.response)
    assert query.status == 403


def test_a_blocking_query_follows_its_token_through_several_refreshes() -> None:
    site = Site()
    query = site.watch()
    site.world.advance(TTL)
    assert site.read() == 200
    site.revoke()
    site.world.advance(TTL)
    assert site.read() == 403
    site.change_service()
    site.world.until(lambda: query.response)
    assert query.status == 403


def test_a_blocking_query_that_waited_for_its_token_gets_the_change() -> None:
    site = Site()
    query = site.watch()
    site.change_service()
    site.world.until(lambda: query.response)
    assert query.json["Port"] == 81


@pytest.mark.parametrize("resolved", [False, True])
def test_a_cancelled_request_is_not_served(resolved: bool) -> None:
    site = Site()
    served: list[Pending] = []
    cancelled: list[bool] = []

    def endpoint(request: Request) -> Pending:
        served.append(Pending(lambda: cancelled.append(True)))
        return served[-1]

    site.agent.route = site.agent.link.access.guard(endpoint)
    call = site.agent.send("GET", WEB, token=site.secret)
    if resolved:
        site.world.until(lambda: served)
    site.agent.run(call.cancel)
    site.world.advance(0.05)
    assert len(served) == len(cancelled) == resolved


def test_a_token_is_cached_until_its_ttl_ends() -> None:
    site = Site()
    assert site.read() == 200
    site.revoke()
    assert site.read_at_once() == 200
    site.world.advance(TTL)
    assert site.read_at_once() == 0
    assert site.read() == 403


def test_a_servers_own_agent_caches_nothing() -> None:
    site = Site()
    access = site.agent.link.access
    access.config = access.config._replace(server=True)
    assert site.read() == 200
    site.revoke()
    assert site.read() == 403


def test_requests_with_one_token_share_one_lookup() -> None:
    site = Site()
    calls = [site.agent.send("GET", WEB, token=site.secret) for _ in range(3)]
    site.world.until(lambda: calls[0].response)
    assert [call.status for call in calls] == [200, 200, 200]


@pytest.mark.parametrize("down_policy", ["allow", "async-cache"])
def test_an_unknown_token_is_rejected_and_works_as_soon_as_it_is_created(down_policy: str) -> None:
    site, secret = Site(down_policy=down_policy), "00000000-0000-4000-8000-00000000000a"
    response = site.agent.request("GET", WEB, token=secret).response
    assert response is not None
    assert (response.status, response.body) == (403, b"ACL not found")
    site.cluster.leader.put("/v1/acl/token", {"SecretID": secret, **WEB_IDENTITY}, "root")
    assert site.read(secret) == 200


def test_async_cache_responds_from_the_cache_and_refreshes_it_in_the_background() -> None:
    site = Site(down_policy="async-cache")
    assert site.read() == 200
    site.revoke("PUT")
    site.world.advance(TTL)
    assert site.read_at_once() == 200
    site.world.advance(0.05)
    assert site.read_at_once() == 403


@pytest.mark.parametrize(("down_policy", "status"), [("extend-cache", 200), ("deny", 0)])
def test_only_an_extended_cache_responds_at_once_during_an_outage(down_policy: str, status: int) -> None:
    site = Site(down_policy=down_policy)
    assert site.read() == 200
    site.lose_servers()
    assert site.read_at_once() == status


def test_a_request_without_a_token_has_the_default_token() -> None:
    site = Site(default_token="root", down_policy="deny")
    site.world.advance(TTL)
    assert site.agent.request("GET", WEB).status == 200
    site.revoke("PUT")
    assert site.read() == 403


def test_the_recovery_token_needs_no_server() -> None:
    site = Site(agent_recovery_token="rescue")
    assert site.agent.send("GET", "/v1/agent/self", token="rescue").status == 200
    assert site.agent.request("GET", "/v1/agent/self", token="rescue!").status == 403


def test_a_request_without_a_token_is_no_recovery() -> None:
    assert Site().agent.request("GET", "/v1/agent/self").status == 403


def test_without_acls_no_request_waits_for_a_server() -> None:
    agent = Cluster().agent("a", acl=AclConfig(True))
    assert agent.send("GET", "/v1/agent/self", token="any").status == 200
    assert not agent.link.access.resolve("any").restricted


def test_a_full_cache_keeps_no_unknown_token_and_drops_the_oldest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token_cache, "_CACHE_MAX", 3)
    site = Site(token_ttl=60.0, down_policy="allow")
    assert site.read() == 200
    assert [site.read(f"unknown-{number}") for number in range(4)] == [403] * 4
    assert [site.read_at_once(secret) for secret in ("root", site.secret)] == [200, 200]
    third = site.cluster.leader.request("PUT", "/v1/acl/token", WEB_IDENTITY, "root").json["SecretID"]
    assert site.read(third) == 200
    assert site.read("unknown") == 403, "the response must not evict itself, or down_policy would apply"
    assert site.read_at_once("root") == 200
    fourth = site.cluster.leader.request("PUT", "/v1/acl/token", WEB_IDENTITY, "root").json["SecretID"]
    assert site.read(fourth) == 200
    assert [site.read_at_once(secret) for secret in ("root", site.secret, third)] == [0, 200, 200]


@pytest.mark.parametrize(("down_policy", "status"), [("allow", 200), ("deny", 403)])
def test_an_agent_that_has_never_reached_a_server_applies_its_down_policy(down_policy: str, status: int) -> None:
    agent = Agent(VirtualWorld(), AgentConfig("a", "id", advertise_addr="10.0.0.1"))
    agent.config = agent.config._replace(acl=AclConfig(True, down_policy=down_policy), retry_join=(("10.0.0.2", 1),))
    agent.start()
    assert agent.request("GET", "/v1/agent/self", token="any").status == status
