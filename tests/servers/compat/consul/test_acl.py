"""Tokens with the same rules have the same permissions on Quorate and on real Consul.

These tests compare which entries a client sees and which errors it gets. Other tests compare the full bodies.
"""

import contextlib
import http.client
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import ANY, MagicMock

import pytest
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Original, Recording
from tests.support.registry_nodes import RegistryNodes

from quorate.servers.consul.acl.resolver import ACLS_DISABLED
from quorate.servers.consul.acl.rights import PUBLIC
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.consul.endpoints.registry_routes import endpoints as registry_endpoints
from quorate.servers.consul.endpoints.store_routes import endpoints as store_endpoints
from quorate.servers.consul.kv.settings import ConsulSettings

ROOT = "30a5b1f0-0000-4000-8000-000000000001"
RULES = {
    "reader": 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } '
    'key_prefix "" { policy = "read" }\n'
    'session_prefix "" { policy = "read" } acl = "read"',
    "web": 'service_prefix "web-" { policy = "write" }\nkey_prefix "web/" { policy = "write" }\nsession_prefix "" { '
    'policy = "write" }',
    "web-with-nodes": """
        # the exact name counts more than the longest prefix
        service_prefix "web-" { policy = "write" }
        node_prefix "" { policy = "read" }
        key_prefix "web/" { policy = "write" }
        key "web/secret" { policy = "deny" }
        session_prefix "" { policy = "write" }
        event_prefix "web" { policy = "write" }
        query_prefix "web" { policy = "write" }""",
    "operator": 'agent_prefix "" { policy = "write" } node_prefix "" { policy = "write" } operator = "write"',
    "json": '{"service_prefix": {"": {"policy": "write"}}, "node_prefix": {"": {"policy": "read"}}, "key": {"db/a": '
    '{"policy": "read"}}}',
}
SECRETS = {name: f"30a5b1f0-0000-4000-8000-0000000001{at:02}" for at, name in enumerate(RULES)}
TOKENS = {"nobody": "", "unknown": "30a5b1f0-0000-4000-8000-000000000099", **SECRETS}
ANONYMOUS_DENIED = (
    "Permission denied: anonymous token lacks permission 'acl:read'."
    " The anonymous token is used implicitly when a request does not specify a token."
)
"""The text of later versions of Consul. Consul 1.8.7 gives no reason."""
Request = tuple[str, str, str]


def reads(*paths: str) -> list[Request]:
    return [("GET", path, "") for path in paths]


def put(path: str, body: object = "") -> Request:
    return "PUT", path, body if isinstance(body, str) else json.dumps(body)


def txn(*operations: dict[str, object]) -> Request:
    return put("txn", [{"KV": operation} for operation in operations])


