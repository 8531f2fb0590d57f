"""The records of instances, checks and nodes, and their JSON encoding.

Records are immutable; ``_replace`` creates a changed copy. Fields with their default value are not stored. Data that
only one API uses is in ``extra`` under that API's name, so each API returns what it received.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, cast
from urllib.parse import quote, unquote

from quorate.errors import QuorateError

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
H2PING: Final = "h2ping"
SCRIPT: Final = "script"
ALIAS: Final = "alias"

SERF_HEALTH: Final = "serfHealth"
"""The ID of the node check that shows whether the node's agent is alive."""

SECURE_TAG: Final = "secure=true"
"""The tag of an instance whose port expects TLS. It is the convention of Spring Cloud Consul before version 3."""

EUREKA: Final = "eureka"
CURATOR: Final = "curator"
"""The source of the instances that Curator clients registered."""
NEVER: Final = -1
OUTPUT_MAX: Final = 200_000
"""The number of characters after which the catalog cuts a check's output."""
RECORD_MAX: Final = 512 << 10
"""The size limit of a document, a record without its checks, or a check without its output, in bytes."""
_VERSION: Final = 1


class InvalidRecordError(QuorateError):
    """A row does not hold a valid record."""


class Key(NamedTuple):
    """The key of an instance. Eureka's IDs are unique within a service, and Consul's within a node."""

    service: str
    id: str
    node: str


class Check(NamedTuple):
    """A health check of an instance or a node."""

    id: str
    name: str = ""
    status: str = ""
    """PASSING, WARNING or CRITICAL. A registration may leave it empty to keep the status; a new check is critical."""
    output: str = ""
    notes: str = ""
    kind: str = ""
    """TTL, HTTP, TCP, GRPC, H2PING or SCRIPT; empty if the status is reported from outside and never expires."""
    target: str = ""
    """The URL for HTTP, and otherwise "host:port". For GRPC, "/service" may follow."""
    ttl_ms: int = 0
    """A TTL check turns critical after this time without a heartbeat."""
    interval_ms: int = 0
    timeout_ms: int = 0
    remove_after_ms: int = NEVER
    """The instance is removed after the check has been critical this long."""
    passing_after: int = 0
    """The number of consecutive successes before the check passes."""
    critical_after: int = 0
    """The number of consecutive failures before the check turns critical."""
    definition: Mapping[str, Any] = {}
    """The settings for running the check, and anything else that the API stores with it.

    HTTP uses ``method``, ``header`` (lists of values by name), ``body`` and ``disable_redirects``. TCP, GRPC and H2PING
    use ``tls``. All four use ``skip_verify`` and ``server_name``. SCRIPT uses ``args``. ``output_max`` limits the
    output in bytes, and ``warning_after`` is the number of consecutive failures before the check turns to warning.
    """


class Instance(NamedTuple):
    """One instance of a service."""

    service: str
    id: str
    node: str = ""
    """Empty only in a definition that has not been registered on a node yet."""
    address: str = ""
    """Empty if the instance uses its node's address."""
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = {}
    weights: tuple[int, int] = (1, 1)
    """The weights while passing and while warning."""
    checks: tuple[Check, ...] = ()
    override: str = ""
    """A status that an operator set, with Eureka's name for it. Consul's maintenance mode is OUT_OF_SERVICE."""
    reason: str = ""
    """The reason for the override."""
    source: str = ""
    """The API that registered the instance: "consul", "eureka" or "curator"."""
    extra: Mapping[str, Any] = {}
    """API-specific data, by API name."""
    created: int = 0
    """The revision of the creation, or 0 if the record is not stored. This and the later fields come from the row."""
    modified: int = 0
    created_ms: int = 0
    """Milliseconds since the Unix epoch."""
    modified_ms: int = 0

    @property
    def key(self) -> Key:
        """The instance's key in the catalog."""
        return Key(self.service, self.id, self.node)

    @property
    def unique_id(self) -> str:
        """An ID that is unique within the service, for Eureka and Curator. Consul's are unique only within a node."""
        return self.id if self.source in (EUREKA, CURATOR) else f"{self.node}:{self.id}"

    @property
    def health(self) -> str:
        """The worst status of the instance's own checks, or CRITICAL if an override takes it out of service."""
        return worst(self.checks) if self.override in ("", UP) else CRITICAL

    @property
    def secure(self) -> bool:
        """Whether the port expects TLS, according to Spring Cloud Consul's metadata or its older tag."""
        return SECURE_TAG in self.tags or self.meta.get("secure", "").lower() == "true"

    def check(self, id: str) -> Check | None:
        """Return the check with this ID, or None."""
        return next((check for check in self.checks if check.id == id), None)

    def with_check(self, check: Check) -> Instance:
        """Return a copy in which ``check`` replaces the check with its ID, or is appended."""
        return self._replace(checks=_with(self.checks, check))


