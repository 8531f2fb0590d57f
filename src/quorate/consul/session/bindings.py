"""Binds a session to its node and its checks.

Sessions are in the key-value store and checks are in the catalog, so no single write can change both. Instead, a
session stores which registration of its node it saw, and which healthy period of each check. A failure stays visible
in the catalog after the check has recovered (``Node.recoveries``), so any member can tell later that it happened.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.errors import HttpError
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.records import CRITICAL, PASSING, SERF_HEALTH, Instance, Node

FIELD: Final = "Binding"
"""The name of the binding in a session's metadata."""
MISSING_NODE: Final = "Missing node registration"


class Binding(NamedTuple):
    """The node and checks that a session depends on."""

    node: str
    created: int = 0
    """The creation index of the node's record, or 0 if the session does not depend on the record."""
    checks: Mapping[str, Sequence[int]] = {}
    """By check ID: the creation index of the check's record, and the check's entry in its ``recoveries``."""

    def failure(self, catalog: Catalog) -> str:
        """Return why the session must end, or an empty string. The catalog must be newer than the session."""
        node = catalog.nodes().get(self.node)
        if self.created and (node is None or node.created != self.created):
            return f"node {self.node} was deregistered"
        for id_, (created, recovered) in self.checks.items():
            holder = next((one for one in _holders(catalog, self.node, id_) if one.created == created), None)
            if holder is None:
                return f"check {id_} was deregistered"
            if _is_critical(holder, id_) or holder.recoveries.get(id_, 0) > recovered:
                return f"check {id_} turned critical"
        return ""


def is_agentless(backend: CatalogBackend, name: str) -> bool:
    """Return whether the node only stands for an address or a member. Nothing then detects that its host has died."""
    node = backend.catalog.nodes().get(name)
    stored = node is not None and node.version >= 0 and node.check(SERF_HEALTH) is not None
    return not stored and backend.node_check_status(name, SERF_HEALTH) == PASSING


def bind(backend: CatalogBackend, name: str, checks: Iterable[str], implicit: bool) -> Binding:
    """Return the binding of a new session.

    Args:
        backend: The catalog, which must have been synced.
        name: The session's node, in any case.
        checks: The IDs of checks on that node.
        implicit: True if the node need not be in the catalog.

    Raises:
        HttpError: The node or a check is missing, or a check is critical.
    """
    node = backend.node(name)
    if node is None and not implicit:
        raise HttpError(500, MISSING_NODE)
    name = name if node is None else node.name
    # The record of an agentless node comes and goes with its services.
    agentless = node is None or is_agentless(backend, name)
    bound = {}
    for id_ in checks:
        if id_ == SERF_HEALTH and agentless:
            continue
        holder = next(_holders(backend.catalog, name, id_), None)
        if holder is None:
            raise missing_check(id_)
        if _is_critical(holder, id_):
            raise HttpError(500, f"Check '{id_}' is in critical state")
        bound[id_] = (holder.created, holder.recoveries.get(id_, 0))
    return Binding(name, 0 if node is None or agentless else node.created, bound)


def missing_check(id_: str) -> HttpError:
    """Return the error for a session that names an unknown check."""
    return HttpError(500, f"Missing check '{id_}' registration")


def checks_of(session: Mapping[str, Any]) -> list[str]:
    """Return the IDs of all checks that a session names."""
    service = [
        next((value for name, value in item.items() if name.lower() == "id"), None) or ""
        for item in session.get("ServiceChecks") or ()
    ]
    return list(dict.fromkeys([*(session.get("NodeChecks") or ()), *service, *(session.get("Checks") or ())]))


def binding_of(session: Mapping[str, Any]) -> Binding | None:
    """Return the binding in a session's metadata, or None if the session depends on nothing in the catalog."""
    try:
        node, created, bound = session[FIELD]
        binding = Binding(str(node), int(created), {id_: (int(one), int(two)) for id_, (one, two) in bound.items()})
    except (AttributeError, KeyError, OverflowError, TypeError, ValueError):
        # Clients of the store's own protocol can set any metadata.
        return None
    return binding if binding.created or binding.checks else None


def _holders(catalog: Catalog, node: str, id_: str) -> Iterator[Node | Instance]:
    record = catalog.nodes().get(node)
    if record is not None and record.check(id_) is not None:
        yield record
    yield from (instance for instance in catalog.on_node(node) if instance.check(id_) is not None)


def _is_critical(holder: Node | Instance, id_: str) -> bool:
    return any(check.id == id_ and check.status == CRITICAL for check in holder.checks)