SETUP = [
    put("agent/service/register", {"Name": "web-1", "Port": 80, "Check": {"TTL": "900s"}}),
    put("agent/service/register", {"Name": "db", "Port": 81, "Check": {"TTL": "900s"}}),
    put("agent/check/register", {"Name": "host", "TTL": "900s"}),
    put(
        "catalog/register", {"Node": "ext", "Address": "1.2.3.4", "Service": {"Service": "db", "ID": "dbx", "Port": 1}}
    ),
    put("catalog/register", {"Node": "ext", "SkipNodeUpdate": True, "Check": {"Name": "c", "Status": "passing"}}),
    *[put(f"kv/{key}", "1") for key in ("web/a", "web/secret", "db/a")],
]
CALLS = [
    *reads("agent/self", "agent/services", "agent/service/web-1", "agent/service/db", "agent/service/none"),
    *reads("agent/checks", "agent/members", "agent/health/service/name/web-1", "agent/health/service/name/none"),
    *reads("agent/health/service/id/db", "agent/health/service/id/none", "catalog/datacenters", "catalog/nodes"),
    *reads("catalog/services", "catalog/service/web-1", "catalog/service/db", "catalog/node/ext", "catalog/node/none"),
    *reads("catalog/node-services/ext", "health/service/web-1", "health/service/db", "health/checks/web-1"),
    *reads("health/node/ext", "health/state/any", "kv/web/a", "kv/db/a", "kv/web/secret", "kv/web/none", "kv/none"),
    *reads("kv/?recurse", "kv/?keys", "kv/web/?recurse", "kv/web/?keys", "kv/db/?recurse", "kv/db/?keys"),
    *reads("session/list", "session/info/{session}", "event/list", "coordinate/datacenters"),
    *reads("acl/policies", "acl/roles", "acl/replication", "acl/token/self"),
    put("agent/service/register", {"Name": "web-2"}),
    put("agent/service/register", {"Name": "db2"}),
    put("agent/service/register", {"Name": "web-9", "ID": "db"}),
    put("agent/service/maintenance/db?enable=true"),
    put("agent/service/maintenance/web-1?enable=false"),
    put("agent/service/deregister/db"),
    put("agent/maintenance?enable=false"),
    put("agent/check/register", {"Name": "h2", "TTL": "900s"}),
    put("agent/check/register", {"Name": "h3", "TTL": "900s", "ServiceID": "web-1"}),
    put("agent/check/register", {"Name": "h4", "TTL": "900s", "ServiceID": "db"}),
    put("agent/check/pass/service:db"),
    put("agent/check/pass/service:web-1"),
    put("agent/check/warn/host"),
    put("agent/check/update/service:db", {"Status": "passing"}),
    put("agent/reload"),
    put("agent/force-leave/none"),
    put("catalog/register", {"Node": "ext2", "Address": "1.1.1.1"}),
    put("catalog/register", {"Node": "ext", "Address": "1.2.3.4", "Service": {"Service": "web-3"}}),
    put("catalog/register", {"Node": "ext", "Address": "1.2.3.5", "Service": {"Service": "web-3"}}),
    put("catalog/register", {"Node": "ext", "Address": "1.2.3.4", "Service": {"Service": "web-3", "ID": "dbx"}}),
    put("catalog/register", {"Node": "ext", "SkipNodeUpdate": True, "Check": {"Name": "c", "Status": "critical"}}),
    put("catalog/deregister", {"Node": "ext", "ServiceID": "dbx"}),
    put("catalog/deregister", {"Node": "ext", "CheckID": "c"}),
    put("catalog/deregister", {"Node": "ext2"}),
    put("session/create", "{}"),
    put("session/renew/{session}"),
    put("session/destroy/{session}"),
    put("kv/web/b", "2"),
    put("kv/db/b", "2"),
    put("kv/web/secret", "2"),
    ("DELETE", "kv/web/b", ""),
    ("DELETE", "kv/db/b", ""),
    ("DELETE", "kv/web/x?recurse", ""),
    ("DELETE", "kv/web/?recurse", ""),
    txn({"Verb": "get", "Key": "web/a"}, {"Verb": "get-tree", "Key": "web/"}, {"Verb": "get", "Key": "db/a"}),
    txn({"Verb": "set", "Key": "web/a", "Value": "MQ=="}, {"Verb": "delete", "Key": "db/b"}),
    txn({"Verb": "check-not-exists", "Key": "db/none"}),
    txn({"Verb": "check-not-exists", "Key": "web/none"}),
    txn({"Verb": "delete-tree", "Key": "web/"}),
    txn({"Verb": "check-index", "Key": "web/a", "Index": 0}, {"Verb": "get", "Key": "none"}),
    # Consul also reveals whether a key exists that the token may not read.
    txn({"Verb": "get", "Key": "db/a"}),
    txn({"Verb": "get", "Key": "db/none"}),
    # An unnamed query needs no permission, only a session ID.
    ("POST", "query", json.dumps({"Session": "{session}", "Service": {"Service": "db"}})),
    *reads("query", "query/{query}", "query/db-query/execute", "query/db-query/explain"),
    ("POST", "query", json.dumps({"Name": "web-query", "Service": {"Service": "web-1"}})),
    ("POST", "query", json.dumps({"Name": "db-2", "Service": {"Service": "db"}})),
    ("DELETE", "query/{query}", ""),
    *reads("query/{bound}", "query/{bound}/execute", "query/{bound}/explain"),
    ("DELETE", "query/{bound}", ""),
    put("event/fire/web-x", "hi"),
    put("event/fire/db", "hi"),
]


