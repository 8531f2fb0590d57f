"""Parses the service and check definitions of ``/v1/agent`` into records, with Consul's error texts.

Fields that only newer Consul versions know are stored and returned. Unknown fields are rejected.
"""

import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Any, Final

from quorate.common.address import is_address
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.http.unsupported import check_scope_fields, warn_ignored
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.consul.timings import CHECK_INTERVAL_MIN, REMOVE_AFTER_MIN
from quorate.servers.registry.health.checks import OUTPUT_MAX
from quorate.servers.registry.health.http import split_credentials
from quorate.servers.registry.state.records import (
    ALIAS,
    CRITICAL,
    GRPC,
    H2PING,
    HTTP,
    NEVER,
    PASSING,
    SCRIPT,
    TCP,
    TTL,
    WARNING,
    Check,
    Instance,
)
from quorate.servers.registry.timings import CHECK_TIMEOUT

SOURCE: Final = "consul"
STATUSES: Final = (PASSING, WARNING, CRITICAL)
_TIMEOUTS: Final = {SCRIPT: 30 * SECOND}
META_MAX, META_KEY_MAX, META_VALUE_MAX = 64, 128, 512
_META_KEY = re.compile(r"[A-Za-z0-9_-]*")
_ALIASES = {
    "enable_tag_override": "EnableTagOverride",
    "tagged_addresses": "TaggedAddresses",
    "deregister_critical_service_after": "DeregisterCriticalServiceAfter",
    "docker_container_id": "DockerContainerID",
    "tls_skip_verify": "TLSSkipVerify",
    "tls_server_name": "TLSServerName",
    "tcp_use_tls": "TCPUseTLS",
    "grpc_use_tls": "GRPCUseTLS",
    "h2ping_use_tls": "H2PingUseTLS",
    "disable_redirects": "DisableRedirects",
    "service_id": "ServiceID",
    "script_args": "ScriptArgs",
}
"""The alternative spellings that Consul accepts."""
PASSTHROUGH_FIELDS: Final[dict[str, type]] = {
    "Kind": str,
    "Proxy": dict,
    "Connect": dict,
    "Ports": list,
    "SocketPath": str,
    "Locality": dict,
    "AI": dict,
}
"""The service fields that are stored and returned unchanged."""
_SERVICE = frozenset(
    [
        "id",
        "name",
        "tags",
        "address",
        "port",
        "meta",
        "check",
        "checks",
        "weights",
        "enabletagoverride",
        "taggedaddresses",
        "token",
        "namespace",
        "partition",
        "datacenter",
    ]
) | {name.lower() for name in PASSTHROUGH_FIELDS}
_CHECK = frozenset(
    [
        "name",
        "status",
        "notes",
        "serviceid",
        "ttl",
        "interval",
        "timeout",
        "http",
        "header",
        "method",
        "body",
        "tcp",
        "tcpusetls",
        "grpc",
        "grpcusetls",
        "tlsskipverify",
        "tlsservername",
        "dockercontainerid",
        "shell",
        "args",
        "scriptargs",
        "aliasnode",
        "aliasservice",
        "deregistercriticalserviceafter",
        "successbeforepassing",
        "failuresbeforecritical",
        "failuresbeforewarning",
        "outputmaxsize",
        "proxyhttp",
        "proxygrpc",
        "disableredirects",
        "h2ping",
        "h2pingusetls",
        "udp",
        "osservice",
        "namespace",
        "partition",
    ]
)
_SERVICE_CHECK = _CHECK | {"checkid"}
_KINDS = "TTL, HTTP, TCP, GRPC, H2PING, Args, AliasService or AliasNode"
_SCRIPTS = "Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true"


def check_scripts_allowed(checks: Iterable[Check], allowed: bool) -> None:
    """Raise HttpError if there is a script check and script checks are not ``allowed``."""
    if not allowed and any(check.kind == SCRIPT for check in checks):
        raise HttpError(500, _SCRIPTS)


