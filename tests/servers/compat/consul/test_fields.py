"""Every field that a definition accepts is carried out, refused or logged. Real Consul runs the same cases.

A new field needs a case in one of the tables here, or ``test_every_accepted_field_has_a_case`` fails.
"""

import contextlib
import http.client
import json
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import unquote

import pytest
from tests.support.clusters import running_cluster
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until
from tests.support.recordings import Original, Recording

from quorate.servers.consul.catalog import definitions, register_request
from quorate.servers.consul.endpoints.query import prepared_queries
from quorate.servers.consul.kv.json import SESSION_FIELDS
from quorate.testing import Member, Registry

PASSWORD = "pass%40word"
BASIC = "Basic dXNlcjpwYXNzQHdvcmQ="
SHOWN_HEADERS = ("Host", "User-Agent", "Accept", "Authorization", "Cookie", "X-Key")


class Handler(BaseHTTPRequestHandler):
    """Serves the checks.

    ``/status/<code>?<location>`` has that status, and ``/loop`` redirects to itself. ``/series/<name>/<codes>`` has the
    statuses in turn, and then never responds unless the last one ends in "+". Other paths show the request.
    """

    server: Service

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        path, _, location = self.path.partition("?")
        status, text = 200, ""
        if path.startswith("/status/"):
            status = int(path.rpartition("/")[2])
        elif path == "/loop":
            status, location = 302, path
        elif path.startswith("/series/"):
            statuses = path.rpartition("/")[2].split(",")
            self.server.requests[path] += 1
            if self.server.requests[path] > len(statuses) and not path.endswith("+"):
                self.server.closing.wait()
                return
            status = int(statuses[: self.server.requests[path]][-1].rstrip("+"))
        else:
            headers = [f"{name}={','.join(self.headers.get_all(name, []))}" for name in SHOWN_HEADERS]
            text = f"{self.command} {self.path} {' '.join(headers)} body={body}."
        self.send_response(status, "Reason")
        self.send_header("Location", unquote(location))
        self.end_headers()
        self.wfile.write(text.encode())

    do_POST = do_GET  # noqa: N815

    def log_message(self, *arguments: object) -> None:
        """Requests are not logged."""


class Service(ThreadingHTTPServer):
    request_queue_size = socket.SOMAXCONN

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests = Counter[str]()
        self.closing = threading.Event()


class Server(NamedTuple):
    name: str
    address: str

    def send(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=TIMEOUT_S)) as connection:
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body))
            response = connection.getresponse()
            text = response.read().decode()
        return response.status, json.loads(text) if text and response.status == 200 else text

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, found = self.send(method, path, body)
        assert status == 200, (self.name, path, found)
        return found


class Run(NamedTuple):
    """A check that runs, its status and a part of its output. ``newer`` is set if Consul 1.8.7 lacks a field."""

    definition: dict[str, Any]
    status: str
    output: str
    newer: bool = False


def get(path: str, **fields: Any) -> dict[str, Any]:
    return {"HTTP": f"http://{{host}}{path}", **fields}


def series(statuses: str, **fields: Any) -> dict[str, Any]:
    return get(f"/series/{{server}}/{statuses}", **fields)


