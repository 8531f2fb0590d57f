"""The bridge's ZooKeeper session, and its cache of the znodes below Curator's base path."""

import logging
from collections.abc import Callable, Sequence
from typing import Final

from quorate.clients.zookeeper import Client, UnsentError, WatchedEvent, requests
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.registry.curator.tree_cache import BatchListener, TreeCache
from quorate.servers.zookeeper.protocol.constants import HELPER_XID, Event, KeeperState

log = logging.getLogger(__name__)

SESSION_TIMEOUT: Final = 6 * SECOND
_RECONNECT_TIMEOUT: Final = 10 * SESSION_TIMEOUT


class Ensemble:
    """The connection to a ZooKeeper ensemble. ``client.start`` opens it.

    Args:
        env: The clock and the network.
        servers: The addresses of the ZooKeeper servers.
        credentials: "name:password" for digest authentication, "sasl:name:password" for SASL, or empty.
        root: The path of the subtree to follow.
        listener: Receives its changes.
        loaded: Called whenever ``current`` becomes true.
    """

    def __init__(
        self,
        env: Environment,
        servers: Sequence[tuple[str, int]],
        credentials: str,
        root: str,
        listener: BatchListener,
        loaded: Callable[[], None],
    ) -> None:
        scheme, secret = ("sasl", credentials[5:]) if credentials.startswith("sasl:") else ("digest", credentials)
        known = [(scheme, secret.encode())] if secret else []
        self.client = Client(env, servers, self._on_event, timeout_ms=SESSION_TIMEOUT // MILLISECOND, credentials=known)
        self.client.session.xid = HELPER_XID
        self.cache = TreeCache(root, self.client.send, env.call_soon, listener)
        self.current = False
        """True once the subtree has been read on the current connection.

        An earlier read does not count, because the ensemble may have been restored with other data.
        """
        self._env = env
        self._loaded = loaded
        self._parents: set[str] = set()
        """The parents that ``prepare_parent`` has created or found, and whose deletion has not been reported."""
        self._lost = 0
        self._stopped: Callable[[], None] | None = None

    def stop(self, stopped: Callable[[], None]) -> None:
        """Close the session, then call ``stopped``."""
        self._stopped, self.current = stopped, False
        self.client.stop()

    def prepare_parent(self, path: str) -> None:
        """Create the parent of ``path`` as a container, unless that was done before. Raises UnsentError.

        Without the parent, the first batch of a new service would fail. The caller must still handle a missing parent.
        """
        parent = path.rpartition("/")[0]
        if parent not in self._parents:
            self.client.send(requests.create(parent, container=True), lambda reply: None)
            self._parents.add(parent)

    def sync(self, callback: Callable[[bool], None]) -> None:
        """Call ``callback`` once the cache has all earlier writes, or with False if there is no connection."""
        try:
            self.client.send(
                requests.sync("/"), lambda reply: callback(False) if reply.code else self.cache.after(callback)
            )
        except UnsentError:
            callback(False)

    def _on_event(self, event: WatchedEvent) -> None:
        if event.type != Event.NONE:
            if event.type == Event.DELETED:
                self._parents.discard(event.path)
            self.cache.event(event)
        elif event.state == KeeperState.SYNC_CONNECTED:
            log.info("connected to the ensemble")
            self._parents.clear()
            self.cache.open()
            self.cache.after(self._read)
        elif event.state == KeeperState.DISCONNECTED:
            if self._stopped is None:
                log.warning("lost the connection to the ensemble")
            self.current, self._lost = False, self._env.now()
            self._env.call_at(self._lost + _RECONNECT_TIMEOUT, self._give_up)
            self.cache.close()
        elif event.state == KeeperState.CLOSED and self._stopped is not None:
            self._stopped()

    def _give_up(self) -> None:
        """Abandon the session. An emptied or restored ensemble rejects a session that has seen a higher zxid."""
        if self._stopped is None and not self.cache.connected and self._env.now() - self._lost >= _RECONNECT_TIMEOUT:
            seconds = _RECONNECT_TIMEOUT // SECOND
            log.warning("the ensemble has not responded for %d s: trying a new session", seconds)
            self.client.session.forget()

    def _read(self, complete: bool) -> None:
        self.current = complete and self._stopped is None
        if self.current:
            self._loaded()
