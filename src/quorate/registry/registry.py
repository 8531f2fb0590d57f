"""The registry's interface for the Consul and Eureka APIs: read from ``catalog``, and write through the methods.

Every change is one entry in the log of the store. ``done`` is called once. It receives an empty string
when the change is committed and visible in this member's catalog, and otherwise ``UNKNOWN``, ``UNAVAILABLE`` or another
error text. A caller that looks at ``catalog`` to decide what to change must pass ``barrier`` first.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.kv.server.forwarder import OUTCOME_UNKNOWN, Forwarder
from quorate.kv.server.service import KvService
from quorate.registry.health.checks import CheckRunner, RunScript, Secured
from quorate.registry.health.deadlines import Deadlines
from quorate.registry.health.monitor import HealthMonitor, expires
from quorate.registry.state.hosts import unless_implied
from quorate.registry.state.members import Members, Reachable
from quorate.registry.state.records import (
    CRITICAL,
    Check,
    Instance,
    Key,
    Node,
    Record,
    is_imported,
    node_key,
    without_check,
)
from quorate.registry.state.replica import UNAVAILABLE, CatalogReplica, Done
from quorate.registry.state.transaction import EditRejectedError, Transaction
from quorate.registry.timings import OUTPUT_INTERVAL, START_TIMEOUT

__all__ = ["OUTCOME_UNKNOWN", "UNAVAILABLE", "UNKNOWN", "Done", "Edit", "EditRejectedError", "Registry", "Transaction"]

UNKNOWN: Final = "there is no such instance, node or check"

Edit = Callable[[Instance | None], Instance | None]
"""Maps the current record to the one to write: the same object for no change, or None to remove it.

