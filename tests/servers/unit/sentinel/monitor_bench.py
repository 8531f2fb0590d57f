"""One real ``Monitor`` with a manual clock and disk. Its servers and the other sentinels give scripted replies."""

import pickle
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Self

from tests.support.clock import Clock

from quorate.common.disk import File
from quorate.common.environment import Handler
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.sentinel.config.model import Address, KnownSentinel, MasterConfig, SentinelConfig
from quorate.servers.sentinel.monitor.instances import Instance, Master, RedisReplica, Sentinel
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.monitor.services import ProcessCallbacks
from quorate.servers.sentinel.protocol.requests import RequestParser
from quorate.servers.sentinel.protocol.resp import ReplyError, Value, encode

ME = "f" * 40
"""The id of the sentinel under test."""
OUTSIDER = "e" * 40
"""The id of a sentinel that is not in the configuration."""
HISTORY = "a" * 40
"""The replication id with which all servers start."""
LATENCY = MILLISECOND // 20
DENIED = ReplyError("NOPERM this user has no permissions to run the command")
SETTINGS = {
    "cluster-announce-hostname": "",
    "repl-diskless-load": "disabled",
    "client-output-buffer-limit": "normal 0 0 0 slave 100000 0 0",
    "repl-timeout": "2",
    "repl-backlog-size": "1000",
    "masterauth": "",
}


class Socket:
    """A connection from the monitor to a ``Peer``."""

    certificate = b""
    local = ("10.0.1.1", 50000)

    def __init__(self, env: Clock, remote: Peer, handler: Handler) -> None:
        self.peer = (remote.host, remote.port)
        self.open = True
        self.subscribed = False
        self.transaction: list[list[str]] | None = None
        self._env = env
        self._remote = remote
        self._handler = handler
        self._requests = RequestParser()

    def write(self, data: bytes) -> None:
        self._env.call_at(self._env.now() + self._remote.latency, lambda: self._arrive(data))

    def _arrive(self, data: bytes) -> None:
        if self._remote.backlog is not None:
            self._remote.backlog.append(lambda: self._arrive(data))
            return
        self._requests.add(data)
        for words in iter(self._requests.take, None):
            if self.open:
                self.push(self._remote.handle(self, [word.decode("latin-1") for word in words]))

    def push(self, value: Value) -> None:
        """Deliver a value to the monitor."""
        if self.open:
            self._handler.received(encode(value))

    def abort(self) -> None:
        if self.open:
            self.open = False
            self._remote.sockets.remove(self)
            self._env.call_soon(lambda: self._handler.closed("closed"))

    def close(self) -> None:
        self.abort()

    def queued(self) -> int:
        return self._remote.unread

    def send_file(self, file: File, offset: int, length: int) -> None:
        raise NotImplementedError

    def pause_reading(self) -> None:
        raise NotImplementedError

    def resume_reading(self) -> None:
        raise NotImplementedError