_DB_QUERY = json.dumps(
    {"Name": "db-query", "Token": "", "Service": {"Service": "db", "IgnoreCheckIDs": ["service:db"]}}
)


class Server:
    """A client of one server. It resets the server's state after each write, so that calls are independent."""

    def __init__(self, address: str) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
        self._session = ""
        self._query = ""
        self._bound = ""
        """The ID of an unnamed query that is bound to the session."""
        self.node = json.loads(self.send("GET", "agent/self", "", ROOT)[1])["Config"]["NodeName"]

    def close(self) -> None:
        self._connection.close()

    def send(self, method: str, path: str, body: str, token: str) -> tuple[int, str]:
        headers = {"X-Consul-Token": token} if token else {}
        target = f"/v1/{path}".replace("{session}", self._session).replace("{query}", self._query)
        target = target.replace("{bound}", self._bound)
        self._connection.request(method, target, body.replace("{session}", self._session).encode(), headers)
        response = self._connection.getresponse()
        return response.status, response.read().decode()

    def prepare(self) -> None:
        for request in SETUP:
            status, text = self.send(*request, ROOT)
            assert status == 200, (request, text)
        for query in json.loads(self.send("GET", "query", "", ROOT)[1]):
            self.send("DELETE", f"query/{query['ID']}", "", ROOT)
        self._query = json.loads(self.send("POST", "query", _DB_QUERY, ROOT)[1])["ID"]
        self._session = json.loads(self.send("PUT", "session/create", "{}", ROOT)[1])["ID"]
        bound = json.dumps({"Session": self._session, "Service": {"Service": "db"}})
        self._bound = json.loads(self.send("POST", "query", bound, ROOT)[1])["ID"]

    def outcomes(self, token: str) -> list[tuple[Request, tuple[int, Any]]]:
        """Send all calls. The result does not depend on what other tokens have created before."""
        for kind in ("service", "check"):
            for name in json.loads(self.send("GET", f"agent/{kind}s", "", ROOT)[1]):
                self.send("PUT", f"agent/{kind}/deregister/{name}", "", ROOT)
        for node in ("ext", "ext2"):
            self.send(*put("catalog/deregister", {"Node": node}), ROOT)
        for session in json.loads(self.send("GET", "session/list", "", ROOT)[1]):
            self.send("PUT", f"session/destroy/{session['ID']}", "", ROOT)
        self.send("DELETE", "kv/?recurse", "", ROOT)
        self.prepare()
        found = []
        for request in CALLS:
            outcome = self._outcome(request, token)
            found.append((request, outcome))
            if request[0] != "GET" and outcome[0] == 200:
                self.prepare()
        return found

    def _outcome(self, request: Request, token: str) -> tuple[int, Any]:
        status, text = self.send(*request, token)
        body: Any = re.sub("current modify index [0-9]+", "current modify index", text.replace(self.node, "NODE"))
        if text == ANONYMOUS_DENIED:
            body = "Permission denied"
        if text == "ACL not found":
            # Consul rejects an event with a different status.
            status = 403
        with contextlib.suppress(ValueError):
            body = visible_entries(json.loads(body))
        return status, body


def visible_entries(found: Any) -> Any:
    """Reduce a response body to the entries that it reveals."""
    if isinstance(found, list):
        return sorted((visible_entries(item) for item in found), key=json.dumps)
    if not isinstance(found, dict):
        return found
    if "Results" in found:
        return [[visible_entries(item["KV"]) for item in found["Results"] or []], found["Errors"]]
    for name in ("Key", "CheckID", "ServiceID", "Services", "Name", "Service", "Checks", "Node"):
        if name in found:
            return [name, visible_entries(found[name])]
    return sorted(name for name in found if name != "consul")


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with RegistryNodes(tmp_path_factory.mktemp("acl"), token=ROOT) as nodes, with_tokens(nodes.http[0]) as server:
        server.prepare()
        yield server


