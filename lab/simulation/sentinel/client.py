"""Simulated writers. Like client libraries, they look up the master at a sentinel, and look again after any error.

A pinned writer (the ``residents`` option) writes to one server whenever that server accepts writes. An old master that
comes back therefore has a client at once. Each write has a unique key, so that the final check can find which were
lost.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.engine.trace import Trace
from lab.simulation.sentinel.replication import RedisHandler
from lab.simulation.sentinel.strict_invariants import StrictInvariants
from quorate.common.environment import Connection, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.protocol.resp import ReplyError, ReplyParser, Value, command

_REQUEST_TIMEOUT: Final = 2000 * MILLISECOND
_CONNECT_TIMEOUT: Final = 1 * SECOND


class RedisCall(RedisHandler):
    """A connection that pipelines requests. ``done`` receives their replies, or None on an error or after ``limit``."""

    def __init__(self, env: SimulatedEnvironment, address: tuple[str, int], limit: int) -> None:
        super().__init__()
        self.broken = False
        self.address = address
        self._env = env
        self._limit = limit
        self._replies = ReplyParser()
        self._unsent = b""
        self._awaited = 0
        self._got: list[Value] = []
        self._done: Callable[[list[Value] | None], None] | None = None
        self._timer: Timer | None = None
        env.connect(*address, self, _CONNECT_TIMEOUT)

    def request(self, requests: list[bytes], done: Callable[[list[Value] | None], None]) -> None:
        self._awaited, self._got, self._done = len(requests), [], done
        self._timer = self._env.call_at(self._env.now() + self._limit, self.close)
        self._unsent = b"".join(requests)
        if self.connection is not None:
            self.connected(self.connection)

    def connected(self, connection: Connection) -> None:
        super().connected(connection)
        if self.broken:
            connection.abort()
        else:
            connection.write(self._unsent)

    def received(self, data: bytes) -> None:
        self._got += self._replies.feed(data)
        if len(self._got) >= self._awaited:
            self._end(self._got)

    def _end(self, result: list[Value] | None) -> None:
        done, self._done = self._done, None
        if self._timer is not None:
            self._timer.cancel()
        if done is not None:
            done(result)

    def closed(self, reason: str) -> None:
        self.broken = True
        self._end(None)

    def close(self) -> None:
        super().close()
        self.closed("closed here")


class WriterWorld(Protocol):
    """The parts of ``world.World`` that a writer uses."""

    seed: int
    options: dict[str, Any]
    scheduler: Scheduler
    trace: Trace
    sentinels: tuple[int, ...]
    master_name: str
    strict: StrictInvariants

    def address(self, sid: int) -> tuple[str, int]: ...


class Writer:
    """A client that writes unique keys.

    Attributes:
        promised: The keys that WAIT acknowledged.
        acknowledged: The keys for which the master replied OK.
        pinned_server: The only server that this writer uses, or 0.
    """

    def __init__(self, world: WriterWorld, env: SimulatedEnvironment, number: int, pinned_server: int = 0) -> None:
        self.pinned_server = pinned_server
        self.promised: dict[bytes, None] = {}
        self.acknowledged: dict[bytes, None] = {}
        self.count = 0
        self._stopped = False
        self._world = world
        self._env = env
        self._number = number
        self._stream = RandomStream(world.seed, f"writer {number}")
        self._master: RedisCall | None = None

    def start(self) -> None:
        self._later(self._next)

    def stop(self) -> None:
        """Stop writing. The pending write may still complete."""
        self._stopped = True

    def _later(self, call: Callable[[], None]) -> None:
        self._env.call_at(self._env.now() + self._stream.around(self._world.options["think"]), call)

    def _next(self) -> None:
        if self._stopped:
            return
        if self._master is not None and not self._master.broken:
            self._write(self._master)
        elif self.pinned_server:
            self._master = RedisCall(self._env, self._world.address(self.pinned_server), _REQUEST_TIMEOUT)
            self._write(self._master)
        else:
            sentinel = self._stream.choice(self._world.sentinels)
            call = RedisCall(self._env, self._world.address(sentinel), _REQUEST_TIMEOUT)
            call.request(
                [command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", self._world.master_name)],
                lambda found: self._found(call, found),
            )

    def _found(self, call: RedisCall, found: list[Value] | None) -> None:
        call.close()
        if found is None or not isinstance(found[0], list):
            self._later(self._next)
            return
        host, port = map(_text, found[0])
        self._master = RedisCall(self._env, (host, int(port)), _REQUEST_TIMEOUT)
        self._write(self._master)

    def _write(self, master: RedisCall) -> None:
        self.count += 1
        key = f"{self._number}:{self.count}".encode()
        min_replicas = 1 if self._stream.chance(0.7) else 0
        requests = [command("SET", key, "x" * self._stream.between(1, 20))]
        if min_replicas:
            requests.append(command("WAIT", min_replicas, self._world.options["wait"] // MILLISECOND))
        era = self._world.strict.era(master.address[0])
        master.request(requests, lambda replies: self._written(master, key, min_replicas, era, replies))

    def _written(self, master: RedisCall, key: bytes, min_replicas: int, era: int, replies: list[Value] | None) -> None:
        if replies is None or isinstance(replies[0], ReplyError):
            master.close()
        else:
            self.acknowledged[key] = None
            world = self._world
            if min_replicas and isinstance(replies[1], int) and replies[1] >= min_replicas:
                self.promised[key] = None
                world.strict.acknowledged(key, era)
                world.trace.note(
                    world.scheduler.now, kinds.CLIENT, self._env.machine.name, "", f"WAIT promises {key.decode()}"
                )
        self._later(self._next)


def _text(value: Value) -> str:
    assert isinstance(value, bytes), f"{value!r} is not a host or port"
    return value.decode()
