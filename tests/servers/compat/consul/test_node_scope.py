"""Sessions, transactions and DNS on a client agent: the same requests go to Quorate's agents and to Consul's."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import dns.flags
import dns.message
import dns.query
import dns.rcode
import pytest
from tests.servers.compat.consul.test_dns import comparable
from tests.support.consul import why_no_consul
from tests.support.consul_agents import CONSUL, CONSUL_IN_SOAK, QUORATE, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.recordings import Original, Recording

SITE = {"datacenter": "east", "domain": "corp.example"}
DNS = {
    "alt_domain": "alt",
    "dns_config": {
        "node_ttl": "7s",
        "service_ttl": {"*": "5s", "w*": "6s", "warm": "8s"},
        "only_passing": True,
        "enable_truncate": True,
        "udp_answer_limit": 2,
        "a_record_limit": 4,
    },
}
ALIVE = {"CheckID": "serfHealth", "Status": "passing"}
NODES: list[dict[str, Any]] = [
    {"Node": "n1", "Address": "10.1.0.1", "NodeMeta": {"zone": "z1"}, "Service": {"Service": "web", "Port": 80}},
    {"Node": "n2", "Address": "10.1.0.2", "Service": {"Service": "web"}, "Check": {**ALIVE, "Status": "critical"}},
    {"Node": "n3", "Address": "fd00::3", "Service": {"Service": "own", "Address": "10.2.0.3"}, "Check": ALIVE},
    {"Node": "n4", "Address": "10.1.0.4", "Service": {"Service": "warm"}, "Check": {**ALIVE, "Status": "warning"}},
    {"Node": "n5", "Address": "db.node.outside", "Service": {"Service": "db"}},
    {"Node": "n6", "Address": "10.1.0.6", "Service": {"Service": "alias", "Address": "n1.node.corp.example"}},
    *[{"Node": f"m{at}", "Address": f"10.3.0.{at}", "Service": {"Service": "many"}} for at in range(6)],
]
QUESTIONS = [
    "n1.node.corp.example A TXT ANY",
    "n1.node.east.corp.example A",
    "n1.node.dc1.corp.example A",
    "n1.node.alt A",
    "n3.node.corp.example AAAA",
    "n5.node.corp.example A",
    "a.node.corp.example A",
    "web.service.corp.example A SRV ANY",
    "web.service.east.alt SRV",
    "_web._tcp.corp.example SRV",
    "own.service.corp.example A SRV",
    "warm.service.corp.example A",
    "db.service.corp.example A SRV",
    "alias.service.corp.example A SRV",
    "corp.example SOA NS",
    "1.0.1.10.in-addr.arpa PTR",
    "3.0.2.10.in-addr.arpa PTR",
    "9.9.9.10.in-addr.arpa PTR",
    "9.9.9.11.in-addr.arpa PTR",
    "db.node.outside A",
    "none.node.outside A",
    "web.service.consul A",
]


@pytest.fixture(scope="module")
def recursor(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A Consul agent as the DNS server of another domain."""
    if reason := why_no_consul():
        pytest.skip(reason)
    with Agents(tmp_path_factory.mktemp("outside"), CONSUL) as outside:
        agent = outside.start("r", "-dev", settings={"domain": "outside"}).wait_for_catalog()
        agent.put("/v1/catalog/register", {"Node": "db", "Address": "10.9.9.9"})
        yield agent


@contextmanager
def running(kind: str, folder: Path, recursor: Agent) -> Iterator[Agents]:
    """Run a server and a client. The client's first recursor is a closed port."""
    recursors = [f"127.0.0.1:{port}" for port in (*free_ports(1), recursor.ports["dns"])]
    with Agents(folder, kind) as agents:
        server = agents.server("s", settings=SITE)
        settings = {**SITE, **DNS, "recursors": recursors}
        settings["dns_config"] = {**DNS["dns_config"], "recursor_timeout": "60s"}  # type: ignore[dict-item]
        client = agents.client("a", server, host="127.0.0.2", settings=settings)
        for node in NODES:
            client.put("/v1/catalog/register", node)
        yield agents