def decode_definition(body: bytes) -> Fields:
    """Decode the JSON of a service or check definition. Raises HttpError."""
    return _resolve_aliases(decode(body, DECODE_FAILED, dict))


def _resolve_aliases(values: dict[str, Any]) -> Fields:
    found = {_ALIASES.get(name.lower(), name): value for name, value in values.items()}
    for name in ("Check", "Checks"):
        spelling = next((key for key in found if key.lower() == name.lower()), None)
        if spelling is not None:
            inner = found[spelling]
            items = inner if isinstance(inner, list) else [inner]
            renamed = [
                {_ALIASES.get(key.lower(), key): value for key, value in item.items()}
                if isinstance(item, dict)
                else item
                for item in items
            ]
            found[spelling] = renamed if isinstance(inner, list) else renamed[0]
    return Fields(found, DECODE_FAILED)


# ---- services


def parse_service(fields: Fields) -> Instance:
    """Return the instance for a service definition. The caller sets its node. Raises HttpError."""
    fields.only(_SERVICE)
    check_scope_fields(fields)
    name = fields.text("Name")
    if not name:
        raise HttpError(400, "Missing service name")
    id_ = fields.text("ID") or name
    address = fields.text("Address")
    if _is_unspecified(address):
        raise HttpError(400, "Invalid service address")
    meta = fields.mapping("Meta", str)
    _check_meta(meta)
    checks = _checks(fields, name, id_)
    consul: dict[str, Any] = {}
    if fields.flag("EnableTagOverride"):
        consul["EnableTagOverride"] = True
    tagged = tagged_addresses(fields)
    if is_address(address):
        # Add the default LAN and WAN addresses, as a Consul agent does.
        for network in ("lan", "wan"):
            endpoint = {"Address": address, "Port": fields.integer("Port")}
            tagged.setdefault(f"{network}_ipv{ip_address(address).version}", endpoint)
    if tagged:
        consul["TaggedAddresses"] = tagged
    consul |= passthrough_fields(fields)
    _check_proxy(fields)
    return Instance(
        name,
        id_,
        address=address,
        port=fields.integer("Port"),
        tags=tuple(fields.texts("Tags")),
        meta=meta,
        weights=weights(fields),
        checks=checks,
        source=SOURCE,
        extra={SOURCE: consul} if consul else {},
    )


def passthrough_fields(fields: Fields) -> dict[str, Any]:
    """Return the ``PASSTHROUGH_FIELDS`` that are set. Raises HttpError for a wrong type."""
    found = {name: value for name in PASSTHROUGH_FIELDS if (value := fields.value(name))}
    for name, value in found.items():
        if not isinstance(value, PASSTHROUGH_FIELDS[name]):
            raise fields.type_error(name, PASSTHROUGH_FIELDS[name].__name__)
    if found and has_sidecar(found):
        warn_ignored("Connect.SidecarService", "Quorate has no service mesh, and registers no sidecar proxy")
    return found


def has_sidecar(fields: Mapping[str, Any]) -> bool:
    """Return whether a service's ``PASSTHROUGH_FIELDS`` ask for a sidecar proxy."""
    connect = Fields(fields.get("Connect") or {}, DECODE_FAILED)
    return connect.value("SidecarService") is not None or connect.value("sidecar_service") is not None


def weights(fields: Fields) -> tuple[int, int]:
    """Return the passing and warning weights. Raises HttpError."""
    found = fields.object("Weights")
    if found is None:
        return 1, 1
    passing, warning = found.integer("Passing"), found.integer("Warning")
    if passing < 1:
        raise HttpError(400, "Invalid Weights: Passing must be greater than 0")
    if warning < 0:
        raise HttpError(400, "Invalid Weights: Warning must be greater or equal than 0")
    return passing, warning


def _is_unspecified(address: str) -> bool:
    """Return whether the address is 0.0.0.0 or ::, to which no client can connect."""
    try:
        return ip_address(address).is_unspecified
    except ValueError:
        return False


