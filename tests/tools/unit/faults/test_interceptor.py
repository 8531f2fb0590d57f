"""The interceptor and the request log, for each way in which the network can cut the bytes."""

import asyncio
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from struct import pack
from typing import Any, cast

import pytest
from tests.support.zookeeper_wire import create_body

from quorate.common.environment import BaseHandler, Connection
from quorate.errors import UsageError
from quorate.faults import ACTIONS, SERVICES, protocols, request_log
from quorate.faults.injector import Injector
from quorate.faults.kinds import KINDS
from quorate.faults.protocols import consul, http, kafka, zookeeper
from quorate.faults.request_log import LoggedRequest, LogWriter
from quorate.faults.rule_book import RuleBook
from quorate.runtime.net.asyncio_environment import Interception
from quorate.runtime.net.stream import WRITE_HIGH_WATER
from quorate.servers.kafka.protocol import Api, encode_request, encode_response
from quorate.servers.zookeeper.protocol.constants import Code, Op

HANDSHAKE = pack(">iiqiqi16s", 44, 0, 0, 1000, 0, 16, b"")
GREETING = pack(">iiiqi16s", 36, 0, 1000, 7, 16, b"")


def create(xid: int) -> bytes:
    body = pack(">ii", xid, Op.CREATE) + create_body(f"/{xid}", b"secret")
    return pack(">i", len(body)) + body


def response(xid: int, code: int = 0) -> bytes:
    return pack(">iiqi", 16, xid, 0, code)


def pieces(data: bytes, size: int) -> Iterator[bytes]:
    return (data[at : at + size] for at in range(0, len(data), size))


class Ends(BaseHandler):
    """Both ends of an interceptor: the server's handler, and the client's socket."""

    peer = local = ("127.0.0.1", 1)
    paused = False

    def __init__(self, folder: Path, **rule: object) -> None:
        self.server = self.client = b""
        self._folder = str(folder)
        book, self.hook = RuleBook(self._folder, ["zookeeper"]), Interception(asyncio.get_running_loop())
        if rule:
            book.add({"service": "zookeeper", "operation": "create", **rule})
        self.hook.state = {"rules": book.active("zookeeper"), "log": request_log.path_of(self._folder, "zookeeper/1")}
        self.interceptor = Injector(self.hook).wrap(zookeeper.ZooKeeperAdapter(), self)
        self.interceptor.connected(cast(Connection, self))

    def received(self, data: bytes) -> None:
        self.server += data

    def write(self, data: bytes) -> None:
        self.client += data

    def connected(self, connection: Connection) -> None: ...

    def closed(self, reason: str) -> None: ...

    def resume_reading(self) -> None: ...

    def writing_paused(self) -> None:
        self.paused = True

    def writing_resumed(self) -> None:
        self.paused = False

    def log(self) -> list[str]:
        return [str(each) for each in request_log.read(self._folder, ["zookeeper/1"], {})]


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_without_rules_each_byte_passes_at_once(tmp_path: Path, size: int) -> None:
    async def run() -> None:
        ends, sent = Ends(tmp_path), b""
        for piece in pieces(HANDSHAKE + create(1) + create(2) + create(3), size):
            ends.interceptor.received(piece)
            sent += piece
            assert ends.server == sent
        responses = GREETING + response(1) + response(-1) + response(2, Code.NODE_EXISTS)
        for piece in pieces(responses, size):
            ends.interceptor.write(piece)
        assert ends.client == responses
        assert ends.log() == [
            "zookeeper create path=/1 -> ok",
            "zookeeper create path=/2 -> NODE_EXISTS",
            "zookeeper create path=/3 -> no response",
        ]

    asyncio.run(run())


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_a_late_response_holds_the_later_ones_until_the_rule_ends(tmp_path: Path, size: int) -> None:
    async def run() -> None:
        ends = Ends(tmp_path, action="delay_response", ms=3_600_000, skip=1)
        requests, responses = HANDSHAKE + create(1) + create(2) + create(3), GREETING + response(1)
        for piece in pieces(requests, size):
            ends.interceptor.received(piece)
        for piece in pieces(responses + response(2), size):
            ends.interceptor.write(piece)
        await asyncio.sleep(0)
        ends.interceptor.write(response(3))
        assert (ends.server, ends.client) == (requests, responses)
        assert ends.log()[1] == "zookeeper create path=/2 -> no response [fault: delay_response]"
        ends.hook.changed({"rules": []})
        await asyncio.sleep(0)
        assert ends.client == responses + response(2) + response(3)
        assert ends.log()[1] == "zookeeper create path=/2 -> ok [fault: delay_response]"

    asyncio.run(run())


