"""Tokens and policies managed over HTTP: the same calls to Quorate and to real Consul, and Consul's CLI on Quorate."""

import http.client
import json
import os
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from tests.support import consul
from tests.support.clusters import running_cluster
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.recordings import Recording
from tests.support.registry_nodes import RegistryNodes

from quorate.testing import Registry

ROOT = "30a5b1f0-0000-4000-8000-000000000001"
SETTINGS = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}}}
UNKNOWN_ID = "11111111-1111-1111-1111-111111111111"
OTHER = "22222222-1111-1111-1111-111111111111"
GLOBAL_MANAGEMENT = "00000000-0000-0000-0000-000000000001"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
PAST = "2001-01-01T00:00:00Z"
NODE = {"NodeName": "n1", "Datacenter": "dc1"}
IDENTITIES = {
    "ServiceIdentities": [{"ServiceName": "b"}, {"ServiceName": "a", "Datacenters": ["dc2"]}],
    "NodeIdentities": [NODE],
}
ID = re.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
WEB = 'service_prefix "web" { policy = "write" } node_prefix "" { policy = "read" }'
ROWS: tuple[tuple[str, str, str, object], ...] = (
    # Each row has a name for the ID in the response, the method, the path and the body. {name} stands for that ID.
    ("web", "PUT", "acl/policy", {"Name": "web", "Description": "d", "Rules": WEB}),
    ("", "PUT", "acl/policy", {"Name": "web"}),
    ("", "PUT", "acl/policy", {"Rules": ""}),
    ("", "PUT", "acl/policy", {"Name": "a b"}),
    ("", "PUT", "acl/policy", {"Name": "bad", "Rules": "nonsense {"}),
    ("", "PUT", "acl/policy", {"Name": "x", "ID": UNKNOWN_ID}),
    ("", "PUT", "acl/policy", {"Name": "x", "Foo": 1}),
    *[("", "PUT", "acl/policy", {"Name": f"valid-{at}", "Rules": rules}) for at, rules in enumerate((
        'mesh = "write" peering = "read"', 'keys "a" { policy = "read" }', 'KEY "a" { Policy = "Write" }',
        '{"key_prefix": [{"app/": [{"policy": "write"}]}]}', 'operator = ""',
    ))],
    ("dc", "PUT", "acl/policy", {"Name": "dc", "Datacenters": ["dc1"]}),
    ("", "GET", "acl/policies", None),
    ("", "GET", "acl/policy/{web}", None),
    ("", "GET", "acl/policy/name/web", None),
    ("", "GET", "acl/policy/name/none", None),
    ("", "GET", f"acl/policy/{UNKNOWN_ID}", None),
    ("", "GET", "acl/policy/x", None),
    ("", "GET", "acl/policy/", None),
    ("", "PUT", "acl/policy/{web}", {"Name": "web2", "Rules": 'node_prefix "" { policy = "read" }'}),
    ("", "PUT", "acl/policy/{web}", {"Name": "dc"}),
    ("", "PUT", "acl/policy/{web}", {"Name": "web2", "ID": UNKNOWN_ID}),
    ("", "PUT", f"acl/policy/{UNKNOWN_ID}", {"Name": "web3"}),
    ("", "PUT", f"acl/policy/{GLOBAL_MANAGEMENT}", {"Name": "global-management", "Rules": ""}),
    ("", "DELETE", f"acl/policy/{GLOBAL_MANAGEMENT}", None),
    ("one", "PUT", "acl/token", {"Description": "d", "Policies": [{"Name": "web2"}, {"ID": "{web}"}]}),
    ("plain", "PUT", "acl/token", {}),
    ("", "PUT", "acl/token", {"Policies": [{"Name": "none"}]}),
    ("", "PUT", "acl/token", {"Policies": [{"ID": UNKNOWN_ID}]}),
    ("", "PUT", "acl/token", {"SecretID": "x"}),
    ("", "PUT", "acl/token", {"AccessorID": "x"}),
    ("", "PUT", "acl/token", {"SecretID": ROOT}),
    ("", "PUT", "acl/token", {"AccessorID": "{one}"}),
    ("", "PUT", "acl/token", {"Foo": 1}),
    ("", "PUT", "acl/token", {"AccessorID": UNKNOWN_ID, "SecretID": UNKNOWN_ID, "Local": True}),
    ("", "PUT", "acl/token", {"SecretID": UNKNOWN_ID}),
    ("", "GET", "acl/tokens?policy={web}", None),
    ("", "GET", "acl/token/{one}", None),
    ("", "GET", "acl/token/none", None),
    ("", "GET", f"acl/token/{OTHER}", None),
    ("", "GET", "acl/token/", None),
    ("", "PUT", "acl/token/{one}", {"Description": "new", "Policies": [{"Name": "dc"}]}),
    ("", "PUT", "acl/token/{one}", {"SecretID": OTHER}),
    ("", "PUT", "acl/token/{one}", {"AccessorID": UNKNOWN_ID}),
    ("", "PUT", "acl/token/{one}", {"Local": True}),
    ("", "PUT", f"acl/token/{OTHER}", {}),
    ("", "PUT", "acl/token/none", {}),
    ("", "PUT", "acl/token/{one}/clone", {"Description": "c"}),
    ("", "PUT", "acl/token/{one}/clone", {}),
    ("", "PUT", "acl/token/{one}/clone", None),
    ("", "DELETE", "acl/token/{plain}", None),
    ("", "DELETE", "acl/token/{plain}", None),
    ("", "DELETE", "acl/token/none", None),
    ("", "DELETE", "acl/policy/{dc}", None),
    ("", "DELETE", "acl/policy/{dc}", None),
    ("", "DELETE", "acl/policy/none", None),
    ("", "GET", "acl/token/{one}", None),
    ("", "PUT", "acl/bootstrap", None),
    ("role", "PUT", "acl/role", {"Name": "r", "Description": "d", "Policies": [{"Name": "web2"}], **IDENTITIES}),
    ("spare", "PUT", "acl/role", {"Name": "spare"}),
    ("", "PUT", "acl/role", {}),
    *[("", "PUT", "acl/role", body) for body in (
        {"Name": "r"}, {"Name": "a b"}, {"Name": "x", "Foo": 1}, {"Name": "x", "ID": OTHER},
        {"Name": "x", "Policies": [{"Name": "none"}]}, {"Name": "x", "NodeIdentities": [{"NodeName": ""}]},
    )],
    *[("", "GET", f"acl/{path}", None) for path in (
        "roles", "roles?policy={web}", "role/{role}", "role/name/r", "role/name/none", f"role/{OTHER}", "role/x",
        "role/", "role/name/", f"token/{ANONYMOUS}",
    )],
    ("", "PUT", "acl/role/{spare}", {"Name": "r"}),
    ("", "PUT", "acl/role/{spare}", {"Name": "other", "NodeIdentities": [NODE, NODE]}),
    ("", "PUT", f"acl/role/{OTHER}", {"Name": "x"}),
    ("two", "PUT", "acl/token", {"Roles": [{"Name": "r"}, {"ID": "{role}"}], **IDENTITIES}),
    *[("", "PUT", "acl/token", body) for body in (
        {"Roles": [{"Name": "none"}]}, {"Roles": [{"ID": OTHER}]}, {"ServiceIdentities": [{"ServiceName": ""}]},
        {"ServiceIdentities": [{"ServiceName": "A"}]}, {**IDENTITIES, "Local": True},
        {"NodeIdentities": [{"NodeName": "n1"}]}, {"NodeIdentities": [{**NODE, "NodeName": "a.b"}]},
    )],
    ("", "GET", "acl/tokens?role={role}", None),
    ("", "PUT", "acl/token/{two}/clone", {}),
    ("", "DELETE", "acl/role/{role}", None),
    ("", "DELETE", "acl/role/{role}", None),
    ("", "GET", "acl/token/{two}", None),
    ("", "DELETE", f"acl/token/{ANONYMOUS}", None),
    ("lease", "PUT", "acl/token", {"ExpirationTTL": "1h"}),
    *[("", "PUT", "acl/token", body) for body in (
        {"ExpirationTTL": "59s"}, {"ExpirationTTL": "25h"}, {"ExpirationTTL": "-1s"}, {"ExpirationTTL": 60 * 10**9},
        {"ExpirationTime": PAST}, {"ExpirationTime": PAST, "ExpirationTTL": "1h"}, {"ExpirationTime": "soon"},
        {"ExpirationTime": "0001-01-01T00:00:00Z", "ExpirationTTL": "24h"},
    )],
    *[("", "PUT", "acl/token/{lease}", body) for body in ({"ExpirationTTL": "2h"}, {"ExpirationTime": PAST}, {})],
    ("", "PUT", "acl/token/{lease}/clone", {}),
    ("old", "PUT", "acl/create", {"Name": "n", "Rules": 'key "a" { policy = "read" }'}),
    ("", "GET", "acl/info/{old}", None),
    ("", "PUT", "acl/update", {"ID": "{old}", "Name": "m", "Type": "management"}),
    ("", "PUT", "acl/update", {"Name": "m"}),
    ("", "PUT", "acl/create", {"Type": "other"}),
    ("copy", "PUT", "acl/clone/{old}", None),
    ("", "PUT", "acl/destroy/{old}", None),
    ("", "GET", "acl/info/{old}", None),
    ("", "GET", "acl/info/{copy}", None),
)  # fmt: skip