def tagged_addresses(fields: Fields) -> dict[str, dict[str, Any]]:
    """Return the service's tagged addresses. Raises HttpError."""
    found = {}
    for tag, endpoint in fields.mapping("TaggedAddresses", dict).items():
        inner = Fields(endpoint, DECODE_FAILED)
        found[tag] = {"Address": inner.text("Address"), "Port": inner.integer("Port")}
    return found


def _check_meta(meta: dict[str, str]) -> None:
    error_prefix = "Invalid Service Meta: "
    if len(meta) > META_MAX:
        raise HttpError(400, f"{error_prefix}Node metadata cannot contain more than {META_MAX} key/value pairs")
    for key, value in meta.items():
        pair = f"{error_prefix}Couldn't load metadata pair ('{key}', '{value}'): "
        if not key:
            raise HttpError(400, f"{pair}Key cannot be blank")
        if not _META_KEY.fullmatch(key):
            raise HttpError(400, f"{pair}Key contains invalid characters")
        if len(key) > META_KEY_MAX:
            raise HttpError(400, f"{pair}Key is too long (limit: {META_KEY_MAX} characters)")
        if key.startswith("consul-"):
            raise HttpError(400, f"{pair}Key prefix 'consul-' is reserved for internal use")
        if len(value) > META_VALUE_MAX:
            raise HttpError(400, f"{pair}Value is too long (limit: {META_VALUE_MAX} characters)")


def _check_proxy(fields: Fields) -> None:
    if fields.text("Kind") != "connect-proxy":
        return
    proxy = fields.object("Proxy")
    errors = []
    if proxy is None or not proxy.text("DestinationServiceName"):
        errors.append("Proxy.DestinationServiceName must be non-empty for Connect proxy services")
    if not fields.integer("Port"):
        errors.append("Port must be set for a Connect proxy")
    if errors:
        summary = f"{len(errors)} error{'s' if len(errors) > 1 else ''} occurred:"
        raise HttpError(400, "\n\t* ".join([summary, *errors]) + "\n\n")


def _checks(fields: Fields, service: str, id_: str) -> tuple[Check, ...]:
    single = fields.object("Check")
    definitions = fields.objects("Checks")
    if single is not None:
        single.only(_SERVICE_CHECK)
    if single is not None and any(single.value(name) for name in _SERVICE_CHECK):
        definitions.insert(0, single)
    found = []
    for number, definition in enumerate(definitions, 1):
        definition.only(_SERVICE_CHECK)
        check_id = definition.text("CheckID") or f"service:{id_}" + (f":{number}" if len(definitions) > 1 else "")
        name = definition.text("Name") or f"Service '{service}' check"
        found.append(check(definition, check_id, name, "Status for checks must 'passing', 'warning', 'critical'"))
    return tuple(found)


# ---- checks


def parse_agent_check(fields: Fields) -> tuple[Check, str]:
    """Return a check and its service's ID, which is empty for a node check. Raises HttpError."""
    fields.only(_CHECK | {"id", "token"})
    name = fields.text("Name")
    if not name:
        raise HttpError(400, "Missing check name")
    return check(fields, fields.text("ID") or name, name, "Bad check status"), fields.text("ServiceID")


