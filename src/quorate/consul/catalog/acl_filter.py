"""Removes the entries of a response that a token may not read, like Consul's ``aclFilter``.

An instance or its check requires read access to both the service and the node. A node check requires only the node.
"""

import json
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.acl.rules import Rules

AclFilter = Callable[[Authorizer, Any], Any]
"""Returns the part of a decoded JSON response that the authorizer may read."""
_KEPT_BYTES_MAX: Final = 16 << 20


def nodes(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    """Filter a list of nodes."""
    return [node for node in found if authorizer.allows("node", node["Node"])]


def services(authorizer: Authorizer, found: dict[str, Any]) -> dict[str, Any]:
    """Filter a map from service names to tags."""
    return {name: tags for name, tags in found.items() if authorizer.allows("service", name)}


def catalog_services(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    """Filter the entries of ``/v1/catalog/service``."""
    return [one for one in found if _instance(authorizer, one["Node"], one["ServiceName"])]


def instances(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    """Filter the entries of ``/v1/health/service``, which include nodes and checks."""
    return [one for one in found if _instance(authorizer, one["Node"]["Node"], one["Service"]["Service"])]


def checks(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    """Filter a list of checks."""
    return [
        one
        for one in found
        if authorizer.allows("node", one["Node"])
        and (not one["ServiceName"] or authorizer.allows("service", one["ServiceName"]))
    ]


def services_of_node(authorizer: Authorizer, found: Any) -> Any:
    """Filter the services of one node. A hidden node looks like one that does not exist."""
    if found is None or found["Node"] is None or not authorizer.allows("node", found["Node"]["Node"]):
        return None if found is None or isinstance(found["Services"], dict) else {"Node": None, "Services": None}
    shown = found["Services"]
    if isinstance(shown, dict):
        left: Any = {id_: one for id_, one in shown.items() if authorizer.allows("service", one["Service"])}
    else:
        left = [one for one in shown if authorizer.allows("service", one["Service"])]
    return {"Node": found["Node"], "Services": left}


def events(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    """Filter a list of events."""
    return [event for event in found if authorizer.allows("event", event["Name"])]


def _instance(authorizer: Authorizer, node: str, service: str) -> bool:
    return authorizer.allows("node", node) and authorizer.allows("service", service)


class AclFilterCache:
    """Caches filtered response bodies, so that all clients with the same token share one."""

    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[Rules | None, AclFilter, int], tuple[bytes, bytes]] = OrderedDict()
        """Keyed by the rules, because a token's rules can change, and by the ``id`` of the unfiltered body.

        The entry holds that body, so no other object can get its ``id``.
        """
        self._bytes = 0

    def part(self, authorizer: Authorizer, acl_filter: AclFilter, body: bytes) -> bytes:
        """Return the part of the JSON ``body`` that the authorizer may read, which is ``body`` itself if it is all."""
        key = authorizer.rules, acl_filter, id(body)
        known = self._kept.get(key)
        if known is None:
            whole = json.loads(body)
            shown = acl_filter(authorizer, whole)
            text = "" if shown == whole else json.dumps(shown, separators=(",", ":"), ensure_ascii=False)
            known = self._kept[key] = body, text.encode("utf-8", "replace") or body
            self._bytes += sum(map(len, known))
            while self._bytes > _KEPT_BYTES_MAX:
                self._bytes -= sum(map(len, self._kept.popitem(last=False)[1]))
        return known[1]
