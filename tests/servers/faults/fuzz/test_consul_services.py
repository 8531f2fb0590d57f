"""Fuzzes Consul's service API and DNS. Every request gets a response, and no accepted write breaks a read."""

import contextlib
import http.client
import json
import random
import socket
from collections.abc import Iterator
from urllib.parse import quote, unquote

import dns.message
import psutil
import pytest
from tests.servers.faults.fuzz.health import MEBIBYTE
from tests.servers.faults.fuzz.json_bodies import BODIES, READS, mutate_json
from tests.support import soaking
from tests.support.clusters import running_cluster

from quorate.servers.consul.acl.resolver import ALLOW_ALL
from quorate.servers.consul.dns.names import question
from quorate.servers.consul.dns.protocol import Lookup, first_question
from quorate.servers.consul.dns.server import DnsServer
from quorate.servers.consul.dns.settings import DnsSettings
from quorate.testing import Cluster

SEED = soaking.seed("QUORATE_FUZZ_SEED")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster(registry=1) as running:
        yield running


@pytest.fixture
def connection(cluster: Cluster) -> Iterator[http.client.HTTPConnection]:
    with contextlib.closing(http.client.HTTPConnection(cluster.registry.consul, timeout=60)) as opened:
        yield opened


def send(connection: http.client.HTTPConnection, method: str, path: str, body: str | bytes = "") -> tuple[int, bytes]:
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


@pytest.fixture
def tree(connection: http.client.HTTPConnection) -> Iterator[int]:
    """Store 5 MB under ``tree/``, and yield the size of the response that has all of it."""
    for number in range(10):
        assert send(connection, "PUT", f"kv/tree/{number}", bytes(500_000))[0] == 200
    yield len(send(connection, "GET", "kv/tree/?recurse")[1])
    send(connection, "DELETE", "kv/tree/?recurse")


def test_clients_that_do_not_read(cluster: Cluster, connection: http.client.HTTPConnection, tree: int) -> None:
    """Each client requests the whole tree, and the server keeps serving others in bounded memory."""
    server = psutil.Process(cluster.registry.members[0].pid)
    limit = server.memory_info().rss + 128 * MEBIBYTE + 8 * tree
    with contextlib.ExitStack() as opened:
        for _ in range(100):
            sock = opened.enter_context(socket.create_connection((connection.host, connection.port), 60))
            sock.sendall(b"GET /v1/kv/tree/?recurse HTTP/1.1\r\nHost: localhost\r\n\r\n")
        for _ in range(50):
            assert send(connection, "PUT", "kv/small") == (200, b"true")
            assert server.memory_info().rss < limit


@pytest.mark.usefixtures("tree")
def test_transaction_with_an_oversized_result_is_rejected(connection: http.client.HTTPConnection) -> None:
    status, text = send(connection, "PUT", "txn", json.dumps([{"KV": {"Verb": "get-tree", "Key": "tree"}}] * 128))
    assert (status, b"too large" in text) == (413, True)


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
