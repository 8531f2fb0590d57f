"""The leader's connection to one server (``ReadEpoch`` and ``Claim`` in lab/spec/InSyncSet.tla).

A new connection identifies the server, checks its set-up and reads its epoch. The leader then claims the server. An
order runs only on a claimed connection, and so before the claim of any later leader and before any restart.
"""

from collections import deque
from collections.abc import Callable, Sequence

from quorate.common.environment import BaseHandler, Connection, Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.config.model import STRICT_USER
from quorate.servers.sentinel.monitor.instances import Instance, InstanceLink, Master
from quorate.servers.sentinel.monitor.strict import orders, requirements
from quorate.servers.sentinel.monitor.strict.orders import Claim, Command, Order
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo
from quorate.servers.sentinel.protocol.resp import ReplyError, ReplyParser, Value

RECONNECT_DELAY = 10 * MILLISECOND
REFUSED_DELAY = 1 * SECOND
"""The delay before the next connection to a server that is not set up, or that rejected an order."""
TRANSIENT_ERRORS = ("LOADING", "BUSY")
PRIORITY_QUERY: Command = ("CONFIG", "GET", "replica-priority")

Replies = Callable[[list[Value]], None]


class Pipeline(BaseHandler):
    """A connection that sends batches of commands, and passes on each batch's replies together."""

    def __init__(self, opened: Callable[[], None], lost: Callable[[], None]) -> None:
        self._opened = opened
        self._lost = lost
        self._connection: Connection | None = None
        self._parser = ReplyParser()
        self._replies: list[Value] = []
        self._ended = False
        self.batches: deque[tuple[int, Replies]] = deque()
        """The size and the callback of each batch that waits for replies."""

    def send(self, commands: Sequence[bytes], done: Replies) -> None:
        assert self._connection is not None
        self.batches.append((len(commands), done))
        self._connection.write(b"".join(commands))

    def end(self) -> None:
        """Close the connection. No callback runs afterwards."""
        self._ended = True
        if self._connection is not None:
            self._connection.abort()

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        if self._ended:
            connection.abort()
        else:
            self._opened()

    def received(self, data: bytes) -> None:
        for value in self._parser.feed(data):
            if self._ended:
                return
            if not self.batches:
                raise RemoteProtocolError("received a reply while no request was pending")
            self._replies.append(value)
            if len(self._replies) == self.batches[0][0]:
                replies, self._replies = self._replies, []
                self.batches.popleft()[1](replies)

    def closed(self, reason: str) -> None:
        self._connection = None
        if not self._ended:
            self._lost()


