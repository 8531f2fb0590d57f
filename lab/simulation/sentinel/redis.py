"""A simulated Redis 7.0 server with the commands that sentinels, replicas and writers use.

A restart resets the role, the settings and the ACL users to the configuration file, which only CONFIG REWRITE changes.
A persistent server keeps its data (appendfsync always), unless a fault rolls its disk back.
"""

import json
from collections import deque
from collections.abc import Callable
from copy import deepcopy
from typing import Any, Final

from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.sentinel.acl import User
from lab.simulation.sentinel.persistence import RedisDisk
from lab.simulation.sentinel.replication import RedisHandler, ReplicationBacklog
from quorate.common.environment import Connection, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.protocol.requests import RequestParser
from quorate.servers.sentinel.protocol.resp import NULL_ARRAY, ReplyError, Value, command, encode

PORT: Final = 6379
_CONNECT_TIMEOUT: Final = 5 * SECOND
_PING_BEATS: Final = 10
_LOAD_STEP: Final = 100 * MILLISECOND
_NOTHING: Final = "\0no reply"
_WRITES: Final = frozenset((b"SET", b"PUBLISH"))
_WHILE_LOADING: Final = frozenset((b"INFO", b"CLIENT", b"SUBSCRIBE", b"CONFIG", b"MULTI", b"EXEC", b"AUTH", b"ACL"))


class RedisConnection(RedisHandler):
    """One connection to the server."""

    def __init__(self, server: RedisServer) -> None:
        super().__init__()
        self.channels: dict[bytes, None] = {}
        default = server.users[b"default"]
        self.user = b"default"
        self.authenticated = default.enabled and default.nopass
        self.replica_port = 0
        self.is_replica = False
        """True once the server has accepted its PSYNC."""
        self.online = False
        """True for a replica that receives the replication stream."""
        self.acknowledged = 0
        self.last_request_at = server.env.now()
        self.written = 0
        """The replication offset after this connection's last write."""
        self.blocked: Callable[[], None] | None = None
        """The callback that checks whether a pending WAIT can complete. Later requests wait until then."""
        self.transaction: list[list[bytes]] | None = None
        self.refused = False
        """True if a command of the transaction was rejected instead of queued."""
        self._pending: deque[list[bytes]] = deque()
        self._delayed = self._peer_closed = False
        self._server = server
        self._requests = RequestParser()

    @property
    def kind(self) -> bytes:
        return b"replica" if self.is_replica else b"pubsub" if self.channels else b"normal"

    def connected(self, connection: Connection) -> None:
        super().connected(connection)
        self._server.sessions[self] = None

    def received(self, data: bytes) -> None:
        self.last_request_at = self._server.env.now()
        self._requests.add(data)
        self._pending += iter(self._requests.take, None)
        if self._server.delay_of is not None and not self._delayed and (delay := self._server.delay_of(self, data)):
            self._delayed = True
            self._server.env.call_at(self._server.env.now() + delay, self._end_delay)
        self.process_requests()

    def _end_delay(self) -> None:
        self._delayed = False
        self.process_requests()
        if self._peer_closed:
            self.close()

    def process_requests(self) -> None:
        while self._pending and self.connection is not None and self.blocked is None and not self._delayed:
            if self._server.is_paused_for(self, self._pending[0]):
                return
            self.send(self._server.execute(self, self._pending.popleft()))

    def send(self, value: Value) -> None:
        if value != _NOTHING:
            self.write(encode(value))

    def close(self) -> None:
        super().close()
        self._server.sessions.pop(self, None)

    def closed(self, reason: str) -> None:
        self._peer_closed = True
        if not self._delayed:
            self.close()


