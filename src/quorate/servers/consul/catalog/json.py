"""Converts the registry's records to Consul's JSON."""

from collections.abc import Iterable
from typing import Any, Final

from quorate.servers.consul.catalog.definitions import PASSTHROUGH_FIELDS, SOURCE
from quorate.servers.registry.state.records import CRITICAL, PASSING, UP, Check, Instance, Node

JsonObject = dict[str, Any]
NODE_MAINTENANCE: Final = "_node_maintenance"
SERVICE_MAINTENANCE: Final = "_service_maintenance:"
_NO_REASON: Final = "Maintenance mode is enabled for this {}, but no reason was provided. This is a default message."
NODE_NO_REASON, SERVICE_NO_REASON = _NO_REASON.format("node"), _NO_REASON.format("service")
_PROXY: Final[JsonObject] = {"MeshGateway": {}, "Expose": {}}
_EXTRA: Final[dict[str, type]] = {
    **PASSTHROUGH_FIELDS,
    "EnableTagOverride": bool,
    "TaggedAddresses": dict,
}
_TRAILING_FIELDS: Final = tuple(name for name in PASSTHROUGH_FIELDS if name not in ("Kind", "Proxy", "Connect"))


# ---- nodes


def node_json(node: Node, datacenter: str) -> JsonObject:
    """Return a node's JSON."""
    return {
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "Datacenter": datacenter,
        "TaggedAddresses": dict(node.tagged_addresses) or None,
        "Meta": dict(node.meta) or None,
        "CreateIndex": max(node.created, 1),
        "ModifyIndex": max(node.modified, 1),
    }


# ---- services


def _extra(instance: Instance) -> JsonObject:
    """Return the Consul-specific fields.

    Values of a wrong type are dropped, because an instance may come from a znode that another program has written.
    """
    found = instance.extra.get(SOURCE)
    if not isinstance(found, dict):
        return {}
    return {name: value for name, value in found.items() if isinstance(value, _EXTRA.get(name, object))}


def _tagged(instance: Instance) -> JsonObject:
    return dict(sorted(_extra(instance).get("TaggedAddresses", {}).items()))


def service_meta(instance: Instance) -> dict[str, str]:
    """Return the metadata.

    If the instance uses TLS and was registered through another API, add the key ``secure`` for Spring Cloud Consul.
    """
    return {**instance.meta, "secure": "true"} if instance.secure and instance.source != SOURCE else dict(instance.meta)


def _weights(instance: Instance) -> JsonObject:
    return {"Passing": instance.weights[0], "Warning": instance.weights[1]}


def _proxy(extra: JsonObject) -> JsonObject:
    proxy: JsonObject = extra.get("Proxy") or {}
    return proxy | {name: value for name, value in _PROXY.items() if name not in proxy}


def agent_service_json(instance: Instance) -> JsonObject:
    """Return a service in the form of ``/v1/agent/services``."""
    extra, tagged = _extra(instance), _tagged(instance)
    entry: JsonObject = {"Kind": extra["Kind"]} if extra.get("Kind") else {}
    entry |= {
        "ID": instance.id,
        "Service": instance.service,
        "Tags": list(instance.tags),
        "Meta": service_meta(instance),
        "Port": instance.port,
        "Address": instance.address,
    }
    if tagged:
        entry["TaggedAddresses"] = tagged
    entry |= {"Weights": _weights(instance), "EnableTagOverride": bool(extra.get("EnableTagOverride"))}
    if extra.get("Proxy"):
        entry["Proxy"] = _proxy(extra)
    if extra.get("Connect"):
        entry["Connect"] = extra["Connect"]
    return entry | {name: extra[name] for name in _TRAILING_FIELDS if name in extra}


def service_json(instance: Instance) -> JsonObject:
    """Return a service in the form of ``/v1/health/service``."""
    extra, tagged = _extra(instance), _tagged(instance)
    entry: JsonObject = {"Kind": extra["Kind"]} if extra.get("Kind") else {}
    entry |= {
        "ID": instance.id,
        "Service": instance.service,
        "Tags": list(instance.tags),
        "Address": instance.address,
    }
    if tagged:
        entry["TaggedAddresses"] = tagged
    return entry | {
        "Meta": service_meta(instance) or None,
        "Port": instance.port,
        "Weights": _weights(instance),
        "EnableTagOverride": bool(extra.get("EnableTagOverride")),
        "Proxy": _proxy(extra),
        "Connect": extra.get("Connect") or {},
        **{name: extra[name] for name in _TRAILING_FIELDS if name in extra},
        "CreateIndex": max(instance.created, 1),
        "ModifyIndex": max(instance.modified, 1),
    }