@pytest.fixture(scope="module")
def ours(recursor: Agent, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    with running(QUORATE, tmp_path_factory.mktemp(QUORATE), recursor) as agents:
        yield agents


@pytest.fixture(scope="module")
def consul(
    recording: Recording, recursor: Agent, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Original[Agents]]:
    with Original(recording, lambda: running(CONSUL, tmp_path_factory.mktemp(CONSUL), recursor)) as original:
        yield original


@pytest.fixture(params=CONSUL_IN_SOAK)
def agents(request: pytest.FixtureRequest, recursor: Agent, tmp_path: Path) -> Iterator[Agents]:
    if request.param == CONSUL:
        with running(CONSUL, tmp_path, recursor) as theirs:
            yield theirs
    else:
        yield request.getfixturevalue("ours")


@pytest.fixture
def client(agents: Agents) -> Agent:
    return agents.all[1]


def resolve(agent: Agent, name: str, kind: str, tcp: bool = False) -> dns.message.Message:
    send = dns.query.tcp if tcp else dns.query.udp
    return send(dns.message.make_query(name, kind), agent.host, port=agent.ports["dns"], timeout=TIMEOUT_S)


def resolve_patiently(agent: Agent, name: str) -> dns.message.Message:
    """Send an A query. A stalled server causes SERVFAIL, which clients retry."""
    responses = (resolve(agent, name, "A") for _ in range(30))
    return next(response for response in responses if response.rcode() != dns.rcode.SERVFAIL)


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("line", QUESTIONS)
def test_dns_responses_match_consul(ours: Agents, consul: Original[Agents], line: str, tcp: bool) -> None:
    name, *kinds = line.split()
    theirs = consul.responses(lambda real: {kind: comparable(resolve(real.all[1], name, kind, tcp)) for kind in kinds})
    for kind in kinds:
        # A stalled server causes SERVFAIL, which clients retry.
        for _ in range(3):
            found = comparable(resolve(ours.all[1], name, kind, tcp))
            if found[0] != "SERVFAIL" or found == theirs[kind]:
                break
        assert found == theirs[kind], kind


def test_dns_limits_match_consul(client: Agent) -> None:
    responses = [resolve(client, "many.service.alt", kind, tcp) for kind in ("A", "SRV") for tcp in (False, True)]
    sizes = [(len(response.answer[0]), bool(response.flags & dns.flags.TC)) for response in responses]
    assert sizes == [(2, True), (4, False), (2, True), (6, False)]


def test_query_names_ignore_case_and_near_applies_to_dns(client: Agent) -> None:
    query = {"Name": "Closest", "Service": {"Service": "many", "Near": "m4"}}
    assert client.request("POST", "/v1/query", query).status == 200
    assert client.request("POST", "/v1/query", {**query, "Name": "closest"}).status == 500
    assert client.get("/v1/query/CLOSEST/execute")["Nodes"][0]["Node"]["Node"] == "m4"
    client.put("/v1/agent/service/register", {"Name": "local"})
    client.put("/v1/catalog/register", {"Node": "far", "Address": "10.5.0.1", "Service": {"Service": "local"}})
    template = {"Name": "my-", "Template": {"Type": "name_prefix_match"}}
    client.request("POST", "/v1/query", {**template, "Service": {"Service": "${name.suffix}", "Near": "_agent"}})
    wait_until(lambda: len(client.get("/v1/catalog/service/local")) == 2, TIMEOUT_S, "the service is synced")
    for name, nearest in (("closest", "10.3.0.4"), ("my-local", client.host)):
        responses = [resolve_patiently(client, f"{name}.query.alt") for _ in range(10)]
        assert {str(one.answer[0][0]) for one in responses} == {nearest}


def test_reload_applies_dns_settings_except_the_domain(agents: Agents) -> None:
    server = agents.all[0]
    changed = {"node_ttl": "9s", "soa": {"min_ttl": 4}, "enable_additional_node_meta_txt": False}
    server.configure("later", {"domain": "other", "dns_config": changed})
    server.put("/v1/agent/reload")
    found, missing = (resolve_patiently(server, f"{name}.node.corp.example") for name in ("n1", "none"))
    assert (found.answer[0].ttl, found.additional, missing.authority[0].ttl) == (9, [], 4)


def outcome(agent: Agent, method: str, target: str, body: object = None) -> tuple[int, Any]:
    """Return the status and body of a response, without indexes and random IDs."""
    reply = agent.request(method, f"/v1/{target}", body)
    text = re.sub(r'(Index":\s*)[1-9]\d*', r"\g<1>1", reply.body.decode())
    text = re.sub(r"[0-9a-f-]{36}", "ID", text).replace("rpc error making call: ", "")
    return reply.status, json.loads(text) if text.startswith(("[", "{")) else text


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"Node": "n3"},
        {"Node": "n4"},
        {"Node": "n2"},
        {"Node": "n1"},
        {"Node": "n1", "Checks": []},
        {"Node": "n1", "NodeChecks": []},
        {"Node": "none"},
        {"Checks": ["serfHealth"]},
        {"NodeChecks": ["none"]},
        {"ServiceChecks": [{"ID": "serfHealth"}]},
        {"Checks": ["serfHealth", "serfHealth"]},
    ],
    ids=str,
)
def test_new_sessions_match_consul(ours: Agents, consul: Original[Agents], fields: dict[str, object]) -> None:
    def create(client: Agent) -> object:
        reply = client.request("PUT", "/v1/session/create", fields)
        if reply.status != 200:
            return outcome(client, "PUT", "session/create", fields)
        return outcome(client, "GET", f"session/info/{reply.json['ID']}")

    assert create(ours.all[1]) == consul.responses(lambda theirs: create(theirs.all[1]))


