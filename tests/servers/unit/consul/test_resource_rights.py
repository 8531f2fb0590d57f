"""A handler that checks rights itself needs exactly the listed ones: all of them suffice, and none may be weaker."""

from collections.abc import Callable
from itertools import count
from typing import Any

import dns.message
import pytest
from tests.support.virtual_agents import Cluster

from quorate.common.net.http.message import Request
from quorate.servers.consul.acl.resolver import AclResolver
from quorate.servers.consul.config.model import AclConfig
from quorate.servers.consul.dns import protocol
from quorate.servers.consul.protocol.errors import HttpError

pytestmark = pytest.mark.slow

QUERY = {"Name": "find", "Service": {"Service": "web"}}


class Site:
    """The agent "a" with the service "web", checks, keys, a session and a prepared query."""

    def __init__(self) -> None:
        self._numbers = count()
        self.cluster = Cluster(access=AclResolver(True, "root"))
        self.agent = self.cluster.agent("a", acl=AclConfig(True, agent_token="root"))
        ttl = {"TTL": "1h", "Status": "passing"}
        self.root("PUT", "agent/service/register", {"Name": "web", "Address": "10.9.9.9", "Check": ttl})
        self.root("PUT", "agent/check/register", {"Name": "disk", **ttl})
        for key in ("first", "key"):
            self.root("PUT", f"kv/{key}")
        self.root("PUT", "session/create", {"Node": "s11", "NodeChecks": []})
        self.ids = {
            "session": self.root("PUT", "session/create", {"Name": "lock"})["ID"],
            "query": self.root("POST", "query", QUERY)["ID"],
        }

    def root(self, method: str, path: str, body: object = None) -> Any:
        call = self.agent.request(method, f"/v1/{path}", body, "root")
        assert call.response is not None
        assert call.status == 200, call.response.body
        return call.json if call.response.body else None

    def token(self, policies: dict[str, str]) -> str:
        """Return a token with these policies, by "type:name"."""
        rules = ['{} "{}" {{ policy = "{}" }}'.format(*key.split(":"), policy) for key, policy in policies.items()]
        secret = f"token-{next(self._numbers)}"
        self.cluster.add_tokens({secret: " ".join(rules)})
        return secret

    def assert_needs(self, resources: str, policy: str, succeeds: Callable[[str], bool]) -> None:
        needed = dict.fromkeys(resources.split(), policy)
        for resource in needed:
            assert not succeeds(self.token({**needed, resource: "read" if policy == "write" else "deny"})), resource
        assert succeeds(self.token(needed))


@pytest.fixture(scope="module")
def site() -> Site:
    """A site for reads."""
    return Site()


def txn(verb: str) -> object:
    return [{"KV": {"Verb": verb, "Key": "key"}}]


@pytest.mark.parametrize(
    ("path", "body", "resources", "text"),
    [
        ("agent/checks", None, "node:a", b"disk"),
        ("agent/service/web", None, "service:web", b"10.9.9.9"),
        ("agent/health/service/id/web", None, "service:web node:a", b"disk"),
        ("agent/health/service/name/web", None, "service:web node:a", b"disk"),
        ("kv/key", None, "key:key", b'"key"'),
        ("kv/?keys", None, "key:key", b'"key"'),
        ("txn", txn("get"), "key:key", b'"key"'),
        ("txn", txn("check-index"), "key:key", b"modify index"),
        ("session/list", None, "session:a", b"lock"),
        ("query", None, "query:find", b"web"),
        ("query/{query}", None, "query:find", b"web"),
        ("query/find/explain", None, "query:find", b"web"),
        ("query/find/execute", None, "service:web node:a", b"10.9.9.9"),
    ],
)
def test_reads(site: Site, path: str, body: object, resources: str, text: bytes) -> None:
    def succeeds(token: str) -> bool:
        response = site.agent.request("PUT" if body else "GET", f"/v1/{path.format(**site.ids)}", body, token).response
        return response is not None and text in response.body

    site.assert_needs(resources, "read", succeeds)


