"""A server and a client agent keep serving under malformed input on each of their ports."""

import contextlib
import json
import socket
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from random import Random
from typing import Any

import dns.message
import pytest
from tests.servers.faults.fuzz.frames import mutated
from tests.servers.faults.fuzz.json_bodies import READS, mutate_json
from tests.servers.faults.fuzz.ports import corrupt, http_requests
from tests.support.consul_agents import QUORATE, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.consul.catalog.definitions import SOURCE
from quorate.servers.consul.dns import protocol as dns_protocol
from quorate.servers.consul.rpc import protocol
from quorate.servers.consul.server.multiplexer import Channel
from quorate.servers.registry.state.records import Check, Instance, Node, pack

ROUNDS = 200
CHECK = Check("c", "n", "passing", definition={"type": "ttl"})
FIELDS = {"TaggedAddresses": {"lan": {"Address": "10.0.0.1", "Port": 1}}, "EnableTagOverride": True, "Kind": ""}
RECORDS: dict[tuple[str, str], Instance | Node] = {
    ("fuzz", "s"): Instance(
        "fuzz", "s", "n", "10.0.0.1", 1, ("a",), {"a": "b"}, (2, 1), (CHECK,), extra={SOURCE: FIELDS}
    ),
    ("", "c"): Node("n", checks=(CHECK,)),
    ("", ""): Node("n", tagged_addresses={"lan": "10.0.0.1"}, meta={"a": "b"}),
}
NAMES = ("fuzz.service.consul", "n.node.consul", "_fuzz._a.service.consul", "1.0.0.10.in-addr.arpa")
SERVICE_READS = ("health/service/fuzz", "catalog/service/fuzz", "agent/members")


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Agent, Agent]]:
    with Agents(tmp_path_factory.mktemp("agents"), QUORATE) as agents:
        server = agents.start("s", "-dev").wait_for_catalog()
        yield server, agents.client("a", server)


def assert_serving(server: Agent, client: Agent) -> None:
    def reads_succeed() -> bool:
        statuses = {client.request("GET", f"/v1/{read}").status for read in (*READS, *SERVICE_READS)}
        for agent in (server, client):
            assert "Traceback" not in agent.output(), agent.output()[-3000:]
        return statuses == {200}

    wait_until(reads_succeed, TIMEOUT_S, "the reads succeed")


def post(server: Agent, path: str, body: object) -> None:
    with contextlib.closing(HTTPConnection(server.lan, timeout=TIMEOUT_S)) as connection:
        connection.request("POST", path, body if isinstance(body, bytes) else json.dumps(body))
        connection.getresponse().read()


def query(random: Random) -> bytes:
    return dns.message.make_query(random.choice(NAMES), random.choice(("A", "SRV", "ANY", "PTR")), id=1).to_wire()


def dns_frames(random: Random) -> list[bytes]:
    return [dns_protocol.pack_frames([mutated(random, query(random))]) for _ in range(3)]


def server_frames(random: Random) -> list[bytes]:
    head = f"POST {random.choice(('/status', '/remove'))} HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n"
    return [bytes((random.choice((Channel.DISCOVERY, *Channel)), 0)), f"{head}a b c".encode()]


@pytest.mark.parametrize(
    ("on_server", "port", "frames"),
    [(True, "serf_lan", http_requests), (True, "server", server_frames), (False, "dns", dns_frames)],
)
def test_corrupt_bytes(
    pair: tuple[Agent, Agent], on_server: bool, port: str, frames: Callable[[Random], list[bytes]]
) -> None:
    agent, random = pair[not on_server], Random(1)
    for _ in range(ROUNDS):
        with socket.create_connection((agent.host, agent.ports[port]), TIMEOUT_S) as sock, contextlib.suppress(OSError):
            sock.sendall(corrupt(random, frames(random), sized=False))
            sock.shutdown(socket.SHUT_WR)
            sock.recv(1)
    assert_serving(*pair)


def test_malformed_requests_of_an_agent(pair: tuple[Agent, Agent]) -> None:
    """Whatever record the servers accept from an agent, they can show to every client."""
    (server, client), random = pair, Random(1)
    own: dict[str, Any] = {"member": ["n", "id", "10.0.0.1", 1, False], "datacenter": "dc1", "cluster": ""}
    own |= {"node": "n", "process": "p", "secret": "s", "epoch": "e", "token": "t", "fingerprint": 0}
    for number in range(ROUNDS):
        if number % 10 == 0:
            post(server, protocol.HEARTBEAT, own)
            post(server, protocol.INVENTORY, own)
        other = f"other{number}"
        unknown_agent = own | {
            "member": [other, other, "10.0.0.2", 1, False],
            "node": other,
            "items": [["a", "a", "", "", 0]],
        }
        path = random.choice((protocol.HEARTBEAT, protocol.INVENTORY, protocol.SYNC, protocol.LEAVE, protocol.TOKEN))
        post(server, path, mutate_json(random, unknown_agent))
        items = [
            [*item, json.dumps(mutate_json(random, json.loads(pack(record)))), "", False]
            for item, record in RECORDS.items()
        ]
        post(server, protocol.SYNC, own | {"items": items})
        post(server, dns_protocol.PATH, mutated(random, dns_protocol.pack_frames([b"{}", query(random)])))
        client.request("GET", f"/v1/{random.choice(SERVICE_READS)}")
    assert_serving(server, client)
