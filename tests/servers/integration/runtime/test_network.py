"""The environment over real sockets: events, flow control, failure isolation, timers and shutdown."""

import asyncio
import contextlib
import errno
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import uvloop
from tests.servers.integration.runtime.harness import Harness, Recorder, harness
from tests.support.limits import TIMEOUT_S

from quorate.common.environment import Connection, Handler
from quorate.common.net.limits import AddressLimiter
from quorate.common.time_units import HOUR, MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError, UnavailableError, UsageError
from quorate.runtime.loop import Stopper, run
from quorate.runtime.net import tls_stream, unix_socket
from quorate.runtime.net.admission import Admission
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.stream import WRITE_HIGH_WATER
from quorate.runtime.process.scripts import Script

pytestmark = pytest.mark.slow

__all__ = ["harness"]


class Raising(Recorder):
    """Raises ``error`` in the callback ``where``."""

    def __init__(self, where: str, error: Exception) -> None:
        super().__init__()
        self.where = where
        self.error = error

    def connected(self, connection: Connection) -> None:
        super().connected(connection)
        if self.where == "connected":
            raise self.error

    def received(self, data: bytes) -> None:
        super().received(data)
        if self.where == "received":
            raise self.error

    def writing_paused(self) -> None:
        super().writing_paused()
        if self.where == "writing_paused":
            raise self.error

    def closed(self, reason: str) -> None:
        super().closed(reason)
        if self.where == "closed":
            raise self.error


def test_bidirectional_data_and_close(harness: Harness) -> None:
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    assert client.connection.peer == server.connection.local
    assert client.connection.local == server.connection.peer
    assert server.connection.peer[0] == "127.0.0.1"
    client.connection.write(b"ping ")
    client.connection.write(b"and more")
    harness.until(lambda: len(server.data) == 13)
    server.connection.write(b"x" * 3_000_000)
    server.connection.close()
    server.connection.write(b"never sent")
    harness.until(lambda: client.reason and server.reason)
    assert server.data == b"ping and more"
    assert client.data == b"x" * 3_000_000
    assert (client.reason, server.reason) == ("closed by the peer", "closed here")
    assert client.events == ["connected", "received", "closed"]
    for handler in (client, server):  # Calls after close have no effect and do not raise.
        handler.connection.write(b"late")
        handler.connection.close()
        handler.connection.pause_reading()
        handler.connection.resume_reading()
        handler.connection.abort()
        assert handler.connection.queued() == 0
        assert handler.events.count("closed") == 1


def test_no_delay(harness: Harness) -> None:
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    for handler in (client, server):
        transport = handler.connection._transport  # type: ignore[attr-defined]  # the socket is private
        assert transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    client.connection.abort()
    harness.until(lambda: server.reason)


def test_a_slow_reader(harness: Harness) -> None:
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    client.connection.pause_reading()
    client.connection.pause_reading()
    sent = 0
    while server.connection.queued() <= WRITE_HIGH_WATER:
        server.connection.write(b"z" * 65536)
        sent += 65536
        harness.loop.run_until_complete(asyncio.sleep(0))
    harness.until(lambda: "paused" in server.events)
    assert "resumed" not in server.events
    assert not client.data
    client.connection.resume_reading()
    harness.until(lambda: len(client.data) == sent)
    assert server.events == ["connected", "paused", "resumed"]
    client.connection.abort()
    harness.until(lambda: server.reason)


def test_abort_discards_queued_data(harness: Harness) -> None:
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    client.connection.pause_reading()
    while not server.connection.queued():
        server.connection.write(b"z" * 1_000_000)
        harness.loop.run_until_complete(asyncio.sleep(0))
    server.connection.abort()
    harness.until(lambda: server.reason)
    assert server.reason == "dropped here"
    client.connection.resume_reading()
    harness.until(lambda: client.reason)
    client.connection.write(b"late")


