"""Parsing of complete and fragmented requests, and the size limits that protect the server."""

import pytest

from quorate.servers.sentinel.protocol.requests import RequestParser
from quorate.servers.sentinel.protocol.resp import ProtocolError, command

pytestmark = pytest.mark.slow


def feed(parser: RequestParser, data: bytes) -> list[list[bytes]]:
    parser.add(data)
    return list(iter(parser.take, None))


def test_requests_are_parsed_in_any_fragmentation() -> None:
    stream = command("SENTINEL", "masters") + b"PING\r\n" + b"*0\r\n\r\n" + command("SET", b"\r\n", 5) + b'ping "a b"\n'
    expected = [[b"SENTINEL", b"masters"], [b"PING"], [b"SET", b"\r\n", b"5"], [b"ping", b"a b"]]
    for size in (1, 2, 5, len(stream)):
        requests = RequestParser()
        assert [one for at in range(0, len(stream), size) for one in feed(requests, stream[at : at + size])] == expected
        assert requests.buffered_bytes == 0


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*2000000\r\n", "invalid multibulk length"),
        (b"*1\r\n:3\r\n", "expected '$', got ':'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$600000000\r\n", "invalid bulk length"),
        (b'ping "\r\n', "unbalanced quotes in request"),
        (b"x" * 70000, "too big inline request"),
        (b"*" + b"1" * 70000, "too big mbulk count string"),
        (b"*1\r\n$" + b"1" * 70000, "too big bulk count string"),
    ],
)
def test_malformed_request_gets_the_redis_error(data: bytes, message: str) -> None:
    requests = RequestParser()
    requests.add(command("PING") + data)
    assert requests.take() == [b"PING"]
    with pytest.raises(ProtocolError) as caught:
        requests.take()
    assert str(caught.value) == message


def test_unauthenticated_requests_have_lower_limits() -> None:
    for data, what in ((b"*11\r\n", "multibulk"), (b"*1\r\n$20000\r\n", "bulk")):
        requests = RequestParser()
        requests.trusted = False
        with pytest.raises(ProtocolError, match=f"unauthenticated {what} length"):
            feed(requests, data)


def test_long_argument_arrives_in_many_reads() -> None:
    argument = bytes(range(256)) * 20_000
    stream, requests = command("PING", argument) + command("PING"), RequestParser()
    assert feed(requests, stream[:1000]) == feed(requests, stream[1000:2000]) == []
    assert requests.buffered_bytes > 1990
    found = [one for at in range(2000, len(stream), 1000) for one in feed(requests, stream[at : at + 1000])]
    assert found == [[b"PING", argument], [b"PING"]]


@pytest.mark.patches
def test_total_argument_size_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.sentinel.protocol.requests.BYTES_MAX", 256_000)
    requests = RequestParser()
    feed(requests, b"*1000\r\n" + (b"$10000\r\n" + b"x" * 10000 + b"\r\n") * 20)
    with pytest.raises(ProtocolError):
        feed(requests, (b"$10000\r\n" + b"x" * 10000 + b"\r\n") * 10)
    assert requests.buffered_bytes < 512_000


def test_inline_commands_support_quotes() -> None:
    assert feed(RequestParser(), b' a\tb  "\\x41\\n\\"\\q" x\n') == [[b"a", b"b", b'A\n"q', b"x"]]
    assert feed(RequestParser(), b"'a\\'b\\n' \xff\n\"\"\n") == [[b"a'b\\n", b"\xff"], [b""]]
