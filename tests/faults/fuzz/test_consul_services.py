"""Bodies and questions of every shape to the registry: each has an answer, and what was taken leaves all reads whole."""

import http.client
import json
import random
from collections.abc import Iterator
from urllib.parse import quote, unquote

import dns.message
import pytest
from tests.faults.fuzz.json_bodies import BODIES, READS, mutate_json
from tests.support import soaking
from tests.support.registry_nodes import RegistryNodes

from quorate.consul.dns.names import question
from quorate.consul.dns.server import DnsServer

SEED = soaking.seed("QUORATE_FUZZ_SEED")


@pytest.fixture(scope="module")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[http.client.HTTPConnection]:
    with RegistryNodes(tmp_path_factory.mktemp("registry")) as nodes:
        yield http.client.HTTPConnection(nodes.http[0], timeout=60)


def ask(connection: http.client.HTTPConnection, method: str, path: str, body: str = "") -> tuple[int, bytes]:
    connection.request(method, f"/v1/{path}", body)
    answer = connection.getresponse()
    return answer.status, answer.read()


def test_no_body_harms_what_others_read(connection: http.client.HTTPConnection) -> None:
    draw = random.Random(SEED)
    for number in range(1500):
        path = draw.choice(list(BODIES))
        body = json.dumps(mutate_json(draw, BODIES[path]))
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