@pytest.mark.parametrize("where", ["connected", "received", "writing_paused"])
def test_a_failing_handler_loses_its_connection_only(
    harness: Harness, caplog: pytest.LogCaptureFixture, where: str
) -> None:
    client, bystander = Recorder(), Recorder()
    handlers: list[Recorder] = [bystander]
    listener = harness.env.listen("127.0.0.1", 0, lambda: handlers.pop())
    other = Recorder()
    harness.env.connect("127.0.0.1", listener.address[1], other, 5 * SECOND)
    harness.until(lambda: bystander.events and other.events)
    server = Raising(where, ValueError("a bug"))
    handlers.append(server)
    harness.env.connect("127.0.0.1", listener.address[1], client, 5 * SECOND)
    harness.until(lambda: client.events and server.events)
    if where == "received":
        client.connection.write(b"hello")
    elif where == "writing_paused":
        client.connection.pause_reading()
        while not server.reason:
            server.connection.write(b"z" * 1_000_000)
            harness.loop.run_until_complete(asyncio.sleep(0))
        client.connection.resume_reading()
    harness.until(lambda: server.reason and client.reason)
    assert server.reason == "failed here"
    assert server.events[-1] == "closed"
    record = next(record for record in caplog.records if "its handler failed" in record.getMessage())
    assert record.levelname == "ERROR"
    assert "127.0.0.1:" in record.getMessage()
    assert record.exc_info
    other.connection.write(b"still here")
    harness.until(lambda: bystander.data == b"still here")
    assert not bystander.reason
    listener.close()


