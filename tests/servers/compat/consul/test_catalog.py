"""The same service calls go to Quorate's registry and to real Consul, and the responses must match field by field.

Values that must differ are omitted or normalized: indexes, hashes, the name and ID of the agent's node, and the service
``consul``.
"""

import contextlib
import http.client
import json
import re
from collections.abc import Iterator, Sequence
from typing import Any
from urllib.parse import quote

import pytest
from tests.support.consul_agents import Consul
from tests.support.recordings import Original, Recording
from tests.support.registry_nodes import RegistryNodes

Request = tuple[str, str, str]
"""The method, the path below /v1/ and the body. ``{node}`` stands for the name of the agent's node."""
HEADERS = (
    "Allow",
    "Location",
    "X-Consul-KnownLeader",
    "X-Consul-LastContact",
    "X-Consul-Reason",
    "X-Consul-Effective-Consistency",
)
"""The headers that must match. Content-Type must also match if there is a body."""
IGNORED_FIELDS = ("CreateIndex", "ModifyIndex", "ContentHash", "LTime")
SERVERS = re.compile("consul")
ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


class ScriptRun:
    """Runs a script against one server and records the responses."""

    def __init__(self, address: str, script: Sequence[Request]) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=30)
        self._created = ""
        """The ID of the latest prepared query."""
        try:
            self.node = json.loads(self._send("GET", "agent/self", "")[1])["Config"]["NodeName"]
            self._clear()
            self.responses = [self._comparable(*self._send(*request)) for request in script]
        finally:
            self._connection.close()

    def _send(self, method: str, path: str, body: str) -> tuple[int, str, dict[str, str]]:
        path = path.replace("{node}", getattr(self, "node", "")).replace("{created}", self._created)
        self._connection.request(method, f"/v1/{path}", body.encode())
        response = self._connection.getresponse()
        text = response.read().decode()
        if (method, path, response.status) == ("POST", "query", 200):
            self._created = json.loads(text)["ID"]
        headers = {name: response.headers[name] for name in HEADERS if name in response.headers}
        headers["Index"] = "X-Consul-Index" in response.headers
        if response.status == 500:
            # Consul sends index and leader headers with some of its errors.
            headers = {}
        if text:
            headers["Content-Type"] = response.headers["Content-Type"]
        return response.status, text, headers

    def _clear(self) -> None:
        """Delete the state that earlier scripts left behind."""
        for query in json.loads(self._send("GET", "query", "")[1]):
            self._send("DELETE", f"query/{query['ID']}", "")
        for service in json.loads(self._send("GET", "agent/services", "")[1]):
            self._send("PUT", f"agent/service/deregister/{quote(service)}", "")
        for check in json.loads(self._send("GET", "agent/checks", "")[1]):
            self._send("PUT", f"agent/check/deregister/{quote(check)}", "")
        for node in json.loads(self._send("GET", "catalog/nodes", "")[1]):
            if node["Node"] != self.node:
                self._send("PUT", "catalog/deregister", json.dumps({"Node": node["Node"]}))

    def _comparable(self, status: int, text: str, headers: dict[str, str]) -> tuple[int, Any, dict[str, str]]:
        body: Any = text
        with contextlib.suppress(ValueError):
            body = self._normalize(json.loads(text))
        if isinstance(body, str):
            body = ID.sub("id", body)
            # Each parser has its own wording for invalid JSON and invalid filters.
            body = re.sub(r"^(Request decode failed): .*", r"\1", body)
            body = re.sub(r"(evaluator: \d+:\d+|regular expression \"[^\"]*\"): .*", r"\1", body)
            body = re.sub(r"evaluator: \d+:\d+.*", "evaluator: syntax", body)
        return status, body, headers

    def _is_about_agent(self, item: Any) -> bool:
        """Return whether a list's item is an agent's liveness check."""
        return isinstance(item, dict) and item.get("CheckID") == "serfHealth"

    def _normalize(self, found: Any) -> Any:
        if isinstance(found, list):
            # Consul returns a service's tags, and the checks in agent/health, in no fixed order.
            return sorted((self._normalize(item) for item in found if not self._is_about_agent(item)), key=json.dumps)
        if isinstance(found, dict):
            return {
                name: self._normalize(item)
                for name, item in found.items()
                if name not in IGNORED_FIELDS and not SERVERS.fullmatch(name)
            }
        if isinstance(found, str):
            return ID.sub("id", "the agent's node" if found == self.node else found)
        return found