@pytest.mark.parametrize("socket_is_full", [False, True])
def test_after_a_large_late_response_the_server_writes_again(tmp_path: Path, socket_is_full: bool) -> None:
    async def run() -> None:
        ends = Ends(tmp_path, action="delay_response", ms=3_600_000)
        ends.interceptor.received(HANDSHAKE + create(1))
        ends.interceptor.write(GREETING + pack(">iiqi", 16 + WRITE_HIGH_WATER, 1, 0, 0) + bytes(WRITE_HIGH_WATER))
        assert ends.paused
        if socket_is_full:
            ends.interceptor.writing_paused()
        ends.hook.changed({"rules": []})
        await asyncio.sleep(0)
        assert ends.paused == socket_is_full

    asyncio.run(run())


@pytest.mark.parametrize("action", ["info", "clone", "destroy"])
def test_a_token_in_a_path_is_not_logged(action: str) -> None:
    request = consul.ConsulAdapter().parse(f"PUT /v1/acl/{action}/secret?token=secret HTTP/1.1\r\n\r\n".encode())
    assert request.names == {"path": [f"/v1/acl/{action}/<hidden>"], "key": [], "query": ["token"]}


@pytest.mark.parametrize(
    ("client", "is_broker"), [("broker-1-fetcher-0", True), ("broker-1-txn-markers", True), ("broker-1-orders", False)]
)
def test_only_the_requests_of_brokers_are_ignored(client: str, is_broker: bool) -> None:
    assert (kafka.KafkaAdapter({}).parse(encode_request(Api.METADATA, 12, 1, client, {})) is None) == is_broker


def test_the_log_is_bounded_and_keeps_the_newest_requests(tmp_path: Path) -> None:
    writer = LogWriter(request_log.path_of(str(tmp_path), "kv/1"))
    for number in range(100):
        writer.update(writer.arrived("kv", 0, "", str(number), {"key": ["k" * 5000] * 500}, True), "", "")
        writer.flush()
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 5 << 20
    numbers = [int(each.operation) for each in request_log.read(str(tmp_path), ["kv/1"], {})]
    assert numbers == list(range(100 - max(len(numbers), 20), 100))


def test_a_logged_request_is_one_printable_line() -> None:
    request = LoggedRequest(0, "kv", "kv/1", 0, "shop", "write", {"key": ["a\n", "\udcff", "c", "d"]}, True, "", "")
    assert str(request) == r"kv write key=a\n,\udcff,c,+1 client=shop -> ok"


def test_topic_ids_are_learned_from_metadata_and_partitions_stay_with_their_topics(tmp_path: Path) -> None:
    def parse(api: Api, version: int, **fields: object) -> kafka.KafkaRequest:
        request = kafka.KafkaAdapter(topics).parse(encode_request(api, version, 1, "shop", fields))
        assert request is not None
        return request

    def selects(**selectors: object) -> bool:
        book = RuleBook(str(tmp_path), ["kafka"])
        book.add({"service": "kafka", "action": "drop_request", "operation": "Fetch", **selectors})
        return book.active("kafka")[0].selects("kafka", fetch)

    topics: dict[object, str] = {}
    rows = [{"name": name, "topic_id": name.encode() * 16} for name in "ab"]
    metadata = parse(Api.METADATA, 12)
    kafka.KafkaAdapter(topics).outcome(metadata, encode_response(metadata.header, {"topics": rows}))
    wanted = [{"topic_id": row["topic_id"], "partitions": [{"partition": at}]} for at, row in enumerate(rows)]
    fetch = parse(Api.FETCH, 13, topics=wanted)
    assert fetch.names == {"topic": ["a", "b"], "partition": ["0", "1"]}
    assert [selects(topic="a", partition=0), selects(topic="a", partition=1)] == [True, False]
    assert [selects(client="sh*"), selects(client="other")] == [True, False]


