"""Converts the service and check definitions of configuration files to the JSON of the HTTP API.

Source: Consul's documentation ("Services configuration reference", "Health check configuration reference").
"""

import json
from collections.abc import Collection, Mapping
from typing import Any, Final

from quorate.common.settings import did_you_mean
from quorate.servers.consul.catalog.definitions import decode_definition, parse_agent_check, parse_service
from quorate.servers.consul.config.keys import (
    BLOCK,
    BLOCKS,
    BOOL,
    DURATION,
    ENTERPRISE,
    INT,
    MAP,
    NO_MESH,
    STRING,
    STRINGS,
)
from quorate.servers.consul.config.model import Definition
from quorate.servers.consul.config.sources import Settings, Value
from quorate.servers.consul.protocol.errors import HttpError

_COMMON: Final = {"id": STRING, "name": STRING, "token": STRING, "namespace": STRING, "partition": STRING}
_SERVICE: Final = {
    **_COMMON,
    **dict.fromkeys(("address", "kind", "socket_path"), STRING),
    **dict.fromkeys(("check", "weights", "tagged_addresses", "connect", "proxy", "locality"), BLOCK),
    "port": INT,
    "tags": STRINGS,
    "meta": MAP,
    **dict.fromkeys(("checks", "ports"), BLOCKS),
    "enable_tag_override": BOOL,
}
_CHECK: Final = {
    **_COMMON,
    **dict.fromkeys(("notes", "service_id", "status", "http", "method", "body", "tcp", "udp", "grpc"), STRING),
    **dict.fromkeys(("h2ping", "os_service", "docker_container_id", "shell", "tls_server_name"), STRING),
    **dict.fromkeys(("alias_node", "alias_service"), STRING),
    **dict.fromkeys(("interval", "timeout", "ttl", "deregister_critical_service_after"), DURATION),
    **dict.fromkeys(("success_before_passing", "failures_before_warning", "failures_before_critical"), INT),
    **dict.fromkeys(("grpc_use_tls", "tcp_use_tls", "h2ping_use_tls", "tls_skip_verify", "disable_redirects"), BOOL),
    "output_max_size": INT,
    "args": STRINGS,
    "header": BLOCK,
}
_ALIASES: Final = {
    "scriptargs": "args",
    **{
        name.replace("_", ""): name
        for name in ("service_id", "docker_container_id", "tls_skip_verify", "deregister_critical_service_after")
    },
}
_INITIALISMS: Final = ("id", "http", "tcp", "udp", "grpc", "tls", "ttl", "os", "h2ping")


def service(block: Value, settings: Settings) -> Definition:
    """Return the definition of a service. Raises ConfigError."""
    fields = typed_fields(block, _SERVICE)
    for name in ("kind", "proxy"):
        if name in fields and fields.pop(name).value:
            raise block.error(f"{name} is not supported: {NO_MESH}")
    if "connect" in fields:
        settings.warn(fields["connect"], f"no effect: {NO_MESH}")
    checks = fields.pop("checks").value if "checks" in fields else []
    if "check" in fields:
        checks.append(fields.pop("check"))
    token = fields.pop("token").value if "token" in fields else ""
    body = _json(fields)
    if checks:
        body["Checks"] = [_service_check(item) for item in checks]
    try:
        parse_service(decode_definition(json.dumps(body).encode()))
    except HttpError as error:
        raise block.error(str(error)) from None
    return Definition(body, token, f"{block.source}:{block.line}")


def check(block: Value) -> Definition:
    """Return the definition of a check outside a service. Raises ConfigError."""
    fields = typed_fields(block, _CHECK)
    token = fields.pop("token").value if "token" in fields else ""
    body = _json(fields)
    # Unlike the HTTP API, a file may give only an ID.
    body["Name"] = body.get("Name") or body.get("ID", "")
    try:
        parse_agent_check(decode_definition(json.dumps(body).encode()))
    except HttpError as error:
        raise block.error(str(error)) from None
    return Definition(body, token, f"{block.source}:{block.line}")


def _service_check(block: Value) -> dict[str, Any]:
    body = _json(
        {name: value for name, value in typed_fields(block, _CHECK).items() if name not in ("token", "service_id")}
    )
    return {"CheckID" if name == "ID" else name: value for name, value in body.items()}


def typed_fields(block: Value, kinds: Mapping[str, str], lists: Collection[str] = ()) -> dict[str, Value]:
    """Return a block's entries with the types in ``kinds``. Raises ConfigError for any other key.

    For the keys in ``lists``, a string stands for a list of one.
    """
    found = {}
    for name, child in block.children(_ALIASES).items():
        if name not in kinds:
            raise child.error(f"unknown key{did_you_mean(name, kinds)}")
        if name not in ("namespace", "partition"):
            is_single = name in lists and isinstance(child.value, str)
            found[name] = (child._replace(value=[child.value]) if is_single else child).typed(kinds[name])
        elif child.value not in ("", "default"):
            raise child.error(f"not supported: {ENTERPRISE}")
    return found


def _json(fields: Mapping[str, Value]) -> dict[str, Any]:
    return {
        "".join(word.upper() if word in _INITIALISMS else word.title() for word in name.split("_")): _plain(name, field)
        for name, field in fields.items()
    }


def _plain(name: str, field: Value) -> Any:
    if name == "weights":
        return {"Passing": 1, "Warning": 1} | _json(typed_fields(field, {"passing": INT, "warning": INT}))
    if name == "connect":
        # The catalog records only that the service is in the mesh, so that lookups in the mesh fail with an error.
        connect = typed_fields(field, {"native": BOOL, "sidecar_service": BLOCK})
        return {"SidecarService": {}} if "sidecar_service" in connect else _json(connect)
    if name == "ports":
        return [_json(typed_fields(port, {"name": STRING, "port": INT, "default": BOOL})) for port in field.value]
    if name == "locality":
        return _json(typed_fields(field, {"region": STRING, "zone": STRING}))
    if name == "tagged_addresses":
        kinds = {"address": STRING, "port": INT}
        return {tag: _json(typed_fields(item.typed(BLOCK), kinds)) for tag, item in field.children().items()}
    if name == "header":
        return {header: _plain("", item.typed(STRINGS)) for header, item in field.children().items()}
    if isinstance(field.value, dict):
        return {key: item.value for key, item in field.value.items()}
    return [item.value for item in field.value] if isinstance(field.value, list) else field.value