POST = {"Method": "POST", "Body": "ping"}
SECRETS = {"Header": {"Authorization": ["Bearer t"], "Cookie": ["c"], "X-Key": ["k"], "Host": ["web.example"]}}
RUNS = {
    "defaults": Run(get("/?a=1"), "passing", "User-Agent=Consul Health Check Accept=text/plain, text/*, */*"),
    "method": Run(get("/", **POST), "passing", "body=ping."),
    "headers": Run(get("/", Header={"X-Key": ["a ", "é"], "Accept": ["b"], "Host": ["h"]}), "passing", "Host=h "),
    "invalid-header": Run(get("/", Header={"X Key": ["a"]}), "critical", "header"),
    "path": Run(get("/健康 %2F"), "passing", "GET /%E5%81%A5%E5%BA%B7%20"),
    "password": Run({"HTTP": f"http://user:{PASSWORD}@{{host}}/status/302?/"}, "passing", BASIC),
    "password-and-header": Run({"HTTP": f"http://user:{PASSWORD}@{{host}}/", **SECRETS}, "passing", "Bearer t"),
    "password-and-closed-port": Run({"HTTP": f"http://user:{PASSWORD}@127.0.0.1:1/"}, "critical", "refused"),
    "password-and-invalid-url": Run({"HTTP": f"http://user:{PASSWORD}/@{{host}}/"}, "critical", "invalid"),
    "too-many-requests": Run(get("/status/429"), "warning", "429 Reason"),
    "not-modified": Run(get("/status/304"), "critical", "304 Reason"),
    "redirect-drops-body": Run(get("/status/302?/", **POST), "passing", "body=."),
    "redirect-keeps-body": Run(get("/status/307?/", **POST), "passing", "body=ping."),
    "redirect-keeps-secrets": Run(get("/status/301?/", **SECRETS), "passing", "Bearer t Cookie=c X-Key=k"),
    "redirect-to-other-host": Run(
        get("/status/301?http://localhost:{port}/", **SECRETS), "passing", "= Cookie= X-Key=k"
    ),
    "redirect-loop": Run(get("/loop"), "critical", "stopped after 10 redirects"),
    "no-redirects": Run(get("/status/302?/", DisableRedirects=True), "critical", "302 Reason", newer=True),
    "output-limit": Run(get("/", OutputMaxSize=6), "passing", "Output: body=."),
    "timeout": Run(series("204", Timeout="100ms", Status="passing"), "critical", ""),
    "first-result": Run(series("200", SuccessBeforePassing=3), "passing", "200 Reason"),
    "few-successes": Run(series("500,200,200", SuccessBeforePassing=3), "critical", "500 Reason"),
    "enough-successes": Run(series("500,201+", SuccessBeforePassing=2), "passing", "201 Reason"),
    "few-failures": Run(series("200,500,500", FailuresBeforeCritical=3), "passing", "200 Reason"),
    "enough-failures": Run(series("200,501+", FailuresBeforeCritical=2), "critical", "501 Reason"),
    "warning": Run(
        series("200,502+", FailuresBeforeWarning=2, FailuresBeforeCritical=999), "warning", "502 Reason", newer=True
    ),
    "tcp": Run({"TCP": "{host}"}, "passing", "Success"),
    "tcp-without-host": Run({"TCP": ":{port}"}, "passing", "Success"),
    "args": Run({"Args": ["echo", "a"]}, "passing", "a\n"),
    "script-args": Run({"ScriptArgs": ["sh", "-c", "echo abc; exit 1"], "OutputMaxSize": 2}, "warning", "...\nc\n"),
}
OTHER_TEXT = ("invalid-header", "path", "redirect-loop", "timeout", "tcp-without-host")
"""The runs whose output differs from Consul's. So does that of all runs with a password, which Consul shows."""
EVERY_RUN = {"Interval": "1s", "Timeout": "1h"}


@pytest.fixture(scope="module")
def service() -> Iterator[Service]:
    with Service() as running:
        threading.Thread(target=running.serve_forever, args=(0.05,), daemon=True).start()
        yield running
        running.closing.set()
        running.shutdown()


@pytest.fixture(scope="module")
def member() -> Iterator[Member]:
    with running_cluster(registry=Registry(config={"enable_script_checks": True})) as cluster:
        yield cluster.registry[1]
        assert "Traceback" not in Path(cluster.registry[1].log).read_text()


@pytest.fixture(scope="module")
def ours(member: Member, service: Service) -> Server:
    return running_checks(Server("ours", f"127.0.0.1:{member.ports['http']}"), service)


@pytest.fixture(scope="module")
def consul(
    recording: Recording, service: Service, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Original[Server]]:
    @contextlib.contextmanager
    def start() -> Iterator[Server]:
        with Consul(tmp_path_factory.mktemp("fields") / "consul", settings={"enable_script_checks": True}) as agent:
            yield running_checks(Server("theirs", agent.http), service)

    with Original(recording, start) as original:
        yield original


def running_checks(server: Server, service: Service) -> Server:
    """Register the checks in RUNS that the server supports, and return it."""
    for name, run in RUNS.items():
        if server.name == "ours" or not run.newer:
            check = {**EVERY_RUN, **filled(run, server, service)}
            server.call("PUT", "agent/service/register", {"Name": name, "Check": check})
    return server


def filled(run: Run, server: Server, service: Service) -> dict[str, Any]:
    values = {"host": f"127.0.0.1:{service.server_port}", "port": service.server_port, "server": server.name}
    return {name: value.format(**values) if type(value) is str else value for name, value in run.definition.items()}


