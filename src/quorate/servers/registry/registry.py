"""The registry's interface for Consul's API and the bridges: read from ``catalog``, and write through the methods.

Every change is one entry in the log of the store. ``done`` is called once. It receives None
when the change is committed and visible in this member's catalog, and otherwise ``UNKNOWN``, ``UNAVAILABLE`` or another
error text. A caller that looks at ``catalog`` to decide what to change must first wait for the read barrier
(``barrier``), which ensures that the catalog is up to date.
"""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.server.forwarder import OUTCOME_UNKNOWN, Forwarder
from quorate.servers.kv.server.service import KvService
from quorate.servers.registry.health.monitor import HealthMonitor
from quorate.servers.registry.state.hosts import unless_implied
from quorate.servers.registry.state.members import Members, Reachable
from quorate.servers.registry.state.records import (
    CURATOR,
    Instance,
    Key,
    Node,
    Record,
    is_copy,
    is_imported,
    node_key,
    without_check,
)
from quorate.servers.registry.state.replica import UNAVAILABLE, CatalogReplica, Done
from quorate.servers.registry.state.transaction import EditRejectedError, Transaction
from quorate.servers.registry.timings import START_TIMEOUT

__all__ = ["OUTCOME_UNKNOWN", "UNAVAILABLE", "UNKNOWN", "Done", "Edit", "EditRejectedError", "Registry", "Transaction"]

UNKNOWN: Final = "there is no such instance, node or check"

Edit = Callable[[Instance | None], Instance | None]
"""Maps the current record to the one to write: the same object for no change, or None to remove it.

It may be called more than once, and may raise EditRejectedError.
"""


def unchangeable(copy: Instance) -> EditRejectedError:
    """Return the error for a change of a copy (``is_copy``)."""
    client = f"a {copy.source.capitalize()} client"
    return EditRejectedError(f"{copy.id} was registered by {client}, and only that API can change it")


def _ignore(_: str | None) -> None:
    """Ignore a failed write. The next leader tries again."""


class Registry:
    """One member of the service registry.

    Args:
        env: The clock and the network.
        service: The store on this member.
        forwarder: Carries commands to its leader.
        member: This member's name.
        reachable: Returns the members to which this one has a connection.

    Attributes:
        transact: Commits any transaction; see ``CatalogReplica.commit``.
        begin: Returns a transaction that is only used for its reads.
        removers: By source, the function of a bridge that removes a copy (``is_copy``) together with its original.
    """

    def __init__(
        self,
        env: Environment,
        service: KvService,
        forwarder: Forwarder,
        member: str,
        reachable: Reachable,
    ) -> None:
        self.env = env
        self.member = member
        self.service = service
        self.barrier = service.barrier
        self.stopped = False
        replica = CatalogReplica(env, service, forwarder)
        self.catalog = replica.catalog
        self.transact = replica.commit
        self.begin = replica.begin
        self.reload_listeners = replica.reload_listeners
        self.removers: dict[str, Callable[[Key, Done], None]] = {}
        self.members = Members(replica, member, reachable)
        self.health = HealthMonitor(replica)
        service.role_listeners.append(self._drop_imported)
        replica.reload_listeners.append(self._drop_imported)

    @property
    def loaded(self) -> bool:
        """Whether the catalog may serve stale reads.

        That is allowed if it has been up to date at least once. It is also allowed if it has data and there has been
        no leader for ``START_TIMEOUT``.
        """
        return self.barrier.passed or (
            self.service.leaderless_ms >= START_TIMEOUT // MILLISECOND and self.catalog.index > 1
        )

    def start(self) -> None:
        """Start the TTLs as soon as the catalog is current."""

        def passed(current: bool) -> None:
            if not self.stopped:
                (self.health.start if current else self.start)()

        self.members.poll()
        self.barrier.wait(passed)

    def stop(self) -> None:
        """Stop all timers."""
        self.stopped = True
        self.members.stop()
        self.health.stop()

    # ---- instances and nodes

    def change(self, key: Key, edit: Edit, done: Done) -> None:
        """Apply ``edit`` to an instance."""
        self.transact(lambda transaction: self.edit(transaction, key, edit), done)

    def edit(self, transaction: Transaction, key: Key, edit: Edit) -> Instance | None:
        """Apply ``edit`` in a transaction, and return its result. Raises EditRejectedError.

        A copy (``is_copy``) can be hidden by a registration through another API, but not changed.
        """
        before = transaction.instance(key)
        after = edit(before)
        if before is not None and is_copy(before) and after != before:
            if after is None or is_copy(after):
                raise unchangeable(before)
            after = edit(None)
        transaction.set(key, after)
        return after

    def change_node(self, name: str, edit: Callable[[Node | None], Node | None], done: Done) -> None:
        """Like ``change``, for a node's record."""
        self.transact(lambda transaction: transaction.set(node_key(name), edit(transaction.node(name))), done)

    def remove(self, transaction: Transaction, record: Record, check: str = "") -> None:
        """Remove ``check`` from a record, or the whole instance if ``check`` is empty. Raises EditRejectedError."""
        if isinstance(record, Node):
            transaction.set(record.key, unless_implied(without_check(record, check)))
        else:
            self.edit(transaction, record.key, lambda one: without_check(one, check) if one and check else None)

    def deregister(self, key: Key, done: Done) -> None:
        """Remove an instance. ``done`` receives ``UNKNOWN`` if it does not exist."""

        def plan(transaction: Transaction) -> None:
            if transaction.instance(key) is None:
                raise EditRejectedError(UNKNOWN)
            transaction.set(key, None)

        known = self.catalog.instance(key)
        if known is not None and known.source in self.removers:
            self.removers[known.source](key, done)
        else:
            self.transact(plan, done)

    def deregister_node(self, name: str, done: Done) -> None:
        """Remove a node with its instances and sessions."""
        copy = next((one for one in self.catalog.on_node(name) if one.source in self.removers), None)
        if copy is None:
            self.transact(lambda transaction: transaction.deregister_node(name), done)
        else:
            self.deregister(copy.key, lambda error: done(error) if error else self.deregister_node(name, done))

    def _drop_imported(self) -> None:
        """On a leader without the bridge, remove the Curator clients' instances, because nothing updates them."""
        if self.service.leading and CURATOR not in self.removers:
            for instance in filter(is_imported, list(self.catalog.all().values())):
                self.deregister(instance.key, _ignore)