class Server:
    def __init__(self, address: str) -> None:
        self.address = address
        self._ids: dict[str, str] = {}

    def send(self, method: str, path: str, body: object = None, token: str = ROOT) -> tuple[int, str]:
        connection = http.client.HTTPConnection(self.address, timeout=TIMEOUT_S)
        text = "" if body is None else json.dumps(body)
        for name, id_ in self._ids.items():
            path, text = path.replace(f"{{{name}}}", id_), text.replace(f"{{{name}}}", id_)
        try:
            connection.request(method, f"/v1/{path}", text, {"X-Consul-Token": token} if token else {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def create(self, path: str, body: object) -> Any:
        status, text = self.send("PUT", path, body)
        assert status == 200, text
        return json.loads(text)

    def responses(self) -> Iterator[object]:
        for name, method, path, body in ROWS:
            status, text = self.send(method, path, body)
            if name:
                found = json.loads(text)
                self._ids[name] = found.get("AccessorID") or found["ID"]
            yield method, path, body, status, comparable(text)


def comparable(text: str) -> object:
    """Normalize a response."""
    try:
        found = json.loads(text)
    except ValueError:
        # Each parser has its own wording for invalid rules.
        return re.sub("(parse ACL rules|decoding failed|reset index): .*", r"\1", ID.sub("id", text.strip()))
    if isinstance(found, list):
        # Only later versions of Consul list the secrets.
        found = [{name: value for name, value in item.items() if name != "SecretID"} for item in found]
        return sorted((comparable(json.dumps(item)) for item in found), key=json.dumps)
    if not isinstance(found, dict):
        return found
    if found.get("ExpirationTime"):
        lifetime = datetime.fromisoformat(found["ExpirationTime"]) - datetime.fromisoformat(found["CreateTime"])
        # A clone is created later, and expires at the same time.
        found["ExpirationTime"] = round(lifetime.total_seconds() / 60)
    left_out = ("Hash", "CreateTime", "CreateIndex", "ModifyIndex")
    return {name: ID.sub("id", json.dumps(value)) for name, value in found.items() if name not in left_out}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNodes]:
    with RegistryNodes(tmp_path_factory.mktemp("tokens"), 2, token=ROOT) as running:
        yield running


def test_responses_match_consul(nodes: RegistryNodes, recording: Recording, tmp_path: Path) -> None:
    def from_consul() -> list[object]:
        with Consul(tmp_path / "consul", settings=SETTINGS, token=ROOT) as real:
            return list(Server(real.http).responses())

    ours, theirs = list(Server(nodes.http[0]).responses()), recording.responses(from_consul)
    different = [f"ours {mine}\nreal {other}" for mine, other in zip(ours, theirs, strict=True) if mine != other]
    assert not different, "\n".join(different)


def test_token_has_its_policies_permissions_on_every_member(nodes: RegistryNodes) -> None:
    one, two = map(Server, nodes.http)
    policy = one.create("acl/policy", {"Name": "shop", "Rules": 'service "shop" { policy = "write" }'})
    token = one.create("acl/token", {"Policies": [{"Name": "shop"}]})
    secret = token["SecretID"]
    service, read = ("PUT", "agent/service/register", {"Name": "shop", "Port": 80}), ("GET", "health/service/shop")

    def seen(server: Server) -> int:
        status, text = server.send(*read, token=secret)
        return len(json.loads(text)) if status == 200 else -status

    wait_until(lambda: seen(two) >= 0, TIMEOUT_S, "the other member knows the token")
    assert two.send(*service, token=secret) == (200, "")
    assert two.send("PUT", "agent/service/register", {"Name": "other"}, secret)[0] == 403
    assert seen(one) == 0, "the token may not read the node"
    rules = 'service "shop" { policy = "write" } node_prefix "" { policy = "read" }'
    assert one.send("PUT", f"acl/policy/{policy['ID']}", {"Name": "shop", "Rules": rules})[0] == 200
    assert seen(one) == 1
    wait_until(lambda: seen(two) == 1, TIMEOUT_S, "the other member knows the new rules")

    # A blocking query whose token is deleted does not see the next change.
    index = dict(json.loads(one.send("GET", "health/service/shop")[1])[0]["Service"])["ModifyIndex"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(one.send, "GET", f"health/service/shop?stale&index={index}&wait=60s", token=secret)
        wait_until(waiting.running, TIMEOUT_S, "the client waits")
        assert one.send("DELETE", f"acl/token/{token['AccessorID']}")[0] == 200
        assert one.send("PUT", "agent/service/register", {"Name": "shop", "Port": 81})[0] == 200
        assert waiting.result() in ((200, "[]"), (403, "ACL not found"))
    assert one.send(*read, token=secret) == (403, "ACL not found")


def test_roles_and_identities_give_permissions(nodes: RegistryNodes) -> None:
    server = Server(nodes.http[0])
    attempts = count()

    def allowed(secret: str) -> list[str]:
        """Return the names that the token may register."""
        found = [
            name for name in "abc" if server.send("PUT", "agent/service/register", {"Name": name}, secret)[0] == 200
        ]
        # A registration that changes nothing needs no permission.
        node = {"Address": "10.0.0.1", "NodeMeta": {"attempt": str(next(attempts))}}
        nodes = [
            name
            for name in ("n1", "n2")
            if server.send("PUT", "catalog/register", {**node, "Node": name}, secret)[0] == 200
        ]
        return found + nodes

    assert allowed(server.create("acl/token", IDENTITIES)["SecretID"]) == ["b", "n1"]
    assert allowed(server.create("acl/token", {"NodeIdentities": [{**NODE, "Datacenter": "dc2"}]})["SecretID"]) == []
    policy = server.create("acl/policy", {"Name": "c", "Rules": 'service "c" { policy = "write" }'})
    role = server.create("acl/role", {"Name": "granting", "Policies": [{"Name": "c"}], "NodeIdentities": [NODE]})
    secret = server.create("acl/token", {"Roles": [{"Name": "granting"}]})["SecretID"]
    assert allowed(secret) == ["c", "n1"]
    server.create(f"acl/role/{role['ID']}", {"Name": "granting", "ServiceIdentities": [{"ServiceName": "a"}]})
    assert allowed(secret) == ["a"]
    assert server.send("DELETE", f"acl/role/{role['ID']}")[0] == 200
    assert allowed(secret) == []

    anonymous = json.loads(server.send("GET", f"acl/token/{ANONYMOUS}")[1])
    server.create(f"acl/token/{ANONYMOUS}", {**anonymous, "Policies": [{"ID": policy["ID"]}]})
    assert allowed("") == ["c"]
    server.create(f"acl/token/{ANONYMOUS}", anonymous)
    assert allowed("") == []
    assert server.send("DELETE", f"acl/policy/{policy['ID']}")[0] == 200


def test_only_clients_that_may_change_tokens_read_secrets(nodes: RegistryNodes) -> None:
    one, two = map(Server, nodes.http)
    policy = one.create("acl/policy", {"Name": "reader", "Rules": 'acl = "read"'})
    token = one.create("acl/token", {"Policies": [{"Name": "reader"}]})
    path = f"acl/token/{token['AccessorID']}"
    assert json.loads(two.send("GET", path)[1]) == token
    assert json.loads(two.send("GET", path, token=token["SecretID"])[1])["SecretID"] == "<hidden>"
    assert one.send("DELETE", f"acl/policy/{policy['ID']}")[0] == 200


def test_legacy_rules_are_prefixes(nodes: RegistryNodes) -> None:
    server = Server(nodes.http[0])
    secret = server.create("acl/create", {"Rules": 'service "old" { policy = "write" }'})["ID"]
    statuses = [server.send("PUT", "agent/service/register", {"Name": name}, secret)[0] for name in ("older", "new")]
    assert statuses == [200, 403]
    assert secret in [entry["ID"] for entry in json.loads(server.send("GET", "acl/list")[1])]
    assert server.send("GET", "acl/list", token=secret)[0] == 403
    accessor = json.loads(server.send("GET", "acl/token/self", token=secret)[1])["AccessorID"]
    assert server.send("GET", f"acl/rules/translate/{accessor}") == (
        200,
        'service_prefix "old" {\n  policy = "write"\n}',
    )


def test_kv_api_enforces_managed_tokens() -> None:
    with running_cluster(registry=Registry(token=ROOT)) as cluster:
        server = Server(cluster.registry.consul)
        server.create("acl/policy", {"Name": "a", "Rules": 'key "a" { policy = "write" }'})
        token = server.create("acl/token", {"Policies": [{"Name": "a"}]})
        secret = token["SecretID"]
        assert server.send("PUT", "kv/a", 1, secret) == (200, "true")
        assert server.send("PUT", "kv/b", 1, secret) == (403, "Permission denied")
        index = json.loads(server.send("GET", "kv/a", token=secret)[1])[0]["ModifyIndex"]
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(server.send, "GET", f"kv/a?index={index}&wait=60s", token=secret)
            wait_until(waiting.running, TIMEOUT_S, "the client waits")
            assert server.send("DELETE", f"acl/token/{token['AccessorID']}")[0] == 200
            assert server.send("PUT", "kv/a", 2) == (200, "true")
            assert waiting.result()[0] == 403


@pytest.mark.skipif(bool(consul.why_no_consul()), reason=consul.why_no_consul())
def test_consul_acl_cli(nodes: RegistryNodes) -> None:
    environment = {**os.environ, "CONSUL_HTTP_ADDR": nodes.http[0], "CONSUL_HTTP_TOKEN": ROOT}

    def run(*words: str) -> Any:
        command = [consul.program(), "acl", *words, "-format=json"]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, env=environment, check=False)
        assert ended.returncode == 0, ended.stderr
        return json.loads(ended.stdout)

    run("policy", "create", "-name=cli", "-rules=" + WEB)
    token = run("token", "create", "-policy-name=cli", "-description=made by hand")
    id_ = f"-id={token['AccessorID']}"
    assert token["AccessorID"] in [one["AccessorID"] for one in run("token", "list")]
    run("policy", "create", "-name=cli2")
    run("policy", "update", "-name=cli", "-description=d", "-rules=" + WEB)
    changed = run("token", "update", id_, "-description=changed", "-policy-name=cli2", "-merge-policies")
    assert [policy["Name"] for policy in changed["Policies"]] == ["cli", "cli2"]
    assert run("token", "clone", id_)["Policies"] == changed["Policies"]
    agent = run("token", "create", "-node-identity=n1:dc1", "-service-identity=web")
    assert (agent["NodeIdentities"], agent["ServiceIdentities"]) == ([NODE], [{"ServiceName": "web"}])
    environment["CONSUL_HTTP_TOKEN"] = token["SecretID"]
    assert run("token", "read", "-self")["Description"] == "changed"
