"""On the ports of Kafka, ZooKeeper, Sentinel and the store, a client without rights costs little work and memory.

Work is the number of function calls, so the results do not depend on the machine.
"""

import gc
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any
from unittest.mock import patch

import pytest
from tests.servers.unit.kafka.client_requests import fetch_topic, session_fetch
from tests.servers.unit.kafka.security.test_authorizer import SecuredNodes, acl, create, grant, logged_in
from tests.servers.unit.kv.test_connections import server_of
from tests.servers.unit.sentinel.client_bench import Bench
from tests.servers.unit.zookeeper.server import test_throttling as zookeeper
from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes
from tests.support.zookeeper_wire import path_watch_body

from quorate.common.health import KAFKA_REQUEST
from quorate.servers.kafka.metadata.acls import READ
from quorate.servers.kafka.network import dispatch, socket_server
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.messages import schemas_of
from quorate.servers.kafka.protocol.schema import Field
from quorate.servers.kv.protocol import wire
from quorate.servers.sentinel.protocol.resp import ReplyError
from quorate.servers.sentinel.server.command_table import ALL
from quorate.servers.zookeeper.config.sasl import Logins
from quorate.servers.zookeeper.protocol.constants import Op


def calls_of(work: Callable[[], object]) -> int:
    calls, previous = count(), sys.getprofile()
    was_collecting = gc.isenabled()
    gc.disable()  # The finalizers of other tests' objects must not count.
    sys.setprofile(lambda frame, event, argument: event.endswith("call") and next(calls))
    try:
        work()
    finally:
        sys.setprofile(previous)
        if was_collecting:
            gc.enable()
    return next(calls)


@contextmanager
def keeps_at_most(limit: int) -> Iterator[None]:
    """Check the bytes that are allocated in the block and are still in use after it."""
    tracemalloc.start()
    try:
        yield
        gc.collect()
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    # Leave out the single large blocks with which the interpreter's own tables grow.
    kept = sum(trace.size for trace in snapshot.traces if trace.size < 300_000)
    assert kept <= limit, snapshot.statistics("lineno")[:3]


# ---- Kafka


class ClosedNodes(SecuredNodes):
    super_users = "User:root"


MODES = pytest.mark.parametrize(
    ("port", "zookeeper_mode"),
    [(PORT, False), (CONTROLLER_PORT, False), (PORT, True)],
    ids=["broker", "controller", "ZooKeeper mode"],
)


def closed_node(zookeeper_mode: bool = False) -> Nodes:
    nodes = ClosedNodes(quorate_zookeeper_errors=zookeeper_mode)
    nodes.serve()
    return nodes


def served(nodes: Nodes, port: int) -> list[tuple[Api, int]]:
    rows = Client(nodes, 1, port).request(Api.API_VERSIONS, 0)["api_keys"]
    return [(Api(row["api_key"]), row["max_version"]) for row in rows]