class Session:
    """The connection to the server behind one monitoring link. Times are those of ``Environment.now()``."""

    def __init__(
        self, env: Environment, link: InstanceLink, changed: Callable[[], None], refused: Callable[[str], None]
    ) -> None:
        """Create a session without a connection.

        Args:
            env: The source of time and connections.
            link: The link that monitors the server.
            changed: Called after each reply, and when the connection ends.
            refused: Receives the reason why the server cannot be used.
        """
        self._env = env
        self._link = link
        self._changed = changed
        self._refused = refused
        self._pipeline: Pipeline | None = None
        self._ip = ""
        self._waiting_since = 0
        self.retry_at = 0
        """The earliest time for the next connection."""
        self.info = ParsedInfo("")
        """The last INFO. It outlasts the connection."""
        self.info_sent_at = 0
        self.replied_at = 0
        """The time of the last INFO on a claimed connection."""
        self.advanced_at = 0
        """A time after which the server's offset has changed."""
        self.behind_since = 0
        """The time since which a replica has lacked writes of the master and has received none, or 0."""
        self._configured_priority = 0
        self.loading_since = 0
        """The time of the first INFO that showed the load in progress, or 0."""
        self.lost_at = 0
        """The time at which the server last closed a claimed connection."""
        self.limits = requirements.LinkLimits()
        self.refused = False
        """True if the server was ever found unfit."""
        self.found: Claim | None = None
        """The claim that this connection has read, until it claims the server."""
        self._claim = Claim()
        self.claimed = False
        self.busy = False
        """True while an order waits for its reply."""
        self.last_order: Order = ()
        """The last order that changed the server's replication on this connection."""
        self.ordered_at = 0
        """The time at which the server confirmed that order."""

    @property
    def instance(self) -> Instance:
        """The server's record, which changes with its role."""
        return self._link.users[0]

    @property
    def priority(self) -> int:
        """The replica-priority. It does not apply to the announced master while that has the master role."""
        return self._configured_priority if self._is_stray_master else self.info.priority

    @property
    def _is_stray_master(self) -> bool:
        """True if the server has the master role in spite of the configuration. Its INFO then has no priority."""
        return self.info.role == "master" and not isinstance(self.instance, Master)

    @property
    def loading(self) -> bool:
        """True if the server is loading its data, and so rejects SLAVEOF."""
        return self.info.loading or self.info.async_loading

    @property
    def idle(self) -> bool:
        """True if the server can take an order that does not change its role."""
        return self.claimed and not self.busy

    @property
    def ready(self) -> bool:
        """True if the server can take any order."""
        return self.idle and not self.loading

    @property
    def identifying(self) -> bool:
        """True from the start of a connection until the caller has handled ``found``."""
        return self._pipeline is not None and not self.claimed and not self.busy

    @property
    def detached(self) -> bool:
        """True if the position in ``info`` is final, because the server neither replicates nor accepts writes."""
        return self.ready and self.last_order is orders.DETACH and self.info.role == "slave"

    @property
    def fenced(self) -> bool:
        """True if the server can neither acknowledge more writes, nor have its own acknowledged."""
        if self.info.role == "master":
            return self.ready and self.last_order is orders.REFUSE_REPLICAS
        return self.detached or (self.idle and self.loading and self.last_order is orders.FREEZE)

    @property
    def backlog_enlarged(self) -> bool:
        return self.configured_backlog != self.info.backlog_size

    @property
    def configured_backlog(self) -> int:
        """The repl-backlog-size that the operator has set, also if that was after a leader's change."""
        configured, actual = self._claim.backlog
        return configured if actual == self.info.backlog_size else self.info.backlog_size

    # ---- Connection

    def maintain(self) -> None:
        """Open a missing connection, and close one that is silent or leads to an outdated address."""
        now, address = self._env.now(), self.instance.address
        timeout = self._link.timeout
        if self._pipeline is not None:
            silent = self._pipeline.batches and now - self._waiting_since > timeout
            if silent or address.ip != self._ip:
                self.close()
        elif self._link.usable and now >= self.retry_at:
            self._pipeline, self._ip = Pipeline(self._identify, self._lost), address.ip
            self._env.connect(address.ip, address.port, self._pipeline, timeout)

    def close(self, delay: int = RECONNECT_DELAY) -> None:
        if self._pipeline is not None:
            self._pipeline.end()
        self._pipeline = self.found = None
        self.claimed = self.busy = False
        self.last_order = ()
        self.retry_at = self._env.now() + delay

    def refuse(self, reason: str) -> None:
        """Close the connection, report ``reason``, and try again later."""
        self.close(REFUSED_DELAY)
        self.refused = True
        self._refused(reason)

    def _lost(self) -> None:
        if self.claimed:
            self.lost_at = self._env.now()
        self.close(RECONNECT_DELAY if self.claimed else 5 * RECONNECT_DELAY)
        self._changed()

    def _send(self, commands: Sequence[Command], done: Replies) -> None:
        def on_replies(replies: list[Value]) -> None:
            self._waiting_since = self._env.now()
            if any(isinstance(reply, ReplyError) and reply.code in TRANSIENT_ERRORS for reply in replies):
                self.close(10 * RECONNECT_DELAY)
            else:
                try:
                    done(replies)
                except requirements.NotSetUpError as error:
                    self.refuse(f"it is not set up for strict mode: {error}")
            self._changed()

        assert self._pipeline is not None
        if not self._pipeline.batches:
            self._waiting_since = self._env.now()
        self._pipeline.send([self._link.encoded(words) for words in commands], on_replies)

    def _identify(self) -> None:
        def on_server(replies: list[Value]) -> None:
            login, info, priority, *settings = replies
            if isinstance(login, ReplyError):
                raise requirements.NotSetUpError(f"the user {STRICT_USER} cannot log in with auth-pass ({login.code})")
            self._record(info, sent_at)
            epoch, users, self.limits = requirements.check_server(settings)
            self._record_priority(priority)
            queries = requirements.user_queries(users, self.instance.master_config.renamed_commands)
            self._send(queries, lambda replies: on_users(epoch, users, replies))

        def on_users(epoch: str, users: list[str], replies: list[Value]) -> None:
            found = orders.parse_claim(epoch, self.info.runid)
            requirements.check_users(users, replies, restarted=not found.group)
            self.found = found

        sent_at = self._env.now()
        login = ("AUTH", STRICT_USER, self.instance.master_config.auth_pass or "")
        self._send((login, ("INFO",), PRIORITY_QUERY, *requirements.SERVER_QUERIES), on_server)

    def _record(self, reply: Value, sent_at: int) -> None:
        if not isinstance(reply, bytes):
            raise requirements.NotSetUpError(f"it rejected INFO ({reply!r})")
        info = ParsedInfo(reply.decode("utf-8", "surrogateescape"))
        if not info.runid:
            raise requirements.NotSetUpError("its INFO has no run_id")
        if info.offset != self.info.offset:
            self.advanced_at, self.behind_since = self.info_sent_at, 0
        self.info, self.info_sent_at = info, sent_at
        self.loading_since = (self.loading_since or self._env.now()) if self.loading else 0
        if self.claimed:
            self.replied_at = self._env.now()

    def _record_priority(self, reply: Value) -> None:
        self._configured_priority = requirements.parse_priority(reply)

    # ---- Orders

    def claim(self, group: str, epoch: int) -> None:
        """Take the server over from earlier leaders. The caller has checked ``found``."""

        def done() -> None:
            self.claimed, self.replied_at = True, self._env.now()

        assert self.found is not None
        self._claim, self.found = self.found._replace(group=group, epoch=epoch), None
        self.run(orders.claim(self._claim, self.info.runid), done)

    def resize_backlog(self, size: int) -> None:
        def on_replies(replies: list[Value]) -> None:
            if isinstance(replies[0], ReplyError):
                raise requirements.NotSetUpError(f"it rejected CONFIG SET repl-backlog-size ({replies[0].code})")
            self._claim, self.busy = claim, False
            self._record(replies[1], sent_at)

        claim, sent_at = self._claim._replace(backlog=(self.configured_backlog, size)), self._env.now()
        self.busy = True
        self._send((orders.resize_backlog(claim, self.info.runid), ("INFO",)), on_replies)

    def configure(self, order: Order, extra: Order = (), done: Callable[[], None] | None = None) -> None:
        """Run ``order`` followed by ``extra``, and remember it as ``last_order``."""

        def confirmed() -> None:
            self.last_order, self.ordered_at = order, self._env.now()
            if done is not None:
                done()

        self.last_order = ()
        self.run((*order, *extra), confirmed)

    def run(self, order: Order, done: Callable[[], None] | None = None) -> None:
        """Run ``order`` and INFO in one transaction. If all of it succeeds, update ``info`` and call ``done``."""
        sent_at = self._env.now()

        def on_replies(replies: list[Value]) -> None:
            results = replies[-1] if isinstance(replies[-1], list) else []
            for words, reply in (*zip(order, replies[1:], strict=False), *zip(order, results, strict=False)):
                if isinstance(reply, ReplyError):
                    # The text of an error can repeat the arguments, and so the password.
                    raise requirements.NotSetUpError(f"it rejected {words[0]} {words[1]} ({reply.code})")
            if len(results) != len(order) + 1:
                raise requirements.NotSetUpError("it rejected MULTI or EXEC")
            self._record(results[-1], sent_at)
            self.busy = False
            if done is not None:
                done()

        self.busy = True
        self._send((("MULTI",), *order, ("INFO",), ("EXEC",)), on_replies)

    def poll(self, since: int) -> None:
        """Request INFO, unless the last one was requested at ``since`` or later, or a reply is pending."""
        if self.claimed and self.info_sent_at < since and self._pipeline and not self._pipeline.batches:
            sent_at = self._env.now()
            if self._is_stray_master:
                self._send((PRIORITY_QUERY,), lambda replies: self._record_priority(replies[0]))
            self._send((("INFO",),), lambda replies: self._record(replies[0], sent_at))