def put(path: str, **body: Any) -> Request:
    return "PUT", path, json.dumps(body)


def get(*paths: str) -> list[Request]:
    return [("GET", path, "") for path in paths]


WEB = put(
    "agent/service/register",
    ID="w1",
    Name="web",
    Tags=["b", "a"],
    Address="10.0.0.5",
    Port=80,
    Meta={"env": "prod"},
    Check={"TTL": "900s", "DeregisterCriticalServiceAfter": "20m"},
)
PLAIN = put("agent/service/register", Name="web", Port=81)
MANY = put(
    "agent/service/register",
    Name="many",
    Checks=[
        {"TTL": "900s", "Status": "passing", "Notes": "n"},
        {"Name": "x", "CheckID": "cx", "TTL": "900s", "Status": "warning"},
    ],
    Weights={"Passing": 10, "Warning": 0},
    EnableTagOverride=True,
    TaggedAddresses={"wan": {"Address": "1.2.3.4", "Port": 5}},
)
READS = get(
    "agent/services",
    "agent/checks",
    "agent/service/w1",
    "agent/service/many",
    "catalog/services",
    "catalog/service/web",
    "catalog/service/many",
    "health/service/web",
    "health/service/many",
    "health/service/web?passing",
    "health/checks/web",
    "health/checks/many",
    "health/state/any",
    "health/state/critical",
    "health/node/{node}",
    "catalog/node/{node}",
    "catalog/nodes",
    "agent/health/service/id/w1",
    "agent/health/service/id/w1?format=text",
    "agent/health/service/name/web",
)


def filtered(path: str, *expressions: str) -> list[Request]:
    return get(*[f"{path}?filter={quote(expression)}" for expression in expressions])


INVALID_SERVICES: list[dict[str, Any]] = [
    {},
    {"Name": "bad", "Port": "80"},
    {"Name": "bad", "Tags": "x"},
    {"Name": "bad", "Meta": {"a": 1}},
    {"Name": "bad", "Foo": 1},
    {"Name": "bad", "Check": {"Foo": 1}},
    {"Name": "bad", "Check": {"TTL": "x"}},
    {"Name": "bad", "Check": {"TTL": "-5s"}},
    {"Name": "bad", "Check": {"Status": "passing"}},
    {"Name": "bad", "Check": {"HTTP": "http://x"}},
    {"Name": "bad", "Check": {"TTL": "10s", "TCP": "x:1"}},
    {"Name": "bad", "Check": {"TTL": "10s", "Status": "foo"}},
    {"Name": "bad", "Check": {"Args": ["true"], "Interval": "10s"}},
    {"Name": "bad", "Check": {"TTL": "10s", "HTTP": "http://x", "Interval": "10s"}},
    {"Name": "bad", "Checks": [{"TTL": "10s"}, {}]},
    {"Name": "bad", "Weights": {}},
    {"Name": "bad", "Weights": {"Passing": -1}},
    {"Name": "bad", "Weights": {"Passing": 1, "Warning": -1}},
    {"Name": "bad", "Address": "0.0.0.0"},
    {"Name": "bad", "Address": "::"},
    {"Name": "bad", "Meta": {"a b": "x"}},
    {"Name": "bad", "Meta": {"": "x"}},
    {"Name": "bad", "Meta": {"consul-x": "x"}},
    {"Name": "bad", "Meta": {"k" * 200: "x"}},
    {"Name": "bad", "Meta": {"k": "x" * 600}},
    {"Name": "bad", "Meta": {f"k{number}": "x" for number in range(65)}},
    {"Name": "bad", "Kind": "connect-proxy"},
]
UNUSUAL_SERVICES: list[dict[str, Any]] = [
    {"name": "low", "id": "l1", "port": 3, "check": {"ttl": "900s", "status": "passing"}, "tags": ["x"]},
    {"Name": "h", "Address": "host.example", "Port": 5},
    {"Name": "six", "Address": "::1", "Port": 5},
    {"Name": "tagged", "Address": "10.0.0.1", "Port": 5, "TaggedAddresses": {"lan": {"Address": "a"}}},
    {"Name": "both", "Check": {"TTL": "900s", "Notes": "1"}, "Checks": [{"TTL": "900s", "Notes": "2"}]},
    {"Name": "light", "Weights": {"Passing": 3}},
    {"Name": "empty", "Check": {}, "Meta": {}, "Tags": None},
    {"Name": "native", "Connect": {"Native": True}},
    {"Name": "proxy", "Kind": "connect-proxy", "Port": 5, "Proxy": {"DestinationServiceName": "web"}},
    {"Name": "bad name!", "Tags": ["a b", "é"], "Port": -1},
    {"name": "snake", "enable_tag_override": True, "tagged_addresses": {"a": {"address": "b", "port": 2}}},
]


