"""The same DNS queries go to Quorate's registry and to real Consul, which have the same services.

The comparison omits times, and the node metadata that Consul adds without being queried for it. Quorate names hosts by
their addresses where Consul names the agent's node.
"""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import dns.flags
import dns.message
import dns.query
import dns.rcode
import pytest
from tests.support.consul_agents import CONSUL, CONSUL_IN_SOAK, Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports
from tests.support.recordings import Original, Recording
from tests.support.registry_nodes import RegistryNodes

TTL = {"TTL": "900s"}
SERVICES = [
    {
        "ID": "w1",
        "Name": "web",
        "Tags": ["a", "V.1"],
        "Address": "10.0.0.5",
        "Port": 80,
        "Check": {**TTL, "Status": "passing"},
    },
    {"ID": "w2", "Name": "web", "Address": "10.0.0.6", "Port": 81, "Check": {**TTL, "Status": "warning"}},
    {"ID": "w3", "Name": "web", "Address": "10.0.0.7", "Port": 82, "Check": TTL},
    {"Name": "critical", "Port": 82, "Address": "10.0.0.9", "Check": TTL},
    {"Name": "here", "Port": 90},
    {"Name": "six", "Port": 83, "Address": "fd00::5"},
    {"Name": "host", "Port": 84, "Address": "db.example.com"},
    {"Name": "alias", "Port": 84, "Address": "six.service.consul"},
    {"Name": "heavy", "Port": 84, "Address": "10.0.0.5", "Weights": {"Passing": 7, "Warning": 2}},
    *[{"ID": f"m{number}", "Name": "many", "Address": f"10.0.1.{number}", "Port": 80} for number in range(60)],
]
NODES = [
    {
        "Node": "ext",
        "Address": "10.1.1.1",
        "Service": {"Service": "db", "Port": 5432, "Tags": ["x"]},
        "NodeMeta": {"zone": "z1"},
    },
    {"Node": "named", "Address": "ext.example.com", "Service": {"Service": "dbn", "Port": 5432}},
    {"Node": "ext6", "Address": "fd00::9"},
]
QUERIES = [
    {"Name": "ready", "Service": {"Service": "web", "OnlyPassing": True}, "DNS": {"TTL": "10s"}},
    {"Name": "nobody", "Service": {"Service": "critical"}},
    {"Name": "any.", "Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${name.suffix}"}},
]
QUESTIONS = [
    "ready.query.consul A SRV AAAA",
    "ready.query.dc1.consul A",
    "nobody.query.consul A",
    "none.query.consul A",
    "any.web.query.consul A SRV",
    "",
    "web.service.consul A AAAA SRV ANY TXT MX",
    "web.service.dc1.consul A SRV",
    "web.service.dc2.consul A",
    "WEB.Service.Consul A",
    "a.web.service.consul A SRV",
    "v.1.web.service.consul A",
    "x.web.service.consul A",
    "_web._tcp.service.consul SRV A",
    "_web._a.service.consul SRV",
    "_web._x.service.consul SRV",
    "_web._tcp.service.dc1.consul SRV",
    "critical.service.consul A SRV",
    "none.service.consul A AAAA SRV",
    "here.service.consul A",
    "six.service.consul A AAAA SRV",
    "host.service.consul A AAAA SRV CNAME",
    "alias.service.consul A AAAA",
    "heavy.service.consul SRV",
    "db.service.consul A SRV",
    "dbn.service.consul A SRV",
    "ext.node.consul A TXT ANY",
    "ext.node.dc1.consul A",
    "named.node.consul A",
    "ext6.node.consul AAAA",
    "none.node.consul A",
    "0a000005.addr.dc1.consul A",
    "0a000005.addr.consul A AAAA SRV",
    "fd000000000000000000000000000005.addr.dc1.consul AAAA",
    "consul A",
    "service.consul A",
    "foo.consul A",
    "web.foo.consul A",
    "example.com A",
    "",
]
Summary = tuple[str, str, list[str], list[str], list[str]]


def fill(address: str) -> None:
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        for path, bodies in (("agent/service/register", SERVICES), ("catalog/register", NODES)):
            for body in bodies:
                connection.request("PUT", f"/v1/{path}", json.dumps(body))
                response = connection.getresponse()
                assert (response.status, response.read()) in ((200, b""), (200, b"true"))
        for body in QUERIES:
            connection.request("POST", "/v1/query", json.dumps(body))
            response = connection.getresponse()
            assert (response.status, response.read()[:5]) == (200, b'{"ID"')


@contextmanager
def running_consul(folder: Path) -> Iterator[int]:
    """Yield Consul's DNS port."""
    with Consul(folder / "consul") as server:
        fill(server.http)
        yield server.ports["dns"]


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    (port,) = free_ports(1)
    with RegistryNodes(tmp_path_factory.mktemp("ours"), settings={"ports": {"dns": port}}) as nodes:
        fill(nodes.http[0])
        yield port


@pytest.fixture(scope="module")
def consul(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[int]]:
    with Original(recording, lambda: running_consul(tmp_path_factory.mktemp("theirs"))) as original:
        yield original


@pytest.fixture(params=CONSUL_IN_SOAK)
def port(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[int]:
    if request.param == CONSUL:
        with running_consul(tmp_path) as theirs:
            yield theirs
    else:
        yield request.getfixturevalue("ours")


def resolve(port: int, name: str, kind: str, payload: int = 0, tcp: bool = False) -> dns.message.Message:
    query = dns.message.make_query(name, kind, use_edns=payload > 0, payload=payload)
    return (dns.query.tcp if tcp else dns.query.udp)(query, "127.0.0.1", port=port, timeout=30)


def comparable(response: dns.message.Message) -> Summary:
    def lines(section: list[dns.rrset.RRset], *without: str) -> list[str]:
        found = [
            line for records in section for line in records.to_text().split("\n") if records.rdtype.name not in without
        ]
        return sorted(" ".join(line.split()[:6]) if " SOA " in line else line for line in found)

    return (
        dns.rcode.to_text(response.rcode()),
        dns.flags.to_text(response.flags),
        lines(response.answer),
        lines(response.authority),
        lines(response.additional, "TXT"),
    )


@pytest.mark.parametrize(
    ("name", "kind"), [(line.split()[0], kind) for line in QUESTIONS if line for kind in line.split()[1:]]
)
def test_responses_match_consul(ours: int, consul: Original[int], name: str, kind: str) -> None:
    assert comparable(resolve(ours, name, kind)) == consul.responses(lambda port: comparable(resolve(port, name, kind)))


@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_response_fills_the_size_that_the_client_accepts(port: int, kind: str) -> None:
    """A client that accepts at most 512 bytes gets three instances. A TCP client gets all of them."""
    counts = [
        len(resolve(port, "many.service.consul", kind, payload, tcp).answer[0])
        for payload, tcp in ((0, False), (512, False), (4096, False), (0, True))
    ]
    assert counts[:2] == [3, 3]
    # Consul compresses names even where RFC 2782 forbids it, so all instances fit.
    assert 50 < counts[2] <= counts[3] == 60


@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_small_responses_are_shuffled(port: int, kind: str) -> None:
    seen = {str(record) for _ in range(10) for record in resolve(port, "many.service.consul", kind).answer[0]}
    assert len(seen) > 3
