"""What the registry knows of an instance, its checks and its node, and the JSON in which the ensemble keeps each.

Records are values: a change makes another one (``_replace``). A field that has its default is not stored. What only one API knows is in ``extra`` under
that API's name, so that each gets back what it gave.
"""

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

from quorate.errors import QuorateError

OWN_NODE: Final = "quorate"
"""The node of all instances that name none: the members together are one agent."""

PASSING: Final = "passing"
WARNING: Final = "warning"
CRITICAL: Final = "critical"
_BY_SEVERITY: Final = (PASSING, WARNING, CRITICAL)
_SEVERITY: Final = {status: number for number, status in enumerate(_BY_SEVERITY)}

UP: Final = "UP"
OUT_OF_SERVICE: Final = "OUT_OF_SERVICE"

TTL: Final = "ttl"
HTTP: Final = "http"
TCP: Final = "tcp"
GRPC: Final = "grpc"
SCRIPT: Final = "script"

NEVER: Final = -1
_VERSION: Final = 1


class InvalidRecordError(QuorateError):
    """A znode that holds no record of ours."""


class Key(NamedTuple):
    """Of an instance. Eureka's ids are unique within a service, Consul's within a node."""

    service: str
    id: str
    node: str = OWN_NODE


class Check(NamedTuple):
    id: str
    name: str = ""
    status: str = ""
    """PASSING, WARNING or CRITICAL. Only in a registration it may be empty: as it was, and critical for a new check."""
    output: str = ""
    notes: str = ""
    kind: str = ""
    """TTL, HTTP, TCP, GRPC or SCRIPT; empty for one whose status others report, and which never expires."""
    target: str = ""
    """Of HTTP the URL, else "host:port", with GRPC perhaps "/service"."""
    ttl_ms: int = 0
    """Of TTL: the check turns critical after so long without a heartbeat."""
    interval_ms: int = 0
    timeout_ms: int = 0
    remove_after_ms: int = NEVER
    """The instance is removed once the check was critical for so long. 0: as soon as it expires, like an Eureka lease."""
    passing_after: int = 0
    """Successes in a row that are needed to pass."""
    critical_after: int = 0
    """Failures in a row that are needed to turn critical."""
    definition: Mapping[str, Any] = {}
    """How it is run: ``method``, ``header`` (lists of values by name), ``body``, ``tls``, ``skip_verify``, ``server_name``; ``args`` and ``output_max`` of SCRIPT. What else the API was given is kept."""
    stamp: int = 0
    """Of TTL: grows with each write that begins the time to live anew. Set by the registry (``health.stamped``)."""


class Instance(NamedTuple):
    service: str
    id: str
    node: str = OWN_NODE
    address: str = ""
    """Empty for that of the node."""
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = {}
    weights: tuple[int, int] = (1, 1)
    """While passing, while warning."""
    checks: tuple[Check, ...] = ()
    override: str = ""
    """Eureka's name of a status that somebody set from outside. Consul's maintenance is OUT_OF_SERVICE."""
    reason: str = ""
    """Why it was set."""
    source: str = ""
    """The API that registered the instance: "consul", "eureka", "curator"."""
    extra: Mapping[str, Any] = {}
    """By API."""
    owner: str = ""
    """The member that runs its checks, and is the first to let them expire. Set by the registry."""
    created: int = 0
    """Index (zxid). This and the rest come from the ensemble and are not stored."""
    modified: int = 0
    created_ms: int = 0
    """Since the Unix epoch."""
    modified_ms: int = 0
    version: int = -1
    """Of the znode."""

    @property
    def key(self) -> Key:
        return Key(self.service, self.id, self.node)

    @property
    def health(self) -> str:
        """That of the worst check, or critical if somebody took the instance out of service. The node's checks are not looked at."""
        return worst(self.checks) if self.override in ("", UP) else CRITICAL

    def check(self, id: str) -> Check | None:
        return next((check for check in self.checks if check.id == id), None)

    def with_check(self, check: Check) -> "Instance":
        """``check`` takes the place of the one with its id, or comes last."""
        return self._replace(checks=_with(self.checks, check))


class Node(NamedTuple):
    """``catalog/register`` makes them, for hosts that run no agent. OWN_NODE is always there."""

    name: str
    id: str = ""
    address: str = ""
    tagged_addresses: Mapping[str, str] = {}
    meta: Mapping[str, str] = {}
    checks: tuple[Check, ...] = ()
    extra: Mapping[str, Any] = {}
    owner: str = ""
    created: int = 0
    modified: int = 0
    created_ms: int = 0
    modified_ms: int = 0
    version: int = -1

    @property
    def health(self) -> str:
        return worst(self.checks)

    def check(self, id: str) -> Check | None:
        return next((check for check in self.checks if check.id == id), None)

    def with_check(self, check: Check) -> "Node":
        """``check`` takes the place of the one with its id, or comes last."""
        return self._replace(checks=_with(self.checks, check))


