"""The members that live, and which of them looks after a record: the one that took the registration, or another one if that is gone.

A member's life is an ephemeral node with its address. All members see the same ones, and choose the same successor without a word or a write: so nothing has
to be changed when a member dies, and nothing changes back when it returns.
"""

import logging
from collections.abc import Callable
from hashlib import blake2b

from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.records import Instance, Node, encode_name
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_RETRY_DELAY = 1000 * MILLISECOND


class Members:
    """``changed`` is called when a member came or went."""

    def __init__(
        self, env: Environment, ensemble: Ensemble, folder: str, name: str, address: str, changed: Callable[[], None]
    ) -> None:
        self.name = name
        self.alive: dict[str, str] = {}
        """Addresses by name."""
        self._env = env
        self._ensemble = ensemble
        self._folder = folder
        self._path = f"{folder}/{encode_name(name)}"
        self._address = address
        self._changed = changed
        self._sessions: set[int] = set()
        """Those in which this process has made its node. One that was there before is of a process that is gone, for it had the same name."""
        self._conflict_logged = False

    def owner(self, record: Instance | Node) -> str:
        """The name of the member that looks after it; empty while none lives."""
        if record.owner in self.alive or not self.alive:
            return record.owner if self.alive else ""
        return self._choose("/".join(record.key) if isinstance(record, Instance) else record.name)

    def chosen(self, what: str) -> bool:
        """Whether this member is the one of all that does something."""
        return bool(self.alive) and self._choose(what) == self.name

    def _choose(self, what: str) -> str:
        return max(self.alive, key=lambda name: (blake2b(f"{name}/{what}".encode(), digest_size=8).digest(), name))

    def mine(self, record: Instance | Node) -> bool:
        return self.owner(record) == self.name

    def found(self, name: str, address: str | None) -> None:
        """What the ensemble tells of a member; None: it is gone."""
        if address == self.alive.get(name):
            return
        if address is None:
            del self.alive[name]
            log.info("member %s is gone", name)
            if name == self.name:
                self.announce()
        else:
            self.alive[name] = address
            log.info("member %s is at %s", name, address)
        self._changed()

    # ---- this member's own node

    def announce(self) -> None:
        """Make it, or see that it is there. Called for each connection, and when it is gone."""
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
            log.error("%s cannot be made: error %d", self._path, reply.code)

    def _on_exists(self, reply: Reply) -> None:
        if reply.code or reply.value is None:
            self._retry()
        elif reply.value.ephemeral_owner == self._ensemble.session:
            self._sessions.add(self._ensemble.session)
        elif self._sessions and reply.value.ephemeral_owner not in self._sessions:
            if not self._conflict_logged:
                self._conflict_logged = True
                log.error("another member of the registry has the name %s, expected one of its own for each", self.name)
            self._retry()
        else:
            again = self._ensemble.create(self._path, self._address.encode(), ephemeral=True)
            replace = requests.multi([requests.delete(self._path, reply.value.version), again])
            self._send(replace, lambda reply: self._retry() if reply.code else self._created(reply))

    def _create_parent(self, path: str) -> None:
        def made(reply: Reply) -> None:
            if reply.code == Code.NO_NODE:
                self._create_parent(path.rpartition("/")[0])
            else:
                self._retry()

        self._send(self._ensemble.create(path, container=True), made)

    def _retry(self) -> None:
        self._env.call_at(self._env.now() + (_RETRY_DELAY if self._conflict_logged else MILLISECOND), self.announce)

    def _send(self, request: requests.Request, done: Callable[[Reply], None]) -> None:
        try:
            self._ensemble.submit(request, done)
        except UnsentError:
            return  # the next connection begins anew
