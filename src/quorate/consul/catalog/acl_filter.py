"""What a client may see of an answer: lists are shorter for a token with fewer rights, as Consul's are.

An instance is seen by those who may read its service and its node; so is its check. A check of the whole node needs the node alone.
"""

import json
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from quorate.consul.acl.resolver import Rights
from quorate.consul.acl.rules import Rules

See = Callable[[Rights, Any], Any]
"""Gives the part of an answer, as JSON has it, that a client may see."""
_KEPT_BYTES_MAX: Final = 16 << 20


def nodes(rights: Rights, found: list[Any]) -> list[Any]:
    return [node for node in found if rights.may("node", node["Node"])]


def services(rights: Rights, found: dict[str, Any]) -> dict[str, Any]:
    """Their tags by their names."""
    return {name: tags for name, tags in found.items() if rights.may("service", name)}


def catalog_services(rights: Rights, found: list[Any]) -> list[Any]:
    return [one for one in found if _instance(rights, one["Node"], one["ServiceName"])]


def instances(rights: Rights, found: list[Any]) -> list[Any]:
    """With their nodes and checks."""
    return [one for one in found if _instance(rights, one["Node"]["Node"], one["Service"]["Service"])]


def checks(rights: Rights, found: list[Any]) -> list[Any]:
    return [
        one
        for one in found
        if rights.may("node", one["Node"]) and (not one["ServiceName"] or rights.may("service", one["ServiceName"]))
    ]


def services_of_node(rights: Rights, found: Any) -> Any:
    """None for a node that must not be seen."""
    if found is None or found["Node"] is None or not rights.may("node", found["Node"]["Node"]):
        return None if found is None or isinstance(found["Services"], dict) else {"Node": None, "Services": None}
    shown = found["Services"]
    if isinstance(shown, dict):
        left: Any = {id_: one for id_, one in shown.items() if rights.may("service", one["Service"])}
    else:
        left = [one for one in shown if rights.may("service", one["Service"])]
    return {"Node": found["Node"], "Services": left}


def events(rights: Rights, found: list[Any]) -> list[Any]:
    return [event for event in found if rights.may("event", event["Name"])]


def _instance(rights: Rights, node: str, service: str) -> bool:
    return rights.may("node", node) and rights.may("service", service)


class Visible:
    """Makes the answer for a client with fewer rights from the whole one. A thousand clients with one token get the same bytes."""

    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[Rules | None, See, int], tuple[bytes, bytes]] = OrderedDict()
        """By the rules, for a token may get new ones. And by the identity of the whole answer, which is kept too: no other one can have it meanwhile."""
        self._bytes = 0

    def part(self, rights: Rights, see: See, body: bytes) -> bytes:
        key = rights.rules, see, id(body)
        known = self._kept.get(key)
        if known is None:
            shown = json.dumps(see(rights, json.loads(body)), separators=(",", ":"), ensure_ascii=False)
            known = self._kept[key] = body, shown.encode("utf-8", "replace")
            self._bytes += sum(map(len, known))
            while self._bytes > _KEPT_BYTES_MAX:
                self._bytes -= sum(map(len, self._kept.popitem(last=False)[1]))
        return known[1]
