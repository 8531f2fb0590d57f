"""The HTTP server against h11's client, over a fake connection with a manual clock."""

from collections.abc import Callable
from random import Random

import h11
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.common.disk import File
from quorate.common.environment import Handler, Listener, Timer
from quorate.common.net.http.connection import HttpConnection
from quorate.common.net.http.message import Pending, Request, Response, Router, error_response, http_date, json_response
from quorate.common.net.http.parser import MAX_HEADER_BYTES
from quorate.common.net.http.server import HttpServer
from quorate.common.net.http.server_state import IDLE_TIMEOUT, MAX_BODY_BYTES, MAX_UNHANDLED_BYTES
from quorate.common.time_units import SECOND

pytestmark = pytest.mark.slow

WALL = 1795430524000


class Call:
    """A scheduled callback (``environment.Timer``)."""

    def __init__(self, when: int, callback: Callable[[], None]) -> None:
        self.when = when
        self.callback = callback
        self.done = False

    def cancel(self) -> None:
        self.done = True


class World:
    """An environment with a manual clock and no network."""

    def __init__(self) -> None:
        self.random = Random(1)
        self.time = 5 * SECOND
        self.calls: list[Call] = []

    def now(self) -> int:
        return self.time

    def wall_ms(self) -> int:
        return WALL

    def secret(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.calls.append(Call(self.time, callback))

    def next_period(self, period: int, phase: int = 0) -> int:
        return self.now() + period

    def call_at(self, when: int, callback: Callable[[], None]) -> Timer:
        call = Call(when, callback)
        self.calls.append(call)
        return call

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        raise NotImplementedError("links are made by the test")

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        raise NotImplementedError("links are made by the test")

    def waiting(self) -> int:
        return sum(not call.done for call in self.calls)

    def pass_time(self, seconds: float) -> None:
        end = self.time + int(seconds * SECOND)
        while True:
            due = [call for call in self.calls if not call.done and call.when <= end]
            if not due:
                break
            call = min(due, key=lambda call: call.when)
            call.done = True
            self.time = max(self.time, call.when)
            call.callback()
        self.time = end


class Link:
    """The server's end of a connection. Written bytes accumulate in ``sent``."""

    def __init__(self, handler: HttpConnection) -> None:
        self.handler = handler
        self.sent = b""
        self.state = "open"
        self._reading = True
        self.slow = False
        handler.connected(self)

    @property
    def peer(self) -> tuple[str, int]:
        return ("192.0.2.7", 4711)

    @property
    def local(self) -> tuple[str, int]:
        return ("192.0.2.1", 8080)

    certificate = b""

    def send_file(self, file: File, offset: int, length: int) -> None:
        raise AssertionError("HTTP sends no files")

    def write(self, data: bytes) -> None:
        assert self.state == "open", "written after close"
        self.sent += data
        if self.slow:
            self.handler.writing_paused()

    def close(self) -> None:
        self.state = "closed"

    def abort(self) -> None:
        self.state = "aborted"

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True

    def is_reading(self) -> bool:
        return self._reading

    def queued(self) -> int:
        return len(self.sent)

    def hang_up(self) -> None:
        self.handler.closed("the client hung up")


class Client:
    """A client with its own connection."""

    def __init__(self, server: HttpServer) -> None:
        self.link = Link(server.accept())
        self.parser = h11.Connection(h11.CLIENT)
        self.read = 0

    def raw(self, data: bytes) -> None:
        self.link.handler.received(data)

    def send(self, method: str, target: str, body: bytes = b"", *headers: tuple[str, str]) -> None:
        self.raw(self.encode(method, target, body, *headers))

    def encode(self, method: str, target: str, body: bytes = b"", *headers: tuple[str, str]) -> bytes:
        fields = [("Host", "here"), *headers]
        if body:
            fields.append(("Content-Length", str(len(body))))
        parts = [self.parser.send(h11.Request(method=method, target=target, headers=fields))]
        if body:
            parts.append(self.parser.send(h11.Data(data=body)))
        parts.append(self.parser.send(h11.EndOfMessage()))
        return b"".join(part for part in parts if part)

    def receive(self) -> tuple[int, dict[str, str], bytes]:
        """Return the next complete response."""
        self.parser.receive_data(self.link.sent[self.read :])
        self.read = len(self.link.sent)
        head: h11.Response | None = None
        body = b""
        while True:
            event = self.parser.next_event()
            if isinstance(event, h11.Response):
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.EndOfMessage):
                break
            else:
                assert isinstance(event, h11.InformationalResponse), f"{event} instead of a response"
        assert head is not None
        if self.parser.our_state is h11.DONE and self.parser.their_state is h11.DONE:
            self.parser.start_next_cycle()
        return head.status_code, {k.decode(): v.decode() for k, v in head.headers}, body

    def get(self, target: str, *headers: tuple[str, str]) -> tuple[int, dict[str, str], bytes]:
        self.send("GET", target, b"", *headers)
        return self.receive()


