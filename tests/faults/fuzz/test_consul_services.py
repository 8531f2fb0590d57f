"""Bodies and questions of every shape to the registry: each has an answer, and what was taken leaves all reads whole."""

import http.client
import json
import random
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, unquote

import dns.message
import pytest
from tests.support import soaking
from tests.support.registry_nodes import RegistryNodes

from quorate.consul.dns.names import question
from quorate.consul.dns.server import DnsServer

SEED = soaking.seed("QUORATE_FUZZ_SEED")
ODD: list[Any] = [None, True, 0, -1, 1 << 70, 1.5, "", "x", "10s", "\x00\ud800é", "a/b c", [], ["x"], [None], {}, {"a": "b"}, {"a": {}}, [{}], "127.0.0.1", "::1", "passing"]  # fmt: skip
CHECK = {"CheckID": "c", "Name": "n", "Status": "passing", "TTL": "900s", "Notes": "", "HTTP": "", "Header": {}, "Interval": "", "DeregisterCriticalServiceAfter": "90m"}  # fmt: skip
SERVICE = {"ID": "s", "Name": "fuzz", "Tags": ["a"], "Port": 1, "Address": "", "Meta": {}, "Weights": {"Passing": 1, "Warning": 1}, "TaggedAddresses": {"lan": {"Address": "a", "Port": 1}}, "Proxy": {}, "Connect": {}, "Kind": "", "Ports": [], "Locality": {}, "AI": {}, "EnableTagOverride": False, "Check": CHECK, "Checks": [CHECK]}  # fmt: skip
ENTRY = {"Node": "n", "Address": "a", "ID": "", "NodeMeta": {}, "TaggedAddresses": {}, "Service": {"ID": "s", "Service": "fuzz", "Tags": [], "Meta": {}, "Proxy": {}}, "Check": {"CheckID": "c", "Name": "n", "Status": "passing", "ServiceID": "s", "Definition": {}, "ServiceTags": []}, "Checks": [], "SkipNodeUpdate": False}  # fmt: skip
QUERY = {"Name": "q", "Token": "", "Template": {"Type": "name_prefix_match", "Regexp": "(q)(.*)", "RemoveEmptyTags": True}, "Service": {"Service": "${match(1)}fuzz", "Failover": {"NearestN": 0, "Datacenters": []}, "OnlyPassing": False, "IgnoreCheckIDs": ["c"], "Near": "", "Tags": ["!${name.full}"], "NodeMeta": {}, "ServiceMeta": {}, "Connect": False}, "DNS": {"TTL": "10s"}}  # fmt: skip
BODIES = {"query": QUERY, "agent/service/register": SERVICE, "agent/check/register": {"Name": "n", "ServiceID": "s", "TTL": "900s", "Notes": ""}, "catalog/register": ENTRY, "catalog/deregister": {"Node": "n", "ServiceID": "", "CheckID": ""}, "agent/check/update/c": {"Status": "passing", "Output": ""}}  # fmt: skip
READS = ["agent/services", "agent/checks", "catalog/services", "catalog/nodes", "health/state/any", "catalog/node/n", "catalog/node/quorate", "health/node/quorate", "query"]  # fmt: skip


@pytest.fixture(scope="module")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[http.client.HTTPConnection]:
    with RegistryNodes(tmp_path_factory.mktemp("registry")) as nodes:
        yield http.client.HTTPConnection(nodes.http[0], timeout=60)


def spoilt(draw: random.Random, value: Any) -> Any:
    """The same with something else in one place or a few."""
    if draw.random() < 0.1:
        return draw.choice(ODD)
    if isinstance(value, dict):
        return {name: spoilt(draw, item) for name, item in value.items() if draw.random() > 0.1}
    return [spoilt(draw, item) for item in value] if isinstance(value, list) else value


def ask(connection: http.client.HTTPConnection, method: str, path: str, body: str = "") -> tuple[int, bytes]:
    connection.request(method, f"/v1/{path}", body)
    answer = connection.getresponse()
    return answer.status, answer.read()


def test_no_body_harms_what_others_read(connection: http.client.HTTPConnection) -> None:
    draw = random.Random(SEED)
    for number in range(1500):
        path = draw.choice(list(BODIES))
        body = json.dumps(spoilt(draw, BODIES[path]))
        status, text = ask(connection, "POST" if path == "query" else "PUT", path, body)
        if path == "query":
            for read in ("query/q/execute", "query/qq/explain"):
                assert b"Internal Server Error" not in ask(connection, "GET", read)[1], (SEED, body, read)
        # a refusal says what is wrong; a bug of ours says no more than that
        assert b"Internal Server Error" not in text, (SEED, path, body)
        if number % 20 == 0 and status == 200:
            names = json.loads(ask(connection, "GET", "catalog/services")[1])
            for read in [*READS, *[f"{kind}/service/{quote(name)}" for name in names if name for kind in ("health", "catalog")]]:  # fmt: skip
                status, text = ask(connection, "GET", read)
                # Consul, too, refuses a path with a control character, although it registers such a name
                assert status == (200 if unquote(read).isprintable() else 400), (SEED, path, body, read, text)
                if status == 200:
                    json.loads(text)


class _Nobody:
    """What a name server needs to refuse."""

    class registry:  # noqa: N801
        loaded = False


def test_no_datagram_is_an_error() -> None:
    draw = random.Random(SEED)
    server = DnsServer(_Nobody(), _Nobody())  # type: ignore[arg-type]
    whole = dns.message.make_query("_web._tcp.service.consul", "SRV", use_edns=0).to_wire()
    for _ in range(20_000):
        query = bytearray(whole)
        for _ in range(draw.randrange(4)):
            query[draw.randrange(len(query))] = draw.randrange(256)
        answer = server.datagram(bytes(query[: draw.randrange(len(query) + 1)]), "127.0.0.1")
        assert answer is None or answer[:2] == bytes(query[:2])
    for _ in range(20_000):
        question([draw.choice(["", "_", "service", "node", "addr", "dc1", "web"]) for _ in range(draw.randrange(6))])
