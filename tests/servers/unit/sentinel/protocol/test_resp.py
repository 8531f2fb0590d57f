"""RESP encoding, and parsing of complete and fragmented replies within the size limits."""

import pytest

from quorate.servers.sentinel.protocol.resp import (
    NULL_ARRAY,
    ProtocolError,
    Push,
    ReplyError,
    ReplyParser,
    RespSet,
    Value,
    Verbatim,
    encode,
)

pytestmark = pytest.mark.slow

VALUES: list[tuple[Value, bytes, bytes]] = [
    ("OK", b"+OK\r\n", b"+OK\r\n"),
    (ReplyError("ERR no\r\nsuch"), b"-ERR no  such\r\n", b"-ERR no  such\r\n"),
    (b"a\r\nb", b"$4\r\na\r\nb\r\n", b"$4\r\na\r\nb\r\n"),
    (Verbatim(b"# x"), b"$3\r\n# x\r\n", b"=7\r\ntxt:# x\r\n"),
    (-7, b":-7\r\n", b":-7\r\n"),
    (True, b":1\r\n", b"#t\r\n"),
    (0.5, b"$3\r\n0.5\r\n", b",0.5\r\n"),
    (None, b"$-1\r\n", b"_\r\n"),
    (NULL_ARRAY, b"*-1\r\n", b"_\r\n"),
    ([b"a", [1]], b"*2\r\n$1\r\na\r\n*1\r\n:1\r\n", b"*2\r\n$1\r\na\r\n*1\r\n:1\r\n"),
    ({b"a": 1}, b"*2\r\n$1\r\na\r\n:1\r\n", b"%1\r\n$1\r\na\r\n:1\r\n"),
    (RespSet(["a"]), b"*1\r\n+a\r\n", b"~1\r\n+a\r\n"),
    (Push([b"m"]), b"*1\r\n$1\r\nm\r\n", b">1\r\n$1\r\nm\r\n"),
]


@pytest.mark.parametrize(("value", "resp2", "resp3"), VALUES)
def test_encoding_in_resp2_and_resp3(value: Value, resp2: bytes, resp3: bytes) -> None:
    assert encode(value) == resp2
    assert encode(value, 3) == resp3


def test_replies_are_parsed_in_any_fragmentation() -> None:
    values: list[Value] = [
        "OK",
        b"a\r\nb",
        [],
        [1, [None, {b"k": [b"v"]}], RespSet([1]), Push([b"x", 2])],
        0.5,
        False,
        Verbatim(b"text"),
        {},
        ReplyError("ERR x"),
    ]
    stream = b"".join(encode(value, 3) for value in values)
    for size in (1, 2, 3, 7, len(stream)):
        replies = ReplyParser()
        read = [value for at in range(0, len(stream), size) for value in replies.feed(stream[at : at + size])]
        assert read == values
        assert [type(value) for value in read] == [type(value) for value in values]


def test_attributes_are_skipped() -> None:
    assert ReplyParser().feed(b"|1\r\n+ttl\r\n:5\r\n*2\r\n:1\r\n|1\r\n+a\r\n:1\r\n:2\r\n") == [[1, 2]]


@pytest.mark.parametrize(
    "data",
    [
        b"hello\r\n",
        b"$-2\r\n",
        b"$99999999999\r\n",
        b"*99999999\r\n",
        b"$2\r\nabc\r\n",
        b":one\r\n",
        b"$?\r\n",
        b"*1\r\n" * 33,
        b"%1\r\n*0\r\n:1\r\n",
        b"+" + b"x" * 70000,
    ],
)
def test_malformed_reply_is_rejected(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        ReplyParser().feed(data)


def test_total_reply_size_is_bounded() -> None:
    replies = ReplyParser(bytes_max=1000)
    replies.feed(b"*1000\r\n" + b":1\r\n" * 240)
    with pytest.raises(ProtocolError):
        replies.feed(b":1\r\n" * 240)