class MasterLink(RedisHandler):
    """A replica's connection to its master.

    ``up`` is True once the replication stream flows. With ``takeover``, PSYNC FAILOVER promotes the peer first.
    """

    def __init__(self, server: RedisServer, takeover: bool) -> None:
        super().__init__()
        self.up = self.was_up = self.over = False
        self._server = server
        self._takeover = takeover
        self._authenticating = self._loading = False
        self._buffer = b""
        self._snapshot = ("", 0)
        """The replication id and offset of the expected snapshot."""
        self._stream = RequestParser()
        self._unapplied: deque[list[bytes]] = deque()
        """The commands of the stream that wait for the end of a pause."""
        self._last_data_at = server.env.now()
        assert server.master is not None
        server.env.connect(*server.master, self, _CONNECT_TIMEOUT)

    def connected(self, connection: Connection) -> None:
        if self.over:
            connection.abort()
            return
        super().connected(connection)
        user, password = self._server.settings[b"masteruser"], self._server.settings[b"masterauth"]
        if password:
            self._authenticating = True
            self.write(command("AUTH", user or b"default", password))
        else:
            self._request_sync()

    def _request_sync(self) -> None:
        backlog = self._server.backlog
        known = (backlog.id, backlog.offset + 1) if self._server.resumable else ("?", -1)
        takeover = ("FAILOVER",) if self._takeover else ()
        self.write(command("REPLCONF", "listening-port", self._server.port) + command("PSYNC", *known, *takeover))

    def tick(self) -> None:
        """Check the timeout and acknowledge the offset. This runs every second."""
        if self._loading:
            self.write(b"\n")  # This keeps the master from closing the link.
            return
        if self._server.env.now() - self._last_data_at > self._server.options["link_timeout"] + SECOND:
            self.closed("timed out")
        elif self.up:
            self.acknowledge()

    def acknowledge(self) -> None:
        self.write(command("REPLCONF", "ACK", self._server.backlog.offset))

    def received(self, data: bytes) -> None:
        self._last_data_at = self._server.env.now()
        self._buffer += data
        while not self.over and not self.up:
            if self._loading:
                return
            line, found, rest = self._buffer.partition(b"\r\n")
            size = int(line[1:]) if found and line[:1] == b"$" else 0
            if not found or len(rest) < size:
                return
            self._buffer = rest[size:]
            self._on_sync_reply(line.decode().split(), rest[:size])
        self._stream.add(self._buffer)
        self._unapplied += iter(self._stream.take, None)
        self._buffer = b""
        self.apply()

    def apply(self) -> None:
        """Apply the stream up to the first write that CLIENT PAUSE holds back."""
        while self._unapplied and not self.over and not (self._server.paused and self._unapplied[0][0] in _WRITES):
            self._server.replicated(self._unapplied.popleft())

    def _on_sync_reply(self, words: list[str], snapshot: bytes) -> None:
        server, backlog = self._server, self._server.backlog
        if words[0] == "+OK" and self._authenticating:
            self._authenticating = False
            self._request_sync()
        elif words[0] == "+FULLRESYNC":
            self._snapshot = (words[1], int(words[2]))
            server.takeover_over(True)
        elif words[0] == "+CONTINUE":
            if words[1] != backlog.id:
                backlog.branch(words[1])
                server.drop_replicas()
            server.takeover_over(True)
            self._begin()
        elif words[0][0] == "$":
            self._load(snapshot)
        elif words[0] != "+OK":
            self.closed("refused")
            server.takeover_over(False)

    def _load(self, snapshot: bytes) -> None:
        """Replace the data. The snapshot is on the local disk, so the load completes even if the link breaks."""
        server, duration = self._server, self._server.options["sync_loading"]

        def loaded() -> None:
            self._loading, server.resumable = False, True
            server.disk.data = {key.encode(): value.encode() for key, value in json.loads(snapshot).items()}
            server.keys_loaded = len(server.disk.data)
            server.backlog.replace(*self._snapshot)
            server.backlog.active = True
            if not self.over:
                self._begin()

        def resume() -> None:
            if server.disk.slow:
                server.env.call_at(server.env.now() + _LOAD_STEP, resume)
                return
            server.loading = False
            loaded()
            self.received(b"")

        server.drop_replicas()
        if duration or server.disk.slow:
            self._loading, server.loading, server.resumable = True, True, False
            server.env.call_at(server.env.now() + duration, resume)
        else:
            loaded()

    def _begin(self) -> None:
        self.up = self.was_up = self._server.backlog.active = True
        self.acknowledge()

    def closed(self, reason: str) -> None:
        if not self.over:
            self.close()
            self._server.link_lost(self)

    def close(self) -> None:
        if self._unapplied and self._server.paused:
            self._server.resumable = False  # Redis does not keep the state of a master connection that is blocked.
        self.over, self.up = True, False
        super().close()


