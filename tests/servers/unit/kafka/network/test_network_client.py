"""Tests for ``NodeConnection``, the client side of a connection. The test acts as the server."""

from typing import Any

import pytest
from tests.support.clock import Clock

from quorate.common.environment import Connection, Handler
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.protocol import Api, Message, encode_response, read_header


class FakeEnvironment(Clock):
    """An environment that records the handler of the last connection attempt."""

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.handler = handler


class Stream:
    """A fake ``common.environment.Connection``."""

    def __init__(self, env: FakeEnvironment) -> None:
        self.env = env
        self.sent: list[bytes] = []
        self.open = True

    def write(self, data: bytes) -> None:
        self.sent.append(data)

    def abort(self) -> None:
        self.open = False
        self.env.call_soon(lambda: self.env.handler.closed("aborted"))

    def response(self, message: Message) -> bytes:
        """Return the encoded response to the oldest request."""
        return encode_response(read_header(self.sent.pop(0)[4:])[0], message)


class Bench:
    def __init__(self, connect: bool = True) -> None:
        self.env = FakeEnvironment()
        self.ended = 0
        self.connection = NodeConnection(self.env, ("one", 9092), "me", self._end, 5 * SECOND)
        self.stream = Stream(self.env)
        self.responses: list[Message | None] = []
        if connect:
            self.connect()

    def connect(self) -> None:
        stream: Any = self.stream
        made: Connection = stream
        self.env.handler.connected(made)

    def _end(self, connection: NodeConnection) -> None:
        assert connection is self.connection
        self.ended += 1

    def request(self) -> None:
        self.connection.send_request(Api.HEARTBEAT, 4, {"group_id": "g"}, self.responses.append)


def test_requests_wait_for_the_connection_and_get_their_responses() -> None:
    bench = Bench(connect=False)
    bench.request()
    assert bench.stream.sent == []
    bench.connect()
    bench.request()
    assert len(bench.stream.sent) == 2
    first, second = bench.stream.response({"error_code": 27}), bench.stream.response({"error_code": 25})
    # A TCP stream does not preserve message boundaries.
    bench.env.handler.received(first + second[:7])
    bench.env.handler.received(second[7:])
    assert [response and response["error_code"] for response in bench.responses] == [27, 25]


def test_pending_requests_fail_when_the_connection_closes() -> None:
    bench = Bench()
    bench.request()
    bench.env.handler.closed("gone")
    assert (bench.responses, bench.ended) == ([None], 1)
    bench.request()
    bench.env.go()
    assert (bench.responses, bench.ended) == ([None, None], 1)


def test_unresponsive_server_times_out() -> None:
    bench = Bench()
    bench.env.go(60_000)
    assert bench.ended == 0, "no request was pending"
    bench.request()
    bench.env.go(4_000)
    bench.request()
    bench.env.go(900)
    assert bench.ended == 0
    bench.env.handler.received(bench.stream.response({}))
    bench.env.go(4_900)
    assert bench.ended == 0, "a response must restart the timeout"
    bench.env.go(200)
    assert (bench.responses[1:], bench.ended) == ([None], 1)


def test_unsolicited_response_is_an_error() -> None:
    bench = Bench()
    with pytest.raises(RemoteProtocolError):
        bench.env.handler.received(b"\0\0\0\4\0\0\0\7")
