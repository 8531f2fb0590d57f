"""The registry's ZooKeeper session: its tree caches, its requests, and syncs for consistent reads."""

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.tree_cache import BatchListener, TreeCache
from quorate.zookeeper.client import Client, Reply, UnsentError, WatchedEvent, requests
from quorate.zookeeper.client.requests import Request
from quorate.zookeeper.client.session import Done
from quorate.zookeeper.protocol.acl import OPEN_ACL, Acl, AclEntry, intern_acl
from quorate.zookeeper.protocol.constants import ALL, Event, KeeperState

log = logging.getLogger(__name__)

SESSION_TIMEOUT_MS: Final = 6_000
"""After this time without contact, other members take over a member's instances."""
SYNC_AGE_MAX: Final = SESSION_TIMEOUT_MS // 2 * MILLISECOND
"""A member whose last sync is older must assume that the others consider it dead and have taken over its instances."""
_RECONNECT_TIMEOUT: Final = 10 * SESSION_TIMEOUT_MS * MILLISECOND
_CLOSED: Final = intern_acl((AclEntry(ALL, "auth", ""),))
"""The ACL that admits only clients with the credentials of the znode's creator."""
_SYNC_INTERVAL: Final = 1000 * MILLISECOND
"""The interval between syncs while heartbeats arrive."""