def test_protocol_error_closes_connection_with_warning(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    client, server = Recorder(), Raising("received", RemoteProtocolError("frame of -3 bytes"))
    harness.pair(client, server)
    client.connection.write(b"bad")
    harness.until(lambda: client.reason)
    assert server.reason == "broke the protocol: frame of -3 bytes"
    (record,) = [record for record in caplog.records if "frame of -3 bytes" in record.getMessage()]
    assert record.levelname == "WARNING"
    assert not record.exc_info


def test_exceptions_in_accept_and_closed_are_logged(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    def refuse() -> Handler:
        raise ValueError("no handler")

    listener = harness.env.listen("127.0.0.1", 0, refuse)
    client = Recorder()
    harness.env.connect("127.0.0.1", listener.address[1], client, 5 * SECOND)
    harness.until(lambda: client.reason)
    listener.close()
    assert "no handler" in caplog.text
    last, peer = Raising("closed", ValueError("at the end")), Recorder()
    harness.pair(last, peer)
    peer.connection.close()
    harness.until(lambda: last.reason)
    assert "its handler failed while closing" in caplog.text


def test_connect_failures(harness: Harness) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        refused, unknown = Recorder(), Recorder()
        harness.env.connect("127.0.0.1", port, refused, 5 * SECOND)
        harness.env.connect("no.such.host.invalid", 1, unknown, 5 * SECOND)
        harness.until(lambda: refused.reason and unknown.reason)
    assert refused.reason == "connection refused"
    assert unknown.reason
    assert refused.events == unknown.events == ["closed"]


def test_connect_timeout(harness: Harness) -> None:
    """With a full backlog, the kernel ignores SYN packets."""
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        deaf.listen(0)
        fillers = [socket.socket() for _ in range(3)]
        for filler in fillers:
            filler.setblocking(False)
            filler.connect_ex(deaf.getsockname())
        late = Recorder()
        harness.env.connect("127.0.0.1", deaf.getsockname()[1], late, 50 * MILLISECOND)
        harness.until(lambda: late.reason)
        assert late.reason == "no connection within 50 ms"
        assert late.events == ["closed"]
        for filler in fillers:
            filler.close()


class Slow(Recorder):
    """A handler whose ``connected`` callback outlasts the connect timeout."""

    def connected(self, connection: Connection) -> None:
        super().connected(connection)
        time.sleep(0.06)


def test_connection_established_at_the_timeout(harness: Harness) -> None:
    """A handler that received ``connected`` must also receive ``closed``."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        late = Recorder()
        while "connected" not in late.events:
            # The process may also be descheduled for the whole timeout before it connects.
            late = Slow()
            harness.env.connect("127.0.0.1", server.getsockname()[1], late, 50 * MILLISECOND)
            harness.until(lambda late=late: late.reason)  # type: ignore[misc]  # lambdas with defaults
        assert late.events == ["connected", "closed"]
        assert late.reason == "no connection within 50 ms"


def test_listen_failures(harness: Harness) -> None:
    first = harness.env.listen("127.0.0.1", 0, Recorder)
    port = first.address[1]
    with pytest.raises(UsageError, match=f"cannot listen on 127.0.0.1:{port}: address already in use"):
        harness.env.listen("127.0.0.1", port, Recorder)
    # A service manager retries these errors, because the machine may have just booted.
    with pytest.raises(UnavailableError, match=r"cannot listen on 203\.0\.113\.7:0: cannot assign requested address"):
        harness.env.listen("203.0.113.7", 0, Recorder)
    with pytest.raises(UnavailableError, match=r"cannot listen on no\.such\.host\.invalid:80: "):
        harness.env.listen("no.such.host.invalid", 80, Recorder)
    with pytest.raises(UsageError, match="a port is a number from 0 to 65535"):
        harness.env.listen("127.0.0.1", 65536, Recorder)
    first.close()
    # The port is released immediately.
    harness.env.listen("127.0.0.1", port, Recorder).close()


@pytest.mark.parametrize("host", ["", "0.0.0.0", "::", "localhost"])
def test_wildcards_serve_ipv4(harness: Harness, host: str) -> None:
    server, client = Recorder(), Recorder()
    listener = harness.env.listen(host, 0, lambda: server)
    harness.env.connect("127.0.0.1", listener.address[1], client, 5 * SECOND)
    harness.until(lambda: client.events and server.events)
    assert client.events == ["connected"]
    assert server.connection.peer[0] == "127.0.0.1"
    client.connection.close()
    harness.until(lambda: server.reason)
    listener.close()


def test_closed_listener_refuses_connections(harness: Harness) -> None:
    listener = harness.env.listen("127.0.0.1", 0, Recorder)
    listener.close()
    harness.loop.run_until_complete(asyncio.sleep(0))
    client = Recorder()
    harness.env.connect("127.0.0.1", listener.address[1], client, 5 * SECOND)
    harness.until(lambda: client.reason)
    assert client.events == ["closed"]


@pytest.mark.parametrize("phase", [0, 7 * MILLISECOND, 900 * MILLISECOND])
def test_periodic_tasks_share_their_times_and_are_never_later(harness: Harness, phase: int) -> None:
    period = 125 * MILLISECOND
    before = harness.env.now()
    when = harness.env.next_period(period, phase)
    assert before < when <= harness.env.now() + period
    assert (when - phase) % period == 0


def test_timers_are_never_early(harness: Harness) -> None:
    fired: list[int] = []
    start = harness.env.now()
    wanted = [start + after * 137_000 for after in range(0, 200, 3)]
    for when in wanted:
        # default
        harness.env.call_at(when, lambda when=when: fired.append(harness.env.now() - when))  # type: ignore[misc]
    cancelled = harness.env.call_at(start + MILLISECOND, lambda: fired.append(-(10**12)))
    cancelled.cancel()
    harness.until(lambda: len(fired) == len(wanted))
    assert min(fired) >= 0


def test_call_soon_is_fifo(harness: Harness) -> None:
    order: list[str] = []

    def first() -> None:
        order.append("first")
        harness.env.call_soon(lambda: order.append("drain"))

    harness.env.call_soon(first)
    harness.env.call_soon(lambda: order.append("second"))
    harness.until(lambda: len(order) == 3)
    assert order == ["first", "second", "drain"]


class TestRun:
    def test_end_from_callback(self) -> None:
        steps: list[str] = []

        def main(env: AsyncioEnvironment) -> Stopper:
            env.call_soon(lambda: env.end(7))

            def stop(stopped: Callable[[], None]) -> None:
                steps.append("stop")
                env.call_soon(stopped)

            return stop

        assert run(main) == 7
        assert steps == ["stop"]

    def test_end_during_startup(self) -> None:
        def main(env: AsyncioEnvironment) -> Stopper:
            env.end(4)
            return lambda stopped: stopped()

        assert run(main) == 4

    @pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
    def test_signals(self, number: signal.Signals) -> None:
        stops: list[int] = []

        def main(env: AsyncioEnvironment) -> Stopper:
            env.call_soon(lambda: os.kill(os.getpid(), number))

            def stop(stopped: Callable[[], None]) -> None:
                stops.append(1)
                stopped()

            return stop

        assert run(main) == 0
        assert stops == [1]

    @pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
    def test_signal_during_startup(self, number: signal.Signals) -> None:
        """A loaded server takes seconds to start, and a signal during that time must not be lost."""
        handler = signal.getsignal(number)
        stops: list[int] = []

        def main(env: AsyncioEnvironment) -> Stopper:
            os.kill(os.getpid(), number)

            def stop(stopped: Callable[[], None]) -> None:
                stops.append(1)
                stopped()

            return stop

        assert run(main) == 0
        assert stops == [1]
        assert signal.getsignal(number) is handler

    def test_a_second_signal_ends_at_once(self) -> None:
        def main(env: AsyncioEnvironment) -> Stopper:
            env.call_soon(lambda: os.kill(os.getpid(), signal.SIGTERM))
            return lambda stopped: os.kill(os.getpid(), signal.SIGTERM)

        assert run(main) == 1

    @pytest.mark.parametrize(("signals", "status"), [(1, 0), (2, 1)])
    def test_first_signal_after_end_lets_the_shutdown_finish(self, signals: int, status: int) -> None:
        """A service manager may send SIGTERM just after ``consul leave`` or Sentinel's SHUTDOWN."""
        stops: list[int] = []

        def main(env: AsyncioEnvironment) -> Stopper:
            env.call_soon(lambda: env.end(0))

            def once_signalled(then: Callable[[], None]) -> None:
                env.call_soon(then if env.stop_signal else lambda: once_signalled(then))

            def stop(stopped: Callable[[], None]) -> None:
                stops.append(1)
                os.kill(os.getpid(), signal.SIGTERM)
                once_signalled(stopped if signals == 1 else lambda: os.kill(os.getpid(), signal.SIGTERM))

            return stop

        assert run(main) == status
        assert stops == [1]

    def test_a_stop_that_fails(self, caplog: pytest.LogCaptureFixture) -> None:
        def main(env: AsyncioEnvironment) -> Stopper:
            env.call_soon(lambda: env.end(0))

            def stop(stopped: Callable[[], None]) -> None:
                raise ValueError("not today")

            return stop

        assert run(main) == 1
        assert "not today" in caplog.text

    def test_a_failing_timer_is_logged_and_the_process_lives(self, caplog: pytest.LogCaptureFixture) -> None:
        def main(env: AsyncioEnvironment) -> Stopper:
            def fail() -> None:
                env.call_soon(lambda: env.end(0))
                raise ValueError("in a timer")

            env.call_at(env.now(), fail)
            return lambda stopped: stopped()

        assert run(main) == 0
        assert "in a timer" in caplog.text

    @pytest.mark.parametrize("iterations", range(6))
    def test_checks_in_progress_end_before_the_loop_closes(
        self, iterations: int, caplog: pytest.LogCaptureFixture
    ) -> None:
        tasks: list[asyncio.Task[object]] = []

        def main(env: AsyncioEnvironment) -> Stopper:
            def stop(stopped: Callable[[], None]) -> None:
                for host in ("127.0.0.1", "localhost"):
                    env.connect(host, server.getsockname()[1], Recorder(), HOUR)
                Script(env.loop, ["sleep", "600"], None, 1, lambda *_: None).cancel()
                tasks.extend(asyncio.all_tasks(env.loop))
                for _ in range(iterations):
                    stopped = partial(env.call_soon, stopped)
                stopped()

            env.call_soon(lambda: env.end(0))
            return stop

        with socket.create_server(("127.0.0.1", 0)) as server:
            assert run(main) == 0
        assert [task.done() for task in tasks] == [True] * 3
        assert "ERROR" not in caplog.text

    def test_exception_in_main_propagates(self) -> None:
        def main(env: AsyncioEnvironment) -> Stopper:
            raise UsageError("wrong")

        with pytest.raises(UsageError, match="wrong"):
            run(main)

    def test_queued_data_is_sent_before_exit(self) -> None:
        """The last bytes of a process that responds and then stops still arrive."""
        program = (
            "from quorate.runtime.loop import run\n"
            "class Echo:\n"
            "    def __init__(self, env): self.env = env\n"
            "    def connected(self, connection): self.connection = connection\n"
            "    def received(self, data):\n"
            "        self.connection.write(data)\n"
            "        self.connection.close()\n"
            "        self.env.end(0)\n"
            "    def closed(self, reason): pass\n"
            "def main(env):\n"
            "    print(env.listen('127.0.0.1', 0, lambda: Echo(env)).address[1], flush=True)\n"
            "    return lambda stopped: stopped()\n"
            "raise SystemExit(run(main))\n"
        )
        with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            port = int(process.stdout.readline())
            with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as client:
                client.sendall(b"last words")
                assert client.recv(100) == b"last words"
            assert process.wait(TIMEOUT_S) == 0


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_client_that_hangs_up_is_no_error(
    loop: Callable[[], asyncio.AbstractEventLoop], caplog: pytest.LogCaptureFixture
) -> None:
    """This also holds on the event loops of programs that use Quorate's clients."""
    harness = Harness(loop())
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    client.connection.close()
    harness.until(lambda: server.events[-1] == "closed" and client.events[-1] == "closed")
    harness.real.close()
    harness.loop.run_until_complete(asyncio.sleep(0))
    harness.loop.close()
    assert not caplog.records


def test_tcp_keepalive_is_enabled(harness: Harness) -> None:
    """/proc/net/tcp shows a timer of kind 2 (keepalive) on both ends of an idle connection."""
    client, server = Recorder(), Recorder()
    harness.pair(client, server)
    ports = {f"{port:04X}" for _, port in (client.connection.peer, server.connection.peer)}
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    timers = [row[5].partition(":")[0] for row in rows if {end.partition(":")[2] for end in row[1:3]} == ports]
    assert timers == ["02", "02"]


def test_tls_port_applies_limit_before_handshake(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise clients that never finish their handshake would use up the file descriptors."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    monkeypatch.setattr(harness.real, "_clients", Admission(harness.real.now, 0))
    monkeypatch.setattr(tls_stream, "HANDSHAKE_TIMEOUT", 1 * HOUR)
    for allow_plaintext in (False, True):
        listener = harness.real.secured(context, None, allow_plaintext).listen("127.0.0.1", 0, Recorder)
        with socket.create_connection(listener.address) as client:
            client.setblocking(False)
            refused: list[bytes] = []

            def closed(client: socket.socket = client, refused: list[bytes] = refused) -> bool:
                with contextlib.suppress(BlockingIOError):
                    refused.append(client.recv(1))
                return bool(refused)

            harness.until(closed)
            assert refused == [b""]
        listener.close()


def test_one_address_cannot_take_all_connections() -> None:
    shares, left, taken = AddressLimiter(), 80, 0
    while shares.enter("10.0.0.1", left):
        left, taken = left - 1, taken + 1
    assert taken == 70
    assert shares.enter("10.0.0.2", left)
    shares.leave("10.0.0.1")
    assert shares.enter("10.0.0.1", left)
    assert not shares.enter("10.0.0.3", 0)


@pytest.mark.parametrize("members", [False, True])
def test_flood_from_one_address_is_limited_and_released(harness: Harness, members: bool) -> None:
    """The limit also applies to peer ports."""
    with socket.socket() as free:
        name = "_members" if members else "_clients"
        setattr(harness.real, name, Admission(harness.real.now, free.fileno() + 60 + 40))
    accepted: list[Recorder] = []

    def accept() -> Recorder:
        accepted.append(Recorder())
        return accepted[-1]

    listener = harness.env.listen("127.0.0.1", 0, accept, members=members)
    for _ in range(2):
        accepted.clear()
        with contextlib.ExitStack() as flood:
            clients = [flood.enter_context(socket.create_connection(listener.address, TIMEOUT_S)) for _ in range(60)]
            # a bound default
            harness.until(lambda clients=clients: sum(map(_is_closed, clients)) + len(accepted) == len(clients))  # type: ignore[misc]
            assert 0 < len(accepted) < 40
        harness.until(lambda: all(handler.events[-1] == "closed" for handler in accepted))
    listener.close()


def test_a_crowd_is_accepted_in_few_turns_and_not_in_one(harness: Harness, tmp_path: Path) -> None:
    """Each turn of a busy server is long. A unix socket has its connections queued as soon as ``connect`` returns."""
    turns: list[None] = []
    accepted: list[tuple[int, Recorder]] = []

    def accept() -> Recorder:
        accepted.append((len(turns), Recorder()))
        return accepted[-1][1]

    def count_turns() -> None:
        turns.append(None)
        if len(accepted) < 100:
            harness.loop.call_soon(count_turns)

    path = str(tmp_path / "s")
    listener = harness.real.listen_locally(path, accept)
    harness.loop.run_until_complete(asyncio.sleep(0))
    with contextlib.ExitStack() as crowd:
        for _ in range(100):
            crowd.enter_context(unix_socket.connect(path, 20))
        count_turns()
        harness.until(lambda: len(accepted) == 100)
    assert 1 < len({turn for turn, _ in accepted}) <= 10
    harness.until(lambda: all(handler.reason for _, handler in accepted))
    listener.close()


def test_a_client_waits_while_no_descriptor_is_left(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    class Exhausted(socket.socket):
        """Fails twice. A real limit would also hit the other threads of this process."""

        def accept(self) -> tuple[socket.socket, object]:
            attempts.append(None)
            if len(attempts) <= 2:
                raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
            return super().accept()

    attempts: list[None] = []
    server, listening = Recorder(), Exhausted()
    listening.bind(("127.0.0.1", 0))
    listener = harness.real.listen_on([listening], lambda: server)
    with socket.create_connection(listener.address, TIMEOUT_S) as client:
        client.sendall(b"hello")
        harness.until(lambda: server.data == b"hello")
    harness.until(lambda: server.reason)
    assert caplog.messages == [f"cannot accept connections on {listener.address}: too many open files; clients wait"]
    listener.close()


def test_a_closed_listener_removes_only_its_own_socket_file(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    replaced, current = harness.real.listen_locally("s", Recorder), harness.real.listen_locally("s", Recorder)
    replaced.close()
    assert os.listdir() == ["s"]
    current.close()
    assert os.listdir() == []


def test_a_client_that_is_accepted_as_the_listener_closes_gets_no_handler(harness: Harness) -> None:
    class Closing(Admission):
        def enter(self, descriptor: int, host: str) -> bool:
            harness.loop.call_soon(listener.close)
            return True

        def leave(self, host: str) -> None:
            left.append(host)

    left: list[str] = []
    server = Recorder()
    harness.real._clients = Closing(harness.real.now, 0)
    listener = harness.env.listen("127.0.0.1", 0, lambda: server)
    with socket.create_connection(listener.address, TIMEOUT_S) as client:
        harness.until(lambda: _is_closed(client))
    assert (server.events, left) == ([], ["127.0.0.1"])


def _is_closed(client: socket.socket) -> bool:
    client.setblocking(False)
    try:
        return client.recv(1, socket.MSG_PEEK) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        return True