class Node(NamedTuple):
    """A host. An agent or ``/v1/catalog/register`` writes it, or its name implies it (see ``hosts``)."""

    name: str
    id: str = ""
    address: str = ""
    tagged_addresses: Mapping[str, str] = {}
    meta: Mapping[str, str] = {}
    checks: tuple[Check, ...] = ()
    extra: Mapping[str, Any] = {}
    agent: bool = False
    """True if an agent runs the checks of the node and its services. Members then only expire ``SERF_HEALTH``."""
    created: int = 0
    modified: int = 0
    created_ms: int = 0
    modified_ms: int = 0

    @property
    def key(self) -> Key:
        """The node's key among the keys of instances."""
        return node_key(self.name)

    @property
    def health(self) -> str:
        """The worst status of the node's checks."""
        return worst(self.checks)

    def check(self, id: str) -> Check | None:
        """Return the check with this ID, or None."""
        return next((check for check in self.checks if check.id == id), None)

    def with_check(self, check: Check) -> Node:
        """Return a copy in which ``check`` replaces the check with its ID, or is appended."""
        return self._replace(checks=_with(self.checks, check))


Record = Instance | Node


def node_key(name: str) -> Key:
    """Return the key that stands for a node among the keys of instances."""
    return Key("", "", name)


def is_imported(instance: Instance) -> bool:
    """Return whether the instance is the bridge's copy of a Curator client's znode."""
    return instance.source == CURATOR


def is_copy(instance: Instance) -> bool:
    """Return whether a bridge keeps the record equal to its original, which is a znode or a Eureka server's lease."""
    return instance.source in (CURATOR, EUREKA)


def without_check[R: Record](before: R, check: str) -> R:
    """Return the record without the check that has this ID, ignoring case."""
    kept = tuple(found for found in before.checks if found.id.lower() != check.lower())
    return cast("R", before._replace(checks=kept))


def find_check(record: Record, id_: str) -> Check | None:
    """Return the record's check with this ID, ignoring case as Consul's catalog does, or None."""
    return record.check(id_) or next((check for check in record.checks if check.id.lower() == id_.lower()), None)


def worst(checks: tuple[Check, ...]) -> str:
    """Return the worst status of the checks. An unknown status counts as CRITICAL."""
    severity = 0
    for check in checks:
        severity = max(severity, _SEVERITY.get(check.status, 2))
    return _BY_SEVERITY[severity]


def _with(checks: tuple[Check, ...], new: Check) -> tuple[Check, ...]:
    if any(check.id == new.id for check in checks):
        return tuple(new if check.id == new.id else check for check in checks)
    return (*checks, new)


# ---- row names

_UNRESERVED: Final = re.compile(r"[A-Za-z0-9_.~-]*")
"""The names that ``quote`` would leave unchanged."""


def encode_name(name: str) -> str:
    """Escape ``name`` for use in a row's name, or as one segment of a path."""
    encoded = name if _UNRESERVED.fullmatch(name) else quote(name, safe="")
    return encoded.replace(".", "%2E") if encoded in (".", "..") else encoded


def decode_name(part: str) -> str:
    """Reverse ``encode_name``."""
    return unquote(part)


# ---- JSON

_INSTANCE_FIELDS = Instance._fields[: Instance._fields.index("created")]
_NODE_FIELDS = Node._fields[: Node._fields.index("created")]
_TYPES: dict[type, dict[str, type]] = {
    kind: {name: type(kind._field_defaults.get(name, "")) for name in fields}
    for kind, fields in ((Instance, _INSTANCE_FIELDS), (Node, _NODE_FIELDS), (Check, Check._fields))
}
_WEIGHTS = Instance._field_defaults["weights"]
_INNER: dict[str, type] = {"tags": str, "weights": int, "meta": str, "tagged_addresses": str}
_DEFAULTS = {kind: tuple(map(kind._field_defaults.get, kind._fields)) for kind in (Instance, Node, Check)}
compact_json: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, check_circular=False).encode
"""Returns compact JSON. ``json.dumps`` would create an encoder on each call."""


