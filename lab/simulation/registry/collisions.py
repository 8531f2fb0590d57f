"""Clients write nodes, services and checks whose unique keys collide. Their history must be linearizable.

Two nodes share two node IDs. On each, two service IDs have changing names, and one check ID moves among the services
and the node. Requests spell names and IDs in either case. The specification follows Consul's state store.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final
from uuid import UUID
from zlib import crc32

from lab.simulation.registry.clients import ClientRequest, Clients
from lab.simulation.registry.model import StepModel

_Rows = dict[tuple[str, ...], Any]
"""By ("node", name), its spelling and ID; by ("service", node, ID), its name and number; by ("check", node), its
service's ID and its number. The keys are in lower case. An operation changes the rows, and returns its result."""


def _remove_node(rows: _Rows, node: str) -> bool:
    for key in [key for key in rows if key[1] == node.lower()]:
        del rows[key]
    return True


def _register_node(rows: _Rows, node: str, id_: str) -> bool:
    """A node that has the ID under another name is renamed, and loses its services and checks."""
    for key, (spelling, other) in list(rows.items()):
        if key[0] == "node" and other == id_ and spelling != node:
            _remove_node(rows, spelling)
    rows["node", node.lower()] = rows.get(("node", node.lower()), (node,))[0], id_
    return True


def _register(rows: _Rows, node: str, service: str, name: str, number: int, with_check: bool) -> bool:
    rows.setdefault(("node", node.lower()), (node, ""))
    if service:
        rows["service", node.lower(), service] = name, number
    if with_check:
        rows["check", node.lower()] = service, number
    return True


def _create_service(rows: _Rows, node: str, service: str, name: str, number: int) -> bool:
    is_free = ("node", node.lower()) in rows and ("service", node.lower(), service) not in rows
    return is_free and _register(rows, node, service, name, number, False)


def _create_check(rows: _Rows, node: str, service: str, number: int) -> bool:
    if ("service", node, service) not in rows or ("check", node) in rows:
        return False
    rows["check", node] = service, number
    return True


def _remove_service(rows: _Rows, node: str, service: str) -> bool:
    rows.pop(("service", node, service), None)
    return rows.get(("check", node), ("",))[0] != service or _remove_check(rows, node)


def _remove_check(rows: _Rows, node: str) -> bool:
    rows.pop(("check", node), None)
    return True


def _step(change: Callable[..., object], state: frozenset[Any], *arguments: object) -> tuple[object, object]:
    result = change(rows := dict(state), *arguments)
    return frozenset(rows.items()), result


_READS: Final[dict[str, Callable[..., object]]] = {
    "list_nodes": lambda rows: sorted(value for key, value in rows.items() if key[0] == "node"),
    "list_services": lambda rows, node: sorted((key[2], *rows[key]) for key in rows if key[:2] == ("service", node)),
    "list_checks": lambda rows, node: [rows["check", node]] if ("check", node) in rows else [],
}
_WRITES: Final[dict[str, Callable[..., object]]] = {
    "register_node": _register_node,
    "register_service": _register,
    "register_check": _register,
    "create_service": _create_service,
    "create_check": _create_check,
    "remove_service": _remove_service,
    "remove_check": _remove_check,
    "remove_node": _remove_node,
}
_MODEL: Final = StepModel(
    "consul-catalog",
    frozenset(),
    {name: partial(_step, read) for name, read in _READS.items()},
    {name: partial(_step, write) for name, write in _WRITES.items()},
)


class CollidingClients(Clients):
    """The workload and its checker. ``group`` is the prefix of two nodes' names."""

    model = _MODEL
    mix = (*[*_READS] * 2, *_WRITES, *("register_node", "register_service", "create_service", "remove_service") * 2)

    def requests(self, group: str, number: int, session: str) -> Mapping[str, ClientRequest]:
        choice = self.stream.choice
        node, id_, check = group + choice("aaaAAb"), choice("xxXy"), choice("cC")
        name, node_id = choice(("blue", "green")), str(UUID(int=2 * crc32(group.encode()) + choice((0, 1))))
        with_check, lower, key = choice((False, True)), node.lower(), id_.lower()
        register, deregister, txn = "PUT /v1/catalog/register", "PUT /v1/catalog/deregister", "PUT /v1/txn"
        host, service = {"Node": node, "SkipNodeUpdate": True}, {"ID": id_, "Service": name, "Port": number}
        of_node = {"Node": node, "Name": check, "Output": str(number)}
        of_service = {**of_node, "ServiceID": id_}

        def nodes(found: Any) -> object:
            return sorted((one["Node"], one["ID"]) for one in found if one["Node"][:-1] == group)

        def services(found: Any) -> object:
            listed = (found or {}).get("Services") or ()
            return sorted((one["ID"].lower(), one["Service"], one["Port"]) for one in listed)

        def checks(found: Any) -> object:
            return [(one["ServiceID"].lower(), int(one["Output"])) for one in found]

        def committed(response: Any) -> bool:
            return not response["Errors"]

        return {
            "list_nodes": ((), "GET /v1/catalog/nodes", None, nodes),
            "list_services": ((lower,), f"GET /v1/catalog/node-services/{node}", None, services),
            "list_checks": ((lower,), f"GET /v1/health/node/{node}", None, checks),
            "register_node": ((node, node_id), register, {"Node": node, "ID": node_id, "Address": "10.1.0.2"}, bool),
            "register_service": (
                (node, key, name, number, with_check),
                register,
                {**host, "Service": service, "Checks": [of_service] * with_check},
                bool,
            ),
            "register_check": ((node, "", "", number, True), register, {**host, "Check": of_node}, bool),
            "create_service": (
                (node, key, name, number),
                txn,
                [{"Service": {"Verb": "cas", "Node": node, "Service": service}}],
                committed,
            ),
            "create_check": ((lower, key, number), txn, [{"Check": {"Verb": "cas", "Check": of_service}}], committed),
            "remove_service": ((lower, key), deregister, {"Node": node, "ServiceID": id_}, bool),
            "remove_check": ((lower,), deregister, {"Node": node, "CheckID": check}, bool),
            "remove_node": ((node,), deregister, {"Node": node}, bool),
        }
