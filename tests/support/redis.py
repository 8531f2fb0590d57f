"""Real Redis and Valkey servers for tests, and sentinels of any kind that monitor them.

    with Fleet(tmp_path, sentinels=[OURS, REDIS, VALKEY], down_after_ms=500) as fleet:
        old = fleet.ready()  # discovery is complete
        old.kill()
        fleet.switched(old)  # every sentinel reports another master

``REDIS`` is Debian's Redis 7.0.15 (scripts/deps/redis), ``REDIS_8`` is Redis 8.8 (scripts/deps/install), ``VALKEY`` is
Valkey 9.1 (scripts/deps/valkey), and ``OURS`` is Quorate, which has no data server. ``STRICT`` is Quorate in strict
mode, with servers that are set up for it. ``Fleet(servers=...)`` chooses the data servers. The processes use free
ports, are awaited by polling a condition, and are killed by PID.
"""

import contextlib
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until

from lab.simulation.sentinel.persistence import SENTINEL_PASSWORD, STRICT_USERS
from quorate.servers.sentinel.monitor.strict.orders import REPLICATION_USER
from quorate.servers.sentinel.monitor.strict.requirements import REPLICATION_LINE

REDIS, REDIS_8, VALKEY, OURS = "redis", "redis-8", "valkey", "quorate"
STRICT = "quorate-strict"
SENTINELS = (REDIS, VALKEY, OURS)
MASTER_NAME = "mymaster"
UNPACKED = ROOT / ".deps" / "redis" / "bin"
REDIS_8_SERVER = ROOT / ".deps" / "databases" / "redis-8" / "bin" / "redis-server"
STRICT_RULES = {**STRICT_USERS, REPLICATION_USER: REPLICATION_LINE.split(maxsplit=2)[2]}
"""The ACL rules of strict mode by user. Unlike simulated replicas, real ones may send SYNC."""

Address = tuple[str, int]


def program(name: str) -> str:
    """Return the path of redis-server, redis-sentinel or redis-cli, or an empty string if it is missing."""
    own = UNPACKED / name
    return str(own) if os.access(own, os.X_OK) else shutil.which(name) or ""


def valkey_program() -> str:
    """Return the path of the virtual environment's Valkey server, or an empty string if it is missing."""
    return shutil.which("valkey-server", path=str(Path(sys.executable).parent)) or ""


def why_no(kind: str) -> str:
    """Return the reason why this kind of server or sentinel cannot run here, or an empty string."""
    if kind == REDIS and not program("redis-server"):
        return "Redis is not installed"
    if kind == REDIS_8 and not REDIS_8_SERVER.exists():
        return "Redis 8 is not installed"
    if kind == VALKEY and not valkey_program():
        return "Valkey is not installed (scripts/deps/valkey)"
    return ""


def server_command(kind: str, config: Path) -> list[str]:
    if kind == REDIS_8:
        return [str(REDIS_8_SERVER), str(config)]
    return [valkey_program() if kind == VALKEY else program("redis-server"), str(config)]


def sentinel_command(kind: str, config: Path) -> list[str]:
    if kind in (OURS, STRICT):
        return [sys.executable, "-m", "quorate", "sentinel", str(config)]
    return [*server_command(kind, config), "--sentinel"]


def client(host: str, port: int, **options: Any) -> redis.Redis:
    """Return a plain client that does not retry."""
    settings: dict[str, Any] = {
        "socket_timeout": 5.0,
        "socket_connect_timeout": 2.0,
        "decode_responses": True,
        "retry": Retry(NoBackoff(), 0),
        "protocol": 2,
        **options,
    }
    return redis.Redis(host=host, port=port, **settings)