def test_failed_check_of_the_agent_releases_its_lock(client: Agent) -> None:
    client.put("/v1/agent/check/register", {"Name": "job", "TTL": "1h", "Status": "passing"})
    wait_until(lambda: len(client.get("/v1/health/node/a")) == 2, TIMEOUT_S, "the check is synced")
    session = client.put("/v1/session/create", {"Checks": ["job"], "Behavior": "delete"})["ID"]
    assert client.put(f"/v1/kv/job?acquire={session}")
    client.put("/v1/agent/check/fail/job")
    wait_until(lambda: client.request("GET", "/v1/kv/job").status == 404, TIMEOUT_S, "the lock is deleted")


def node(verb: str, **fields: object) -> dict[str, object]:
    return {"Node": {"Verb": verb, "Node": {"Node": "t", "Address": "10.4.0.1", **fields}}}


def service(verb: str, **fields: object) -> dict[str, object]:
    given = {"ID": "t1", "Service": "tx", "Weights": {"Passing": 1, "Warning": 1}, **fields}
    return {"Service": {"Verb": verb, "Node": "t", "Service": given}}


def check(verb: str, **fields: object) -> dict[str, object]:
    return {"Check": {"Verb": verb, "Check": {"Node": "t", "CheckID": "c", "Status": "passing", **fields}}}


TRANSACTIONS = [
    [node("get"), service("get"), check("get")],
    [service("set"), check("set")],
    [node("set"), check("set", ServiceID="t1")],
    [node("delete-cas"), service("delete-cas"), check("delete-cas"), node("cas", ModifyIndex=5)],
    [node("delete"), service("delete"), check("delete")],
    [node("cas", Meta={"a": "b"}), service("cas", Port=80, Tags=["x"]), check("cas", ServiceID="t1")],
    [node("get"), {"KV": {"Verb": "set", "Key": "t"}}, service("get"), check("get")],
    [node("cas"), service("cas"), check("cas")],
    [service("set", Port=81, Tags=["x"]), check("set", CheckID="d", Status="warning"), node("bad")],
    [service("set", Port=82, Tags=["x"]), check("set", CheckID="d", Status="warning")],
    [service("delete"), check("get")],
    [check("delete", CheckID="d"), service("get")],
    [node("delete")],
    [service("get"), check("get")],
]