@pytest.mark.parametrize(
    ("name", "kind", "resources"),
    [
        ("a.node.consul", "A", "node:a"),
        ("web.service.consul", "A", "service:web node:a"),
        ("find.query.consul", "A", "service:web node:a"),
        ("1.1.1.10.in-addr.arpa", "PTR", "node:a"),
        ("9.9.9.10.in-addr.arpa", "PTR", "service:web node:a"),
    ],
)
def test_dns(site: Site, name: str, kind: str, resources: str) -> None:
    def succeeds(token: str) -> bool:
        body = protocol.pack_frames([b"{}", dns.message.make_query(name, kind, id=1).to_wire()])
        response = site.cluster.leader.request("POST", protocol.PATH, body, token).response
        assert response is not None
        return bool(dns.message.from_wire(protocol.unpack_frames(response.body, 1)[0]).answer)

    site.assert_needs(resources, "read", succeeds)


@pytest.mark.parametrize(
    ("method", "path", "body", "resources"),
    [
        ("PUT", "agent/service/register", {"Name": "db", "ID": "web"}, "service:web service:db"),
        ("PUT", "agent/service/deregister/web", None, "service:web"),
        ("PUT", "agent/service/maintenance/web?enable=true", None, "service:web"),
        ("PUT", "agent/maintenance?enable=true", None, "node:a"),
        ("PUT", "agent/check/register", {"Name": "new", "TTL": "1h"}, "node:a"),
        ("PUT", "agent/check/deregister/disk", None, "node:a"),
        ("PUT", "catalog/register", {"Node": "b", "Address": "10.0.0.2"}, "node:b"),
        ("PUT", "catalog/register", {"Node": "a", "SkipNodeUpdate": True, "Service": {"Service": "db"}}, "service:db"),
        ("PUT", "catalog/deregister", {"Node": "a", "ServiceID": "web"}, "node:a"),
        ("PUT", "event/fire/deploy", None, "event:deploy"),
        ("DELETE", "kv/key", None, "key:key"),
        ("DELETE", "kv/k?recurse", None, "key_prefix:k key:key"),
        ("PUT", "txn", txn("set"), "key:key"),
        ("PUT", "session/create", None, "session:a"),
        ("PUT", "session/renew/{session}", None, "session:a"),
        ("PUT", "session/destroy/{session}", None, "session:a"),
        ("PUT", "query/{query}", {**QUERY, "Name": "new"}, "query:find query:new"),
        ("DELETE", "query/{query}", None, "query:find"),
    ],
)
def test_writes(method: str, path: str, body: object, resources: str) -> None:
    site = Site()
    target = f"/v1/{path.format(**site.ids)}"
    site.assert_needs(resources, "write", lambda token: site.agent.request(method, target, body, token).status == 200)


def test_a_reader_of_queries_sees_neither_their_tokens_nor_those_without_a_name() -> None:
    site = Site()
    for name in ("", "secret"):
        site.root("POST", "query", {**QUERY, "Name": name, "Token": "root", "Session": site.ids["session"]})
    found = site.agent.get("/v1/query", site.token({"query_prefix:": "read"}))
    assert {one["Name"]: one["Token"] for one in found} == {"find": "", "secret": "<hidden>"}
    assert sorted(one["Token"] for one in site.root("GET", "query")) == ["", "root", "root"]


def from_agent(token: str) -> Request:
    return Request("POST", "/", [], {"x-consul-token": token}, b"", ("127.0.0.1", 1))


@pytest.mark.parametrize(("resources", "policy"), [("node:a service:web", "read"), ("node:a", "write")])
def test_the_inventory_of_a_node(site: Site, resources: str, policy: str) -> None:
    items = site.cluster.leader.agents._list_items
    site.assert_needs(resources, policy, lambda token: "web" in [one[0] for one in items("a", from_agent(token))])


@pytest.mark.parametrize("resource", ["node:a", "service:web"])
def test_the_removal_of_a_service_with_the_token_of_its_agent(site: Site, resource: str) -> None:
    def succeeds(token: str) -> bool:
        try:
            site.cluster.leader.agents._authorize(from_agent(token), "a", ("web", "web"), "", removal=True)
        except HttpError:
            return False
        return True

    site.assert_needs(resource, "write", succeeds)


def test_an_agent_checks_the_right_to_remove_itself(site: Site) -> None:
    assert site.agent.request("PUT", "/v1/agent/force-leave/a").status == 403