def catalog_service_json(instance: Instance, node: Node, datacenter: str) -> JsonObject:
    """Return an entry of ``/v1/catalog/service``, which combines the node's and the service's fields."""
    of_node, of_service = node_json(node, datacenter), service_json(instance)
    entry = {
        "ID": of_node["ID"],
        "Node": of_node["Node"],
        "Address": of_node["Address"],
        "Datacenter": of_node["Datacenter"],
        "TaggedAddresses": of_node["TaggedAddresses"],
        "NodeMeta": of_node["Meta"],
        "ServiceKind": of_service.get("Kind", ""),
        "ServiceID": of_service["ID"],
        "ServiceName": of_service["Service"],
        "ServiceTags": of_service["Tags"],
        "ServiceAddress": of_service["Address"],
    }
    if "TaggedAddresses" in of_service:
        entry["ServiceTaggedAddresses"] = of_service["TaggedAddresses"]
    entry |= {
        "ServiceWeights": of_service["Weights"],
        "ServiceMeta": service_meta(instance),
        "ServicePort": of_service["Port"],
        "ServiceEnableTagOverride": of_service["EnableTagOverride"],
        "ServiceProxy": of_service["Proxy"],
        "ServiceConnect": of_service["Connect"],
    }
    entry |= {f"Service{name}": of_service[name] for name in ("Ports", "SocketPath", "Locality") if name in of_service}
    return entry | {"CreateIndex": of_service["CreateIndex"], "ModifyIndex": of_service["ModifyIndex"]}


# ---- checks


def checks_of(instance: Instance) -> list[Check]:
    """Return the instance's checks, sorted by ID. A status override appears as a critical maintenance check."""
    found = list(instance.checks)
    if instance.override not in ("", UP):
        name, reason = "Service Maintenance Mode", instance.reason or SERVICE_NO_REASON
        kind = {"type": "maintenance"}
        found.append(Check(SERVICE_MAINTENANCE + instance.id, name, CRITICAL, notes=reason, definition=kind))
    return sorted(found, key=lambda check: check.id)


def check_json(check: Check, node: str, instance: Instance | None, created: int, modified: int) -> JsonObject:
    """Return a check's JSON. ``instance`` is None for a node check."""
    shown = check.definition.get("shown")
    return {
        "Node": node,
        "CheckID": check.id,
        "Name": check.name,
        "Status": check.status,
        "Notes": check.notes,
        "Output": check.output,
        "ServiceID": "" if instance is None else instance.id,
        "ServiceName": "" if instance is None else instance.service,
        "ServiceTags": [] if instance is None else list(instance.tags),
        "Type": check.definition.get("type", check.kind),
        "Definition": shown if isinstance(shown, dict) else {},
        "CreateIndex": created,
        "ModifyIndex": modified,
    }


def instance_checks_json(instance: Instance) -> list[JsonObject]:
    """Return the JSON of each check of the instance."""
    created, modified = max(instance.created, 1), max(instance.modified, 1)
    return [check_json(check, instance.node, instance, created, modified) for check in checks_of(instance)]


def node_checks_json(node: Node) -> list[JsonObject]:
    """Return the JSON of each check of the node, sorted by ID."""
    created, modified = max(node.created, 1), max(node.modified, 1)
    return [
        check_json(check, node.name, None, created, modified)
        for check in sorted(node.checks, key=lambda check: check.id)
    ]


def health_json(instance: Instance, node: Node, datacenter: str) -> JsonObject:
    """Return an entry of ``/v1/health/service``."""
    return {
        "Node": node_json(node, datacenter),
        "Service": service_json(instance),
        "Checks": [*node_checks_json(node), *instance_checks_json(instance)],
    }


def is_passing(checks: Iterable[JsonObject]) -> bool:
    """Return whether all checks pass."""
    return all(check["Status"] == PASSING for check in checks)