def compare_transactions(script: Sequence[object], ours: Agents, consul: Original[Agents]) -> None:
    theirs = consul.responses(lambda real: [outcome(real.all[1], "PUT", "txn", operations) for operations in script])
    for operations, expected in zip(script, theirs, strict=True):
        assert outcome(ours.all[1], "PUT", "txn", operations) == expected, operations


def test_transactions_match_consul(ours: Agents, consul: Original[Agents]) -> None:
    compare_transactions(TRANSACTIONS, ours, consul)


def key(verb: str, name: str, **fields: object) -> dict[str, object]:
    return {"KV": {"Verb": verb, "Key": f"mixed/{name}", **fields}}


MIXED = [
    [key("set", "a", Value="MQ=="), node("set"), service("set"), key("set", "b"), check("set", ServiceID="t1")],
    # A failure on either side undoes the other side.
    [service("set", Port=1), key("cas", "a", Index=1), key("set", "c")],
    [key("set", "a", Value="Mg=="), service("cas", Port=2, ModifyIndex=1), key("delete", "b")],
    [key("get", "none"), check("delete"), node("delete")],
    [key("get-tree", ""), service("get"), check("get")],
    [key("check-not-exists", "c"), service("set", Port=3), key("get", "a"), key("delete", "b")],
    [key("delete-tree", ""), node("delete")],
    [key("get-tree", ""), node("get")],
]


def test_transactions_on_keys_and_the_catalog_match_consul(ours: Agents, consul: Original[Agents]) -> None:
    compare_transactions(MIXED, ours, consul)


def summary(agent: Agent, operations: Sequence[dict[str, object]]) -> list[str]:
    """Run a transaction, and return its errors or the keys in its results."""
    body: Any = outcome(agent, "PUT", "txn", operations)[1]
    items = [result["KV"] for result in body["Results"] or () if "KV" in result]
    errors = [f"{error['OpIndex']}: {error['What']}" for error in body["Errors"] or ()]
    return errors or [f"{item['Key']}={item['Value']} {item['LockIndex']} {item.get('Session')}" for item in items]


def around_the_end_of_a_session(agent: Agent, ending: Sequence[dict[str, object]], behavior: str) -> list[str]:
    """Return the outcome of several transactions that contain ``ending``, each with the keys and sessions after it."""
    outcomes = []
    for number in range(8):
        agent.put("/v1/txn", [node("set"), service("set"), check("set", ServiceID="t1")])
        settings = {
            "Node": "t",
            "NodeChecks": [],
            "ServiceChecks": [{"ID": "c"}],
            "Behavior": behavior,
            "LockDelay": "60s",
        }
        own = agent.put("/v1/session/create", settings)["ID"]
        other = agent.put("/v1/session/create", {"Node": "n3", "LockDelay": "0s"})["ID"]
        held, free = (f"{own}/{name}" for name in ("held", "free"))
        agent.put("/v1/txn", [key("lock", held, Session=own, Value="MQ==")])
        operations = [
            [*ending, key("lock", free, Session=own)],
            [key("lock", free, Session=own), key("get", free), *ending, key("get-tree", own)],
            [key("check-session", held, Session=own), *ending, key("check-session", held, Session=own)],
            [*ending, key("unlock", held, Session=own)],
            [key("unlock", held, Session=own), *ending, key("get", held)],
            [*ending, key("set", held, Value="Mg==")],
            [*ending, key("lock", held, Session=other), key("lock", held, Session=own)],
            [*ending, key("lock", held, Session=other)],
        ][number]
        during, after = summary(agent, operations), summary(agent, [key("get-tree", own)])
        outcomes.append(f"{during} {after} {len(agent.get('/v1/session/node/t'))}")
        agent.put(f"/v1/session/destroy/{other}")
        agent.put("/v1/txn", [key("delete-tree", ""), node("delete")])
    return outcomes


ENDINGS = {
    "node": [node("delete")],
    "service": [service("delete")],
    "check": [check("delete")],
    "critical": [check("set", ServiceID="t1", Status="critical")],
    "briefly critical": [check("set", ServiceID="t1", Status="critical"), check("set", ServiceID="t1")],
    "only a warning": [check("set", ServiceID="t1", Status="warning")],
}