class Node:
    """A RESP server process with its own directory."""

    def __init__(self, folder: Path, kind: str, host: str, prefix: Sequence[str], port: int | None = None) -> None:
        if reason := why_no(kind):
            pytest.skip(reason)
        folder.mkdir(parents=True)
        self.folder = folder
        self.kind = kind
        self.host = host
        self.port = free_ports(1)[0] if port is None else port
        self.config = folder / "server.conf"
        self._prefix = list(prefix)
        self.process = ServerProcess(self.command(), folder / "output", self._prefix)

    @property
    def address(self) -> Address:
        return self.host, self.port

    def command(self) -> list[str]:
        raise NotImplementedError

    def client(self, **options: Any) -> redis.Redis:
        return client(self.host, self.port, **options)

    def execute(self, *command: str | int) -> Any:
        """Execute one command on a new connection."""
        with self.client() as connection:
            return connection.execute_command(*command)

    def try_execute(self, *command: str | int) -> Any:
        """Execute one command. Return None on an error reply or a connection failure."""
        with contextlib.suppress(redis.RedisError, OSError):
            return self.execute(*command)
        return None

    def responds(self) -> bool:
        return bool(self.try_execute("PING"))

    def start(self, wait: bool = True) -> None:
        self.process.start()
        if wait:
            self.serving()

    def serving(self) -> None:
        def condition() -> bool:
            assert self.process.alive, f"{self.folder.name} exited: {self.log()[-2000:]}"
            return self.responds()

        wait_until(condition, TIMEOUT_S, f"{self.folder.name} responds")

    def log(self) -> str:
        return self.process.output()

    def kill(self) -> None:
        self.process.kill()

    def stop(self) -> int:
        return self.process.stop()

    def pause(self) -> None:
        self.process.signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.signal(signal.SIGCONT)


class DataServer(Node):
    """A Redis or Valkey server. Persistence is off unless ``settings`` enable it."""

    def __init__(
        self,
        folder: Path,
        kind: str = REDIS,
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
        settings: Mapping[str, str] | None = None,
        master: Address | None = None,
    ) -> None:
        super().__init__(folder, kind, host, prefix)
        values = {
            "port": str(self.port),
            "bind": host,
            "protected-mode": "no",
            "dir": str(folder),
            "save": '""',
            # The default delays every full sync by five seconds.
            "repl-diskless-sync-delay": "0",
            **(settings or {}),
        }
        if master is not None:
            values["replicaof"] = f"{master[0]} {master[1]}"
        self.config.write_text("".join(f"{name} {value}\n" for name, value in values.items()))

    def command(self) -> list[str]:
        return server_command(self.kind, self.config)

    def info(self, section: str = "replication") -> dict[str, Any]:
        """Return a section of INFO, or an empty dict if the server does not respond."""
        with contextlib.suppress(redis.RedisError, OSError), self.client() as connection:
            found: dict[str, Any] = connection.info(section)
            return found
        return {}

    def follows(self, master: Address) -> bool:
        """Return whether the server's replication link to ``master`` is up."""
        found = self.info()
        where = found.get("master_host"), found.get("master_port")
        return where == master and found.get("master_link_status") == "up"


class Event(NamedTuple):
    """A message that a sentinel published."""

    at: float
    """The arrival time, from ``time.monotonic()``."""
    channel: str
    text: str


