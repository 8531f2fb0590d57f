"""Converts the ``watches`` of configuration files to the queries that they repeat, and their handlers.

Source: Consul's documentation ("Watches"), and the behavior of Consul 1.8.7.
"""

import os
import re
from collections.abc import Mapping
from typing import Any, Final

from quorate.servers.consul.config.definitions import typed_fields
from quorate.servers.consul.config.keys import BLOCK, BOOL, DURATION, NO_MESH, ONE_DATACENTER, STRING, STRINGS
from quorate.servers.consul.config.model import HttpHandler, WatchConfig
from quorate.servers.consul.config.sources import Value

_COMMON: Final = {
    **dict.fromkeys(("type", "datacenter", "token", "handler", "handler_type"), STRING),
    "args": STRINGS,
    "http_handler_config": BLOCK,
}
_TYPES: Final[dict[str, tuple[str, str, dict[str, str]]]] = {
    "key": ("/v1/kv/", "key", {"stale": BOOL}),
    "keyprefix": ("/v1/kv/", "prefix", {"stale": BOOL}),
    "services": ("/v1/catalog/services", "", {"stale": BOOL}),
    "nodes": ("/v1/catalog/nodes", "", {"stale": BOOL}),
    "service": ("/v1/health/service/", "service", {"stale": BOOL, "tag": STRINGS, "passingonly": BOOL}),
    "checks": ("/v1/health/", "", {"stale": BOOL, "service": STRING, "state": STRING}),
    "event": ("/v1/event/list", "", {"name": STRING}),
    "agent_service": ("/v1/agent/service/", "service_id", {}),
}
"""For each type: its path, the required key that completes the path, and its optional keys."""
_HTTP: Final = {"path": STRING, "method": STRING, "timeout": DURATION, "header": BLOCK, "tls_skip_verify": BOOL}
_STATES: Final = ("any", "passing", "warning", "critical")


def watch(block: Value, datacenter: str) -> WatchConfig:
    """Return one watch of an agent in ``datacenter``. Raises ConfigError."""
    named = block.children({}).get("type")
    kind = "" if named is None else named.typed(STRING).value
    if kind not in _TYPES:
        reason = f"not supported: {NO_MESH}" if kind.startswith("connect_") else f"expected one of {', '.join(_TYPES)}"
        raise (named or block._replace(key=f"{block.key}.type")).error(reason)
    path, required, optional = _TYPES[kind]
    fields = typed_fields(block, _COMMON | optional | ({required: STRING} if required else {}), ("args", "tag"))
    settings = {name: field.value for name, field in fields.items() if field.value}
    if required and required not in settings:
        raise block.error(f"a watch of type {kind} requires {required}")
    if settings.get("datacenter", datacenter).lower() != datacenter:
        raise fields["datacenter"].error(f"expected {datacenter}: {ONE_DATACENTER}")
    if kind == "checks":
        if "service" in settings and "state" in settings:
            raise block.error("expected service or state, found both")
        if settings.get("state", "any") not in _STATES:
            raise fields["state"].error(f"expected one of {', '.join(_STATES)}")
        path += f"checks/{settings['service']}" if "service" in settings else f"state/{settings.get('state', 'any')}"
    flags = {"stale": "stale" in settings, "passing": "passingonly" in settings, "recurse": kind == "keyprefix"}
    query = [
        *((name, "") for name, is_set in flags.items() if is_set),
        *(("tag", tag.value) for tag in settings.get("tag", ())),
        *([("name", settings["name"])] if "name" in settings else []),
    ]
    path += settings.get(required, "").removeprefix("/")
    source = f"{block.source}:{block.line}"
    return WatchConfig(kind, path, tuple(query), settings.get("token", ""), _handler(block, settings, fields), source)


def _handler(block: Value, settings: Mapping[str, Any], fields: Mapping[str, Value]) -> tuple[str, ...] | HttpHandler:
    kind = settings.get("handler_type", "script")
    if kind not in ("script", "http"):
        raise fields["handler_type"].error("expected script or http")
    present = [name for name in ("args", "handler", "http_handler_config") if name in settings]
    if len(present) != 1 or (kind == "http") != ("http_handler_config" in settings):
        raise block.error('expected one handler: args, or handler_type = "http" with http_handler_config')
    if "args" in settings:
        return tuple(item.value for item in settings["args"])
    if "handler" in settings:
        return os.environ.get("SHELL") or "/bin/sh", "-c", settings["handler"]
    return _http_handler(fields["http_handler_config"])


def _http_handler(block: Value) -> HttpHandler:
    fields = typed_fields(block, _HTTP)
    settings = {name: field.value for name, field in fields.items() if field.value}
    if not re.match(r"(?i)https?://[^/]", settings.get("path", "")):
        raise block.error("expected a path that starts with http:// or https://")
    headers = fields["header"].children() if "header" in fields else {}
    handler = HttpHandler(
        settings["path"],
        settings.get("method", "POST"),
        {name: [item.value for item in values.typed(STRINGS).value] for name, values in headers.items()},
        "tls_skip_verify" in settings,
    )
    if "timeout" not in settings:
        return handler
    if fields["timeout"].seconds() <= 0:
        raise fields["timeout"].error("expected more than 0 seconds")
    return handler._replace(timeout=fields["timeout"].seconds())