@dataclass(eq=False, repr=False, slots=True)
class Peer:
    """A process that the monitor connects to."""

    env: Network
    host: str
    port: int
    runid: str
    running: bool = True
    latency: int = LATENCY
    """The nanoseconds that a connection attempt or a round trip takes."""
    unread: int = 0
    """The number of bytes that each connection reports as queued."""
    replies: dict[str, Value] = field(default_factory=dict)
    """Fixed replies by the first word of the command, or the first two. Such a command has no effect."""
    log: list[tuple[int, str]] = field(default_factory=list)
    """The time and the text of each command that has arrived."""
    attempts: list[int] = field(default_factory=list)
    """The time of each connection attempt."""
    sockets: list[Socket] = field(default_factory=list)
    backlog: list[Callable[[], None]] | None = None

    def __post_init__(self) -> None:
        self.env.peers[self.host, self.port] = self

    @property
    def address(self) -> Address:
        return Address(self.host, self.port)

    def change(self, **attributes: object) -> None:
        for name, value in attributes.items():
            setattr(self, name, value)

    def commands(self, prefix: str = "") -> list[str]:
        return [text for _, text in self.log if text.startswith(prefix)]

    def intervals(self, prefix: str) -> list[int]:
        """Return the milliseconds between the commands that start with ``prefix``."""
        return intervals([at for at, text in self.log if text.startswith(prefix)])

    def disconnect(self) -> None:
        for socket in list(self.sockets):
            socket.abort()

    def kill(self) -> None:
        self.running = False
        self.disconnect()

    def hang(self) -> None:
        """Keep accepting connections, but read no command until ``resume``."""
        self.backlog = []

    def resume(self) -> None:
        backlog, self.backlog = self.backlog or [], None
        for arrive in backlog:
            arrive()

    def handle(self, socket: Socket, words: list[str]) -> Value:
        self.log.append((self.env.now(), " ".join(words)))
        for key in (words[0], " ".join(words[:2])):
            if key in self.replies:
                if socket.transaction is not None:
                    socket.transaction.append([])
                return self.replies[key]
        if words == ["MULTI"]:
            socket.transaction = []
            return "OK"
        if socket.transaction is None:
            return "PONG" if words == ["PING"] else self.execute(socket, words)
        if words != ["EXEC"]:
            socket.transaction.append(words)
            return "QUEUED"
        queued, socket.transaction = socket.transaction, None
        if not all(queued):
            return ReplyError("EXECABORT")
        self.env.transactions.append((self, "; ".join(map(" ".join, queued))))
        return [self.execute(socket, one) for one in queued]

    def execute(self, socket: Socket, words: list[str]) -> Value:
        raise NotImplementedError


@dataclass(eq=False, repr=False, slots=True)
class Server(Peer):
    """A Redis server. Its attributes are what its INFO reports. Only SLAVEOF and the test change them."""

    master: Address | None = None
    link_up: bool = True
    link_down_s: int = 0
    """The seconds since the replication link was lost, or -1 if it was never up."""
    offset: int = 100
    replid: str = HISTORY
    replid2: str = "0" * 40
    branched_at: int = -1
    priority: int = 100
    keys: bool = True
    loading: bool = False
    failing_over: bool = False
    listed: Sequence[Address] = ()
    """The replicas that INFO lists."""
    listed_state: str = "online"
    extra: dict[str, object] = field(default_factory=dict)
    """Further INFO fields. They override the others."""
    obeys: bool = True
    """False if SLAVEOF succeeds without an effect."""
    syncs: bool = True
    """False if the replication link stays down after SLAVEOF."""
    settings: dict[str, str] = field(default_factory=SETTINGS.copy)
    password_hash: str = ""
    """The password of strict mode's replication user."""

    def info(self) -> bytes:
        fields: dict[str, object] = {
            "redis_version": "7.2.0",
            "run_id": self.runid,
            "loading": int(self.loading),
            "role": "slave" if self.master else "master",
            "master_failover_state": "waiting-for-sync" if self.failing_over else "no-failover",
            "master_replid": self.replid,
            "master_replid2": self.replid2,
            "master_repl_offset": self.offset,
            "second_repl_offset": self.branched_at,
            "repl_backlog_size": self.settings["repl-backlog-size"],
        }
        if self.master:
            fields["master_host"], fields["master_port"] = self.master
            fields["master_link_status"] = "up" if self.link_up else "down"
            fields["slave_repl_offset"], fields["slave_priority"] = self.offset, self.priority
            if not self.link_up:
                fields["master_link_down_since_seconds"] = self.link_down_s
        for number, (host, port) in enumerate(self.listed):
            fields[f"slave{number}"] = f"ip={host},port={port},state={self.listed_state},offset={self.offset},lag=0"
        lines = [f"{name}:{value}" for name, value in (fields | self.extra).items()]
        return "\r\n".join([*lines, "# Keyspace", "db0:keys=1" if self.keys else ""]).encode()

    def execute(self, socket: Socket, words: list[str]) -> Value:
        match words:
            case ["INFO"]:
                return self.info()
            case ["SUBSCRIBE", channel]:
                socket.subscribed = True
                return [b"subscribe", channel.encode(), 1]
            case ["PUBLISH", _, payload]:
                self.publish([b"message", b"__sentinel__:hello", payload.encode()])
            case ["CONFIG", "GET", "replica-priority"]:
                return [b"replica-priority", b"%d" % self.priority]
            case ["CONFIG", "GET", name]:
                return [name.encode(), self.settings[name].encode()]
            case ["CONFIG", "SET", *pairs]:
                self.settings.update(zip(pairs[::2], pairs[1::2], strict=True))
            case ["ACL", "USERS"]:
                return [b"quorate-replica"]
            case ["ACL", "GETUSER", _]:
                return [b"flags", [b"on"], b"passwords", [self.password_hash.encode()] if self.password_hash else []]
            case ["ACL", "DRYRUN", _, name, *_]:
                return "OK" if name == "PSYNC" else b"no permissions"
            case ["ACL", "SETUSER", _, "resetpass", *hashes]:
                self.password_hash = "".join(hashes)
            case ["FAILOVER", "ABORT"]:
                self.failing_over = False
            case ["SLAVEOF", *_] if self.failing_over:
                return ReplyError("ERR REPLICAOF not allowed while failing over.")
            case ["SLAVEOF", "NO", "ONE"] if self.obeys:
                self.promote()
            case ["SLAVEOF", host, port] if self.obeys and self.master != (host, int(port)):
                self.follow(Address(host, int(port)))
        return "OK"

    def publish(self, message: Value) -> None:
        for socket in list(self.sockets):
            if socket.subscribed:
                socket.push(message)

    def promote(self) -> None:
        if self.master:
            self.master, self.replid2, self.branched_at = None, self.replid, self.offset + 1
            self.replid = self.env.random.randbytes(20).hex()

    def follow(self, address: Address) -> None:
        source = self.env.peers.get(address)
        self.master, self.link_up = address, False
        if self.syncs and isinstance(source, Server):
            self.change(link_up=True, replid=source.replid, offset=source.offset, keys=source.keys)

    def restart(self, **attributes: object) -> None:
        """Come back as a new process. By default, it has a new replication id, and a replica is not yet connected."""
        self.disconnect()
        self.runid, self.replid = self.env.random.randbytes(20).hex(), self.env.random.randbytes(20).hex()
        self.change(settings=SETTINGS.copy(), password_hash="")
        self.change(running=True, link_up=False, link_down_s=-1, offset=1 if self.master else 0)
        self.change(**attributes)

    @property
    def orders(self) -> list[str]:
        """The arguments of each SLAVEOF that has arrived."""
        return [text.removeprefix("SLAVEOF ") for text in self.commands("SLAVEOF")]


