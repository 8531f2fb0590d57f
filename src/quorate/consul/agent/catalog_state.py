"""The ``AgentState`` of a client without an agent: the records of its address's node in the registry."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from quorate.common.callbacks import recursive
from quorate.consul.agent.state import CheckLocation, Done
from quorate.consul.catalog import topics
from quorate.consul.catalog.backend import CatalogBackend, write_error
from quorate.consul.catalog.definitions import SOURCE, check_scripts_allowed
from quorate.consul.errors import HttpError
from quorate.net.http.message import Request
from quorate.registry.catalog.hosts import implied_node, node_name, unless_implied
from quorate.registry.catalog.records import ALIAS, SCRIPT, Check, Instance, Node, without_check
from quorate.registry.health.checks import needs_host
from quorate.registry.registry import UNKNOWN

_Write = Callable[[Done], None]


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

        def replaced() -> Iterator[_Write]:
            """Yield the removals of the host's other services with this ID, which have another name."""
            for old in self._with_id(new.id):
                if old.key != new.key and old.source == SOURCE and self._may_write(old):
                    yield partial(self._registry.deregister, old.key)
            yield from self._replaced_checks(new, new.checks)

        self._registry.register(new, partial(_then, replaced(), done), keep_checks=keep_checks)

    def remove_service(self, instance: Instance, done: Done) -> None:
        self._registry.deregister(instance.key, partial(_removed, done))

    def set_maintenance(self, instance: Instance, enable: bool, reason: str, token: str, done: Done) -> None:
        self._registry.maintenance(instance.key, enable, reason, partial(_written, done))

    def add_check(self, instance: Instance | None, check: Check, token: str, done: Done) -> None:
        def keeping_status(holder: Instance | Node) -> Check:
            before = holder.check(check.id)
            return check if before is None else check._replace(status=before.status, output=before.output)

        def edit_node(before: Node | None) -> Node:
            node = before or implied_node(self._name)._replace(owner=self._registry.member)
            return node.with_check(keeping_status(node))

        def edit(before: Instance | None) -> Instance | None:
            return None if before is None else before.with_check(keeping_status(before))

        if instance is None:
            self._registry.change_node(self._name, edit_node, partial(_written, done))
        else:
            self._registry.change(instance.key, edit, partial(_then, self._replaced_checks(instance, [check]), done))

    def remove_check(self, instance: Instance | None, id_: str, done: Done) -> None:
        if instance is None:
            self._registry.change_node(
                self._name, lambda before: unless_implied(without_check(before, id_)), partial(_removed, done)
            )
        else:
            self._registry.change(instance.key, lambda before: without_check(before, id_), partial(_removed, done))

    def heartbeat(self, instance: Instance | None, id_: str, status: str, output: str, done: Done) -> None:
        if instance is None:
            self._registry.heartbeat_node(self._name, id_, status, output, partial(_written, done))
        else:
            self._registry.heartbeat(instance.key, id_, status, output, partial(_written, done))

    def _replaced_checks(self, holder: Instance, checks: Sequence[Check]) -> Iterator[_Write]:
        """Yield the removals of the checks that have one of these IDs but do not belong to ``holder``."""
        for check in checks:
            for other, _ in list(self._locations(check.id)):
                if (other is None or other.key != holder.key) and self._may_write(other):
                    yield partial(self.remove_check, other, check.id)

    def _may_write(self, instance: Instance | None) -> bool:
        """Return whether the client may change the service, or the node if ``instance`` is None."""
        kind, name = ("node", self._name) if instance is None else ("service", instance.service)
        return bool(self._request.authorizer.allows(kind, name, write=True))


def _then(writes: Iterator[_Write], done: Done, error: str) -> None:
    """After a write that ended with ``error``, run the removals ``writes`` one after another."""

    @recursive
    def write_next(resume: Done, error: str) -> None:
        write = None if error else next(writes, None)
        if write is None:
            _written(done, error)
        else:
            write(partial(_removed, resume))

    write_next(error)


def _written(done: Done, error: str) -> None:
    done(error and str(write_error(error)))


def _removed(done: Done, error: str) -> None:
    _written(done, "" if error == UNKNOWN else error)