@pytest.mark.parametrize("name", RUNS)
def test_check_runs_as_in_consul(
    name: str, ours: Server, consul: Original[Server], service: Service, member: Member
) -> None:
    run = RUNS[name]

    def output_of(server: Server) -> str:
        def result() -> tuple[str, str]:
            found = server.call("GET", "agent/checks")[f"service:{name}"]
            return found["Status"], found["Output"].replace(f"/{server.name}", "/")

        _, in_series, path = filled(run, server, service).get("HTTP", "").partition("/series/")
        if in_series:
            count = path.count(",") + 1
            wait_until(lambda: service.requests[in_series + path] > count, TIMEOUT_S, "the series has ended")
        wait_until(lambda: (now := result())[0] == run.status and run.output in now[1], TIMEOUT_S, f"{server}: {run}")
        return result()[1].replace(f":{service.server_port}", ":port")

    output = output_of(ours)
    if "password" in name:
        assert PASSWORD not in output + Path(member.log).read_text()
    if "password" in name or name in OTHER_TEXT:
        assert consul.responses(lambda server: run.output in output_of(server))
    elif not run.newer:
        assert output == consul.responses(output_of)


# ---- fields that change what a read returns

NODE_ID = "11111111-1111-4111-8111-111111111111"
SERVICE = {
    "Tags": ["t"],
    "Address": "10.0.0.5",
    "Port": 80,
    "Meta": {"k": "v"},
    "Weights": {"Passing": 3, "Warning": 2},
    "EnableTagOverride": True,
    "TaggedAddresses": {"wan": {"Address": "10.9.0.5", "Port": 81}},
    "Kind": "connect-proxy",
    "Proxy": {"DestinationServiceName": "meshed"},
    "Connect": {"Native": True},
    "Ports": [{"Name": "http", "Port": 80}],
    "SocketPath": "/run/web",
    "Locality": {"Zone": "a"},
    "AI": {"Role": "r"},
}
CHECK = {"Name": "n", "Status": "warning", "Notes": "notes"}
RETURNED: dict[str, dict[str, Any]] = {
    "service": {"ID": "returned", **SERVICE},
    "check": CHECK,
    "node": {"Node": "ext", "ID": NODE_ID, "Address": "10.0.0.9", "TaggedAddresses": {"wan": "10.9.0.9"}},
    "catalog service": {"ID": "e1", "Service": "external", **SERVICE},
    "catalog check": {
        **CHECK, "CheckID": "e", "Output": "o", "ServiceID": "e1", "Type": "tcp", "Definition": {"TCP": "10.0.0.9:80"},
    },
    "session": {"Name": "n", "LockDelay": 5000, "Behavior": "delete", "TTL": "1h"},
}  # fmt: skip
"""The fields that reads return, by kind of definition."""
STRUCTURAL = {
    "service": "Name Check Checks",
    "check": "ID CheckID ServiceID TTL",
    "node": "NodeMeta SkipNodeUpdate Service Check Checks",
}
"""The further fields on which the assertions of ``test_reads_return_the_fields`` depend."""


def contains(found: Any, given: Any) -> bool:
    if isinstance(given, dict):
        return isinstance(found, dict) and all(contains(found.get(name), value) for name, value in given.items())
    return bool(found == given)