@dataclass(eq=False, repr=False, slots=True)
class Voter(Peer):
    """Another sentinel. By default, it sees the master as down, and votes for each candidate."""

    down: bool = True
    quorate: bool = True
    votes: bool = True
    """False if it replies to a vote request with an error."""
    choice: str = ""
    """The vote that it reports instead of the candidate, or ``*`` for none."""
    choice_epoch: int | None = None
    """The epoch that it reports instead of the candidate's."""
    leading: int = 0
    """The epoch of the failover that it reports as its own."""

    def execute(self, socket: Socket, words: list[str]) -> Value:
        match words:
            case ["INFO", "server"]:
                return b"# Server\r\nquorate_version:1" if self.quorate else b"# Server\r\n"
            case ["SENTINEL", "is-master-down-by-addr", _, _, _, "*"]:
                return [int(self.down), self.runid.encode() if self.leading else b"*", self.leading]
            case ["SENTINEL", "is-master-down-by-addr", _, _, epoch, candidate]:
                voted_in = int(epoch) if self.choice_epoch is None else self.choice_epoch
                return [int(self.down), (self.choice or candidate).encode(), voted_in] if self.votes else DENIED
        return "OK"

    @property
    def vote_requests(self) -> list[int]:
        """The epoch of each vote request that has arrived."""
        return [int(text.split()[4]) for text in self.commands("SENTINEL is-master") if not text.endswith("*")]