@pytest.fixture(scope="module")
def consul(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Server]]:
    with Original(recording, lambda: running_consul(tmp_path_factory.mktemp("theirs") / "consul")) as original:
        yield original


@contextlib.contextmanager
def running_consul(folder: Path) -> Iterator[Server]:
    settings = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}}}
    with Consul(folder, settings=settings, token=ROOT) as real, with_tokens(real.http) as server:
        yield server


@contextlib.contextmanager
def with_tokens(address: str) -> Iterator[Server]:
    with contextlib.closing(Server(address)) as server:
        for name, rules in RULES.items():
            for path, body in (
                ("acl/policy", {"Name": name, "Rules": rules}),
                ("acl/token", {"SecretID": SECRETS[name], "Policies": [{"Name": name}]}),
            ):
                status, text = server.send("PUT", path, json.dumps(body), ROOT)
                assert status == 200, text
        yield server


@pytest.mark.parametrize("name", TOKENS)
def test_token_permissions_match_consul(name: str, ours: Server, consul: Original[Server]) -> None:
    theirs = consul.responses(lambda server: server.outcomes(TOKENS[name]))
    pairs = zip(ours.outcomes(TOKENS[name]), theirs, strict=True)
    different = [f"ours {mine}\nreal {real}" for mine, real in pairs if mine != real]
    assert not different, "\n".join(different)


def test_no_endpoint_leaks_data_to_an_anonymous_client(ours: Server) -> None:
    """This also covers an endpoint that is added later without an ACL check."""
    stub = MagicMock()
    paths = {
        **registry_endpoints(stub, QueryEndpoints(stub, ACLS_DISABLED)),
        **store_endpoints(stub, ConsulSettings(), stub),
    }
    names = ("db", "dbx", "ext", "any", "db/a", "?recurse", "db-query/execute", "{query}", "{session}")
    leaks = {}
    for path, endpoint in paths.items():
        if "GET" in endpoint.methods.split(",") and endpoint.right is not PUBLIC:
            for name in names if path.endswith("/") else ("",):
                _, text = ours.send("GET", path.removeprefix("/v1/") + name, "", "")
                if any(secret in text for secret in ("1.2.3.4", '"dbx"', '"MQ=="', '"serfHealth"', '"db"')):
                    leaks[path + name] = text
    assert leaks == {"/v1/query/db-query/execute": ANY}, "only the query's service name is revealed, as in Consul"


def test_anonymous_queries_leave_room_for_named_queries(ours: Server) -> None:
    service = {"Service": "db", "Tags": ["t" * 50_000]}
    unnamed = json.dumps({"Session": "{session}", "Service": service})
    responses = [ours.send("POST", "query", unnamed, "") for _ in range(11)]
    named = ours.send("POST", "query", json.dumps({"Name": "large", "Service": service}), ROOT)
    ours.prepare()
    assert named[0] == 200, named
    assert [status for status, _ in responses] == [200] * 5 + [500] * 6
    assert "expected at most 262144" in responses[-1][1]


def test_token_for_one_node_learns_that_its_session_has_ended(ours: Server, consul: Original[Server]) -> None:
    """Patroni creates a new session only after the status 404."""

    def renew_and_destroy_twice(server: Server) -> list[int]:
        policy = {"Name": "own-sessions", "Rules": 'session "node-1" { policy = "write" }'}
        policy_id = json.loads(server.send(*put("acl/policy", policy), ROOT)[1])["ID"]
        token = json.loads(server.send(*put("acl/token", {"Policies": [{"ID": policy_id}]}), ROOT)[1])["SecretID"]
        session = json.loads(server.send(*put("session/create", {"Node": "node-1"}), token)[1])["ID"]
        statuses = [server.send(*put(f"session/{verb}/{session}"), token)[0] for verb in ("renew", "destroy") * 2]
        server.send("DELETE", f"acl/policy/{policy_id}", "", ROOT)
        return statuses

    assert renew_and_destroy_twice(ours) == consul.responses(renew_and_destroy_twice) == [200, 200, 404, 200]