def test_reads_return_the_fields(ours: Server) -> None:
    ttl = {**CHECK, "TTL": "1h"}
    checks = {"Check": {**ttl, "CheckID": "c1"}, "Checks": [{**ttl, "CheckID": "c2"}]}
    ours.call("PUT", "agent/service/register", {"Name": "named", **RETURNED["service"], **checks})
    ours.call("PUT", "agent/check/register", {**ttl, "ID": "c3", "ServiceID": "returned", "OutputMaxSize": 2})
    (entry,) = ours.call("GET", "health/service/named")
    assert contains(entry["Service"], RETURNED["service"]), entry
    found = [check["CheckID"] for check in entry["Checks"] if contains(check, {**CHECK, "Type": "ttl"})]
    assert found == ["c1", "c2", "c3"]
    ours.call("PUT", "agent/check/pass/c3?note=abc")
    assert ours.call("GET", "agent/checks")["c3"]["Output"] == "ab ... (captured 2 of 3 bytes)"

    parts = {"Service": RETURNED["catalog service"], "Check": RETURNED["catalog check"]}
    up = {"Checks": [{"Name": "up", "Status": "passing"}]}
    ours.call("PUT", "catalog/register", {**RETURNED["node"], "NodeMeta": {"rack": "1"}, **parts, **up})
    ours.call("PUT", "catalog/register", {"Node": "ext", "Address": "10.0.0.10", "SkipNodeUpdate": True})
    (entry,) = ours.call("GET", "health/service/external")
    assert contains(entry, {"Node": {**RETURNED["node"], "Meta": {"rack": "1"}}, "Service": parts["Service"]}), entry
    assert "up" in [check["CheckID"] for check in entry["Checks"]]
    assert any(contains(check, parts["Check"]) for check in entry["Checks"]), entry
    (session,) = ours.call("GET", "session/info/" + ours.call("PUT", "session/create", RETURNED["session"])["ID"])
    assert contains(session, RETURNED["session"]), session

    # An empty list would say that the service has no proxy.
    assert [ours.send("GET", f"{api}/connect/meshed")[0] for api in ("health", "catalog")] == [501, 501]
    assert ours.send("GET", "health/ingress/meshed")[0] == 501


def test_near_and_filter_parameters(ours: Server) -> None:
    for node in ("near-a", "near-b", "near-c"):
        service = {"Service": "nearby", "Tags": [node]}
        ours.call("PUT", "catalog/register", {"Node": node, "Address": "10.0.1.1", "Service": service})
    ours.call("PUT", "agent/service/register", {"Name": "nearby", "Tags": ["own"]})
    ours.call("POST", "query", {"Name": "nearby", "Service": {"Service": "nearby", "Near": "near-b"}})
    for near, tag in (("near-c", "near-c"), ("near-a", "near-a"), ("_agent", "own")):
        assert ours.call("GET", f"health/service/nearby?near={near}")[0]["Service"]["Tags"] == [tag]
        assert ours.call("GET", f"catalog/service/nearby?near={near}")[0]["ServiceTags"] == [tag]
        assert ours.call("GET", f"query/nearby/execute?limit=1&near={near}")["Nodes"][0]["Service"]["Tags"] == [tag]
    assert {ours.call("GET", "query/nearby/execute")["Nodes"][0]["Node"]["Node"] for _ in range(10)} == {"near-b"}
    assert ours.call("GET", "catalog/nodes?near=near-b")[0]["Node"] == "near-b"
    assert ours.call("GET", "catalog/services?filter=Node==%22near-a%22") == {"nearby": ["near-a"]}


# ---- fields that are refused or logged

SCOPE = {"Namespace": "team", "Partition": "team"}
REFUSED: dict[str, dict[str, Any]] = {
    "service": SCOPE,
    "check": {
        **SCOPE,
        **dict.fromkeys(("DockerContainerID", "AliasNode", "AliasService", "UDP", "OSService"), "x"),
        "OutputMaxSize": -1,
        "FailuresBeforeWarning": 1,
    },
    "node": {"Partition": "team", "Datacenter": "mars"},
    "catalog service": {**SCOPE, "PeerName": "east"},
    "catalog check": {**SCOPE, "PeerName": "east", "Node": "another"},
    "query service": {**SCOPE, "Peer": "east", "SamenessGroup": "east"},
    "query failover": {"Targets": [{"Peer": "east"}]},
    "session": SCOPE,
}
LOGGED: dict[str, dict[str, Any]] = {
    "service": {"Connect": {"SidecarService": {}}},
    "check": dict.fromkeys(("Shell", "ProxyHTTP", "ProxyGRPC"), "x"),
    "node": {"Locality": {"Zone": "a"}},
    "catalog check": {"ExposedPort": 80},
    "query failover": {"NearestN": 1, "Datacenters": ["mars"]},
}


