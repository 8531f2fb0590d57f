"""The way to the ensemble: one session, the parts of the tree that are followed on it, and reads that are as new as any write."""

import logging
from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.tree_cache import ChildData, TreeCache
from quorate.zookeeper.client import Client, Reply, UnsentError, WatchedEvent, requests
from quorate.zookeeper.client.requests import Request
from quorate.zookeeper.client.session import Done
from quorate.zookeeper.protocol.acl import OPEN_ACL, AclEntry, intern_acl
from quorate.zookeeper.protocol.constants import ALL, Event, KeeperState

log = logging.getLogger(__name__)

SESSION_TIMEOUT_MS: Final = 6_000
"""A member that is silent for so long has its instances looked after by others."""
TRUST: Final = SESSION_TIMEOUT_MS // 2 * MILLISECOND
"""A member whose last sync is older must expect that the others hold it for dead, and have taken its instances over."""
_GIVE_UP: Final = 10 * SESSION_TIMEOUT_MS * MILLISECOND
_CLOSED: Final = intern_acl((AclEntry(ALL, "auth", ""),))
"""To all but those who have the credentials of the client that makes the node."""
_SYNC_EVERY: Final = 1000 * MILLISECOND
"""While heartbeats come."""


class Ensemble:
    """``opened`` is called for each new connection, ``read`` once everything was read on it.

    ``credentials``: a name and a password, "name:password", or "sasl:name:password" for a login by SASL. What is made below ``own`` is then open to them alone.
    """

    def __init__(
        self,
        env: Environment,
        servers: Sequence[tuple[str, int]],
        opened: Callable[[], None],
        read: Callable[[], None],
        own: str,
        credentials: str = "",
    ) -> None:
        scheme, secret = ("sasl", credentials[5:]) if credentials.startswith("sasl:") else ("digest", credentials)
        known = [(scheme, secret.encode())] if secret else []
        self.client = Client(env, servers, self._on_event, timeout_ms=SESSION_TIMEOUT_MS, credentials=known)
        self._own = own
        self._acl = _CLOSED if credentials else OPEN_ACL
        self.connected = False
        self.loaded = False
        """Everything was read once."""
        self.rereading = False
        """The findings are still those of an earlier connection. The ensemble may have lost them since."""
        self.gave_up = False
        """This member has given up a session, so it may have seen higher zxids than the ensemble has."""
        self._env = env
        self._opened = opened
        self._read = read
        self._caches: list[TreeCache] = []
        self._lost = env.now()
        self._fresh = -1
        """When the latest sync that was answered began, in nanoseconds."""
        self._syncing = False
        self._sync_waiters: list[Callable[[bool], None]] = []
        """For the next sync."""
        self._quorum = False
        """The next sync has to be a write."""
        self._stopped: Callable[[], None] | None = None

    def follow(self, root: str, listener: Callable[[list[ChildData], bool], None]) -> None:
        """Have ``listener`` called as ``TreeCache`` does. Before ``start``."""
        self._caches.append(TreeCache(root, self.client.ask, self._env.call_soon, listener, root == self._own))

    def start(self) -> None:
        self.client.start()

    def stop(self, stopped: Callable[[], None]) -> None:
        self._stopped = stopped
        self.client.stop()

    @property
    def stopped(self) -> bool:
        return self._stopped is not None

    @property
    def session(self) -> int:
        """Its number."""
        return self.client.session.id

    @property
    def silent_ms(self) -> int:
        """For how long nothing was heard from the ensemble; 0 while there is a connection."""
        return 0 if self.connected else max((self._env.now() - self._lost) // MILLISECOND, 1)

    def trusted(self) -> bool:
        """Whether this member surely still counts as alive, and may act by what it has in memory. Asked again and again, it stays so while the ensemble answers."""
        age = self._env.now() - self._fresh
        if self._fresh < 0 or age > TRUST:
            return False
        if age > _SYNC_EVERY and not self._syncing:
            self.sync_read(lambda _: None)
        return True

    def create(self, path: str, data: bytes = b"", *, ephemeral: bool = False, container: bool = False) -> Request:
        """With the access list that the path is to have."""
        own = path == self._own or path.startswith(f"{self._own}/")
        return requests.create(path, data, self._acl if own else OPEN_ACL, ephemeral=ephemeral, container=container)

    def submit(self, request: Request, done: Done) -> None:
        """Raises Unsent."""
        self.client.ask(request, done)

    def behind(self, path: str) -> bool:
        """Whether the server has told of a change at ``path`` that was not found yet. ``after`` waits for it."""
        return any(cache.behind(path) for cache in self._caches)

    def after(self, done: Callable[[bool], None]) -> None:
        """Call ``done(True)`` once all that the server has told of until now was found; ``done(False)`` if the connection is lost before."""
        left = len(self._caches)
        whole = True

        def one(seen: bool) -> None:
            nonlocal left, whole
            left -= 1
            whole &= seen
            if not left:
                done(whole)

        for cache in self._caches:
            cache.after(one)

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0, quorum: bool = False) -> None:
        """Call ``callback`` once what was found is at most ``staleness`` nanoseconds old; with False if the ensemble cannot be asked.

        A leader answers a sync alone, and may have lost the ensemble without knowing it yet. ``quorum``: a majority has to agree, which costs a write.
        """
        if not self.loaded or not self.connected:
            callback(False)
        elif staleness and self._fresh >= 0 and self._env.now() - self._fresh <= staleness:
            callback(True)
        else:
            self._sync_waiters.append(callback)
            self._quorum |= quorum
            if not self._syncing:
                # all that come in one turn share a sync
                self._syncing = True
                self._env.call_soon(self._sync)

    def _sync(self) -> None:
        callback, self._sync_waiters = self._sync_waiters, []
        quorum, self._quorum = self._quorum, False
        began = self._env.now()

        def fresh(seen: bool) -> None:
            if seen:
                self._fresh = began
            for one in callback:
                one(seen)

        def synced(reply: Reply) -> None:
            self._syncing = bool(self._sync_waiters)
            if self._syncing:
                self._sync()
            if reply.code == 0 or (quorum and not reply.unknown):
                self.after(fresh)
            else:
                fresh(False)

        try:
            # ZooKeeper commits operations that go together also if they change nothing, or fail
            self.client.ask(requests.multi([requests.check("/")]) if quorum else requests.sync("/"), synced)
        except UnsentError:
            self._syncing = False
            fresh(False)

    def _on_event(self, event: WatchedEvent) -> None:
        if event.type != Event.NONE:
            for cache in self._caches:
                cache.event(event)
        elif event.state == KeeperState.SYNC_CONNECTED:
            log.info("connected to the ensemble")
            self.connected = True
            self.rereading = self.loaded
            for cache in self._caches:
                cache.open()
            self._opened()
            self.after(self._all_read)
        elif event.state == KeeperState.DISCONNECTED:
            if not self.stopped:
                log.warning("the connection to the ensemble is lost")
            self.connected = False
            self._lost = self._env.now()
            self._env.call_at(self._lost + _GIVE_UP, self._give_up)
            for cache in self._caches:
                cache.close()
        elif event.state == KeeperState.CLOSED and self._stopped is not None:
            self._stopped()

    def _give_up(self) -> None:
        """An ensemble that was emptied, or restored from an older copy, hangs up on sessions that have seen more than it has."""
        if not self.stopped and self.silent_ms * MILLISECOND >= _GIVE_UP:
            log.warning(
                "the ensemble has not answered for %d s: a new session is tried", _GIVE_UP // (1000 * MILLISECOND)
            )
            self.gave_up = True
            self.client.session.forget()

    def _all_read(self, seen: bool) -> None:
        self.rereading = False
        if seen:
            self.loaded = True
            self._read()