It may be called more than once, and may raise EditRejectedError.
"""


def _ignore(_: str) -> None:
    """Ignore a failed write. The next run of the check tries again."""


class Registry:
    """One member of the service registry.

    Args:
        env: The clock and the network.
        service: The store on this member.
        forwarder: Carries commands to its leader.
        member: This member's name.
        reachable: Returns the members to which this one has a connection.
        secured: Provides the TLS connections of health checks.
        self_preservation: Enables Eureka's self-preservation.
        script: Runs script checks; None if they are disabled.

    Attributes:
        transact: Commits any transaction; see ``CatalogReplica.commit``.
        begin: Returns a transaction that is only used for its reads.
        remove_imported: Removes the instance of a Curator client. The bridge sets it, and deletes the znodes too.
    """

    def __init__(
        self,
        env: Environment,
        service: KvService,
        forwarder: Forwarder,
        member: str,
        reachable: Reachable,
        *,
        secured: Secured | None = None,
        self_preservation: bool = False,
        script: RunScript | None = None,
    ) -> None:
        self.env = env
        self.member = member
        self.service = service
        self.barrier = service.barrier
        self.stopped = False
        self.runs_scripts = script is not None
        replica = CatalogReplica(env, service, forwarder)
        self.catalog = replica.catalog
        self.transact = replica.commit
        self.begin = replica.begin
        self.reload_listeners = replica.reload_listeners
        self.remove_imported: Callable[[Key, Done], None] | None = None
        self.members = Members(replica, member, reachable)
        probes = CheckRunner(env, secured or (lambda definition, alpn: env), self._probed, script)
        self.health = HealthMonitor(replica, self.members, probes, self_preservation)
        self._outputs: Deadlines[tuple[Key, str]] = Deadlines(env, self._output_due)
        self._output: dict[tuple[Key, str], tuple[str, str] | None] = {}
        """The checks whose output was written recently, each with its status and its deferred output, or None."""
        service.role_listeners.append(self._drop_imported)
        replica.reload_listeners.append(self._drop_imported)

    @property
    def loaded(self) -> bool:
        """Whether the catalog may serve stale reads: it has been current, or it has data and there is no leader."""
        return self.barrier.passed or (
            self.service.leaderless_ms >= START_TIMEOUT // MILLISECOND and self.catalog.index > 1
        )

    def start(self) -> None:
        """Start the health checks as soon as the catalog is current."""

        def passed(current: bool) -> None:
            if not self.stopped:
                (self.health.start if current else self.start)()

        self.members.poll()
        self.barrier.wait(passed)

    def stop(self) -> None:
        """Stop the health checks."""
        self.stopped = True
        self.members.stop()
        self.health.stop()
        self._outputs.clear()

    # ---- instances and nodes

    def change(self, key: Key, edit: Edit, done: Done) -> None:
        """Apply ``edit`` to an instance."""
        self.transact(lambda transaction: self.edit(transaction, key, edit), done)

    def edit(self, transaction: Transaction, key: Key, edit: Edit) -> Instance | None:
        """Apply ``edit`` in a transaction, and return its result. Raises EditRejectedError.

        The instance of a Curator client can be hidden by a registration through another API, but not changed.
        """
        before = transaction.instance(key)
        after = edit(before)
        if before is not None and is_imported(before) and after != before:
            if after is None or is_imported(after):
                raise EditRejectedError(f"{key.id} was registered by a Curator client, and only it can change it")
            after = edit(None)
        transaction.set(key, after)
        return after

    def change_node(self, name: str, edit: Callable[[Node | None], Node | None], done: Done) -> None:
        """Like ``change``, for a node's record."""
        self.transact(lambda transaction: transaction.set(node_key(name), edit(transaction.node(name))), done)

    def register(self, instance: Instance, done: Done) -> None:
        """Commit ``add`` by itself."""
        self.transact(lambda transaction: self.add(transaction, instance), done)

    def add(self, transaction: Transaction, instance: Instance, keep_checks: bool = False) -> None:
        """Add an instance, or replace its record. An existing override is kept, and all TTLs start again.

        A check without a status keeps its previous status, and is critical if it is new. With ``keep_checks``, the
        existing checks that ``instance`` lacks are kept, as in Consul.
        """

        def edit(before: Instance | None) -> Instance:
            known = {check.id.lower(): check for check in before.checks} if before is not None else {}
            checks = [_with_status(check, known.pop(check.id.lower(), None)) for check in instance.checks]
            for check in filter(expires, checks):
                transaction.renew(instance, check.id)
            after = instance._replace(checks=(*checks, *(known.values() if keep_checks else ())), owner=self.member)
            if before is None:
                return after
            return after._replace(owner=before.owner, override=before.override, reason=before.reason)

        self.edit(transaction, instance.key, edit)

    def remove(self, transaction: Transaction, record: Record, check: str = "") -> None:
        """Remove a record's check, or else an instance, in a transaction. Raises EditRejectedError."""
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
        if known is not None and is_imported(known) and self.remove_imported is not None:
            self.remove_imported(key, done)
        else:
            self.transact(plan, done)

    def deregister_node(self, name: str, done: Done) -> None:
        """Remove a node with its instances and sessions."""
        imported = next(filter(is_imported, self.catalog.on_node(name)), None)
        if imported is None or self.remove_imported is None:
            self.transact(lambda transaction: transaction.deregister_node(name), done)
        else:
            self.remove_imported(imported.key, lambda error: done(error) if error else self.deregister_node(name, done))

    def override(self, key: Key, status: str, reason: str, done: Done) -> None:
        """Set a status override, with Eureka's name for it. An empty status removes the override."""

        def edit(before: Instance | None) -> Instance:
            if before is None:
                raise EditRejectedError(UNKNOWN)
            return before._replace(override=status, reason=reason)

        self.change(key, edit, done)

    def _drop_imported(self) -> None:
        """On a leader without the bridge, remove the Curator clients' instances, which nothing keeps current."""
        if self.service.leading and self.remove_imported is None:
            for instance in filter(is_imported, list(self.catalog.all().values())):
                self.deregister(instance.key, _ignore)

    # ---- checks

    def heartbeat(self, key: Key, check: str, status: str, output: str, done: Done) -> None:
        """Restart the TTL of an instance's or node's check, and write its status and output if they changed."""
        late = self._defer(key, check, status, output)

        def plan(transaction: Transaction) -> None:
            record, found = self._report(transaction, key, check, status, None if late else output)
            if expires(found):
                transaction.renew(record, check)

        self.transact(plan, done, repeatable=True)

    def _probed(self, key: Key, check: str, status: str, output: str) -> None:
        found = self._check(key, check)
        if not self._defer(key, check, status, output) and found and (found.status, found.output) != (status, output):
            self.transact(lambda transaction: self._report(transaction, key, check, status, output), _ignore)

    def _report(
        self, transaction: Transaction, key: Key, id_: str, status: str, output: str | None
    ) -> tuple[Record, Check]:
        """Set a check's status and output, and return its record and the check. An output of None keeps the old one."""
        record = transaction.record(key)
        found = None if record is None else record.check(id_)
        if record is None or found is None:
            raise EditRejectedError(UNKNOWN)
        check = found._replace(status=status, output=found.output if output is None else output)
        if check != found:
            transaction.set(key, record.with_check(check))
        return record, check

    def _check(self, key: Key, id_: str) -> Check | None:
        record = self.catalog.record(key)
        return None if record is None else record.check(id_)

    def _defer(self, key: Key, id_: str, status: str, output: str) -> bool:
        """Return whether to defer a change of the output alone. Many checks put the time in their output."""
        found, recent = self._check(key, id_), (key, id_) in self._outputs
        only_output = found is not None and status == found.status and output != found.output
        if only_output and not recent:
            self._outputs.set((key, id_), self.env.now() + OUTPUT_INTERVAL)
        elif recent:
            self._output[key, id_] = (status, output) if only_output else None
        return only_output and recent

    def _output_due(self, check_key: tuple[Key, str]) -> None:
        def plan(status: str, output: str, transaction: Transaction) -> None:
            # The check may have expired meanwhile, or got another status at another member.
            if (found := self._check(*check_key)) is not None and found.status == status:
                self._report(transaction, *check_key, status, output)

        if (deferred := self._output.pop(check_key, None)) is not None:
            self._outputs.set(check_key, self.env.now() + OUTPUT_INTERVAL)
            self.transact(partial(plan, *deferred), _ignore)


def _with_status(check: Check, known: Check | None) -> Check:
    if check.status:
        return check
    if known is None:
        return check._replace(status=CRITICAL)
    return check._replace(status=known.status, output=check.output or known.output)