def echo(request: Request) -> Response:
    return json_response([request.method, request.path, request.query, request.body.decode()])


def start(
    router: Router = echo,
    *,
    max_body: int = MAX_BODY_BYTES,
    idle: int = IDLE_TIMEOUT,
    max_connections: int = 256,
) -> tuple[World, HttpServer, Client]:
    world = World()
    server = HttpServer(world, router, max_body=max_body, idle=idle, max_connections=max_connections)
    return world, server, Client(server)


def test_response_is_complete_and_connection_is_kept_alive() -> None:
    _, _, client = start(lambda request: Response(200, b"hello", headers=(("X-One", "1"),)))
    for _ in range(3):
        status, headers, body = client.get("/")
        assert (status, body) == (200, b"hello")
        assert headers == {
            "date": "Mon, 23 Nov 2026 10:42:04 GMT",
            "content-type": "text/plain; charset=utf-8",
            "x-one": "1",
            "content-length": "5",
        }
    assert client.link.state == "open"
    assert client.link.sent.startswith(b"HTTP/1.1 200 OK\r\n")


def test_the_request_is_decoded() -> None:
    seen: list[Request] = []

    def router(request: Request) -> Response:
        seen.append(request)
        return Response(204)

    _, _, client = start(router)
    client.send("PUT", "/a%20b/%C3%A9?x=1&raw&x=2%2F", b"body", ("X-Token", "t"), ("Accept", "a"), ("Accept", "b"))
    assert client.receive()[0] == 204
    request = seen[0]
    assert (request.method, request.path, request.body, request.peer) == ("PUT", "/a b/é", b"body", ("192.0.2.7", 4711))
    assert request.query == [("x", "1"), ("raw", ""), ("x", "2/")]
    assert (request.argument("x"), request.argument("raw"), request.argument("none")) == ("1", "", None)
    assert (request.headers["x-token"], request.headers["accept"]) == ("t", "a, b")


def test_head_response_has_no_body() -> None:
    _, _, client = start()
    client.send("HEAD", "/x")
    status, headers, body = client.receive()
    assert (status, body) == (200, b"")
    assert int(headers["content-length"]) == len(client.get("/x")[2]) > 0


def test_fragmented_and_pipelined_requests() -> None:
    _, _, client = start()
    one = b"POST /1 HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc"
    for byte in one:
        client.raw(bytes([byte]))
    client.raw(one.replace(b" /1", b" /2") + one.replace(b" /1", b" /3"))
    for path in ("/1", "/2", "/3"):
        assert f'"{path}"'.encode() in client.link.sent
    assert client.link.sent.count(b"HTTP/1.1 200 OK") == 3


def test_a_chunked_body_is_joined() -> None:
    _, _, client = start()
    client.raw(b"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n")
    assert b'"abcde"' in client.link.sent