class Ensemble:
    """The connection to the ZooKeeper ensemble.

    Args:
        env: The clock and the network.
        servers: The addresses of the ZooKeeper servers.
        opened: Called for each new connection.
        read: Called once all caches are loaded on a connection.
        own: The registry's root path. With credentials, only they give access to new znodes below it.
        credentials: "name:password" for digest authentication, "sasl:name:password" for SASL, or empty.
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
        """True once all caches have been loaded at least once."""
        self.rereading = False
        """True while the cached data comes from an earlier connection. The ensemble may have lost it since."""
        self.gave_up = False
        """True if this member has abandoned a session, so it may have seen higher zxids than the ensemble has."""
        self._env = env
        self._opened = opened
        self._read = read
        self._caches: list[TreeCache] = []
        self._parents: set[str] = set()
        """The parents that ``prepare_parent`` has created or found, and whose deletion has not been reported."""
        self._lost = env.now()
        self._fresh = -1
        """The start time of the latest successful sync, in nanoseconds."""
        self._syncing = False
        self._sync_waiters: list[Callable[[bool], None]] = []
        """The callbacks that wait for the next sync."""
        self._quorum = False
        """True if the next sync must be a quorum write."""
        self._stopped: Callable[[], None] | None = None

    def follow(self, root: str, listener: BatchListener) -> None:
        """Add a ``TreeCache`` for ``root`` that reports to ``listener``. Call this before ``start``."""
        self._caches.append(TreeCache(root, self.client.send, self._env.call_soon, listener, root == self._own))

    def start(self) -> None:
        """Start connecting."""
        self.client.start()

    def stop(self, stopped: Callable[[], None]) -> None:
        """Close the session, then call ``stopped``."""
        self._stopped = stopped
        self.client.stop()

    @property
    def stopped(self) -> bool:
        """Whether ``stop`` was called."""
        return self._stopped is not None

    @property
    def session(self) -> int:
        """The session ID."""
        return self.client.session.id

    @property
    def silent_ms(self) -> int:
        """The time since the connection was lost, in milliseconds; 0 while connected."""
        return 0 if self.connected else max((self._env.now() - self._lost) // MILLISECOND, 1)

    def trusted(self) -> bool:
        """Return whether this member certainly still counts as alive, and may act on its in-memory state.

        Regular calls trigger syncs, so the result stays true while the ensemble responds.
        """
        age = self._env.now() - self._fresh
        if self._fresh < 0 or age > SYNC_AGE_MAX:
            return False
        if age > _SYNC_INTERVAL and not self._syncing:
            self.sync_read(lambda _: None)
        return True

    def create(self, path: str, data: bytes = b"", *, ephemeral: bool = False, container: bool = False) -> Request:
        """Return a create request with the right ACL for the path."""
        return requests.create(path, data, self.acl(path), ephemeral=ephemeral, container=container)

    def acl(self, path: str) -> Acl:
        """Return the ACL for a new znode."""
        return self._acl if path == self._own or path.startswith(f"{self._own}/") else OPEN_ACL

    def prepare_parent(self, path: str) -> None:
        """Create the parent of ``path`` as a container, unless that was done before. Raises UnsentError.

        Otherwise all concurrent registrations of a new service would fail, and each would create the parent. The caller
        must still handle a missing parent.
        """
        parent = path.rpartition("/")[0]
        if parent not in self._parents:
            self.client.send(self.create(parent, container=True), lambda reply: None)
            self._parents.add(parent)

    def write(self, request: Request, written: Mapping[str, bytes], done: Done, events: int = 1) -> None:
        """Send a write below one of the caches' roots, which need not be read back. See ``TreeCache.track``."""
        path = next(iter(written))
        cache = next(cache for cache in self._caches if cache.covers(path))
        self.submit(request, cache.track(request, written, events, done))

    def submit(self, request: Request, done: Done) -> None:
        """Send a request. Raises UnsentError."""
        self.client.send(request, done)

    def behind(self, path: str) -> bool:
        """Return whether a watch event for ``path`` is not yet reflected in the caches. ``after`` waits for it."""
        return any(cache.behind(path) for cache in self._caches)

    def after(self, done: Callable[[bool], None]) -> None:
        """Call ``done(True)`` once the caches reflect all events so far, or ``done(False)`` on a connection loss."""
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
        """Call ``callback`` once the caches are at most ``staleness`` nanoseconds old, or with False on failure.

        A leader serves a sync alone, and may not yet know that it has lost its quorum. With ``quorum``, a majority must
        confirm, which costs a write.
        """
        if not self.loaded or not self.connected:
            callback(False)
        elif staleness and self._fresh >= 0 and self._env.now() - self._fresh <= staleness:
            callback(True)
        else:
            self._sync_waiters.append(callback)
            self._quorum |= quorum
            if not self._syncing:
                # All calls in one iteration of the event loop share a sync.
                self._syncing = True
                self._env.call_soon(self._sync)

    def _sync(self) -> None:
        callback, self._sync_waiters = self._sync_waiters, []
        quorum, self._quorum = self._quorum, False
        started_at = self._env.now()

        def fresh(seen: bool) -> None:
            if seen:
                self._fresh = started_at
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
            # ZooKeeper commits a multi even if it changes nothing or fails.
            self.client.send(requests.multi([requests.check("/")]) if quorum else requests.sync("/"), synced)
        except UnsentError:
            self._syncing = False
            fresh(False)

    def _on_event(self, event: WatchedEvent) -> None:
        if event.type != Event.NONE:
            if event.type == Event.DELETED:
                self._parents.discard(event.path)
            for cache in self._caches:
                cache.event(event)
        elif event.state == KeeperState.SYNC_CONNECTED:
            log.info("connected to the ensemble")
            self.connected = True
            self.rereading = self.loaded
            self._parents.clear()
            for cache in self._caches:
                cache.open()
            self._opened()
            self.after(self._all_read)
        elif event.state == KeeperState.DISCONNECTED:
            if not self.stopped:
                log.warning("lost the connection to the ensemble")
            self.connected = False
            self._lost = self._env.now()
            self._env.call_at(self._lost + _RECONNECT_TIMEOUT, self._give_up)
            for cache in self._caches:
                cache.close()
        elif event.state == KeeperState.CLOSED and self._stopped is not None:
            self._stopped()

    def _give_up(self) -> None:
        """Abandon the session. An emptied or restored ensemble rejects a session that has seen a higher zxid."""
        if not self.stopped and self.silent_ms * MILLISECOND >= _RECONNECT_TIMEOUT:
            log.warning(
                "the ensemble has not responded for %d s: trying a new session",
                _RECONNECT_TIMEOUT // (1000 * MILLISECOND),
            )
            self.gave_up = True
            self.client.session.forget()

    def _all_read(self, seen: bool) -> None:
        self.rereading = False
        if seen:
            self.loaded = True
            self._read()