def define(server: Server, kind: str, fields: dict[str, Any]) -> int:
    """Send a valid definition of this kind with ``fields`` added, and return the status."""
    node, name = {"Node": "defined", "Address": "10.0.0.8"}, "-".join(["q", *fields])
    method, path, body = {
        "service": ("PUT", "agent/service/register", {"Name": "defined", **fields}),
        "check": ("PUT", "agent/check/register", {"Name": "defined", "TTL": "1h", "Status": "passing", **fields}),
        "node": ("PUT", "catalog/register", {**node, **fields}),
        "catalog service": ("PUT", "catalog/register", {**node, "Service": {"Service": "defined", **fields}}),
        "catalog check": ("PUT", "catalog/register", {**node, "Check": {"Name": "defined", **fields}}),
        "query service": ("POST", "query", {"Name": f"s{name}", "Service": {"Service": "s", **fields}}),
        "query failover": ("POST", "query", {"Name": f"f{name}", "Service": {"Service": "s", "Failover": fields}}),
        "session": ("PUT", "session/create", fields),
    }[kind]
    return server.send(method, path, body)[0]


@pytest.mark.parametrize("kind", REFUSED)
def test_unsafe_and_unknown_fields_are_refused(kind: str, ours: Server, consul: Original[Server]) -> None:
    assert define(ours, kind, {}) == 200
    assert not [name for name, value in REFUSED[kind].items() if define(ours, kind, {name: value}) == 200]
    assert define(ours, kind, {"Unknown": 1}) == consul.responses(lambda server: define(server, kind, {"Unknown": 1}))


@pytest.mark.parametrize("kind", LOGGED)
def test_fields_without_effect_are_logged(kind: str, ours: Server, member: Member) -> None:
    for name, value in LOGGED[kind].items():
        assert define(ours, kind, {name: value}) == 200

        def is_logged(name: str = name) -> bool:
            return any(name in line and "has no effect" in line for line in Path(member.log).read_text().splitlines())

        wait_until(is_logged, TIMEOUT_S, f"{name} is logged")


# ---- the inventory

INDEXES = "CreateIndex ModifyIndex"
READ_ONLY = {
    "service": "Token Datacenter",
    "check": "Token",
    "node": "Token",
    "catalog service": f"ContentHash Datacenter {INDEXES}",
    "catalog check": f"ServiceName ServiceTags {INDEXES}",
    "query": INDEXES,
    "session": f"ID {INDEXES}",
}
"""The fields that Consul ignores too. Clients send back what they have read, and the request has the token."""
ELSEWHERE = {
    "integration/registry/test_health_checks.py": {
        "check": "GRPC GRPCUseTLS TLSSkipVerify TLSServerName TCPUseTLS H2PING H2PingUseTLS"
    },
    "unit/consul/test_json.py": {"check": "DeregisterCriticalServiceAfter"},
    "compat/consul/test_catalog.py": {
        "query": "ID Name Template Service",
        "query service": "Service OnlyPassing IgnoreCheckIDs Tags NodeMeta ServiceMeta Connect",
        "query template": "Type Regexp RemoveEmptyTags",
    },
    "compat/consul/test_dns.py": {"query": "DNS"},
    "compat/consul/test_acl.py": {"query": "Token"},
    "compat/consul/test_session_queries.py": {"query": "Session"},
    "compat/consul/test_kv.py": {"session": "Node Checks NodeChecks ServiceChecks"},
}
"""The fields whose effect another test module shows."""


def test_every_accepted_field_has_a_case() -> None:
    accepted = {
        "service": definitions._SERVICE,
        "check": definitions._SERVICE_CHECK | {"id", "token"},
        "node": register_request._BODY,
        "catalog service": register_request._SERVICE,
        "catalog check": register_request._CHECK,
        "query": prepared_queries._FIELDS,
        "query service": prepared_queries._SERVICE_FIELDS,
        "query failover": prepared_queries._FAILOVER_FIELDS,
        "query template": prepared_queries._TEMPLATE_FIELDS,
        "session": {name.lower() for name in SESSION_FIELDS},
    }
    tested = {("check", name) for fields in (EVERY_RUN, *[run.definition for run in RUNS.values()]) for name in fields}
    tested |= {(kind, name) for table in (RETURNED, REFUSED, LOGGED) for kind in table for name in table[kind]}
    tested |= {("query service", "Near"), ("query service", "Failover")}
    for path, table in (("", STRUCTURAL), ("", READ_ONLY), *ELSEWHERE.items()):
        listed = {(kind, name) for kind, names in table.items() for name in names.split()}
        if path:
            text = (ROOT / "tests" / "servers" / path).read_text()
            assert not [name for _, name in listed if name not in text], f"{path} does not use these fields"
        tested |= listed
    untested = {(kind, name) for kind, names in accepted.items() for name in names}
    assert not untested - {(kind, name.lower()) for kind, name in tested}