def test_connection_close_and_http_1_0_end_the_connection() -> None:
    _, _, client = start()
    assert client.get("/", ("Connection", "close"))[0] == 200
    assert client.link.state == "closed"
    _, _, client = start()
    client.raw(b"GET / HTTP/1.0\r\n\r\n")
    assert client.link.sent.startswith(b"HTTP/1.1 200 OK\r\n")
    assert client.link.state == "closed"


def test_expect_100_continue() -> None:
    _, _, client = start(max_body=10)
    client.raw(b"POST / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n")
    assert client.link.sent == b"HTTP/1.1 100 \r\n\r\n"
    client.raw(b"abc")
    assert b'"abc"' in client.link.sent
    _, _, client = start(max_body=10)
    client.raw(b"POST / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 30\r\n\r\n")
    assert client.link.sent.startswith(b"HTTP/1.1 413 Content Too Large\r\n")
    assert client.link.state == "closed"


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET / HTTP/9.1\r\nHost: h\r\n\r\n", 505),
        (b"GET http://h/ HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        (b"OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        (b"GET /%ff HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        (b"GET /?a=%ff HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        (b"GET /?" + b"&".join([b"a=1"] * 101) + b" HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: x\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: h\r\nX: " + b"x" * MAX_HEADER_BYTES, 431),
        (b"G" * (MAX_HEADER_BYTES + 1), 431),
    ],
)
def test_malformed_request_is_rejected_and_connection_closed(data: bytes, status: int) -> None:
    _, _, client = start(max_body=10)
    client.raw(data)
    assert client.link.sent.startswith(b"HTTP/1.1 %d " % status)
    assert b"\r\nConnection: close\r\n" in client.link.sent
    assert client.link.state == "closed"
    sent = client.link.sent
    client.raw(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
    assert client.link.sent == sent, "nothing is served after an error"


@pytest.mark.parametrize(
    "head",
    [
        b"Content-Length: 11\r\n\r\n",
        b"Content-Length: " + b"9" * 19 + b"\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\nb\r\n01234567890\r\n",
    ],
)
def test_oversized_body_is_drained_after_413(head: bytes) -> None:
    """Closing at once would reset the connection while the client is still sending, and lose the response."""
    world, _, client = start(max_body=10)
    client.raw(b"POST / HTTP/1.1\r\nHost: h\r\n" + head)
    sent = client.link.sent
    assert sent.startswith(b"HTTP/1.1 413 ")
    assert b"\r\nConnection: close\r\n" in sent
    client.raw(b"x" * 100_000 + b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
    assert (client.link.sent, client.link.state, client.link.is_reading()) == (sent, "open", True)
    world.pass_time(31)
    assert client.link.state == "aborted", "a client that never hangs up is dropped"


def test_on_oversize_can_accept_or_reject_large_bodies() -> None:
    def on_oversize(request: Request, size: int) -> Response | None:
        return None if request.path == "/large" and size <= 20 else Response(413, b"too large: %d" % size)

    server = HttpServer(World(), echo, max_body=10, on_oversize=on_oversize)
    client = Client(server)
    client.send("POST", "/large", b"x" * 20)
    assert client.receive()[0] == 200
    client.send("POST", "/large?a=1", b"x" * 21)
    assert client.receive()[::2] == (413, b"too large: 21")
    client = Client(server)
    client.send("POST", "/", b"x" * 11)
    assert client.receive()[::2] == (413, b"too large: 11")


def test_one_accepted_body_at_a_time_may_exceed_the_budget() -> None:
    server = HttpServer(World(), lambda request: Response(200), on_oversize=lambda request, size: None)
    body = bytes(MAX_UNHANDLED_BYTES + 1)

    def upload() -> Client:
        client = Client(server)
        client.raw(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (len(body) + 1, body))
        return client

    first, second = upload(), upload()
    first.raw(b"a")
    third = upload()
    third.raw(b"a")
    assert [client.link.sent[9:12] for client in (first, second, third)] == [b"200", b"503", b"200"]


@given(st.lists(st.binary(max_size=60), max_size=6))
def test_arbitrary_bytes_do_not_crash_the_handler(pieces: list[bytes]) -> None:
    _, server, client = start()
    for piece in pieces:
        client.raw(piece)
    client.link.hang_up()
    assert server.connections == 0
    assert server.environment.now() == 5 * SECOND


def test_router_exception_returns_500_and_is_reraised() -> None:
    def router(request: Request) -> Response:
        raise LookupError("a bug")

    world, _, client = start(router)
    client.send("GET", "/")
    assert client.receive()[0] == 500
    assert client.link.state == "closed"
    with pytest.raises(LookupError, match="a bug"):
        world.pass_time(0)


def test_pipelined_failure_does_not_raise_in_previous_responder() -> None:
    first = Pending()
    _, _, client = start(lambda request: {"/first": first}[request.path])
    client.link.handler.received(b"GET /first HTTP/1.1\r\nHost: a\r\n\r\nGET /bug HTTP/1.1\r\nHost: a\r\n\r\n")
    first.respond(Response(200))
    assert [response[:3] for response in client.link.sent.split(b"HTTP/1.1 ")[1:]] == [b"200", b"500"]


def test_an_idle_connection_is_dropped() -> None:
    world, server, client = start(idle=SECOND)
    world.pass_time(0.9)
    client.get("/")
    world.pass_time(0.9)
    assert client.link.state == "open", "a response restarts the idle timeout"
    world.pass_time(0.2)
    assert client.link.state == "aborted"
    client.link.hang_up()
    assert (server.connections, world.waiting()) == (0, 0)


def test_slow_request_is_dropped() -> None:
    world, _, client = start(idle=SECOND)
    for byte in b"GET / HTTP/1.1\r":
        client.raw(bytes([byte]))
        world.pass_time(0.1)
    assert client.link.state == "aborted"


def test_client_that_does_not_read_last_response_is_dropped() -> None:
    world, _, client = start(idle=SECOND)
    client.get("/", ("Connection", "close"))
    assert client.link.state == "closed"
    world.pass_time(1.1)
    assert client.link.state == "aborted"


def test_pending_response_keeps_pipeline_order() -> None:
    waiting: list[Pending] = []

    def router(request: Request) -> Response | Pending:
        if request.path == "/wait":
            waiting.append(Pending())
            return waiting[-1]
        return Response(200, request.path.encode())

    world, _, client = start(router, idle=SECOND)
    client.raw(b"GET /wait HTTP/1.1\r\nHost: h\r\n\r\nGET /after HTTP/1.1\r\nHost: h\r\n\r\n")
    assert client.link.sent == b""
    assert not client.link.is_reading(), "pipelined requests are not read yet"
    world.pass_time(100)
    assert client.link.state == "open", "server time does not count as idle time"
    waiting[0].respond(Response(200, b"waited"))
    assert client.link.sent.index(b"waited") < client.link.sent.index(b"/after")
    assert client.link.is_reading()
    waiting[0].respond(Response(200, b"again"))
    assert b"again" not in client.link.sent
    world.pass_time(1.1)
    assert client.link.state == "aborted"


def test_pending_response_may_complete_immediately() -> None:
    def router(request: Request) -> Pending:
        pending = Pending()
        pending.respond(Response(200, request.path.encode()))
        return pending

    _, _, client = start(router)
    client.raw(b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\nGET /2 HTTP/1.1\r\nHost: h\r\n\r\n")
    assert client.link.sent.index(b"/1") < client.link.sent.index(b"/2")
    assert client.link.is_reading()


def test_disconnect_cancels_pending_response() -> None:
    gone: list[str] = []
    pending = Pending(cancelled=lambda: gone.append("gone"))
    _, _, client = start(lambda request: pending)
    client.send("GET", "/")
    client.link.hang_up()
    assert gone == ["gone"]
    pending.respond(Response(200))
    assert client.link.sent == b""


def test_slow_reader_is_paused_and_then_dropped() -> None:
    world, _, client = start(idle=SECOND)
    client.link.slow = True
    request = b"GET /%d HTTP/1.1\r\nHost: h\r\n\r\n"
    client.raw(b"".join(request % number for number in range(5)))
    assert client.link.sent.count(b"HTTP/1.1 200") == 1
    assert not client.link.is_reading()
    client.link.slow = False
    client.link.handler.writing_resumed()
    assert client.link.sent.count(b"HTTP/1.1 200") == 5
    assert client.link.is_reading()
    client.link.slow = True
    client.raw(request % 9)
    world.pass_time(1.1)
    assert client.link.state == "aborted"


def test_connections_over_the_limit_get_503() -> None:
    _, server, first = start(max_connections=1)
    second = Client(server)
    assert second.link.sent.startswith(b"HTTP/1.1 503 Service Unavailable\r\n")
    assert second.link.state == "closed"
    second.link.hang_up()
    assert server.connections == 1
    first.link.hang_up()
    assert Client(server).get("/")[0] == 200


def test_dates() -> None:
    assert http_date(0) == "Thu, 01 Jan 1970 00:00:00 GMT"
    assert http_date(951827696789) == "Tue, 29 Feb 2000 12:34:56 GMT"


def test_error_response_bodies() -> None:
    assert error_response(404).body == b"Not Found\n"
    assert error_response(400, "no such thing").body == b"no such thing\n"
    assert error_response(599).body == b"599\n"


def test_burst_from_many_clients_does_not_delay_timers() -> None:
    """Each request takes a millisecond, as on a busy machine. A heartbeat becomes due during the burst."""
    world = World()
    handled: list[str] = []

    def route(request: Request) -> Response:
        world.time += SECOND // 1000
        handled.append(request.path)
        return Response(200)

    server = HttpServer(world, route, max_connections=2000)
    clients = [Client(server) for _ in range(1000)]
    before: list[int] = []
    world.call_at(world.now() + SECOND // 10, lambda: before.append(len(handled)))
    for number, client in enumerate(clients):
        client.send("GET", f"/{number}")
    # This request arrives while the client's first one is still queued.
    clients[-1].raw(b"GET /again HTTP/1.1\r\nHost: here\r\n\r\n")
    world.pass_time(10)
    assert 0 < before[0] < 200
    assert handled == [*[f"/{number}" for number in range(1000)], "/again"]
    assert {client.receive()[0] for client in clients} == {200}
    assert clients[-1].link.is_reading()


CHUNKED = "GET /{} HTTP/1.1\r\nHost: here\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"


@pytest.mark.parametrize("request_", ["GET /{} HTTP/1.1\r\nHost: here\r\n\r\n", CHUNKED], ids=["plain", "parsed"])
def test_pipelined_burst_does_not_delay_timers(request_: str) -> None:
    """The requests arrive in one read, followed by more. A leader that served them all at once would lose
    leadership.
    """
    world = World()
    handled: list[str] = []

    def route(request: Request) -> Response:
        world.time += SECOND // 1000
        handled.append(request.path)
        return Response(200)

    client = Client(HttpServer(world, route))
    before: list[int] = []
    world.call_at(world.now() + SECOND // 10, lambda: before.append(len(handled)))
    client.raw("".join(map(request_.format, range(1000))).encode())
    client.raw(request_.format("again").encode())
    client.raw(request_.format("last").encode())
    assert not client.link.is_reading(), "further requests are not read yet"
    world.pass_time(10)
    assert 0 < before[0] < 200
    assert handled == [*[f"/{number}" for number in range(1000)], "/again", "/last"]
    assert client.link.is_reading()


def test_reading_is_paused_while_pipelined_requests_remain() -> None:
    """Otherwise each response would admit another read, which may hold thousands of requests."""
    pending: list[Pending] = []

    def route(request: Request) -> Pending:
        pending.append(Pending())
        return pending[-1]

    _, _, client = start(route)
    client.raw(b"GET / HTTP/1.1\r\nHost: here\r\n\r\n" * 3)
    for number in range(3):
        assert len(pending) == number + 1
        # During the last request the server must read, to notice a disconnect.
        assert client.link.is_reading() == (number == 2)
        pending[number].respond(Response(200))
    assert client.link.is_reading()


UNFINISHED = b"PUT / HTTP/1.1\r\nHost: here\r\nContent-Length: 1000001\r\n\r\n" + bytes(1_000_000)
FITTING = 67
"""The number of such requests that fit in the server's memory budget."""


def open_clients(server: HttpServer, count: int, data: bytes = UNFINISHED) -> list[Client]:
    clients = [Client(server) for _ in range(count)]
    for client in clients:
        client.raw(data)
    return clients


@pytest.mark.parametrize("busy", [False, True])
def test_oldest_incomplete_bodies_are_evicted(busy: bool) -> None:
    world, server, small = start(lambda request: Response(200))
    small.raw(b"PUT / HTTP/1.1\r\nHost: here\r\nContent-Length: 2\r\n\r\na")
    if busy:
        world.time += SECOND
    clients = open_clients(server, FITTING + 3)
    assert [client.link.sent[9:12] for client in clients] == [b"503"] * 3 + [b""] * FITTING
    for client in (small, *clients):
        client.raw(b"a")
    world.pass_time(1)
    assert [client.link.sent[9:12] for client in (*clients, small)] == [b"503"] * 3 + [b"200"] * (FITTING + 1)
    assert all(client.link.sent.count(b"HTTP/1.1") == 1 and client.link.is_reading() for client in clients)


@pytest.mark.parametrize("waits", ["for its end", "for its turn", "for the client to read"])
def test_error_after_head_request_has_a_body(waits: str) -> None:
    _, server, client = start()
    client.link.slow = waits == "for the client to read"
    client.send("HEAD", "/")
    assert client.receive()[0] == 200
    if waits == "for its turn":
        server.slicer.wait(lambda: None)
    client.raw(client.encode("PUT", "/", bytes(1_000_001))[:-1])
    open_clients(server, FITTING)
    status, _, body = client.receive()
    assert status == 503
    assert body.startswith(b"too many unfinished requests")


def test_error_for_head_request_has_no_body() -> None:
    _, server, client = start()
    client.raw(UNFINISHED.replace(b"PUT", b"HEAD"))
    open_clients(server, FITTING)
    assert client.link.sent.startswith(b"HTTP/1.1 503")
    assert client.link.sent.endswith(b"\r\n\r\n")


@pytest.mark.parametrize("finished", [False, True])
def test_ended_request_releases_its_budget(finished: bool) -> None:
    _, server, slow = start(lambda request: Response(200))
    slow.raw(UNFINISHED)
    for _ in range(FITTING + 3):
        (client,) = open_clients(server, 1)
        if finished:
            client.raw(b"a")
        else:
            client.link.hang_up()
    assert not slow.link.sent


def test_body_behind_pending_response_counts_toward_budget() -> None:
    _, server, _ = start(lambda request: Pending())
    clients = open_clients(server, FITTING + 1, b"GET / HTTP/1.1\r\nHost: here\r\n\r\n" + UNFINISHED)
    assert [client.link.state for client in clients] == ["aborted"] + ["open"] * FITTING
    assert not clients[0].link.sent


class SlowWorld(World):
    """An environment whose clock advances by a millisecond on every read."""

    def now(self) -> int:
        self.time += SECOND // 1000
        return self.time


def test_others_are_served_between_the_chunks_of_a_body() -> None:
    bodies: list[bytes] = []

    def route(request: Request) -> Response:
        bodies.append(request.body)
        return Response(200)

    world = SlowWorld()
    server = HttpServer(world, route)
    client, other = Client(server), Client(server)
    client.raw(b"PUT / HTTP/1.1\r\nHost: here\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\na\r\n" * 2000)
    client.raw(b"1\r\nb\r\n0\r\n\r\n")
    other.send("PUT", "/", b"other")
    world.pass_time(10)
    assert bodies == [b"other", b"a" * 2000 + b"b"]
    assert client.link.is_reading()
