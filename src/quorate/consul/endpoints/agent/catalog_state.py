"""The ``AgentState`` of a client without an agent: the records of its address's node in the registry."""

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from quorate.consul.acl.resolver import DENIED
from quorate.consul.catalog import topics
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.definitions import check_scripts_allowed
from quorate.consul.endpoints.agent.state import CheckLocation, Done
from quorate.consul.errors import HttpError
from quorate.net.http.message import Request
from quorate.registry.health.checks import needs_host
from quorate.registry.registry import UNKNOWN, EditRejectedError, Transaction
from quorate.registry.state.hosts import implied_node, node_name
from quorate.registry.state.records import (
    ALIAS,
    OUT_OF_SERVICE,
    SCRIPT,
    Check,
    Instance,
    Node,
    Record,
    find_check,
    is_imported,
    node_key,
)

_Holder = TypeVar("_Holder", Instance, Node)


class CatalogState:
    """The services and checks of the host that sent ``request``."""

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
        return self._registry.begin().service(self._name, id_)

    def locate_check(self, id_: str) -> CheckLocation | None:
        holder = self._registry.begin().holder(self._name, id_)
        check = None if holder is None else find_check(holder, id_)
        return None if check is None else CheckLocation(holder if isinstance(holder, Instance) else None, check)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        nodes = [topics.node(self._name)]
        self._backend.watches.add(nodes, changed)
        return lambda: self._backend.watches.remove(nodes, changed)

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
            self._require(transaction.with_id(new.key), *[transaction.holder(self._name, one.id) for one in new.checks])
            transaction.rename(new.key)
            self._registry.add(transaction, new, keep_checks)

        self._registry.transact(plan, done)

    def remove_service(self, instance: Instance, done: Done) -> None:
        def plan(transaction: Transaction) -> None:
            if (found := self._current(transaction, instance)) is not None:
                self._registry.remove(transaction, found)

        if is_imported(instance):
            self._registry.deregister(instance.key, lambda error: done("" if error == UNKNOWN else error))
        else:
            self._registry.transact(plan, done)

    def set_maintenance(self, instance: Instance, enable: bool, reason: str, token: str, done: Done) -> None:
        self._registry.override(instance.key, OUT_OF_SERVICE if enable else "", reason if enable else "", done)

    def add_check(self, instance: Instance | None, check: Check, token: str, done: Done) -> None:
        def with_check(holder: _Holder) -> _Holder:
            before = find_check(holder, check.id)
            return holder.with_check(check._replace(status=before.status, output=before.output) if before else check)

        def plan(transaction: Transaction) -> None:
            self._require(transaction.holder(self._name, check.id))
            if instance is None:
                node = transaction.node(self._name) or implied_node(self._name)._replace(owner=self._registry.member)
                transaction.set(node.key, with_check(node))
            elif (found := self._current(transaction, instance)) is None:
                raise EditRejectedError(f'ServiceID "{instance.id}" does not exist')
            else:
                self._registry.edit(transaction, found.key, lambda one: one and with_check(one))

        self._registry.transact(plan, done)

    def remove_check(self, instance: Instance | None, id_: str, done: Done) -> None:
        def plan(transaction: Transaction) -> None:
            if (holder := transaction.holder(self._name, id_)) is not None:
                self._require(holder)
                self._registry.remove(transaction, holder, id_)

        self._registry.transact(plan, done)

    def heartbeat(self, instance: Instance | None, id_: str, status: str, output: str, done: Done) -> None:
        self._registry.heartbeat(node_key(self._name) if instance is None else instance.key, id_, status, output, done)

    def _current(self, transaction: Transaction, instance: Instance) -> Instance | None:
        """Return the instance that now has this one's ID. Another request may have renamed it."""
        found = transaction.service(self._name, instance.id)
        self._require(found)
        return found

    def _require(self, *records: Record | None) -> None:
        """Raise EditRejectedError unless the client may change the records, which the handler may not have seen."""
        for one in [one for one in records if one is not None]:
            kind, name = ("service", one.service) if isinstance(one, Instance) else ("node", one.name)
            if not self._request.authorizer.allows(kind, name, write=True):
                raise EditRejectedError(DENIED[1])
