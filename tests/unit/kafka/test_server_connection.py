"""A client's connection to a server that the test plays."""

from typing import Any

import pytest
from tests.support.clock import Clock

from quorate.common.environment import MILLISECOND, Connection, Handler
from quorate.errors import RemoteProtocolError
from quorate.kafka.network.network_client import NodeConnection
from quorate.kafka.protocol import Api, Message, encode_response, read_header

SECOND = 1000 * MILLISECOND


class World(Clock):
    """Remembers who wants to connect."""

    def connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        self.handler = handler


class Stream:
    """A runtime.environment.Connection."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.sent: list[bytes] = []
        self.open = True

    def write(self, data: bytes) -> None:
        self.sent.append(data)

    def abort(self) -> None:
        self.open = False
        self.world.call_soon(lambda: self.world.handler.closed("aborted"))

    def answer(self, message: Message) -> bytes:
        """For the oldest request."""
        return encode_response(read_header(self.sent.pop(0)[4:])[0], message)


class Side:
    def __init__(self, connect: bool = True) -> None:
        self.world = World()
        self.ended = 0
        self.connection = NodeConnection(self.world, ("one", 9092), "me", self._end, 5 * SECOND)
        self.stream = Stream(self.world)
        self.answers: list[Message | None] = []
        if connect:
            self.connect()

    def connect(self) -> None:
        stream: Any = self.stream
        made: Connection = stream
        self.world.handler.connected(made)

    def _end(self, connection: NodeConnection) -> None:
        assert connection is self.connection
        self.ended += 1

    def request(self) -> None:
        self.connection.send_request(Api.HEARTBEAT, 4, {"group_id": "g"}, self.answers.append)


def test_requests_wait_for_the_connection_and_get_their_answers() -> None:
    side = Side(connect=False)
    side.request()
    assert side.stream.sent == []
    side.connect()
    side.request()
    assert len(side.stream.sent) == 2
    first, second = side.stream.answer({"error_code": 27}), side.stream.answer({"error_code": 25})
    # a stream has no boundaries
    side.world.handler.received(first + second[:7])
    side.world.handler.received(second[7:])
    assert [answer and answer["error_code"] for answer in side.answers] == [27, 25]


def test_whoever_waits_is_told_of_the_end() -> None:
    side = Side()
    side.request()
    side.world.handler.closed("gone")
    assert (side.answers, side.ended) == ([None], 1)
    side.request()
    side.world.go()
    assert (side.answers, side.ended) == ([None, None], 1)


def test_a_silent_server_is_taken_for_dead() -> None:
    side = Side()
    side.world.go(60_000)
    assert side.ended == 0, "nothing was asked"
    side.request()
    side.world.go(4_000)
    side.request()
    side.world.go(900)
    assert side.ended == 0
    side.world.handler.received(side.stream.answer({}))
    side.world.go(4_900)
    assert side.ended == 0, "it answered something since"
    side.world.go(200)
    assert (side.answers[1:], side.ended) == ([None], 1)


def test_an_answer_that_was_not_asked_for_is_an_error() -> None:
    side = Side()
    with pytest.raises(RemoteProtocolError):
        side.world.handler.received(b"\0\0\0\4\0\0\0\7")