class RedisServer:
    """One Redis process. ``published`` receives every hello and its source. ``options`` are those of the run."""

    def __init__(
        self,
        env: SimulatedEnvironment,
        disk: RedisDisk,
        options: dict[str, Any],
        priority: int,
        published: Callable[[bytes, str], None],
    ) -> None:
        self.env = env
        self.port = PORT
        self.disk = disk
        self.options = options
        self.backlog = ReplicationBacklog(env.random, options["backlog"])
        self.resumable = False
        """True if the server has some master's history, so that it can try a partial resync."""
        self.master = disk.master
        self.users = deepcopy(disk.users)
        self.settings = {
            b"repl-backlog-size": b"%d" % options["backlog"],
            b"client-output-buffer-limit": b"normal 0 0 0 slave %d 0 0" % (4 * options["backlog"]),
            b"repl-timeout": b"%d" % (options["link_timeout"] // SECOND),
            **disk.settings,
        }
        self.full_syncs = 0
        """The number of snapshots that this process has sent."""
        self.loading = options["loading"] > 0
        """True while the server loads its data, after a start or in a full resync."""
        self.link: MasterLink | None = None
        self.sessions: dict[RedisConnection, None] = {}
        self.version = "7.0.15"
        self.denied: set[bytes] = set()
        """The commands that the ACL denies to every user, such as ``CONFIG`` or ``CLIENT|PAUSE``."""
        self.busy = False
        """True while a script has run for longer than busy-reply-threshold."""
        self.delay_of: Callable[[RedisConnection, bytes], int] | None = None
        """Returns the nanoseconds by which the network delays this data, and all that follows on its connection."""
        self.on_transaction: Callable[[RedisServer, RedisConnection, list[list[bytes]]], None] | None = None
        """Called before EXEC runs its requests."""
        self.priority = priority
        self._published = published
        self._handlers: dict[bytes, Callable[..., Value] | None] = {}
        """The method of each command name seen so far, or None for an unknown command."""
        self.run_id = self.backlog.id[::-1]
        self._link_down_at = 0
        self._paused_until = 0
        self._paused_all = False
        self._target: tuple[str, int] | None = None
        """The target of a FAILOVER command in progress."""
        self._taking_over = False
        self._beats = 0
        self._append_only = options["keeps_data"] and disk.position is None
        if not options["keeps_data"]:
            disk.data = {}
        elif disk.position is not None:
            self.backlog.replace(*disk.position)
            self.backlog.active = self.resumable = True
            if self.master is None:
                self.backlog.branch()
        disk.position = None
        self.keys_loaded = len(disk.data)

    @property
    def paused(self) -> bool:
        return bool(self._paused_until)

    def begin(self) -> None:
        if self.loading:
            self.env.call_at(self.env.now() + self.options["loading"], lambda: setattr(self, "loading", False))
        self.env.listen(self.env.machine.address, self.port, lambda: RedisConnection(self))
        self._tick()

    def save_snapshot(self) -> None:
        """Record the replication id and offset with the data, as an RDB file does."""
        has_position = self.backlog.active and (self.master is None or self.resumable)
        self.disk.position = (self.backlog.id, self.backlog.offset) if has_position else None

    def _tick(self) -> None:
        """Run the periodic tasks. This runs every second."""
        now = self.env.now()
        self._beats += 1
        if not self.loading:
            self.disk.checkpoint((self.backlog.id, self.backlog.offset) if self.backlog.active else None)
        if self._paused_until and now >= self._paused_until and not self._taking_over:
            self._resume()
        if self.master is None:
            if self._beats % _PING_BEATS == 0:
                self._feed(command("PING"))
        elif self.link is None:
            self._connect()
        else:
            self.link.tick()
        for session in [*self.sessions]:
            if session.online and now - session.last_request_at > self.options["link_timeout"]:
                session.close()
        self.env.call_at(now + SECOND, self._tick)

    # ---- Events of the master link

    def _connect(self) -> None:
        if self.master is not None and self.link is None and not self.loading:
            self.link = MasterLink(self, self._taking_over)

    def link_lost(self, link: MasterLink) -> None:
        """Reconnect at once if the link was up, and otherwise with the next tick."""
        if link.was_up:
            self._link_down_at = self.env.now()
            self.env.call_soon(self._connect)
        if self.link is link:
            self.link = None

    def replicated(self, request: list[bytes]) -> None:
        self._apply(request)
        self._feed(command(*request))
        if request[0] == b"REPLCONF" and self.link is not None:
            self.link.acknowledge()

    def drop_replicas(self) -> None:
        for session in [session for session in self.sessions if session.is_replica]:
            session.close()

    def streams_to(self, host: str) -> bool:
        return any(one.online and one.connection and one.connection.peer[0] == host for one in self.sessions)

    def takeover_over(self, accepted: bool) -> None:
        """Finish a FAILOVER command, whose target has replied or was given up."""
        if self._taking_over:
            self._taking_over = False
            if not accepted:
                self._become_master()
            self._resume()

    # ---- Roles

    def _become_master(self) -> None:
        if self.master is not None:
            self._follow(None)
            self.backlog.branch()
            self.drop_replicas()

    def _become_replica(self, host: str, port: int) -> None:
        if self.master == (host, port):
            return
        if self.master is None:
            self.resumable = True  # A partial resync can continue from its own history.
        for session in [session for session in self.sessions if session.blocked is not None]:
            session.send(ReplyError("UNBLOCKED force unblock from blocking operation, instance state changed"))
            session.close()
        self._follow((host, port))

    def _follow(self, master: tuple[str, int] | None) -> None:
        self.master = master
        if self.link is not None:
            self.link.closed("another master")
        if master is None:
            self._link_down_at = 0
        self._connect()

    # ---- Data and replication

    def _apply(self, request: list[bytes]) -> None:
        if request[0] == b"SET":
            self.disk.data[request[1]] = request[2]
        elif request[0] == b"PUBLISH":
            for session in [*self.sessions]:
                if request[1] in session.channels:
                    session.send([b"message", *request[1:]])

    def _feed(self, data: bytes) -> None:
        self.backlog.feed(data)
        for session in self.sessions:
            if session.online:
                session.write(data)

    def _write(self, session: RedisConnection, *request: bytes) -> None:
        self._apply([*request])
        self._feed(command(*request))
        session.written = self.backlog.offset

    def _acknowledged(self, offset: int) -> int:
        return sum(session.online and session.acknowledged >= offset for session in self.sessions)

    # ---- Commands

    def is_paused_for(self, session: RedisConnection, request: list[bytes]) -> bool:
        """Return whether the request must wait for the end of a pause."""
        if self._paused_all and not session.replica_port:
            return True
        if not self._paused_until:
            return False
        requests = session.transaction if request[0].upper() == b"EXEC" and session.transaction else [request]
        return any(other[0].upper() in _WRITES for other in requests)

    def execute(self, session: RedisConnection, request: list[bytes]) -> Value:
        name = request[0] = request[0].upper()
        if not session.authenticated and name != b"AUTH":
            return ReplyError("NOAUTH Authentication required.")
        if name != b"AUTH" and not self._may_run(session.user, request):
            session.refused = session.transaction is not None
            return ReplyError("NOPERM this user has no permissions to run this command")
        if self.loading and name not in _WHILE_LOADING:
            session.refused = session.transaction is not None
            return ReplyError("LOADING Redis is loading the dataset in memory")
        if self.busy and name not in (b"MULTI", b"EXEC", b"REPLCONF"):
            session.refused = session.transaction is not None
            return ReplyError("BUSY Redis is busy running a script.")
        if session.transaction is not None and name != b"EXEC":
            session.transaction.append(request)
            return "QUEUED"
        if name not in self._handlers:
            self._handlers[name] = getattr(self, f"_on_{name.decode('latin-1').lower()}", None)
        handler = self._handlers[name]
        if handler is None:
            return ReplyError(f"ERR unknown command '{name.decode('latin-1')}', with args beginning with: ")
        return handler(session, *request[1:])

    def _may_run(self, user: bytes, request: list[bytes]) -> bool:
        if self.denied and self.denied & {request[0], b"|".join(request[:2]).upper()}:
            return False
        return self.users[user].may_run(request)

    def _on_auth(self, session: RedisConnection, *words: bytes) -> Value:
        name, password = (b"default", *words)[-2:]
        if name not in self.users or not self.users[name].accepts(password):
            return ReplyError("WRONGPASS invalid username-password pair or user is disabled.")
        session.user, session.authenticated = name, True
        return "OK"

    def _on_acl(self, session: RedisConnection, what: bytes, name: bytes = b"", *words: bytes) -> Value:
        what = what.upper()
        if what == b"USERS":
            return [*sorted(self.users)]
        if what == b"GETUSER":
            return self.users[name].describe() if name in self.users else None
        if what == b"SETUSER":
            self.users.setdefault(name, User()).apply(b" ".join(words).decode())
            return "OK"
        assert what == b"DRYRUN", f"the simulated Redis does not know ACL {what.decode()}"
        if name not in self.users:
            return ReplyError(f"ERR User '{name.decode()}' not found")
        allowed = self._may_run(name, [words[0].upper(), *words[1:]])
        return "OK" if allowed else b"This user has no permissions to run the '%b' command" % words[0].lower()

    def _on_ping(self, session: RedisConnection) -> Value:
        return [b"pong", b""] if session.channels else "PONG"

    def _on_set(self, session: RedisConnection, key: bytes, value: bytes) -> Value:
        if self.master is not None:
            return ReplyError("READONLY You can't write against a read only replica.")
        self._write(session, b"SET", key, value)
        return "OK"

    def _on_publish(self, session: RedisConnection, channel: bytes, text: bytes) -> Value:
        if session.connection is not None:
            self._published(text, session.connection.peer[0])
        if self.master is None:
            self._write(session, b"PUBLISH", channel, text)
        else:
            self._apply([b"PUBLISH", channel, text])
        return sum(channel in other.channels for other in self.sessions)

    def _on_subscribe(self, session: RedisConnection, channel: bytes) -> Value:
        session.channels[channel] = None
        return [b"subscribe", channel, len(session.channels)]

    def _on_wait(self, session: RedisConnection, count: bytes, timeout_ms: bytes) -> Value:
        if self.master is not None:
            return ReplyError("ERR WAIT cannot be used with replica instances.")
        offset, min_replicas = session.written, int(count)
        if self._acknowledged(offset) >= min_replicas:
            return self._acknowledged(offset)
        timer: Timer

        def end() -> None:
            session.blocked = None
            session.send(self._acknowledged(offset))
            session.process_requests()

        def check_acknowledgements() -> None:
            if self._acknowledged(offset) >= min_replicas:
                timer.cancel()
                end()

        session.blocked = check_acknowledgements
        timer = self.env.call_at(self.env.now() + int(timeout_ms) * MILLISECOND, end)
        self._feed(command("REPLCONF", "GETACK", "*"))
        return _NOTHING

    def _on_multi(self, session: RedisConnection) -> Value:
        session.transaction = []
        return "OK"

    def _on_exec(self, session: RedisConnection) -> Value:
        requests, session.transaction = session.transaction, None
        if session.refused:
            session.refused = False
            return ReplyError("EXECABORT Transaction discarded because of previous errors.")
        if requests and self.on_transaction is not None:
            self.on_transaction(self, session, requests)
        return NULL_ARRAY if requests is None else [self.execute(session, request) for request in requests]

    def _on_config(self, session: RedisConnection, what: bytes, *arguments: bytes) -> Value:
        what = what.upper()
        if what == b"GET":
            settings = {**self.settings, b"replica-priority": b"%d" % self.priority}
            return [word for name in arguments if name in settings for word in (name, settings[name])]
        if what == b"SET":
            changes = dict(zip(arguments[::2], arguments[1::2], strict=True))
            if changes.keys() - self.settings.keys():
                return ReplyError("ERR Unknown option or number of arguments for CONFIG SET")
            self.settings.update(changes)
            self.backlog.capacity = int(self.settings[b"repl-backlog-size"])
        elif what == b"REWRITE":
            disk = self.disk
            disk.master, disk.users, disk.settings = self.master, deepcopy(self.users), dict(self.settings)
        return "OK"

    def _on_client(self, session: RedisConnection, what: bytes, *arguments: bytes) -> Value:
        what = what.upper()
        if what == b"KILL":
            return self._kill(session, dict(zip(map(bytes.upper, arguments[::2]), arguments[1::2], strict=True)))
        if what == b"PAUSE":
            self._paused_until = max(self._paused_until, self.env.now() + int(arguments[0]) * MILLISECOND)
            self._paused_all |= arguments[-1].upper() != b"WRITE"
        elif what == b"UNPAUSE" and self._target is None:
            self._resume()
        return "OK"

    def _kill(self, session: RedisConnection, filters: dict[bytes, bytes]) -> Value:
        """Close the other connections that match the filters USER and TYPE, and discard their pending requests."""
        user, kind = filters.get(b"USER"), filters.get(b"TYPE", b"").lower().replace(b"slave", b"replica")
        if user is not None and user not in self.users:
            return ReplyError(f"ERR No such user '{user.decode()}'")
        found = [
            other
            for other in self.sessions
            if other is not session and user in (None, other.user) and kind in (b"", other.kind)
        ]
        for other in found:
            other.close()
        return len(found)

    def _resume(self) -> None:
        """Resume writes, and end any FAILOVER command."""
        self._target = None
        self._paused_until, self._paused_all = 0, False
        for session in self.sessions:
            self.env.call_soon(session.process_requests)
        if self.link is not None:
            self.env.call_soon(self.link.apply)

    def _on_replicaof(self, session: RedisConnection, host: bytes, port: bytes) -> Value:
        if self._target is not None:
            return ReplyError("ERR REPLICAOF not allowed while failing over.")
        if host.upper() == b"NO":
            self._become_master()
        else:
            self._become_replica(host.decode(), int(port))
        return "OK"

    def _on_slaveof(self, session: RedisConnection, host: bytes, port: bytes) -> Value:
        return self._on_replicaof(session, host, port)

    def _on_replconf(self, session: RedisConnection, what: bytes, value: bytes) -> Value:
        if what == b"listening-port":
            session.replica_port = int(value)
            return "OK"
        session.acknowledged = int(value)
        for other in [*self.sessions]:
            if other.blocked is not None:
                other.blocked()
        self._hand_over()
        return _NOTHING

    def _on_psync(self, session: RedisConnection, id_: bytes, after: bytes, *takeover: bytes) -> Value:
        if takeover:
            if self.master is None or id_.decode() != self.backlog.id:
                return ReplyError("ERR PSYNC FAILOVER replid must match my replid.")
            self._become_master()
        if self.master is not None and (self.link is None or not self.link.up):
            return ReplyError("NOMASTERLINK Can't SYNC while not connected with my master")
        rest = self.backlog.since(id_.decode(), int(after) - 1)
        session.is_replica = True
        if rest is None:
            if not self.backlog.active:
                self.backlog.activate()
            self.env.call_at(self.env.now() + self.options["sync_delay"], lambda: self._send_all(session))
        else:
            session.online = True
            session.write(b"+CONTINUE %b\r\n%b" % (self.backlog.id.encode(), rest))
        return _NOTHING

    def _send_all(self, session: RedisConnection) -> None:
        data = json.dumps({key.decode(): value.decode() for key, value in self.disk.data.items()}).encode()
        begin = b"+FULLRESYNC %b %d\r\n$%d\r\n" % (self.backlog.id.encode(), self.backlog.offset, len(data))
        session.online = True
        session.last_request_at = self.env.now()
        session.write(begin + data)
        self.full_syncs += 1

    # ---- FAILOVER TO host port TIMEOUT ms, and FAILOVER ABORT

    def _on_failover(self, session: RedisConnection, what: bytes, *words: bytes) -> Value:
        if what.upper() == b"ABORT":
            if self._target is None:
                return ReplyError("ERR No failover in progress.")
            self.takeover_over(False)
            self._resume()
            return "OK"
        target = (words[0].decode(), int(words[1]))
        if self.master is not None or self._target or not any(self._is(other, target) for other in self.sessions):
            return ReplyError("ERR FAILOVER target HOST and PORT is not a replica.")
        self._target = target
        self._paused_until = self.env.now() + int(words[-1]) * MILLISECOND
        self._feed(command("REPLCONF", "GETACK", "*"))
        self.env.call_soon(self._hand_over)
        return "OK"

    def _is(self, session: RedisConnection, target: tuple[str, int]) -> bool:
        return session.connection is not None and (session.connection.peer[0], session.replica_port) == target

    def _hand_over(self) -> None:
        """Become a replica of the FAILOVER target once it has caught up."""
        target, offset = self._target, self.backlog.offset
        if target is None or self._taking_over:
            return
        if any(self._is(other, target) and other.acknowledged == offset for other in self.sessions):
            self._taking_over = True
            self._become_replica(*target)

    # ---- ROLE and INFO

    def _on_role(self, session: RedisConnection) -> Value:
        if self.master is None:
            return [b"master", self.backlog.offset, []]
        state = b"connected" if self.link is not None and self.link.up else b"connect"
        return [b"slave", self.master[0].encode(), self.master[1], state, self.backlog.offset]

    def _on_info(self, session: RedisConnection, *sections: bytes) -> Value:
        backlog, offset = self.backlog, self.backlog.offset
        lines = [f"redis_version:{self.version}", f"run_id:{self.run_id}"]
        lines.append(f"loading:{int(self.loading)}")
        lines += [f"rdb_last_load_keys_loaded:{self.keys_loaded}", f"aof_enabled:{int(self._append_only)}"]
        if self.master is None:
            lines.append("role:master")
        else:
            up = self.link is not None and self.link.up
            down_for = (self.env.now() - self._link_down_at) // SECOND if self._link_down_at else -1
            lines += ["role:slave", f"master_host:{self.master[0]}", f"master_port:{self.master[1]}"]
            lines += [
                f"master_link_status:{'up' if up else 'down'}",
                f"slave_repl_offset:{offset if self.resumable else 1}",
            ]
            lines += [] if up else [f"master_link_down_since_seconds:{down_for}"]
            lines += [f"slave_priority:{self.priority}", "replica_announced:1"]
        peers = [(other, other.connection.peer[0]) for other in self.sessions if other.online and other.connection]
        lines.append(f"connected_slaves:{len(peers)}")
        for number, (other, ip) in enumerate(peers):
            port, acknowledged = other.replica_port, other.acknowledged
            lines.append(f"slave{number}:ip={ip},port={port},state=online,offset={acknowledged},lag=0")
        lines += [f"master_failover_state:{'no-failover' if self._target is None else 'failover-in-progress'}"]
        lines += [f"master_replid:{backlog.id}", f"master_replid2:{backlog.id2}", f"master_repl_offset:{offset}"]
        lines.append(f"repl_backlog_size:{backlog.capacity}")
        lines.append(f"second_repl_offset:{backlog.until2 + 1 if backlog.until2 >= 0 else -1}")
        lines += ["# Keyspace", f"db0:keys={len(self.disk.data)}"] if self.disk.data else ["# Keyspace"]
        return "\r\n".join(lines).encode() + b"\r\n"