def test_each_action_has_its_class() -> None:
    assert tuple(KINDS) == ACTIONS


@pytest.mark.parametrize("service", SERVICES)
def test_the_search_may_use_each_listed_error(tmp_path: Path, service: str) -> None:
    protocol = protocols.load(service)
    for operation, error in [*protocol.retriable.items(), *protocol.permanent.items(), *protocol.refusals.items()]:
        fields = {"service": service, "action": "error", "operation": operation, "error": error}
        RuleBook(str(tmp_path), [service]).add(fields)


@pytest.mark.parametrize(
    ("words", "fields", "message"),
    [
        ("kafka crash EndTxn", {"topic": "a"}, "EndTxn names no topic; its selectors are client"),
        ("kafka crash Produce", {"group": "a"}, "its selectors are topic, partition, client"),
        ("kafka crash CreateDelegationToken", {}, "does not decode"),
        ("zookeeper crash ping", {"path": "/"}, "ping names no path; it has no selectors"),
        ("kv crash keep_alive", {"key": "a"}, "keep_alive names no key"),
        ("kv delay write", {"ms": 1, "after_commit": True}, "use delay_response"),
        ("kv delay_response write", {}, "ms is missing"),
    ],
)
def test_a_rule_without_effect_is_refused(tmp_path: Path, words: str, fields: dict[str, Any], message: str) -> None:
    service, action, operation = words.split()
    with pytest.raises(UsageError, match=message):
        RuleBook(str(tmp_path), [service]).add({"service": service, "action": action, "operation": operation, **fields})


@pytest.mark.parametrize(
    ("framing", "logged"),
    [(b"Content-Length: 9000000\r\n\r\n", ["413"]), (b"Transfer-Encoding: chunked\r\n\r\n900000\r\n", [])],
)
def test_the_body_of_a_refused_request_is_not_kept(tmp_path: Path, framing: bytes, logged: list[str]) -> None:
    async def run() -> None:
        ends, refusal = Ends(tmp_path), b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n"
        interceptor = Injector(ends.hook).wrap(http.HttpAdapter(), ends)
        interceptor.connected(cast(Connection, ends))
        head, part = b"PUT /a HTTP/1.1\r\nHost: a\r\n" + framing, bytes(1 << 20)
        tracemalloc.start()
        try:
            interceptor.received(head + part)
            interceptor.write(refusal)
            interceptor.received(part)
            kept = tracemalloc.get_traced_memory()[0] - len(ends.server)
        finally:
            tracemalloc.stop()
        assert kept < len(part)
        assert (ends.server, ends.client) == (head + part + part, refusal)
        assert [line.split()[-1] for line in ends.log()] == logged

    asyncio.run(run())


def test_requests_that_wait_for_a_rule_share_a_budget(tmp_path: Path) -> None:
    async def run() -> None:
        ends = Ends(tmp_path, action="delay_response", ms=1)
        injector, start = Injector(ends.hook), pack(">i", 16_000_000) + bytes(15_000_000)
        connections = [injector.wrap(zookeeper.ZooKeeperAdapter(), ends) for _ in range(6)]

        def passes(number: int) -> bool:
            ends.server = b""
            connections[number].connected(cast(Connection, ends))
            connections[number].received(HANDSHAKE + start)
            return ends.server == HANDSHAKE + start

        assert [*map(passes, range(5))] == [False, False, False, False, True]
        connections[0].closed("")
        assert not passes(5)

    asyncio.run(run())
