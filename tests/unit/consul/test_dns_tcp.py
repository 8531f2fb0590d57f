"""DNS over TCP, with clients that ask much and take little."""

from tests.support.clock import Clock
from tests.support.line import Line

from quorate.common.environment import MILLISECOND
from quorate.consul.dns.tcp import CONNECTIONS_MAX, IDLE, TURN, DnsTcpServer
from quorate.runtime.net.stream import WRITE_HIGH_WATER

LONG = 60_000
QUESTION = (5).to_bytes(2) + b"where"


def test_answers_are_made_as_they_are_taken() -> None:
    clock = Clock()
    names = DnsTcpServer(clock, lambda query, client: query + bytes(LONG - len(query)))
    handler = names.accept()
    line = Line(clock, handler)
    handler.received(QUESTION * 500 + QUESTION[:3])
    clock.go()
    assert len(line.sent) < WRITE_HIGH_WATER + 2 * LONG
    assert not line.is_reading()
    taken = 0
    while data := line.take():
        taken += len(data)
        clock.go()
    assert taken == 500 * (LONG + 2)
    assert line.is_reading()
    handler.received(QUESTION[3:])
    assert len(line.take()) == LONG + 2
    clock.go(2 * IDLE // MILLISECOND)
    assert not line.is_open()
    assert names.count == 0


def test_many_questions_at_once_leave_time_for_others() -> None:
    clock = Clock()
    asked: list[bytes] = []

    def answer(query: bytes, client: str) -> bytes:
        asked.append(query)
        return b""

    handler = DnsTcpServer(clock, answer).accept()
    Line(clock, handler)
    handler.received(QUESTION * 1000)
    assert len(asked) == TURN
    clock.go()
    assert len(asked) == 1000


def test_a_question_that_fails_here_ends_its_connection_alone() -> None:
    clock = Clock()

    def answer(query: bytes, client: str) -> bytes:
        raise ZeroDivisionError

    handler = DnsTcpServer(clock, answer).accept()
    line = Line(clock, handler)
    handler.received(QUESTION)
    clock.go()
    assert not line.is_open()


def test_one_address_leaves_connections_to_others() -> None:
    class Other(Line):
        peer = ("10.0.0.8", 50000)

    clock = Clock()
    names = DnsTcpServer(clock, lambda query, client: query)
    lines = [Line(clock, names.accept()) for _ in range(CONNECTIONS_MAX)]
    assert not lines[-1].is_open()
    assert Other(clock, names.accept()).is_open()
    clock.go(2 * IDLE // MILLISECOND)
    assert names.count == 0
    assert Line(clock, names.accept()).is_open()