class Network(Clock):
    """A clock that connects to scripted peers."""

    def __init__(self) -> None:
        super().__init__()
        self.peers: dict[tuple[str, int], Peer] = {}
        self.transactions: list[tuple[Peer, str]] = []
        """The commands of each transaction that a peer has run."""

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        remote = self.peers.get((host, port))

        def finish() -> None:
            if remote is None or not remote.running:
                handler.closed("refused")
            else:
                remote.sockets.append(socket := Socket(self, remote, handler))
                handler.connected(socket)

        if remote is not None:
            remote.attempts.append(self.now())
        self.call_at(self.now() + (LATENCY if remote is None else remote.latency), finish)


class Bench:
    """A sentinel that monitors ``m``. The test may change the configuration and the peers before ``start``.

    The master is 10.0.0.1, its replicas follow from 10.0.0.2, and the other sentinels from 10.0.1.2.
    """

    monitor: Monitor

    def __init__(self, replicas: int = 2, sentinels: int = 2, **settings: Any) -> None:
        self.env = env = Network()
        self.server = Server(env, "10.0.0.1", 6379, "1" * 40)
        """The first master."""
        self.replicas = [
            Server(env, f"10.0.0.{n}", 6379, str(n) * 40, master=self.server.address) for n in range(2, 2 + replicas)
        ]
        self.voters = [Voter(env, f"10.0.1.{n}", 26379, f"s{n}" * 20) for n in range(2, 2 + sentinels)]
        self.config = SentinelConfig(my_id=ME)
        self.settings = self.add_master("m", self.server.address, **settings)
        self.settings.replicas = [replica.address for replica in self.replicas]
        self.names: list[str] = []
        """The names of the events, in order."""
        self.events: defaultdict[str, list[str]] = defaultdict(list)
        """The texts of the events, by name."""
        self.scripts: list[str] = []
        self.crashed = False
        self.dns: dict[str, list[str]] = {}
        """The addresses of host names. The lookup of any other name fails."""
        self.lookups: list[str] = []
        self.lookup_ms = 0
        self.save_ms = 1
        self.disk_error: StorageError | None = None
        self.file = self.config
        """The configuration on disk."""

    def add_master(self, name: str, address: Address, **settings: Any) -> MasterConfig:
        """Add a master that has the same sentinels to the configuration."""
        defaults: dict[str, Any] = {"quorum": 2, "down_after_ms": 1000, "failover_timeout_ms": 3000}
        config = self.config.masters[name] = MasterConfig(name, *address, **defaults | settings)
        config.sentinels = [KnownSentinel(voter.host, voter.port, voter.runid) for voter in self.voters]
        return config

    def start(self, **parameters: int) -> Self:
        """Start the monitor with these timers of SENTINEL DEBUG, and run until it has connected."""
        self.file = _copy(self.config)
        callbacks = ProcessCallbacks(self._save, self._resolve, self._publish, self._run_script, self._crash)
        self.monitor = Monitor(self.env, self.config, callbacks)
        for name, value in parameters.items():
            assert hasattr(self.monitor.parameters, name)
            setattr(self.monitor.parameters, name, value)
        self.monitor.start()
        self.go(2)
        return self

    def restart(self) -> None:
        """Replace the monitor by one that has only the saved state."""
        self.monitor.stop()
        self.config = self.file
        self.settings = self.config.masters["m"]
        self.start()

    def _save(self, done: SaveCallback) -> None:
        written = _copy(self.config)

        def finish() -> None:
            if self.disk_error is None:
                self.file = written
            done(self.disk_error)

        self.env.call_at(self.env.now() + self.save_ms * MILLISECOND, finish)

    def _resolve(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        self.lookups.append(host)
        self.env.call_at(self.env.now() + LATENCY + self.lookup_ms * MILLISECOND, lambda: done(self.dns.get(host)))

    def _publish(self, event: str, text: str, level: int) -> None:
        self.names.append(event)
        self.events[event].append(text)

    def _run_script(self, path: str, arguments: Sequence[str]) -> None:
        self.scripts.append(" ".join([path, *arguments]))

    def _crash(self) -> None:
        self.crashed = True

    # ---- Time

    def go(self, milliseconds: int = 1) -> None:
        self.env.go(milliseconds)

    def until(self, goal: str | Callable[[], object], limit_ms: int = 5000) -> int:
        """Run until the next event of this name, or until the condition holds. Return the milliseconds that it took."""
        texts = self.events[goal] if isinstance(goal, str) else []
        count = len(texts)
        for elapsed in range(limit_ms + 1):
            if len(texts) > count if isinstance(goal, str) else goal():
                return elapsed
            self.env.go(1)
        raise AssertionError(f"no {goal} within {limit_ms} ms, after {self.names[-20:]}")

    def tilt(self) -> None:
        """Enter TILT mode, as after a short pause of the process."""
        parameters = self.monitor.parameters
        trigger, parameters.tilt_trigger = parameters.tilt_trigger, 0
        self.env.spend(1)
        assert not self.monitor.tilt.beat()
        parameters.tilt_trigger = trigger

    # ---- State

    @property
    def master(self) -> Master:
        return self.monitor.masters["m"]

    @property
    def saved(self) -> MasterConfig:
        """The master's state on disk."""
        return self.file.masters["m"]

    @property
    def announced(self) -> Address:
        """The address that clients get."""
        address = self.monitor.master_address("m")
        assert address is not None
        return Address(address.ip, address.port)

    def replica(self, server: Server) -> RedisReplica:
        return self.master.replicas[f"{server.host}:{server.port}"]

    def sentinel(self, voter: Voter) -> Sentinel:
        return self.master.sentinels[voter.runid]

    def record(self, peer: Peer) -> Instance:
        instances = (self.master, *self.master.replicas.values(), *self.master.sentinels.values())
        return next(one for one in instances if (one.address.ip, one.address.port) == peer.address)

    def flags(self, peer: Peer) -> set[str]:
        """Return the flags that SENTINEL MASTER, REPLICAS or SENTINELS shows, without the kind."""
        record = self.record(peer)
        return set(record.flag_names()) - {record.kind}

    # ---- Input

    def report(self, server: Server, **attributes: object) -> None:
        """Change a server, and let the monitor read its INFO."""
        server.change(**attributes)
        assert self.monitor.topology.heartbeat.request_info(self.record(server))
        self.go()

    def reboot(self, server: Server, **attributes: object) -> None:
        """Restart a server, and run until the monitor has read its INFO."""
        server.restart(**attributes)
        self.until(lambda: self.record(server).runid == server.runid)

    def hello(self, voter: Voter, master: Address | None = None, config_epoch: int = 0, epoch: int = 0) -> None:
        """Deliver a hello. By default, it names the first master."""
        host, port = master or self.server.address
        self.monitor.hello(f"{voter.host},{voter.port},{voter.runid},{epoch},m,{host},{port},{config_epoch}".encode())

    def switch(self, server: Server) -> None:
        """Complete a failover by another sentinel, which promotes ``server`` and reconfigures no other."""
        server.promote()
        self.hello(self.voters[0], server.address, self.config.current_epoch + 1)
        self.go()

    def ask(self, epoch: int = 0, candidate: str = "*") -> tuple[int, str, int]:
        """Send SENTINEL IS-MASTER-DOWN-BY-ADDR, and wait for the reply."""
        replies: list[tuple[int, str, int]] = []
        address = self.master.address
        self.monitor.is_master_down(address.ip, address.port, epoch, candidate, lambda *reply: replies.append(reply))
        self.until(lambda: replies)
        return replies[0]

    def vote(self, epoch: int, candidate: str) -> tuple[str, int]:
        """Request a vote, and return the vote and the epoch in the reply."""
        return self.ask(epoch, candidate)[1:]

    def fail_master(self) -> None:
        """Kill the master, and run until it is in SDOWN."""
        self.env.peers[self.announced].kill()
        self.until(lambda: "s_down" in self.master.flag_names())

    def force_failover(self, coordinated: bool = False) -> None:
        self.monitor.failover(self.master, coordinated)


def _copy(config: SentinelConfig) -> SentinelConfig:
    copy: SentinelConfig = pickle.loads(pickle.dumps(config))  # This is several times faster than deepcopy.
    return copy


def change(peers: Sequence[Peer], **attributes: object) -> None:
    for peer in peers:
        peer.change(**attributes)


def intervals(times: Sequence[int]) -> list[int]:
    """Return the milliseconds between consecutive times."""
    return [round((after - before) / MILLISECOND) for before, after in pairwise(times)]
