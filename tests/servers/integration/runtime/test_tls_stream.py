"""TLS connections, against a client whose bytes the test sends manually."""

import contextlib
import gc
import socket
import ssl
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trustme
from tests.servers.integration.runtime.harness import CONTENT, Harness, Recorder, contexts, harness

from quorate.common.environment import Connection
from quorate.common.security.tls_settings import REQUIRED, PemFiles
from quorate.common.time_units import HOUR, MILLISECOND, MINUTE
from quorate.runtime.net import stream, tls_stream
from quorate.runtime.tls import context

pytestmark = pytest.mark.slow

__all__ = ["harness"]

ACCEPTING, CONNECTING = contexts()


class Caller:
    """A client of ``server``."""

    def __init__(self, harness: Harness, server: Recorder, allow_plaintext: bool) -> None:
        self.harness = harness
        self.listener = harness.real.secured(ACCEPTING, None, allow_plaintext).listen("127.0.0.1", 0, lambda: server)
        self.socket = socket.create_connection(self.listener.address)
        self.socket.setblocking(False)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = CONNECTING.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")

    def send(self) -> None:
        self.socket.sendall(self.outgoing.read())

    def ended(self) -> bool:
        with contextlib.suppress(BlockingIOError):
            return not self.incoming.write(self.socket.recv(1 << 16))
        return False

    def handshake(self) -> None:
        """Run the handshake, but do not send its last message yet."""

        def handshake_done() -> bool:
            self.send()
            self.ended()
            with contextlib.suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
                return True
            return False

        self.harness.until(handshake_done)


Call = Callable[..., Caller]


