"""The ``AgentState`` of a client without an agent: the records of its address's node in the registry."""

from collections.abc import Callable, Iterable, Iterator, Sequence

from quorate.consul.catalog import topics
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.definitions import SOURCE, check_scripts_allowed
from quorate.consul.endpoints.agent.state import CheckLocation, Done
from quorate.consul.errors import HttpError
from quorate.net.http.message import Request
from quorate.registry.health.checks import needs_host
from quorate.registry.registry import UNKNOWN, Transaction
from quorate.registry.state.hosts import implied_node, node_name, unless_implied
from quorate.registry.state.records import (
    ALIAS,
    OUT_OF_SERVICE,
    SCRIPT,
    Check,
    Instance,
    Node,
    node_key,
    without_check,
)


class CatalogState:
    """The services and checks of the host that sent ``request``."""

    __slots__ = ("_backend", "_catalog", "_host", "_name", "_registry", "_request")

    def __init__(self, backend: CatalogBackend, request: Request) -> None:
        self._backend = backend
        self._catalog = backend.catalog
        self._registry = backend.registry
        self._request = request
        self._host = backend.client_host(request)
        self._name = node_name(self._host)

    # ---- reads

    def node(self) -> Node:
        return self._catalog.nodes().get(self._name) or implied_node(self._name)

    def services(self) -> Iterable[Instance]:
        return self._catalog.on_node(self._name)

    def service(self, id_: str) -> Instance | None:
        # Eureka's IDs are unique only within a service.
        return min(self._with_id(id_), key=lambda one: one.source != SOURCE, default=None)

    def locate_check(self, id_: str) -> CheckLocation | None:
        found = list(self._locations(id_))
        # A node check may have the ID of an older service check. Each client then reaches the one that it may write.
        return next((one for one in found if self._may_write(one.instance)), found[0]) if found else None

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        nodes = [topics.node(self._name)]
        self._backend.watches.add(nodes, changed)
        return lambda: self._backend.watches.remove(nodes, changed)

    def _with_id(self, id_: str) -> list[Instance]:
        return [instance for instance in self._catalog.with_id(id_) if instance.node == self._name]

    def _locations(self, id_: str) -> Iterator[CheckLocation]:
        """Yield the checks with this ID. A node check is first, so that a service cannot take over its heartbeats."""
        if (check := self.node().check(id_)) is not None:
            yield CheckLocation(None, check)
        for instance in self._backend.with_check(self._name, id_):
            if (check := instance.check(id_)) is not None:
                yield CheckLocation(instance, check)

    # ---- writes

    def validate_checks(self, checks: Sequence[Check]) -> None:
        check_scripts_allowed(checks, self._registry.runs_scripts)
        if self.node().agent:
            raise HttpError(400, f"node {self._name} has an agent, expected the request at that agent")
        for check in checks:
            if check.kind == ALIAS:
                raise HttpError(
                    400, f'Invalid check: "{check.id}" is an alias, expected "quorate consul agent" on this host'
                )
            if needs_host(check, self._host) and not self._registry.members.on_host(self._host):
                what, remedy = (
                    ("is a script", "a check of another kind")
                    if check.kind == SCRIPT
                    else ("has a loopback target", f"a target at {self._host}, a TTL check")
                )
                raise HttpError(
                    400,
                    f'Invalid check: "{check.id}" {what}, but {self._host} has no agent, so a server would run the '
                    f'check against its own machine; expected {remedy}, or "quorate consul agent" on {self._host}',
                )

    def add_service(self, instance: Instance, keep_checks: bool, token: str, done: Done) -> None:
        new = instance._replace(node=self._name)

        def plan(transaction: Transaction) -> None:
            for old in self._with_id(new.id):
                if old.key != new.key and old.source == SOURCE and self._may_write(old):
                    transaction.rename(old.key, new.service)
            self._registry.add(transaction, new, keep_checks)
            self._remove_namesakes(transaction, new, new.checks)

        self._registry.transact(plan, done)

    def remove_service(self, instance: Instance, done: Done) -> None:
        self._registry.deregister(instance.key, lambda error: done("" if error == UNKNOWN else error))

    def set_maintenance(self, instance: Instance, enable: bool, reason: str, token: str, done: Done) -> None:
        self._registry.override(instance.key, OUT_OF_SERVICE if enable else "", reason if enable else "", done)

    def add_check(self, instance: Instance | None, check: Check, token: str, done: Done) -> None:
        def keeping_status(holder: Instance | Node) -> Check:
            before = holder.check(check.id)
            return check if before is None else check._replace(status=before.status, output=before.output)

        def plan(transaction: Transaction) -> None:
            if instance is None:
                node = transaction.node(self._name) or implied_node(self._name)._replace(owner=self._registry.member)
                transaction.set(node.key, node.with_check(keeping_status(node)))
            else:
                self._registry.edit(transaction, instance.key, lambda one: one and one.with_check(keeping_status(one)))
                self._remove_namesakes(transaction, instance, [check])

        self._registry.transact(plan, done)

    def remove_check(self, instance: Instance | None, id_: str, done: Done) -> None:
        self._registry.transact(lambda transaction: self._remove_check(transaction, instance, id_), done)

    def heartbeat(self, instance: Instance | None, id_: str, status: str, output: str, done: Done) -> None:
        self._registry.heartbeat(node_key(self._name) if instance is None else instance.key, id_, status, output, done)

    def _remove_check(self, transaction: Transaction, instance: Instance | None, id_: str) -> None:
        if instance is None:
            transaction.set(node_key(self._name), unless_implied(without_check(transaction.node(self._name), id_)))
        else:
            transaction.set(instance.key, without_check(transaction.instance(instance.key), id_))

    def _remove_namesakes(self, transaction: Transaction, holder: Instance, checks: Sequence[Check]) -> None:
        """Remove the checks that have one of these IDs but do not belong to ``holder``."""
        for check in checks:
            for other, _ in self._locations(check.id):
                if (other is None or other.key != holder.key) and self._may_write(other):
                    self._remove_check(transaction, other, check.id)

    def _may_write(self, instance: Instance | None) -> bool:
        """Return whether the client may change the service, or the node if ``instance`` is None."""
        kind, name = ("node", self._name) if instance is None else ("service", instance.service)
        return bool(self._request.authorizer.allows(kind, name, write=True))
