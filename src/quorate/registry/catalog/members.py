"""The live members of the registry, and the owner of each record.

The owner is the member that accepted the registration, or a successor while that member is down. Each live member has
an ephemeral znode with its address. All members see the same znodes and choose the same successor by rendezvous
hashing, so a member's failure or return needs no message and no write.
"""

import logging
from collections.abc import Callable
from hashlib import blake2b

from quorate.common.address import is_loopback
from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.hosts import LOCALHOST, canonical_host
from quorate.registry.catalog.records import Instance, Node, encode_name
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_RETRY_DELAY = 1000 * MILLISECOND


class Members:
    """The member list. ``changed`` is called when a member joins or leaves."""

    def __init__(
        self, env: Environment, ensemble: Ensemble, folder: str, name: str, address: str, changed: Callable[[], None]
    ) -> None:
        self.name = name
        self.alive: dict[str, str] = {}
        """The addresses of the live members, by name."""
        self._env = env
        self._ensemble = ensemble
        self._folder = folder
        self._path = f"{folder}/{encode_name(name)}"
        self._address = address
        self._changed = changed
        self._sessions: set[int] = set()
        """The sessions in which this process created its znode. An older znode belongs to a dead process of this
        name.
        """
        self._conflict_logged = False

    def owner(self, record: Instance | Node) -> str:
        """Return the name of the record's current owner, or an empty string if no member is alive."""
        if record.owner in self.alive or not self.alive:
            return record.owner if self.alive else ""
        return self._choose("/".join(record.key) if isinstance(record, Instance) else record.name)

    def on_host(self, host: str) -> list[str]:
        """Return the sorted names of the live members that run on a host, given as ``canonical_host`` spells it."""
        hosts = {name: canonical_host(address.rpartition(":")[0].strip("[]")) for name, address in self.alive.items()}
        return sorted(name for name, own in hosts.items() if own == host or (host == LOCALHOST and is_loopback(own)))

    def chosen(self, what: str) -> bool:
        """Return whether this member is the one that is responsible for the task ``what``."""
        return bool(self.alive) and self._choose(what) == self.name

    def _choose(self, what: str) -> str:
        if len(self.alive) == 1:
            return next(iter(self.alive))
        return max(self.alive, key=lambda name: (blake2b(f"{name}/{what}".encode(), digest_size=8).digest(), name))

    def mine(self, record: Instance | Node) -> bool:
        """Return whether this member owns the record."""
        return self.owner(record) == self.name

    def found(self, name: str, address: str | None) -> None:
        """Record a member's address from the ensemble. None means that the member is gone."""
        if address == self.alive.get(name):
            return
        if address is None:
            del self.alive[name]
            log.info("member %s left the registry", name)
            if name == self.name:
                self.announce()
        else:
            self.alive[name] = address
            log.info("member %s has the address %s", name, address)
        self._changed()

    # ---- this member's znode

    def announce(self) -> None:
        """Create this member's znode, or verify that it exists. Called on each connection and when it disappears."""
        self._send(self._ensemble.create(self._path, self._address.encode(), ephemeral=True), self._created)

    def _created(self, reply: Reply) -> None:
        if reply.code == 0:
            self._sessions.add(self._ensemble.session)
            self._conflict_logged = False
        elif reply.code == Code.NO_NODE:
            self._create_parent(self._folder)
        elif reply.code == Code.NODE_EXISTS:
            self._send(requests.exists(self._path), self._on_exists)
        elif not reply.unknown:
            log.error("%s cannot be created: error %d", self._path, reply.code)

    def _on_exists(self, reply: Reply) -> None:
        if reply.code or reply.value is None:
            self._retry()
        elif reply.value.ephemeral_owner == self._ensemble.session:
            self._sessions.add(self._ensemble.session)
        elif self._sessions and reply.value.ephemeral_owner not in self._sessions:
            if not self._conflict_logged:
                self._conflict_logged = True
                log.error("another member of the registry has the name %s, expected a unique name", self.name)
            self._retry()
        else:
            again = self._ensemble.create(self._path, self._address.encode(), ephemeral=True)
            replace = requests.multi([requests.delete(self._path, reply.value.version), again])
            self._send(replace, lambda reply: self._retry() if reply.code else self._created(reply))

    def _create_parent(self, path: str) -> None:
        def on_created(reply: Reply) -> None:
            if reply.code == Code.NO_NODE:
                self._create_parent(path.rpartition("/")[0])
            else:
                self._retry()

        self._send(self._ensemble.create(path, container=True), on_created)

    def _retry(self) -> None:
        self._env.call_at(self._env.now() + (_RETRY_DELAY if self._conflict_logged else MILLISECOND), self.announce)

    def _send(self, request: requests.Request, done: Callable[[Reply], None]) -> None:
        try:
            self._ensemble.submit(request, done)
        except UnsentError:
            return  # The next connection tries again.