@pytest.fixture
def call(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> Iterator[Call]:
    monkeypatch.setattr(tls_stream, "HANDSHAKE_TIMEOUT", 1 * HOUR)
    with contextlib.ExitStack() as stack:

        def call(server: Recorder, allow_plaintext: bool = False) -> Caller:
            caller = Caller(harness, server, allow_plaintext)
            stack.callback(harness.until, lambda: server.reason or not server.events)
            stack.callback(caller.listener.close)
            stack.enter_context(caller.socket)
            return caller

        yield call


class Pausing(Recorder):
    def connected(self, connection: Connection) -> None:
        super().connected(connection)
        connection.pause_reading()


@pytest.mark.parametrize("plain", [False, True])
def test_the_first_bytes_wait_while_reading_is_paused(harness: Harness, call: Call, plain: bool) -> None:
    server = Pausing()
    caller = call(server, allow_plaintext=True)
    if not plain:
        caller.handshake()
    (caller.outgoing if plain else caller.tls).write(b"early")
    caller.send()
    harness.until(lambda: server.events)
    assert server.events == ["connected"]
    server.connection.resume_reading()
    harness.until(lambda: server.data == b"early")


def test_split_record_followed_by_close_notify(harness: Harness, call: Call) -> None:
    server = Recorder()
    caller = call(server)
    caller.handshake()
    caller.tls.write(b"one ")
    caller.tls.write(b"two")
    caller.socket.sendall(caller.outgoing.read(caller.outgoing.pending - 3))
    harness.until(lambda: server.data == b"one ")
    with pytest.raises(ssl.SSLWantReadError):
        caller.tls.unwrap()
    caller.send()
    harness.until(lambda: server.reason and caller.ended())
    assert (bytes(server.data), server.reason) == (b"one two", "closed by the peer")
    caller.tls.unwrap()  # raises without our close_notify


class Stepping(Recorder):
    """Pauses reading after each read, like a handler whose requests are queued."""

    def received(self, data: bytes) -> None:
        super().received(data)
        self.connection.pause_reading()


def test_close_is_deferred_while_reading_is_paused(harness: Harness, call: Call) -> None:
    server = Stepping()
    caller = call(server)
    caller.handshake()
    caller.tls.write(b"last requests")
    with pytest.raises(ssl.SSLWantReadError):
        caller.tls.unwrap()
    caller.send()
    harness.until(lambda: server.data)
    server.connection.write(b"answers")
    harness.until(lambda: caller.ended() or server.connection.queued() == 0)
    assert server.events == ["connected", "received"]
    server.connection.resume_reading()
    harness.until(lambda: server.reason and caller.ended())
    assert (caller.tls.read(), server.reason) == (b"answers", "closed by the peer")


def test_a_damaged_record_ends_the_connection_with_an_alert(harness: Harness, call: Call) -> None:
    server = Recorder()
    caller = call(server)
    caller.handshake()
    caller.tls.write(b"changed on its way")
    sent = bytearray(caller.outgoing.read())
    sent[-1] ^= 1
    caller.socket.sendall(sent)
    harness.until(lambda: server.reason and caller.ended())
    assert server.events == ["connected", "closed"]
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        caller.tls.read()


@pytest.mark.parametrize("reaction", ["none", "write", "close", "abort"])
def test_good_records_before_a_damaged_one_are_delivered(harness: Harness, call: Call, reaction: str) -> None:
    """All records arrive in one read. Both ends learn of the error, whatever the handler does."""

    class Reacting(Recorder):
        def received(self, data: bytes) -> None:
            super().received(data)
            if reaction == "write":
                self.connection.write(b"too late")
            elif reaction != "none":
                getattr(self.connection, reaction)()

    server = Reacting()
    caller = call(server)
    caller.handshake()
    for text in (b"one ", b"two", b"changed on its way"):
        caller.tls.write(text)
    sent = bytearray(caller.outgoing.read())
    sent[-1] ^= 1
    caller.socket.sendall(sent)
    harness.until(lambda: server.reason and caller.ended())
    assert server.data == b"one two"
    assert "bad record mac" in server.reason or "record layer failure" in server.reason  # newer OpenSSL
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        caller.tls.read()


def test_plain_text_never_reaches_the_handler_of_a_secure_port(harness: Harness, call: Call) -> None:
    server = Recorder()
    caller = call(server)
    caller.socket.sendall(b"PING\r\n")
    harness.until(caller.ended)
    assert server.events == []


def test_a_silent_client_is_dropped(harness: Harness, call: Call, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_stream, "HANDSHAKE_TIMEOUT", 10 * MILLISECOND)
    harness.until(call(Recorder()).ended)


def test_peer_that_ignores_close_notify_is_dropped(
    harness: Harness, call: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "SHUTDOWN_TIMEOUT", 10 * MILLISECOND)
    server = Recorder()
    caller = call(server)
    caller.handshake()
    caller.send()
    harness.until(lambda: server.events)
    server.connection.close()
    harness.until(lambda: server.reason == "closed here")


@pytest.mark.parametrize("stalls", [False, True])
def test_shutdown_timeout_is_extended_while_peer_reads(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, stalls: bool
) -> None:
    client, server = Stepping(), Recorder()
    harness.env = harness.real.secured(ACCEPTING, CONNECTING)
    harness.pair(client, server)
    timers: list[Callable[[], None]] = []

    def call_later(seconds: float, callback: Callable[..., None], *arguments: int) -> Mock:
        timers.append(partial(callback, *arguments))
        return Mock()

    def read_until(condition: Callable[[], object]) -> None:
        def step() -> object:
            client.connection.resume_reading()
            return condition()

        harness.until(step)

    monkeypatch.setattr(server.connection, "_loop", Mock(call_later=call_later))
    server.connection.write(CONTENT)
    server.connection.close()
    queued = server.connection.queued()
    read_until(lambda: server.connection.queued() < queued)
    timers.pop()()
    if stalls:
        timers.pop()()
    read_until(lambda: client.reason and server.reason)
    assert (client.data == CONTENT) is not stalls


def test_close_delivers_all_data_and_leaves_no_cycle(harness: Harness) -> None:
    text = bytes(range(251)) * 20_000

    class WriteAndClose(Pausing):
        def connected(self, connection: Connection) -> None:
            super().connected(connection)
            connection.write(b"")
            connection.write(text)
            connection.close()

    client, server = WriteAndClose(), Recorder()
    harness.env = harness.real.secured(ACCEPTING, CONNECTING)
    harness.pair(client, server)
    harness.until(lambda: client.reason and server.reason)
    assert server.data == text
    assert (client.reason, server.reason) == ("closed here", "closed by the peer")
    # A server almost never collects old reference cycles.
    assert not any(getattr(held, "__self__", None) is server.connection for held in gc.get_referents(server.connection))


def test_untrusted_server_is_reported_once(harness: Harness) -> None:
    client, server = Recorder(), Recorder()
    env = harness.real.secured(ACCEPTING, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    listener = env.listen("127.0.0.1", 0, lambda: server)
    env.connect(*listener.address, client, 1 * MINUTE)
    harness.until(lambda: client.reason)
    listener.close()
    assert (client.events, server.events) == (["closed"], [])
    assert client.reason.startswith("the certificate is not accepted: ")


def test_handshake_timeout(harness: Harness) -> None:
    client = Recorder()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        harness.real.secured(None, CONNECTING).connect("127.0.0.1", silent.getsockname()[1], client, 50 * MILLISECOND)
        harness.until(lambda: client.reason)
    assert (client.events, client.reason) == (["closed"], "no connection within 50 ms")


def test_a_certificate_for_another_host_is_refused_in_one_line(
    harness: Harness, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = trustme.CA()
    own, trusted = str(tmp_path / "own.pem"), str(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
    authority.cert_pem.write_to_path(trusted)
    made = context.Tls(context.PemSource(PemFiles(own, own, trusted)))
    accepting = made.context(lambda: context.accepting(REQUIRED), frozenset({"member.example"}))
    env = harness.real.secured(accepting, made.context(context.connecting))
    client, server = Recorder(), Recorder()
    listener = env.listen("127.0.0.1", 0, lambda: server)
    env.connect(*listener.address, client, 1 * MINUTE)
    harness.until(lambda: client.reason)
    listener.close()
    assert server.events == []
    assert "expected one of member.example" in caplog.text
    assert "AttributeError" not in caplog.text


def test_the_buffers_of_openssl_stay_small_during_a_large_message(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A memory BIO never shrinks, so its peak is the cost of an idle connection."""
    peaks: list[int] = []

    class Measured:
        """Notes what both buffers hold around each call of OpenSSL."""

        def __init__(self, connection: tls_stream.TlsStream) -> None:
            self.tls, self.buffers = connection._tls, (connection._incoming, connection._outgoing)

        def __getattr__(self, name: str) -> Callable[..., object]:
            def call(*arguments: object) -> object:
                peaks.extend(buffer.pending for buffer in self.buffers)
                result = getattr(self.tls, name)(*arguments)
                peaks.extend(buffer.pending for buffer in self.buffers)
                return result

            return call

    harness.env = harness.real.secured(ACCEPTING, CONNECTING)
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    assert isinstance(server.connection, tls_stream.TlsStream)
    monkeypatch.setattr(server.connection, "_tls", Measured(server.connection))
    message = CONTENT[: 1 << 20]
    client.connection.write(message)
    server.connection.write(message)
    harness.until(lambda: client.data == server.data == message)
    assert max(peaks) < 40_000
    client.connection.close()
    harness.until(lambda: client.reason and server.reason)