class Events:
    """A context manager that records every event that one sentinel publishes."""

    def __init__(self, sentinel: SentinelNode) -> None:
        self._connection = sentinel.client(socket_timeout=None)
        self._subscription = self._connection.pubsub()
        self._subscription.psubscribe("*")
        assert self._subscription.get_message(timeout=TIMEOUT_S) is not None
        self.seen: list[Event] = []
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        with contextlib.suppress(redis.RedisError, OSError, ValueError, AttributeError):
            listen: Callable[[], Iterable[dict[str, Any]]] = self._subscription.listen
            for message in listen():
                if message["type"] == "pmessage":
                    self.seen.append(Event(time.monotonic(), message["channel"], message["data"]))

    def find(self, channel: str, text: str = "") -> list[Event]:
        return [event for event in list(self.seen) if event.channel == channel and text in event.text]

    def wait_for(self, channel: str, text: str = "", seconds: float = TIMEOUT_S) -> Event:
        wait_until(lambda: bool(self.find(channel, text)), seconds, f"event {channel} {text}: {self.seen[-20:]}")
        return self.find(channel, text)[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        # Closing the connection alone does not wake the reader thread.
        with contextlib.suppress(redis.RedisError, OSError, AttributeError):
            unsubscribe: Callable[[], Any] = self._subscription.punsubscribe
            unsubscribe()
        self._thread.join(2)
        self._subscription.close()
        self._connection.close()


class SentinelNode(Node):
    """A sentinel of any kind. ``lines`` are appended to its sentinel.conf."""

    def __init__(
        self,
        folder: Path,
        kind: str,
        lines: Sequence[str] = (),
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
    ) -> None:
        super().__init__(folder, kind, host, prefix)
        self.configure(lines)

    def configure(self, lines: Sequence[str]) -> None:
        """Replace sentinel.conf, and with it any saved state."""
        own = [f"port {self.port}", f"bind {self.host}", "protected-mode no", f"dir {self.folder}"]
        self.config.write_text("".join(f"{line}\n" for line in [*own, *lines]))

    def command(self) -> list[str]:
        return sentinel_command(self.kind, self.config)

    def events(self) -> Events:
        return Events(self)

    def restart_as(self, kind: str) -> None:
        """Restart as another kind of sentinel, with the same port and configuration file."""
        self.stop()
        self.kind = kind
        self.process.command = [*self._prefix, *self.command()]
        self.start()

    def master(self, name: str = MASTER_NAME) -> dict[str, str]:
        return pairs(self.execute("SENTINEL", "MASTER", name))

    def replicas(self, name: str = MASTER_NAME) -> list[dict[str, str]]:
        return [pairs(found) for found in self.execute("SENTINEL", "REPLICAS", name)]

    def sentinels(self, name: str = MASTER_NAME) -> list[dict[str, str]]:
        return [pairs(found) for found in self.execute("SENTINEL", "SENTINELS", name)]

    def master_address(self, name: str = MASTER_NAME) -> Address | None:
        """Return the master's address as this sentinel reports it, or None if it does not respond or know it."""
        with contextlib.suppress(redis.RedisError, OSError):
            found = self.execute("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
            return (found[0], int(found[1])) if found else None
        return None


def pairs(flat: Any) -> dict[str, str]:
    """Convert a RESP2 map (a flat list of keys and values) to a dict."""
    if isinstance(flat, dict):
        return flat
    return dict(zip(flat[::2], flat[1::2], strict=True))


class Fleet:
    """A master, its replicas, and the sentinels that monitor them. The first data server is the initial master."""

    def __init__(
        self,
        folder: Path,
        sentinels: Sequence[str],
        replicas: int = 2,
        servers: str = REDIS,
        quorum: int = 0,
        down_after_ms: int = 1000,
        failover_timeout_ms: int = 10_000,
        settings: Mapping[str, str] | None = None,
        lines: Callable[[str], Sequence[str]] = lambda kind: (),
        place: Callable[[int], tuple[str, Sequence[str]]] = lambda index: ("127.0.0.1", ()),
    ) -> None:
        """Write the configuration files.

        Args:
            quorum: The quorum, or 0 for a majority.
            settings: Settings of the data servers.
            lines: Returns additional sentinel.conf lines for a kind of sentinel.
            place: Returns the host and command prefix of process N (data servers first), for network namespaces.
        """
        self.strict = STRICT in sentinels
        if self.strict:
            settings = {**{f"user {name}": rules for name, rules in STRICT_RULES.items()}, **(settings or {})}
        self._folder = folder
        self._settings = settings
        self._lines = lines
        self._place = place
        self._quorum = quorum or len(sentinels) // 2 + 1
        self._down_after_ms = down_after_ms
        self._failover_timeout_ms = failover_timeout_ms
        self.servers: list[DataServer] = []
        self.sentinels: list[SentinelNode] = []
        master = self.add_server(servers, None)
        for _ in range(replicas):
            self.add_server(servers, master.address)
        for kind in sentinels:
            self.add_sentinel(kind, master, self.servers[1:])

    def add_server(self, kind: str, master: Address | None) -> DataServer:
        """Write the file of another data server. It is not started."""
        host, prefix = self._place(len(self.servers) + len(self.sentinels))
        folder = self._folder / f"server-{len(self.servers)}"
        self.servers.append(DataServer(folder, kind, host, prefix, self._settings, master))
        return self.servers[-1]

    def add_sentinel(self, kind: str, master: DataServer, replicas: Sequence[DataServer]) -> SentinelNode:
        """Write the file of another sentinel. It is not started."""
        host, prefix = self._place(len(self.servers) + len(self.sentinels))
        folder = self._folder / f"sentinel-{len(self.sentinels)}-{kind}"
        self.sentinels.append(SentinelNode(folder, kind, self.sentinel_lines(kind, master, replicas), host, prefix))
        return self.sentinels[-1]

    def sentinel_lines(self, kind: str, master: DataServer, replicas: Sequence[DataServer]) -> list[str]:
        """Return the lines of a sentinel that has no saved state."""
        watched = [
            f"sentinel monitor {MASTER_NAME} {master.host} {master.port} {self._quorum}",
            f"sentinel down-after-milliseconds {MASTER_NAME} {self._down_after_ms}",
            f"sentinel failover-timeout {MASTER_NAME} {self._failover_timeout_ms}",
        ]
        if self.strict:
            watched += [
                f"sentinel consistency strict {MASTER_NAME}",
                f"sentinel auth-user {MASTER_NAME} quorate-sentinel",
                f"sentinel auth-pass {MASTER_NAME} {SENTINEL_PASSWORD}",
                *[f"sentinel known-replica {MASTER_NAME} {one.host} {one.port}" for one in replicas],
            ]
        return [*watched, *self._lines(kind)]

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        # A replica that finds no master tries again after a second. A sentinel that misses it waits for ten seconds.
        for nodes in (self.servers[:1], self.servers[1:], self.sentinels):
            for node in nodes:
                node.start(wait=False)
            for node in nodes:
                node.serving()

    def close(self) -> None:
        for node in [*self.sentinels, *self.servers]:
            node.kill()

    @property
    def addresses(self) -> list[Address]:
        """The sentinels' addresses, in the form that redis-py's Sentinel takes."""
        return [sentinel.address for sentinel in self.sentinels]

    def at(self, address: Address | None) -> DataServer:
        (found,) = [server for server in self.servers if server.address == address]
        return found

    def master(self) -> DataServer:
        """Wait until all running sentinels report the same master, and return it."""
        found: set[Address | None] = set()

        def agreed() -> bool:
            found.clear()
            found.update(sentinel.master_address() for sentinel in self.sentinels if sentinel.process.alive)
            return len(found) == 1 and None not in found

        wait_until(agreed, TIMEOUT_S, "the sentinels report the same master")
        return self.at(found.pop())

    def ready(self) -> DataServer:
        """Wait until replication is up and every sentinel sees all other processes as healthy. Return the master."""
        master = self.master()

        def condition() -> bool:
            # A failover may have happened in the meantime.
            nonlocal master
            master = self.master()
            living = [sentinel for sentinel in self.sentinels if sentinel.process.alive]
            followers = [server for server in self.servers if server is not master and server.process.alive]
            return all(one.follows(master.address) for one in followers) and all(
                knows(sentinel, living, followers) for sentinel in living
            )

        wait_until(condition, TIMEOUT_S, "all servers follow one master, and all sentinels know that")
        return master

    def switched(self, away_from: DataServer, seconds: float = TIMEOUT_S) -> DataServer:
        """Wait until all running sentinels agree on a master other than ``away_from``, and return it.

        The new master must also report the master role itself.
        """

        def moved() -> bool:
            named = {sentinel.master_address() for sentinel in self.sentinels if sentinel.process.alive}
            return len(named) == 1 and None not in named and away_from.address not in named

        wait_until(moved, seconds, f"all sentinels report a master other than {away_from.address}")
        master = self.master()
        wait_until(lambda: master.info().get("role") == "master", seconds, f"{master.address} is a master")
        return master


def knows(sentinel: SentinelNode, living: Sequence[SentinelNode], followers: Sequence[DataServer]) -> bool:
    """Return whether ``sentinel`` has discovered all peers and replicas, and sees them and the master as healthy."""
    replicas = {(one["ip"], int(one["port"])): one for one in sentinel.replicas()}
    # The master_down flag can remain long after the master has recovered.
    bad = {"s_down", "disconnected"}
    others = {one["port"] for one in sentinel.sentinels() if not bad & set(one["flags"].split(","))}
    return (
        sentinel.master()["flags"] == "master"
        and all(one.address in replicas for one in followers)
        and all(replicas[one.address]["flags"] == "slave" for one in followers)
        and all(replicas[one.address]["master-link-status"] == "ok" for one in followers)
        and all(str(one.port) in others for one in living if one is not sentinel)
    )