def pack(record: Instance | Node) -> bytes:
    """Encode a record with its checks."""
    fields = _INSTANCE_FIELDS if isinstance(record, Instance) else _NODE_FIELDS
    stored = _stored(record, fields)
    if record.checks:
        stored["checks"] = [_stored(check, Check._fields) for check in record.checks]
    return compact_json({"v": _VERSION, **stored}).encode()


def pack_holder(record: Record) -> bytes:
    """Encode a record as the data of its row, which has only the IDs of its checks."""
    stored = _stored(record, _INSTANCE_FIELDS if isinstance(record, Instance) else _NODE_FIELDS)
    if stored.pop("checks", None):
        stored["check_ids"] = [check.id for check in record.checks]
    return compact_json({"v": _VERSION, **stored}).encode()


def unpack_holder(data: bytes, is_node: bool, **stat: Any) -> tuple[Record, list[str]]:
    """Reverse ``pack_holder``: return the record without checks, and their IDs. Raises InvalidRecordError."""
    fields, stored = _loaded(data, Node if is_node else Instance)
    ids = stored.get("check_ids", [])
    if "checks" in fields or type(ids) is not list or not all(type(id_) is str for id_ in ids):
        raise InvalidRecordError("the record has invalid checks, expected a list of their IDs")
    return Node(**fields, **stat) if is_node else Instance(**fields, **stat), ids


def _stored(record: Instance | Node | Check, fields: tuple[str, ...]) -> dict[str, Any]:
    """Return those of the record's first ``fields`` that do not have their default value."""
    defaults = _DEFAULTS[type(record)]
    return {name: value for name, value, default in zip(fields, record, defaults, strict=False) if value != default}


def unpack_instance(data: bytes) -> Instance:
    """Reverse ``pack`` for an instance. Raises InvalidRecordError."""
    return Instance(**_loaded(data, Instance)[0])


def unpack_node(data: bytes) -> Node:
    """Reverse ``pack`` for a node. Raises InvalidRecordError."""
    return Node(**_loaded(data, Node)[0])


def _loaded(data: bytes, kind: type[Instance] | type[Node]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the validated fields of a record, and its whole JSON object."""
    try:
        record = _verified(kind, stored := json.loads(data))
    except (ValueError, TypeError, AttributeError, KeyError, RecursionError) as error:
        raise InvalidRecordError(f"not a registry record: {error}") from None
    for name in ("name",) if kind is Node else ("service", "id"):
        if name not in record:
            raise InvalidRecordError(f"the record has no {name}")
    return record, stored


def _check(stored: Mapping[str, Any]) -> Check:
    return Check(**_verified(Check, stored))


def _verified(kind: type[Instance] | type[Node] | type[Check], stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a JSON object, without those of a later format version.

    Raises TypeError if a value has the wrong type. The types are checked because the object may come from an agent or a
    snapshot.
    """
    types = _TYPES[kind]
    values: dict[str, Any] = {}
    for name, found in stored.items():
        expected = types.get(name)
        if expected is None:
            continue
        value: Any = tuple(map(_check, found) if name == "checks" else found) if expected is tuple else found
        if type(value) is not expected:
            raise TypeError(f"{name} is {type(value).__name__}, expected {expected.__name__}")
        inner = _INNER.get(name)
        if inner is not None and not all(
            type(part) is inner for part in (found.values() if expected is dict else found)
        ):
            raise TypeError(f"{name} has an element that is not {inner.__name__}")
        values[name] = value
    if "weights" in values and len(values["weights"]) != len(_WEIGHTS):
        raise TypeError("weights must have two elements")
    return values


def to_fields(record: Instance | Check) -> dict[str, Any]:
    """Return the stored fields of a check, or of an instance without its checks, as a JSON object."""
    if isinstance(record, Check):
        return _stored(record, Check._fields)
    return _stored(record._replace(checks=()), _INSTANCE_FIELDS)


def check_from_fields(fields: Mapping[str, Any]) -> Check:
    """Reverse ``to_fields`` for a check. Raises InvalidRecordError."""
    try:
        return _check(fields)
    except (TypeError, AttributeError) as error:
        raise InvalidRecordError(f"not a check: {error}") from None
