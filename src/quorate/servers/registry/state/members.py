"""The live members of the registry. The leader records which members of the Paxos group it reaches."""

import logging
from collections.abc import Callable, Mapping

from quorate.common.environment import Timer
from quorate.servers.registry.state.replica import CatalogReplica
from quorate.servers.registry.state.rows import MEMBERS
from quorate.servers.registry.state.transaction import Transaction
from quorate.servers.registry.timings import MEMBER_FAILED_AFTER, MEMBER_POLL_INTERVAL

log = logging.getLogger(__name__)


Reachable = Callable[[], Mapping[str, str]]
"""Returns this member and those to which it has a connection: the "host:port" of each one's agent port, by name."""


class Members:
    """The member list, as seen by the member ``name``. ``alive`` has the addresses of the live members, by name."""

    def __init__(self, replica: CatalogReplica, name: str, reachable: Reachable) -> None:
        self.name = name
        self.alive = replica.catalog.members
        self._replica = replica
        self._reachable = reachable
        self._missing_since: dict[str, int] = {}
        self._writing = False
        self._timer: Timer | None = None
        replica.service.role_listeners.append(self.poll)

    def poll(self) -> None:
        """While this member leads, record the members that have arrived or failed."""
        self.stop()
        if not self._replica.service.leading:
            self._missing_since.clear()
            return
        env, reachable = self._replica.env, self._reachable()
        now = env.now()
        self._timer = env.call_at(now + MEMBER_POLL_INTERVAL, self.poll)
        self._missing_since = {name: self._missing_since.get(name, now) for name in self.alive if name not in reachable}
        arrived = {name: address for name, address in reachable.items() if self.alive.get(name) != address}
        failed = [name for name, since in self._missing_since.items() if now - since >= MEMBER_FAILED_AFTER]

        def plan(transaction: Transaction) -> None:
            for name, address in arrived.items():
                log.info("member %s has the address %s", name, address)
                transaction.put(MEMBERS, name, {"Address": address})
            for name in failed:
                log.info("member %s left the registry", name)
                transaction.put(MEMBERS, name, {"Address": ""})

        if (arrived or failed) and not self._writing:
            self._writing = True
            self._replica.commit(plan, self._written)

    def _written(self, error: str | None) -> None:
        self._writing = False

    def stop(self) -> None:
        """Stop polling."""
        if self._timer is not None:
            self._timer.cancel()