def query(name: str, service: object, **more: Any) -> Request:
    return "POST", "query", json.dumps({"Name": name, "Service": service, **more})


def template(name: str, pattern: str, service: str, **more: Any) -> Request:
    kind = {"Type": "name_prefix_match", "Regexp": pattern, "RemoveEmptyTags": True}
    return query(name, {"Service": service, **more}, Template=kind)


WEB_QUERIES: list[dict[str, Any]] = [
    {},
    {"OnlyPassing": True},
    {"Tags": ["B"]},
    {"Tags": ["a", "!b"]},
    {"Tags": []},
    {"IgnoreCheckIDs": ["service:w3"]},
    {"ServiceMeta": {"env": "prod"}},
    {"NodeMeta": {"none": "x"}},
    {"Connect": True},
    {"Near": "_agent", "Failover": {"NearestN": 2, "Datacenters": ["dc2"]}},
]
UNKNOWN_ID = "00000000-0000-0000-0000-000000000000"
BAD_QUERIES: list[dict[str, Any]] = [
    {},
    {"Name": "bad"},
    {"Name": "bad", "Foo": 1},
    {"Name": 1},
    {"Service": {"Service": "web"}},
    {"Name": "bad", "Service": {"Service": "web"}, "DNS": {"TTL": "x"}},
    {"Name": "bad", "Service": {"Service": "web"}, "DNS": {"TTL": "-1s"}},
    {"Name": "bad", "Service": {"Service": "web", "Failover": {"NearestN": -1}}},
    {"ID": UNKNOWN_ID, "Name": "bad", "Service": {"Service": "web"}},
    {"Name": "bad", "Template": {"Type": "foo"}, "Service": {"Service": "web"}},
    *[
        {"Name": "bad", "Template": {"Type": "name_prefix_match"}, "Service": {"Service": text}}
        for text in ("${x}", "${", "${upper(name.full)}")
    ],
]
SCRIPTS: dict[str, list[Request]] = {
    "prepared queries": [
        put(
            "agent/service/register",
            ID="w1",
            Name="web",
            Tags=["b", "a"],
            Address="10.0.0.5",
            Port=80,
            Meta={"env": "prod"},
        ),
        put(
            "agent/service/register",
            ID="w2",
            Name="web",
            Tags=["a"],
            Port=81,
            Check={"TTL": "900s", "Status": "warning"},
        ),
        put("agent/service/register", ID="w3", Name="web", Port=82, Check={"TTL": "900s"}),
        *[
            request
            for at, settings in enumerate(WEB_QUERIES)
            for request in (query(f"q{at}", {"Service": "web", **settings}), *get(f"query/q{at}/execute"))
        ],
        query("q0", {"Service": "db"}),
        query("late", {"Service": "web"}, Token="x", DNS={"TTL": "10s"}),
        *get("query", "query/{created}", "query/{created}/execute", "query/late/explain", "query/late/execute?limit=0"),
        *get("query/late/execute?limit=x", "query/late/execute?stale", "query/none/execute", "query/none/explain"),
        *get("query/late", f"query/{UNKNOWN_ID}", "query/"),
        ("PUT", "query/{created}", '{"Name": "later", "Service": {"Service": "db"}}'),
        *get("query/{created}", "query/late/execute", "query/later/execute"),
        ("PUT", "query/{created}", '{"Name": "q0", "Service": {"Service": "db"}}'),
        ("PUT", f"query/{UNKNOWN_ID}", '{"Name": "x", "Service": {"Service": "db"}}'),
        ("PUT", "query/late", '{"Name": "x", "Service": {"Service": "db"}}'),
        ("DELETE", "query/{created}", ""),
        ("DELETE", "query/{created}", ""),
        ("DELETE", "query/late", ""),
        ("POST", "query", ""),
        *[("POST", "query", json.dumps(body)) for body in BAD_QUERIES],
    ],
    "templates of prepared queries": [
        PLAIN,
        template("geo-", "^geo-(.*?)-([^\\-]+?)$", "${match(2)}", Tags=["${match(3)}", "${ name.full }"]),
        template(
            "geo-x", "", "${name.suffix}$${x}${match(1)}", Near="${agent.segment}", NodeMeta={"a": "${name.prefix}"}
        ),
        template("", "", "${name.full}"),
        query("geo-static", {"Service": "web"}),
        *get(
            *[
                f"query/{name}/{end}"
                for name in ("geo-east-web", "geo-xy", "geo-static", "web", "geo")
                for end in ("explain", "execute")
            ]
        ),
    ],
    "services": [WEB, PLAIN, MANY, *READS],
    "unknown names": get(
        "agent/service/none",
        "agent/service/",
        "catalog/service/none",
        "catalog/node/none",
        "catalog/node-services/none",
        "health/service/none",
        "health/checks/none",
        "health/node/none",
        "health/state/none",
        "agent/health/service/id/none",
        "agent/health/service/name/none",
        "agent/health/service/name/none?format=text",
        "catalog/connect/web",
        "health/connect/web",
    ),
    "missing names": [
        *get(
            "catalog/service/",
            "catalog/node/",
            "catalog/node-services/",
            "health/service/",
            "health/checks/",
            "health/node/",
            "health/state/",
            "agent/health/service/id/",
            "agent/health/service/name/",
            "catalog/service",
            "catalog/connect/",
            "health/connect/",
        ),
        ("PUT", "agent/service/deregister/", ""),
        ("PUT", "agent/check/deregister/", ""),
        ("PUT", "agent/check/pass/", ""),
        ("PUT", "agent/service/maintenance/?enable=true", ""),
        ("PUT", "event/fire/", ""),
        ("GET", "agent/service/register", ""),
        ("GET", "agent/check/register", ""),
        ("PUT", "catalog/services", ""),
    ],
    "heartbeats": [
        WEB,
        ("PUT", "agent/check/pass/service:w1", ""),
        *get("health/service/web?passing", "health/service/web?passing=false", "health/service/web?passing=x"),
        ("PUT", "agent/check/warn/service:w1?note=hello", ""),
        *get("health/checks/web", "health/service/web?passing=1", "agent/health/service/id/w1"),
        ("PUT", "agent/check/fail/service:w1", ""),
        *get("health/checks/web"),
        put("agent/check/update/service:w1", Status="passing", Output="ok"),
        *get("health/checks/web", "agent/health/service/name/web", "agent/health/service/id/w1?format=text"),
        put("agent/check/update/service:w1", Status="foo", Output="ok"),
        put("agent/check/update/service:w1", Output="ok"),
        put("agent/check/update/service:w1", Status="passing", Foo=1),
        put("agent/check/update/service:w1", Status="passing", Output="x" * 5000),
        *get("agent/checks"),
        ("PUT", "agent/check/warn/service:w1", ""),
        ("PUT", "agent/check/update/service:w1", ""),
        ("PUT", "agent/check/pass/none", ""),
        WEB,
        *get("health/checks/web"),
    ],
    "registered again": [
        WEB,
        ("PUT", "agent/check/pass/service:w1?note=fine", ""),
        put("agent/service/register", ID="w1", Name="web", Port=82, Tags=["b", "a"]),
        *get("agent/services", "agent/checks", "health/service/web"),
        ("PUT", "agent/service/register?replace-existing-checks", '{"ID": "w1", "Name": "web", "Port": 83}'),
        *get("agent/services", "agent/checks", "health/service/web"),
        WEB,
        put("agent/service/register", ID="w1", Name="other"),
        *get("agent/services", "catalog/services", "catalog/service/web", "catalog/service/other"),
        ("PUT", "agent/service/deregister/w1", ""),
        ("PUT", "agent/service/deregister/w1", ""),
        *get("agent/services", "agent/checks", "catalog/services"),
    ],
    "maintenance": [
        WEB,
        ("PUT", "agent/check/pass/service:w1", ""),
        ("PUT", "agent/service/maintenance/w1?enable=true&reason=why", ""),
        *get("agent/checks", "health/service/web", "health/service/web?passing", "agent/health/service/id/w1"),
        ("PUT", "agent/service/maintenance/w1?enable=false", ""),
        *get("agent/checks", "health/service/web?passing"),
        ("PUT", "agent/service/maintenance/w1?enable=true", ""),
        *get("agent/checks"),
        ("PUT", "agent/service/maintenance/w1?enable=false", ""),
        ("PUT", "agent/service/maintenance/w1", ""),
        ("PUT", "agent/service/maintenance/w1?enable=x", ""),
        ("PUT", "agent/service/maintenance/none?enable=true", ""),
        ("PUT", "agent/maintenance?enable=true", ""),
        *get("health/node/{node}", "health/service/web", "health/service/web?passing", "agent/health/service/id/w1"),
        ("PUT", "agent/maintenance?enable=false", ""),
        *get("health/node/{node}"),
        ("PUT", "agent/maintenance", ""),
    ],
    "invalid services": [
        ("PUT", "agent/service/register", ""),
        ("PUT", "agent/service/register", "no json"),
        ("PUT", "agent/service/register", "[1]"),
        *[put("agent/service/register", **body) for body in INVALID_SERVICES],
        *get("agent/services"),
    ],
    "unusual services": [
        *[put("agent/service/register", **body) for body in UNUSUAL_SERVICES],
        *get("agent/services", "agent/checks", "catalog/services"),
        *get(*[f"health/service/{name}" for name in ("low", "h", "six", "tagged", "both", "native", "proxy", "snake")]),
        *get("catalog/service/LOW", "health/service/LOW", "catalog/service/proxy", "catalog/service/bad%20name!"),
    ],
    "additional checks": [
        WEB,
        put("agent/check/register", Name="host check", TTL="900s"),
        put("agent/check/register", ID="extra", Name="on it", TTL="900s", ServiceID="w1", Status="passing"),
        put("agent/check/register", ID="extra2", Name="on it", TTL="900s", ServiceID="none"),
        *get("agent/checks", "health/node/{node}", "health/service/web"),
        ("PUT", "agent/check/pass/host%20check?note=x", ""),
        ("PUT", "agent/check/warn/extra", ""),
        *get("agent/checks", "health/service/web"),
        put("agent/service/register", ID="w1", Name="web", Tags=["b", "a"], Check={"TTL": "900s", "Status": "passing"}),
        put("agent/check/register", ID="extra", Name="again", TTL="900s", ServiceID="w1"),
        *get("agent/checks"),
        ("PUT", "agent/check/deregister/extra", ""),
        ("PUT", "agent/check/deregister/host%20check", ""),
        ("PUT", "agent/check/deregister/none", ""),
        *get("agent/checks", "health/service/web"),
        *[
            put("agent/check/register", **body)
            for body in (
                {"TTL": "10s"},
                {"Name": "x"},
                {"Name": "x", "Status": "foo", "TTL": "10s"},
                {"Name": "x", "CheckID": "y", "TTL": "10s"},
                {"Name": "x", "TTL": "10s", "Interval": "5s"},
                {"Name": "x", "TCP": "a:1"},
                {"Name": "x", "Interval": "0.5s"},
            )
        ],
        *get("agent/checks"),
    ],
    "tags and filters": [
        # Without an agent, this stands in for serfHealth.
        put("agent/check/register", Name="alive", TTL="900s", Status="passing"),
        WEB,
        PLAIN,
        *get(
            "catalog/service/web?tag=a",
            "catalog/service/web?tag=A",
            "catalog/service/web?tag=a&tag=x",
            "health/service/web?tag=a&tag=b",
            "health/service/web?tag=",
            "catalog/service/web?near=_agent",
            "catalog/service/web?node-meta=a:b",
            "health/service/web?node-meta=a:b",
            "catalog/nodes?node-meta=a:b",
            "catalog/services?node-meta=a:b",
        ),
        *filtered(
            "health/service/web",
            'Service.Tags == "a"',
            "Checks.Status == passing",
            "Checks is not empty",
            "Service.Meta is empty",
            "env in Service.Meta",
            "Service.Meta contains env",
            'Service.Meta["env"] == prod',
            'Service.Meta.env != "prod"',
            "Service.Meta.env matches x",
            "Service.Meta.env not matches x",
            "Service.Meta.env contains x",
            "Service.Meta.env not contains x",
            'Service.ID matches "w[0-9]"',
            'Service.ID matches "("',
            "Service.Port == 80 or Service.Port == 81 and Service.ID == web",
            "Service.Port > 80",
            "Service.Port == 0x50",
            'Service.Port == "0x50"',
            'Service.Port == "080"',
            "Service.Port == 99999999999999999999999",
            "Service.Port == x",
            "Service.Port contains 8",
            "Service.EnableTagOverride == F",
            "Service.EnableTagOverride == maybe",
            "Service.ID is empty",
            "not (Service.ID == web)",
            "not(Service.ID==web)",
            "NOT Service.ID == web",
            "not not Service.ID==web",
            "( Service.ID==web ) and ( Service.ID==web )",
            "(Service.ID==web)and(Service.ID==web)",
            "((Service.ID==web))",
            "Service.ID == web web",
            "Service.ID == web and",
            "Service.ID== web",
            " ",
            "(",
            'Service.ID == "a\\"b"',
            '"a" not in Service.Tags',
            '"a" in Service.Tags and not Service.Meta.env == x',
            "Service.TaggedAddresses.lan_ipv4.Port == 80",
            "Service.TaggedAddresses.lan_ipv4.Port != 80",
            "Service.TaggedAddresses.lan_ipv4.Foo != 80",
            "Service.CreateIndex == 8",
            "service.id == web",
            "web == Service.ID",
            "Node.Node == node-1",
            "Checks.ServiceTags not contains a",
            "Checks.Definition.HTTP == x",
            "Checks.Status != passing",
            "not Checks.Status == critical",
            "Service == 1",
            "Checks == 1",
            "Service.Meta == 1",
            "Service.Meta.env.x == 80",
            'Service.Meta["a-b"]["c"] == x',
            "Service.Proxy.Upstreams is empty",
            "Service.Connect.Native == false",
        ),
        *filtered(
            "catalog/service/web",
            "ServiceTags contains a",
            "Service.Tags contains a",
            "ServicePort == 80",
            "NodeMeta is empty",
        ),
        *filtered("catalog/nodes", 'Meta contains "consul-network-segment"', "Foo == 1"),
        *filtered("catalog/node/{node}", "Port == 80"),
        *filtered("catalog/node-services/{node}", "Port == 80"),
        *filtered("health/node/{node}", "Status == passing", "ServiceName == web", "CreateIndex == 1"),
        *filtered("health/state/any", "CheckID == serfHealth"),
        *filtered("agent/services", "Service == web", "Meta.env == prod", "Foo == 1"),
        *filtered("agent/checks", "Status == critical"),
    ],
    "hosts without an agent": [
        PLAIN,
        put(
            "catalog/register",
            Node="ext",
            Address="10.1.1.1",
            Service={"Service": "db", "Port": 5432, "Tags": ["x"]},
            Check={"CheckID": "dbc", "Name": "c", "Status": "passing", "ServiceID": "db"},
        ),
        *get("catalog/nodes", "catalog/service/db", "health/service/db", "catalog/node/ext", "health/node/ext"),
        *get("agent/services", "agent/checks", "catalog/node-services/ext"),
        put(
            "catalog/register",
            Node="ext2",
            Address="10.1.1.2",
            NodeMeta={"a": "b"},
            TaggedAddresses={"lan": "9.9.9.9"},
            Checks=[{"Name": "n", "Status": "critical"}],
        ),
        put("catalog/register", Node="ext2", SkipNodeUpdate=True, Service={"ID": "q1", "Service": "q"}),
        put("catalog/register", Node="new", SkipNodeUpdate=True, Service={"ID": "q1", "Service": "q"}),
        *get("health/service/q", "health/service/q?passing", "health/node/ext2", "catalog/node/ext2", "catalog/nodes"),
        *get("catalog/nodes?node-meta=a:b", "catalog/services?node-meta=a:b", "health/state/any?node-meta=a:b"),
        *get("catalog/service/q?node-meta=a:b", "health/service/q?node-meta=a:b"),
        put(
            "catalog/register",
            Node="ext",
            Address="10.1.1.9",
            Service={
                "ID": "e1",
                "Service": "e",
                "Address": "10.9.9.9",
                "Port": 1,
                "Weights": {"Passing": 0, "Warning": 0},
                "Meta": {"a": "b"},
            },
            Checks=[
                {
                    "CheckID": "service:e1",
                    "Name": "c",
                    "Status": "passing",
                    "ServiceID": "e1",
                    "Definition": {"HTTP": "http://x", "Interval": "10s", "Timeout": "5s"},
                },
                {"Name": "nostatus", "Notes": "n", "Output": "o"},
            ],
        ),
        *get("health/service/e", "catalog/service/e", "health/service/db", "catalog/node/ext"),
        put("catalog/register", Node="ext", Address="10.1.1.9", Service={"ID": "e1", "Service": "e"}),
        *get("health/service/e"),
        put("catalog/deregister", Node="ext", ServiceID="db"),
        *get("catalog/node/ext", "health/node/ext"),
        put("catalog/deregister", Node="ext", CheckID="service:e1"),
        put("catalog/deregister", Node="ext", CheckID="nostatus"),
        put("catalog/deregister", Node="ext", CheckID="none"),
        *get("health/node/ext", "catalog/services"),
        put("catalog/deregister", Node="ext"),
        put("catalog/deregister", Node="ext"),
        *get("catalog/nodes", "catalog/services", "catalog/service/e"),
        put("catalog/deregister"),
        ("PUT", "catalog/deregister", ""),
        ("PUT", "catalog/register", ""),
        *[
            put("catalog/register", **body)
            for body in (
                {"Node": "ext3"},
                {"Address": "1.1.1.1"},
                {"Node": "ext3", "Address": "1.1.1.1", "Foo": 1},
                {"Node": "ext3", "Address": "1.1.1.1", "Datacenter": "dc2"},
                {"Node": "ext3", "Address": "1.1.1.1", "ID": "x"},
                {"Node": "ext3", "Address": "1.1.1.1", "Service": {"ID": "q1"}},
            )
        ],
        put(
            "catalog/register",
            Node="ext2",
            Address="1.1.1.1",
            Check={"CheckID": "a", "Name": "a", "Status": "passing", "ServiceID": "none"},
        ),
    ],
    "read modes": [
        PLAIN,
        *get(
            "catalog/service/web?stale",
            "catalog/service/web?consistent",
            "catalog/service/web?stale&consistent",
            "health/service/web?cached",
            "health/service/web?dc=dc2",
            "health/service/web?dc=dc1",
            "catalog/datacenters",
            "health/service/web?index=x",
            "health/service/web?index=1&wait=5",
            "health/service/web?index=1&wait=1s",
            "health/service/web?index=99999999999&wait=100ms",
            "health/service/none?index=99999999999&wait=100ms",
            "agent/service/web?hash=other&wait=1s",
            "catalog/services?pretty",
        ),
    ],
    "unique keys": [
        request
        for write in (
            {"Service": {"ID": "web", "Service": "blue"}, "Check": {"Name": "http", "ServiceID": "web"}},
            {"Service": {"ID": "WEB", "Service": "green"}, "Check": {"Name": "HTTP", "ServiceID": "WEB"}},
            {"Check": {"Name": "Http"}},
            {"Service": {"ID": "db", "Service": "db"}, "Check": {"Name": "http", "ServiceID": "db"}},
        )
        for request in (
            put("catalog/register", Node="keys", Address="10.1.1.9", **write),
            *get("catalog/node-services/keys", "health/node/KEYS"),
        )
    ]
    + [
        put("catalog/deregister", Node="Keys", CheckID="HTTP"),
        put("catalog/deregister", Node="Keys", ServiceID="Web"),
        *get("catalog/node-services/keys", "health/node/keys"),
    ],
    "events": [
        ("PUT", "event/fire/deploy", "payload"),
        ("PUT", "event/fire/deploy?node=x&service=y&tag=z", ""),
    ],
}
"""The request scripts, by topic."""


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with RegistryNodes(tmp_path_factory.mktemp("ours")) as nodes:
        yield nodes.http[0]