def filled(fields: list[Field], version: int, items: int, names: Iterator[int]) -> Message:
    """Return a message with new names everywhere, and ``items`` entries in each outermost array."""

    def value(field: Field) -> Any:
        if field.type == "{}":
            return filled(field.fields, version, 1, names)
        if field.type == "string":
            return f"{next(names):0200}"
        return next(names).to_bytes(16) if field.type == "uuid" else 0

    message: Message = {}
    for field in fields:
        if not field.within(version):
            continue
        if field.array:
            rows = [value(field) for _ in range(min(items, 100))]
            message[field.name] = rows * max(items // 100, 1) if rows or version < field.null_from else None
        elif field.type in ("string", "uuid") and field.default is not None:
            message[field.name] = value(field)
        elif field.name == "acks":
            message[field.name] = 1
    return message


def send(client: Client, api: Api, version: int, items: int, names: Iterator[int]) -> None:
    client.responses.clear()
    client.begin(api, version, **filled(schemas_of(api)[0].fields, version, items, names))


def has_ended(client: Client) -> bool:
    return bool(client.responses or client.close_reason)


def longest_turn(nodes: Nodes, port: int, api: Api, version: int, items: int) -> int:
    """Return the calls in the longest turn of a request. It is sent twice, because the first compiles the codecs."""
    first = Client(nodes, 1, port)
    send(first, api, version, min(items, 1), count(1))
    nodes.until(partial(has_ended, first))
    client, longest = Client(nodes, 1, port), 0
    send(client, api, version, items, count(1))
    while not has_ended(client):
        longest = max(longest, calls_of(nodes.scheduler.step))
    return longest


@pytest.mark.slow
@MODES
def test_kafka_work_depends_neither_on_the_cluster_nor_on_a_long_request(port: int, zookeeper_mode: bool) -> None:
    nodes = closed_node(zookeeper_mode)
    topics = [{"name": f"t{number}", "num_partitions": 1, "replication_factor": 1} for number in range(200)]
    logged_in(nodes, "root", "r").request(Api.CREATE_TOPICS, 7, topics=topics, timeout_ms=10_000)
    nodes.advance(5.3)
    too_many = dispatch.ITEMS_WITHOUT_RIGHTS + 100
    for api, version in served(nodes, port):
        for items, limit in ((0, 1000), (20, 4000), (too_many, 5000)):
            assert longest_turn(nodes, port, api, version, items) < limit, (api, items)


@pytest.mark.slow
@MODES
def test_kafka_keeps_nothing_of_the_requests(port: int, zookeeper_mode: bool) -> None:
    nodes, names = closed_node(zookeeper_mode), count(1)
    clients = {each: Client(nodes, 1, port) for each in served(nodes, port)}

    def send_all(items: int) -> None:
        for (api, version), client in clients.items():
            if not client.close_reason:
                send(client, api, version, items, names)
                nodes.until(partial(has_ended, client))
                client.responses.clear()

    send_all(1)
    with keeps_at_most(80_000):
        send_all(50)


@pytest.mark.parametrize("port", [PORT, CONTROLLER_PORT])
def test_status_probe_examines_partitions_only_for_a_client_with_rights(port: int) -> None:
    nodes = closed_node()
    for client, examinations in ((Client(nodes, 1, port), 0), (logged_in(nodes, "root", "r"), 1)):
        # The client cannot decode the response to a request that it has not encoded.
        with (
            patch("quorate.servers.kafka.node.partition_problems", return_value=[]) as examine,
            patch.object(client, "received") as received,
        ):
            client.send(len(KAFKA_REQUEST).to_bytes(4) + KAFKA_REQUEST)
            nodes.advance(0.1)
        assert received.called
        assert examine.call_count == examinations


def test_kafka_buffers_a_large_request_only_for_a_client_with_rights() -> None:
    nodes, size = closed_node(), socket_server.BYTES_WITHOUT_RIGHTS + 1
    clients = [Client(nodes, 1), Client(nodes, 1, CONTROLLER_PORT), logged_in(nodes, "root", "r")]
    for client in clients:
        client.send((size + 1).to_bytes(4) + bytes(size))
    nodes.advance(5)
    assert [bool(client.close_reason) for client in clients] == [True, True, False]


def test_fetch_session_ends_with_a_denied_partition() -> None:
    nodes = closed_node()
    root, alice = logged_in(nodes, "root", "r"), logged_in(nodes, "alice", "a")
    assert create(root, "t") == create(root, "u") == 0
    grant(root, acl("t", READ))
    allowed, denied = fetch_topic("t", 0), fetch_topic("u", 0)
    assert session_fetch(alice, 0, 0, allowed, denied)["session_id"] == 0

    session = session_fetch(alice, 0, 0, allowed)["session_id"]
    response = session_fetch(alice, session, 1, denied)
    assert response["responses"][-1]["partitions"][0]["error_code"] == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert response["session_id"] == 0
    assert session_fetch(alice, session, 2)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND

    grant(root, acl("u", READ))
    assert session_fetch(alice, 0, 0, allowed, denied)["session_id"] != 0


@pytest.mark.slow
@pytest.mark.parametrize(("version", "epoch"), [(11, -1), (17, 0)])
def test_denied_fetch_is_not_kept_until_its_timeout(version: int, epoch: int) -> None:
    client = Client(closed_node(), 1)
    topic = {"topic": "t", "topic_id": b"t" * 16, "partitions": [{"partition": number} for number in range(3000)]}
    client.request(Api.FETCH, version)
    with keeps_at_most(100_000):
        client.request(Api.FETCH, version, topics=[topic], session_epoch=epoch, max_wait_ms=60_000, min_bytes=1)
        client.responses.clear()


# ---- the other servers


def test_zookeeper_disconnects_a_client_without_the_required_login() -> None:
    for op in sorted(set(Op) - {Op.AUTH, Op.SASL}):
        clock, server, client, connection = zookeeper.connected(Logins(required=frozenset(["digest"])))
        outstanding = server.outstanding
        requests = zookeeper.request(op, path_watch_body("/missing", watch=True)) * 100
        assert calls_of(partial(client.received, requests)) < 3000, op
        clock.go()
        assert not connection.is_open(), op
        assert server.outstanding <= outstanding, op


@pytest.mark.slow
@pytest.mark.parametrize("logged_in", [False, True])
def test_sentinel_refuses_every_command_cheaply(logged_in: bool) -> None:
    bench = Bench()
    assert bench.client().execute("acl setuser nobody on >p", "acl setuser default >secret") == ["OK", "OK"]
    client = bench.client()
    if logged_in:
        assert client.execute("auth nobody p") == ["OK"]
    with keeps_at_most(500_000):
        requests = [f"auth {number:x<16000} wrong" for number in range(200)]
        for name, command in ALL.items():
            words = name.split("|")
            requests.append(" ".join(words + ["x" * 16_000] * (abs(command.arity) - len(words))))
        while requests:
            request = requests.pop()
            assert calls_of(partial(client.send, request)) < 1000, request[:40]
            (reply,) = client.read_replies()
            assert isinstance(reply, ReplyError) or request == "hello", request[:40]


def test_store_refuses_every_request_about_decisions_cheaply() -> None:
    """The store's only right is that of a coordinator."""
    clock = Clock()
    server = server_of(clock, dict)
    server.keys = lambda: [b"k" * 32]
    handler = server.accept()
    connection = FakeConnection(clock, handler)
    with keeps_at_most(100_000):
        for op in (wire.DECISION, wire.PROVE):
            for inner in range(256):
                request = wire.request(1, op, bytes([inner]) * 10_000)
                assert calls_of(partial(handler.received, request)) < 200
                clock.go()
                assert wire.HEAD.unpack_from(connection.take())[2] == wire.REFUSED
