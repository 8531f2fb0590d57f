"""Fuzzes Consul's service API and DNS. Every request gets a response, and no accepted write breaks a read."""

import http.client
import json
import random
from collections.abc import Iterator
from urllib.parse import quote, unquote

import dns.message
import pytest
from tests.faults.fuzz.json_bodies import BODIES, READS, mutate_json
from tests.support import soaking
from tests.support.clusters import running_cluster

from quorate.consul.acl.resolver import ALLOW_ALL
from quorate.consul.dns.names import question
from quorate.consul.dns.protocol import Lookup, first_question
from quorate.consul.dns.server import DnsServer
from quorate.consul.dns.settings import DnsSettings

SEED = soaking.seed("QUORATE_FUZZ_SEED")


@pytest.fixture(scope="module")
def connection() -> Iterator[http.client.HTTPConnection]:
    with running_cluster(registry=1) as cluster:
        yield http.client.HTTPConnection(cluster.registry.consul, timeout=60)


def send(connection: http.client.HTTPConnection, method: str, path: str, body: str = "") -> tuple[int, bytes]:
    connection.request(method, f"/v1/{path}", body)
    response = connection.getresponse()
    return response.status, response.read()


def test_no_request_body_breaks_reads(connection: http.client.HTTPConnection) -> None:
    rng = random.Random(SEED)
    for number in range(1500):
        path = rng.choice(list(BODIES))
        body = json.dumps(mutate_json(rng, BODIES[path]))
        status, text = send(connection, "POST" if path == "query" else "PUT", path, body)
        if path == "query":
            for read in ("query/q/execute", "query/qq/explain"):
                assert b"Internal Server Error" not in send(connection, "GET", read)[1], (SEED, body, read)
        # A rejection gives a reason. Only a bug produces this generic text.
        assert b"Internal Server Error" not in text, (SEED, path, body)
        if number % 20 == 0 and status == 200:
            names = json.loads(send(connection, "GET", "catalog/services")[1])
            for read in [
                *READS,
                *[f"{kind}/service/{quote(name)}" for name in names if name for kind in ("health", "catalog")],
            ]:
                status, text = send(connection, "GET", read)
                # Consul also rejects a path with a control character, although it registers such a name.
                assert status == (200 if unquote(read).isprintable() else 400), (SEED, path, body, read, text)
                if status == 200:
                    json.loads(text)


class _UnloadedBackend:
    """The minimal backend that the DNS server needs in order to refuse a query."""

    class registry:  # noqa: N801
        loaded = False


def test_no_datagram_raises() -> None:
    rng = random.Random(SEED)
    server = DnsServer(_UnloadedBackend(), _UnloadedBackend())  # type: ignore[arg-type]
    whole = dns.message.make_query("_web._tcp.service.consul", "SRV", use_edns=0).to_wire()
    for _ in range(20_000):
        query = bytearray(whole)
        for _ in range(rng.randrange(4)):
            query[rng.randrange(len(query))] = rng.randrange(256)
        lookup = Lookup(bytes(query[: rng.randrange(len(query) + 1)]), False)
        first_question(lookup.query)
        result = server.look_up(DnsSettings(), lookup, ALLOW_ALL)
        assert result is None or result.response[:2] == bytes(query[:2])
    for _ in range(20_000):
        question(
            [rng.choice(["", "_", "service", "node", "addr", "dc1", "web"]) for _ in range(rng.randrange(6))], "dc1"
        )