@pytest.fixture(scope="module")
def consul(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Consul]]:
    with Original(recording, lambda: Consul(tmp_path_factory.mktemp("theirs") / "consul")) as original:
        yield original


@pytest.mark.parametrize("name", SCRIPTS)
def test_responses_match_consul(ours: str, consul: Original[Consul], name: str) -> None:
    script = SCRIPTS[name]
    theirs = consul.responses(lambda server: ScriptRun(server.http, script).responses)
    for request, mine, real in zip(script, ScriptRun(ours, script).responses, theirs, strict=True):
        assert mine == real, request


def test_index_of_an_absent_service_ignores_other_services(ours: str, consul: Original[Consul]) -> None:
    """A client would otherwise wake at every change, because it compares its index with the current one."""

    def send(address: str, method: str, path: str, **fields: object) -> str:
        """Return the index of the response."""
        with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
            connection.request(method, f"/v1/{path}", json.dumps({"Node": "busy", "Address": "10.1.1.8", **fields}))
            response = connection.getresponse()
            assert (response.status, response.read()) in ((200, b"true"), (200, b"[]"))
            return response.headers["X-Consul-Index"]

    def count_indexes(address: str) -> int:
        # Consul's index follows every change until some service has lost its last instance.
        send(address, "PUT", "catalog/register", Service={"Service": "brief"})
        send(address, "PUT", "catalog/deregister", ServiceID="brief")
        indexes = set()
        for port in range(1000, 1004):
            send(address, "PUT", "catalog/register", Service={"Service": "busy", "Port": port})
            indexes.add(tuple(send(address, "GET", f"{kind}/service/absent") for kind in ("health", "catalog")))
        send(address, "PUT", "catalog/deregister")
        return len(indexes)

    assert count_indexes(ours) == consul.responses(lambda server: count_indexes(server.http)) == 1
