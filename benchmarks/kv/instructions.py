"""Count with valgrind the instructions that three members execute per put.

The members run in one process with an in-memory network and disks, so the machine's load does not affect the result.
The count excludes system calls and the event loop, and includes a small amount of client work.
With ``QUORATE_BUILD=full`` in the environment, it measures the full build.
"""

import argparse
import heapq
import os
import re
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any

from quorate.common.disk import Done, Operation
from quorate.common.environment import Environment, Handler
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import PEER, PaxosMember
from quorate.servers.consensus.state_machine import LogReplica
from quorate.servers.kv.protocol import commands, wire
from quorate.servers.kv.protocol.commands import PUT, Write
from quorate.servers.kv.server.server import KvServer
from quorate.servers.kv.server.service import KvService

ROOT = Path(__file__).resolve().parents[2]
CONNECTIONS = 4
ITERATION_NS = 50_000
"""The virtual duration of one event loop iteration."""
LEASE_MS = 3_600_000


class Timer:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class EventLoop:
    """The event loop that all members share. Implements ``common.environment.Environment``."""

    def __init__(self) -> None:
        self.random = Random(1)
        self.ready: deque[Callable[[], None]] = deque()
        self.accepts: dict[int, Callable[[], Handler]] = {}
        self._time = 1_000_000_000
        self._timers: list[tuple[int, int, Timer]] = []
        self._count = 0

    def run_once(self) -> None:
        """Run all ready callbacks, or the next timer if there are none."""
        if self.ready:
            ready, self.ready = self.ready, deque()
            self._time += ITERATION_NS
            for callback in ready:
                callback()
            return
        when, _, timer = heapq.heappop(self._timers)
        self._time = max(self._time, when)
        if timer.callback is not None:
            timer.callback()

    def now(self) -> int:
        return self._time

    def wall_ms(self) -> int:
        return 1_790_000_000_000

    def secret(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.ready.append(callback)

    def next_period(self, period: int, phase: int = 0) -> int:
        return self.now() + period

    def call_at(self, when: int, callback: Callable[[], None]) -> Timer:
        timer = Timer(callback)
        self._count += 1
        heapq.heappush(self._timers, (when, self._count, timer))
        return timer

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Any:
        self.accepts[port] = accept

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        near, far = Connection(self, handler), Connection(self, self.accepts[port]())
        near.other, far.other = far, near
        self.ready += (lambda: far.handler.connected(far), lambda: near.handler.connected(near))


class Connection:
    """One end of an in-memory connection. Implements ``common.environment.Connection``."""

    peer = local = ("127.0.0.1", 1)
    certificate = b""
    other: Connection

    def __init__(self, loop: EventLoop, handler: Handler) -> None:
        self.handler = handler
        self._loop = loop
        self._inbox: list[bytes] = []

    def write(self, data: bytes) -> None:
        other = self.other
        if not other._inbox:
            self._loop.ready.append(other._deliver)
        other._inbox.append(data)

    def _deliver(self) -> None:
        data, self._inbox = b"".join(self._inbox), []
        self.handler.received(data)

    def queued(self) -> int:
        return 0

    def pause_reading(self) -> None:
        """Do nothing: there is no flow control."""

    resume_reading = pause_reading

    def abort(self) -> None:
        raise SystemExit("a connection was closed unexpectedly")

    close = abort

    def send_file(self, *_: object) -> None:
        raise NotImplementedError


class MemoryDisk:
    """An empty disk. Implements the part of ``common.disk.Disk`` that a member without snapshots needs."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop

    def list(self, folder: str) -> list[str]:
        return []

    def exists(self, path: str) -> bool:
        return False

    def make_folder(self, folder: str) -> None:
        """Do nothing: this disk has no directories."""

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        self._loop.call_soon(lambda: done(None))


class Clients:
    """The clients that share one connection. Each sends its next put when it receives a response.

    Implements ``common.environment.Handler``.
    """

    def __init__(self, count: int) -> None:
        self.done = 0
        self._sessions = [0] * count
        self._seqs = [0] * count
        self._frames = wire.Frames()
        self._connection: Any = None

    def connected(self, connection: object) -> None:
        self._connection = connection
        opening = commands.pack_command(commands.OPEN_SESSION, commands.open_session_body(LEASE_MS))
        self._connection.write(b"".join([_request(client, opening) for client in range(len(self._sessions))]))

    def received(self, data: bytes) -> None:
        requests = []
        for client, status, result in self._frames.feed(data):
            assert status == wire.DONE
            if not self._sessions[client]:
                (self._sessions[client],) = wire.U64.unpack_from(result, 11)
            self.done += 1
            self._seqs[client] += 1
            seq = self._seqs[client]
            body = commands.commit_body([], [Write(PUT, b"bench/%06d" % (self.done * 7919 % 1000), b"v" * 100)])
            requests.append(
                _request(client, commands.pack_command(commands.COMMIT, body, self._sessions[client], seq, seq))
            )
        self._connection.write(b"".join(requests))

    def writing_paused(self) -> None:
        """Do nothing: writes are never paused."""

    writing_resumed = writing_paused

    def closed(self, reason: str) -> None:
        raise SystemExit(reason)


def _request(client: int, command: bytes) -> bytes:
    return wire.request(client, wire.WRITE, wire.U32.pack(0) + command)


def put(count: int, clients: int) -> None:
    """Run about ``count`` puts with valgrind's instrumentation on, and print the exact number."""
    loop = EventLoop()
    members = [PaxosMember(sid, {PEER: f"127.0.0.1:{sid}"}) for sid in (1, 2, 3)]
    servers: dict[int, KvServer] = {}
    hosts: dict[int, Host] = {}
    for sid in (1, 2, 3):
        server = servers[sid] = KvServer(loop, dict)

        def service(env: Environment, replica: LogReplica, flush: Callable[[], None] = server.flush) -> KvService:
            return KvService(env, replica, 0, flush)

        settings = HostSettings(sid, members, ("127.0.0.1", sid))
        disk: Any = MemoryDisk(loop)
        hosts[sid] = Host(loop, disk, disk, settings, service, sys.exit)
        kv_service: Any = hosts[sid].group.service
        server.service = kv_service
        hosts[sid].start()
    while not (leaders := [sid for sid, host in hosts.items() if host.group.leading]):
        loop.run_once()
    loop.listen("", 0, servers[leaders[0]].accept)
    connections = [Clients(clients // CONNECTIONS) for _ in range(CONNECTIONS)]
    for connection in connections:
        loop.connect("", 0, connection, 0)

    def until(target: int) -> int:
        while (done := sum([connection.done for connection in connections])) < target:
            loop.run_once()
        return done

    before = until(count)
    _instrument("on")
    done = until(before + count) - before
    _instrument("off")
    print("puts", done, flush=True)


def _instrument(state: str) -> None:
    subprocess.run(["callgrind_control", "-i", state, str(os.getpid())], check=True, stdout=subprocess.DEVNULL)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kv.instructions", description=__doc__)
    parser.add_argument(
        "--package", type=Path, default=ROOT / "src", help="directory of the package (default: %(default)s)"
    )
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--puts", type=int, default=2000)
    parser.add_argument("--counted", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.counted:
        put(arguments.puts, arguments.clients)
        return
    out = ROOT / "build" / "callgrind.out"
    command = ["valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={out}", sys.executable]
    command += ["-m", "benchmarks.kv.instructions", "--counted", "--clients", str(arguments.clients)]
    environment = {**os.environ, "PYTHONPATH": str(arguments.package.resolve()), "PYTHONHASHSEED": "0"}
    done = subprocess.run(
        [*command, "--puts", str(arguments.puts)], env=environment, cwd=ROOT, capture_output=True, text=True
    )
    puts, counted = re.search(r"^puts (\d+)", done.stdout, re.M), re.search(r"Collected : (\d+)", done.stderr)
    if puts is None or counted is None:
        raise SystemExit(done.stderr)
    print(f"{int(counted[1]) / int(puts[1]):,.0f} instructions per put; by function: callgrind_annotate {out}")


if __name__ == "__main__":
    main()