@pytest.mark.parametrize("behavior", ["release", "delete"])
@pytest.mark.parametrize("name", ENDINGS)
def test_session_ends_between_the_operations_of_a_transaction_as_in_consul(
    ours: Agents, consul: Original[Agents], name: str, behavior: str
) -> None:
    theirs = consul.responses(lambda real: around_the_end_of_a_session(real.all[1], ENDINGS[name], behavior))
    assert around_the_end_of_a_session(ours.all[1], ENDINGS[name], behavior) == theirs


def test_keys_and_the_catalog_share_one_index_sequence(client: Agent) -> None:
    results = client.put("/v1/txn", [key("set", "index"), node("set"), service("set")])["Results"]
    (index,) = {next(iter(result.values()))["ModifyIndex"] for result in results}
    for path in ("kv/mixed/index", "health/service/tx"):
        assert int(client.request("GET", f"/v1/{path}").headers["X-Consul-Index"]) == index, path
    client.put("/v1/txn", [key("delete", "index"), node("delete")])


def test_indexes_in_results_work_for_cas(client: Agent) -> None:
    created = client.put("/v1/txn", [node("set"), service("set"), check("set", ServiceID="t1")])["Results"]
    first, second, third = (next(iter(result.values()))["ModifyIndex"] for result in created)
    client.put(
        "/v1/txn",
        [
            check("cas", ServiceID="t1", Status="warning", ModifyIndex=third),
            service("delete-cas", ModifyIndex=second),
            node("delete-cas", ModifyIndex=first),
        ],
    )
    assert client.get("/v1/catalog/node/t") is None


def test_agent_without_a_server_fails_its_domain_and_still_recurses(ours: Agents) -> None:
    recursor = ours.all[1]
    settings = {"recursors": [f"{recursor.host}:{recursor.ports['dns']}"], "dns_config": {"recursor_timeout": "60s"}}
    alone = ours.start("alone", host="127.0.0.3", settings=settings)
    for tcp in (False, True):
        assert resolve(alone, "web.service.consul", "A", tcp).rcode() == dns.rcode.SERVFAIL
        assert str(resolve(alone, "db.node.outside", "A", tcp).answer[0][0]) == "10.9.9.9"


def test_agent_uses_its_default_token_and_transactions_need_permissions(tmp_path: Path) -> None:
    root = str(uuid4())
    acl = {"enabled": True, "default_policy": "deny"}
    with Agents(tmp_path, QUORATE) as agents:
        server = agents.server("s", settings={"acl": {**acl, "tokens": {"master": root, "agent": root}}}, token=root)
        client = agents.client("a", server, settings={"acl": {**acl, "tokens": {"agent": root}}}, token=root)
        client.put("/v1/txn", [node("set"), service("set"), check("set", ServiceID="t1")])
        writes = [node("delete"), service("delete"), check("delete"), check("set", CheckID="new")]
        denied = client.request("PUT", "/v1/txn", writes, token="").json["Errors"]
        assert [error["What"] for error in denied] == ["Permission denied"] * len(writes)
        reads = [node("get"), service("get"), check("get")]
        assert client.request("PUT", "/v1/txn", reads, token="").json["Results"] == []

        def wait_for_code(code: dns.rcode.Rcode) -> None:
            wait_until(lambda: resolve(client, "tx.service.consul", "A").rcode() == code, TIMEOUT_S, code.name)

        wait_for_code(dns.rcode.NXDOMAIN)
        assert not resolve(client, "1.0.4.10.in-addr.arpa", "PTR").answer
        client.put("/v1/agent/token/default", {"Token": root})
        wait_for_code(dns.rcode.NOERROR)


@pytest.mark.parametrize("target", ["session/create", "kv/first"])
def test_first_request_to_a_new_server_waits_for_its_leader(tmp_path: Path, target: str) -> None:
    with Agents(tmp_path, QUORATE) as agents:
        server = agents.start(
            "s", "-server", "-bootstrap-expect=1", settings={"performance": {"rpc_hold_timeout": "2m"}}
        )
        reply = server.request("PUT", f"/v1/{target}")
        assert reply.status == 200, reply.body