def check(fields: Fields, id_: str, name: str, bad_status: str) -> Check:
    """Return the check for a check definition. Raises HttpError, with the text ``bad_status`` for a wrong status."""
    ttl, interval, timeout = fields.duration("TTL"), fields.duration("Interval"), fields.duration("Timeout")
    status = fields.text("Status") or CRITICAL
    if status not in STATUSES:
        raise HttpError(400, bad_status)
    args = fields.texts("Args") or fields.texts("ScriptArgs")
    url, authorization = split_credentials(fields.text(HTTP))
    # If a definition has several targets, Consul uses the first one in this order.
    targets = {
        HTTP: url,
        **{kind: _with_host(fields.text(kind)) for kind in (TCP, GRPC, H2PING)},
        SCRIPT: " ".join(args),
    }
    kind = next((kind for kind, target in targets.items() if target), TTL)
    if kind != TTL and interval <= 0:
        raise HttpError(400, "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks")
    if interval > 0 and ttl > 0:
        raise HttpError(400, "Invalid check: Interval and TTL cannot both be specified")
    for other in ("DockerContainerID", "UDP", "OSService"):
        if fields.text(other):
            raise HttpError(400, f"Invalid check: {other} is not supported, expected {_KINDS}")
    for other in ("Shell", "ProxyHTTP", "ProxyGRPC"):
        if fields.text(other):
            warn_ignored(f"a check's {other}", "it belongs to Docker checks or to the service mesh")
    check_scope_fields(fields)
    if fields.text("AliasNode") or fields.text("AliasService"):
        if interval > 0 or ttl > 0:
            raise HttpError(
                400, f"Invalid check: {'Interval' if interval > 0 else 'TTL'} cannot be set for Alias checks"
            )
        kind = ALIAS
    is_periodic = kind not in (TTL, ALIAS)
    if kind == TTL and ttl <= 0:
        raise HttpError(400, "Invalid check: TTL must be > 0 for TTL checks")
    remove_after = fields.duration("DeregisterCriticalServiceAfter") // 1_000_000
    return Check(
        id_,
        name,
        status,
        notes=fields.text("Notes"),
        kind=kind,
        target=targets.get(kind, ""),
        ttl_ms=-(-ttl // 1_000_000) if kind == TTL else 0,
        interval_ms=max(interval, CHECK_INTERVAL_MIN) // MILLISECOND if is_periodic else 0,
        timeout_ms=max((timeout if timeout > 0 else _TIMEOUTS.get(kind, CHECK_TIMEOUT)) // MILLISECOND, 1)
        if is_periodic
        else 0,
        remove_after_ms=max(remove_after, REMOVE_AFTER_MIN // MILLISECOND) if remove_after > 0 else NEVER,
        passing_after=max(fields.integer("SuccessBeforePassing"), 0),
        critical_after=max(fields.integer("FailuresBeforeCritical"), 0),
        definition=_run_settings(fields, kind, args, authorization),
    )


def _with_host(target: str) -> str:
    """Return "host:port" for a target. As in Go, ":port" means the local host."""
    return f"localhost{target}" if target.startswith(":") else target


def _run_settings(fields: Fields, kind: str, args: list[str], authorization: str) -> dict[str, Any]:
    """Return the settings for ``Check.definition`` that the request gives. Raises HttpError.

    ``authorization`` is the header for the credentials in the URL. They are kept out of the target, which is shown.
    """
    limit, warning_after = fields.integer("OutputMaxSize"), max(fields.integer("FailuresBeforeWarning"), 0)
    if limit < 0:
        raise HttpError(400, "Invalid check: MaxOutputMaxSize must be positive")
    if warning_after > max(fields.integer("FailuresBeforeCritical"), 0):
        raise HttpError(400, "Invalid check: FailuresBeforeWarning can't be higher than FailuresBeforeCritical")
    how: dict[str, Any] = {"output_max": min(limit, OUTPUT_MAX), "warning_after": warning_after}
    if kind == SCRIPT:
        how["args"] = args
    elif kind == ALIAS:
        how |= {"alias_node": fields.text("AliasNode"), "alias_service": fields.text("AliasService")}
    elif kind != TTL:
        how |= {"skip_verify": fields.flag("TLSSkipVerify"), "server_name": fields.text("TLSServerName")}
    if kind == HTTP:
        header = fields.mapping("Header", list)
        if not all(isinstance(value, str) for values in header.values() for value in values):
            raise fields.type_error("Header", "map[string][]string")
        if authorization and not any(name.lower() == "authorization" for name in header):
            header["Authorization"] = [authorization]
        how |= {"method": fields.text("Method"), "header": header, "body": fields.text("Body")}
        how["disable_redirects"] = fields.flag("DisableRedirects")
    elif kind in (TCP, GRPC, H2PING):
        flag = f"{kind.upper()}UseTLS"
        how["tls"] = fields.flag(flag) or (kind == H2PING and fields.value(flag) is None)
    return {name: value for name, value in how.items() if value}
