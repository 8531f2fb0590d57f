"""What a client may see of an answer: lists are shorter for a token with fewer rights, as Consul's are.

An instance is seen by those who may read its service and its node; so is its check. A check of the whole node needs the node alone.
"""

import json
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.acl.rules import Rules

AclFilter = Callable[[Authorizer, Any], Any]
"""Gives the part of an answer, as JSON has it, that a client may see."""
_KEPT_BYTES_MAX: Final = 16 << 20


def nodes(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    return [node for node in found if authorizer.allows("node", node["Node"])]


def services(authorizer: Authorizer, found: dict[str, Any]) -> dict[str, Any]:
    """Their tags by their names."""
    return {name: tags for name, tags in found.items() if authorizer.allows("service", name)}


def catalog_services(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    return [one for one in found if _instance(authorizer, one["Node"], one["ServiceName"])]


def instances(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    """With their nodes and checks."""
    return [one for one in found if _instance(authorizer, one["Node"]["Node"], one["Service"]["Service"])]


def checks(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    return [
        one
        for one in found
        if authorizer.allows("node", one["Node"])
        and (not one["ServiceName"] or authorizer.allows("service", one["ServiceName"]))
    ]


def services_of_node(authorizer: Authorizer, found: Any) -> Any:
    """None for a node that must not be seen."""
    if found is None or found["Node"] is None or not authorizer.allows("node", found["Node"]["Node"]):
        return None if found is None or isinstance(found["Services"], dict) else {"Node": None, "Services": None}
    shown = found["Services"]
    if isinstance(shown, dict):
        left: Any = {id_: one for id_, one in shown.items() if authorizer.allows("service", one["Service"])}
    else:
        left = [one for one in shown if authorizer.allows("service", one["Service"])]
    return {"Node": found["Node"], "Services": left}


def events(authorizer: Authorizer, found: list[Any]) -> list[Any]:
    return [event for event in found if authorizer.allows("event", event["Name"])]


def _instance(authorizer: Authorizer, node: str, service: str) -> bool:
    return authorizer.allows("node", node) and authorizer.allows("service", service)


class AclFilterCache:
    """Makes the answer for a client with fewer rights from the whole one. A thousand clients with one token get the same bytes."""

    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[Rules | None, AclFilter, int], tuple[bytes, bytes]] = OrderedDict()
        """By the rules, for a token may get new ones. And by the identity of the whole answer, which is kept too: no other one can have it meanwhile."""
        self._bytes = 0

    def part(self, authorizer: Authorizer, acl_filter: AclFilter, body: bytes) -> bytes:
        key = authorizer.rules, acl_filter, id(body)
        known = self._kept.get(key)
        if known is None:
            shown = json.dumps(acl_filter(authorizer, json.loads(body)), separators=(",", ":"), ensure_ascii=False)
            known = self._kept[key] = body, shown.encode("utf-8", "replace")
            self._bytes += sum(map(len, known))
            while self._bytes > _KEPT_BYTES_MAX:
                self._bytes -= sum(map(len, self._kept.popitem(last=False)[1]))
        return known[1]