def worst(checks: tuple[Check, ...]) -> str:
    """A status of which nothing is known is as bad as CRITICAL."""
    return _BY_SEVERITY[max((_SEVERITY.get(check.status, 2) for check in checks), default=0)]


def _with(checks: tuple[Check, ...], new: Check) -> tuple[Check, ...]:
    if any(check.id == new.id for check in checks):
        return tuple(new if check.id == new.id else check for check in checks)
    return (*checks, new)


# ---- names of znodes


def encode_name(name: str) -> str:
    """``name`` as one part of a path."""
    encoded = quote(name, safe="")
    return encoded.replace(".", "%2E") if encoded in (".", "..") else encoded


def decode_name(part: str) -> str:
    return unquote(part)


def instance_name(id: str, node: str) -> str:
    """``id``, and the node behind an @ if it is another than OWN_NODE."""
    return encode_name(id) if node == OWN_NODE else f"{encode_name(id)}@{encode_name(node)}"


def split_instance_name(part: str) -> tuple[str, str]:
    """(id, node)"""
    id, separator, node = part.partition("@")
    return decode_name(id), decode_name(node) if separator else OWN_NODE


# ---- JSON

_INSTANCE_FIELDS = Instance._fields[: Instance._fields.index("created")]
_NODE_FIELDS = Node._fields[: Node._fields.index("created")]
_TUPLES = ("tags", "weights")
_WEIGHTS = Instance._field_defaults["weights"]
_INNER: dict[str, type] = {"tags": str, "weights": int, "meta": str, "tagged_addresses": str}


def pack(record: Instance | Node) -> bytes:
    fields = _INSTANCE_FIELDS if isinstance(record, Instance) else _NODE_FIELDS
    stored = _stored(record, fields)
    if record.checks:
        stored["checks"] = [_stored(check, Check._fields) for check in record.checks]
    return json.dumps({"v": _VERSION, **stored}, separators=(",", ":"), ensure_ascii=False).encode()


def _stored(record: Instance | Node | Check, fields: tuple[str, ...]) -> dict[str, Any]:
    defaults = record._field_defaults
    return {name: value for name in fields if (value := getattr(record, name)) != defaults.get(name)}


def unpack_instance(data: bytes) -> Instance:
    """Raises BadRecord."""
    return Instance(**_loaded(data, Instance, _INSTANCE_FIELDS, ("service", "id")))


def unpack_node(data: bytes) -> Node:
    """Raises BadRecord."""
    return Node(**_loaded(data, Node, _NODE_FIELDS, ("name",)))


def _loaded(
    data: bytes, kind: type[Instance] | type[Node], fields: tuple[str, ...], needed: tuple[str, ...]
) -> dict[str, Any]:
    """Fields of a later version are left out."""
    try:
        found = json.loads(data)
        record = {name: found[name] for name in fields if name in found}
        for name in _TUPLES:
            if name in record:
                record[name] = tuple(record[name])
        if "checks" in record:
            record["checks"] = tuple(_check(check) for check in record["checks"])
        missing = [name for name in needed if name not in record]
        _verify(kind, record)
    except (ValueError, TypeError, AttributeError, KeyError, RecursionError) as error:
        raise InvalidRecordError(f"no record of the registry: {error}") from None
    if missing:
        raise InvalidRecordError(f"record without {missing[0]}")
    return record


def _check(stored: Mapping[str, Any]) -> Check:
    values = {name: value for name, value in stored.items() if name in Check._fields}
    _verify(Check, values)
    return Check(**values)


def _verify(kind: type[Instance] | type[Node] | type[Check], values: Mapping[str, Any]) -> None:
    """Whoever can write to the ensemble could have written anything. Raises TypeError."""
    for name, value in values.items():
        expected = type(kind._field_defaults.get(name, ""))
        if type(value) is not expected:
            raise TypeError(f"{name} is {type(value).__name__}, expected {expected.__name__}")
        inner = _INNER.get(name)
        if inner is not None and not all(
            type(part) is inner for part in (value.values() if expected is dict else value)
        ):
            raise TypeError(f"{name} holds something else than {inner.__name__}")
    if len(values.get("weights", _WEIGHTS)) != len(_WEIGHTS):
        raise TypeError("weights has not two parts")
