"""The fast parser either agrees with h11 or leaves the request to it."""

import h11
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.common.net.http.fast_parser import HeadCache, target

pytestmark = pytest.mark.slow

PARTS = [
    b"GET ", b"PUT ", b"get ", b"OPTIONS ", b"/", b"/a%20b?x=1&y", b"?", b"*", b"http://h/", b" HTTP/1.1\r\n",
    b" HTTP/1.0\r\n", b"Host: h\r\n", b"host:h\r\n",
    b"Connection: keep-alive\r\n", b"Connection: close\r\n", b"Transfer-Encoding: chunked\r\n",
    b"Transfer-Encoding: keep-alive\r\n", b"Expect: 100-continue\r\n",
    b"Content-Length: 2\r\n", b"Content-Length: 02\r\n", b"Content-Length: +2\r\n", b"Content-Length: 1, 1\r\n",
    b"X: a b \r\n", b"X : a\r\n", b" folded\r\n", b"X:\r\n",
    b"X: \xe9\r\n", b"X: \x00\r\n", b"X: \t\r\n", b"\r\n", b"\n", b"\r", b"ab", b"0\r\n\r\n",
]  # fmt: skip


@given(st.lists(st.sampled_from(PARTS), max_size=9).map(b"".join))
@example(b"PUT /a%20b?x=1&y HTTP/1.1\r\nhost:h\r\nX: a b \r\nContent-Length: 2\r\n\r\nabGET ")
@example(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: keep-alive\r\n\r\n")
@example(b"GET / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: keep-alive\r\n\r\n")
def test_fast_parser_agrees_with_h11(data: bytes) -> None:
    head = HeadCache().read(data)
    if head is None:
        return
    parser = h11.Connection(h11.SERVER)
    parser.receive_data(data)
    request = parser.next_event()
    assert isinstance(request, h11.Request)
    assert request.method.decode() == head.method
    assert target(request.target) == (head.path, head.query)
    assert {name.decode(): value.decode() for name, value in request.headers} == head.headers
    body = b""
    while isinstance(event := parser.next_event(), h11.Data):
        body += event.data
    assert isinstance(event, h11.EndOfMessage)
    assert body == data[head.end : head.end + head.body]
    assert parser.trailing_data[0] == data[head.end + head.body :]
    assert parser.our_state is h11.SEND_RESPONSE


def test_common_requests_take_the_fast_path() -> None:
    heads = HeadCache()
    for body in (b"", b"abc"):
        length = b"Content-Length: %d\r\n" % len(body) if body else b""
        data = b"PUT /v1/x?index=1&stale HTTP/1.1\r\nHost: h:1\r\nAccept-Encoding: gzip\r\n" + length + b"\r\n" + body
        for _ in range(2):
            head = heads.read(data)
            assert head is not None
            assert (head.method, head.path, head.query) == ("PUT", "/v1/x", [("index", "1"), ("stale", "")])
            assert data[head.end :] == body
        assert heads.read(data[:-1]) is None
