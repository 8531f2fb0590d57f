"""Parses the bodies of ``/v1/catalog/register`` and ``/v1/catalog/deregister``.

A request names a node, a service on it, and checks whose status is reported from outside.
"""

from collections.abc import Mapping
from operator import attrgetter
from typing import Any, NamedTuple
from uuid import UUID

from quorate.servers.consul.catalog.definitions import (
    PASSTHROUGH_FIELDS,
    SOURCE,
    passthrough_fields,
    tagged_addresses,
    weights,
)
from quorate.servers.consul.http.unsupported import check_scope_fields, warn_ignored
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.registry.state.hosts import canonical_node
from quorate.servers.registry.state.records import CRITICAL, SERF_HEALTH, Check, Instance, Key, Node

_BODY = frozenset(
    [
        "id",
        "node",
        "address",
        "taggedaddresses",
        "nodemeta",
        "datacenter",
        "service",
        "check",
        "checks",
        "partition",
        "locality",
        "skipnodeupdate",
        "token",
    ]
)
_SERVICE = frozenset(
    [
        "id",
        "service",
        "tags",
        "address",
        "port",
        "meta",
        "weights",
        "enabletagoverride",
        "taggedaddresses",
        "contenthash",
        "peername",
        "createindex",
        "modifyindex",
        "namespace",
        "partition",
        "datacenter",
    ]
) | {name.lower() for name in PASSTHROUGH_FIELDS}
_CHECK = frozenset(
    [
        "node",
        "checkid",
        "name",
        "status",
        "notes",
        "output",
        "serviceid",
        "servicename",
        "servicetags",
        "type",
        "definition",
        "exposedport",
        "peername",
        "createindex",
        "modifyindex",
        "namespace",
        "partition",
    ]
)
_TYPES = {"http": "http", "tcp": "tcp", "grpc": "grpc"}


class RegisterRequest(NamedTuple):
    """A catalog registration, like Consul's ``RegisterRequest``."""

    node: Node
    skip_node: bool
    """True if an existing node keeps its fields (``SkipNodeUpdate``)."""
    instance: Instance | None
    node_checks: tuple[Check, ...]
    service_checks: Mapping[str, tuple[Check, ...]]
    """The service checks, by service ID."""

    def on_node(self, name: str) -> RegisterRequest:
        """Return the request with another spelling of its node's name."""
        instance = None if self.instance is None else self.instance._replace(node=name)
        return self._replace(node=self.node._replace(name=name), instance=instance)

    def node_edit(self, before: Node | None) -> Node:
        """Return the node after this request, or the same object if nothing changes."""
        after = self.node if before is None else before
        new = self.node
        if before is not None and not self.skip_node and _identity(before) != _identity(new):
            after = before._replace(
                id=new.id, address=new.address, tagged_addresses=new.tagged_addresses, meta=new.meta
            )
        for check in self.node_checks:
            after = after.with_check(check)
        return after if before is None or after != before else before

    def instance_edit(self, key: Key, before: Instance | None) -> Instance | None:
        """Return the instance at ``key`` after this request, or the same object if nothing changes."""
        after = before
        if self.instance is not None and self.instance.key == key:
            after = self.instance
            if before is not None:
                new, others = after, {api: data for api, data in before.extra.items() if api != SOURCE}
                after = before._replace(
                    address=new.address, port=new.port, tags=new.tags, meta=new.meta, weights=new.weights,
                    source=new.source, extra={**others, **new.extra},
                )  # fmt: skip
        if after is None:
            return None
        for id_, checks in self.service_checks.items():
            for check in checks if id_.lower() == key.id.lower() else ():
                after = after.with_check(check)
        return after if before is None or after != before else before


_identity = attrgetter("id", "address", "tagged_addresses", "meta")
"""Returns the fields of a node that a registration sets."""


def name_conflict(new: Node, holder: Node | None, renaming: bool) -> str | None:
    """Return Consul's error if ``new`` may not take the name of ``holder``, or else None.

    A node whose ``serfHealth`` is not critical reserves its name, so a node with another ID cannot take it. If
    ``holder`` has no ID, ``new`` may take the name, unless ``new`` is an existing node that is being renamed
    (``renaming``). Source: ``ensureNodeTxn`` in Consul's state store.
    """
    serf = None if holder is None else holder.check(SERF_HEALTH)
    if holder is None or serf is None or serf.status == CRITICAL or new.id in ("", holder.id):
        return None
    if not holder.id and not renaming:
        return None
    who = f'"{new.id}" ({new.address})' if renaming else f'"{new.id}"'
    return (
        f"failed inserting node: Error while renaming Node ID: {who}: "
        f"Node name {new.name} is reserved by node {holder.id} with name {holder.name} ({holder.address})"
    )


def parse_register(body: bytes, datacenter: str) -> RegisterRequest:
    """Parse a registration. Raises HttpError."""
    fields = Fields(decode(body, DECODE_FAILED, dict), DECODE_FAILED)
    fields.only(_BODY)
    check_scope_fields(fields)
    if fields.value("Locality"):
        warn_ignored("a node's Locality", "only the service mesh uses it")
    _check_datacenter(fields, datacenter)
    name, address, skip = fields.text("Node"), fields.text("Address"), fields.flag("SkipNodeUpdate")
    if not name:
        raise HttpError(500, "Must provide node")
    if not address and not skip:
        raise HttpError(500, "Must provide address if SkipNodeUpdate is not set")
    node = Node(
        canonical_node(name),
        parse_node_id(fields.text("ID")),
        address,
        fields.mapping("TaggedAddresses", str),
        fields.mapping("NodeMeta", str),
    )
    service = fields.object("Service")
    instance = None if service is None else parse_instance(service, node)
    checks = fields.objects("Checks")
    single = fields.object("Check")
    node_checks: list[Check] = []
    service_checks: dict[str, tuple[Check, ...]] = {}
    for definition in [*checks, *([] if single is None else [single])]:
        check, of_service = parse_check(definition)
        if definition.text("Node") not in ("", name):
            raise HttpError(500, f'check node "{definition.text("Node")}" does not match node "{name}"')
        if of_service:
            service_checks[of_service] = (*service_checks.get(of_service, ()), check)
        else:
            node_checks.append(check)
    return RegisterRequest(node, skip, instance, tuple(node_checks), service_checks)


def _check_datacenter(fields: Fields, datacenter: str) -> None:
    if fields.text("Datacenter") not in ("", datacenter):
        raise HttpError(500, "No path to datacenter")


def parse_node_id(text: str) -> str:
    """Return a node ID in its canonical form, or an empty string. Raises HttpError."""
    if not text:
        return ""
    if len(text) != 36:
        raise HttpError(500, "Bad node ID: uuid string is wrong length")
    try:
        return str(UUID(text))
    except ValueError:
        raise HttpError(500, "Bad node ID: uuid is improperly formatted") from None


def parse_instance(fields: Fields, node: Node) -> Instance:
    """Return a service on ``node``, without checks. Raises HttpError."""
    fields.only(_SERVICE)
    check_scope_fields(fields)
    name, id_ = fields.text("Service"), fields.text("ID")
    if not name:
        raise HttpError(500, "Must provide service name with ID" if id_ else "Must provide service name")
    address = fields.text("Address")
    extra = passthrough_fields(fields)
    if fields.flag("EnableTagOverride"):
        extra["EnableTagOverride"] = True
    if tagged := tagged_addresses(fields):
        extra["TaggedAddresses"] = tagged
    chosen = fields.object("Weights")
    return Instance(
        name,
        id_ or name,
        node.name,
        address,
        fields.integer("Port"),
        tuple(fields.texts("Tags")),
        fields.mapping("Meta", str),
        weights(fields) if chosen is not None and chosen.integer("Passing") else (1, 1),
        source=SOURCE,
        extra={SOURCE: extra} if extra else {},
    )


def parse_check(fields: Fields) -> tuple[Check, str]:
    """Return a check and its service's ID, which is empty for a node check."""
    fields.only(_CHECK)
    check_scope_fields(fields)
    if fields.integer("ExposedPort"):
        warn_ignored("a check's ExposedPort", "only the service mesh uses it")
    name = fields.text("Name")
    id_ = fields.text("CheckID") or name
    if not id_:
        raise HttpError(500, "failed inserting check: Must provide a name or an ID of the check")
    definition = fields.mapping("Definition", object)
    stored: dict[str, Any] = {"shown": definition} if definition else {}
    kind = fields.text("Type") or next(
        (_TYPES[key.lower()] for key, value in definition.items() if value and key.lower() in _TYPES), ""
    )
    if kind:
        stored["type"] = kind
    check = Check(
        id_,
        name,
        fields.text("Status") or CRITICAL,
        fields.text("Output"),
        fields.text("Notes"),
        definition=stored,
    )
    return check, fields.text("ServiceID")


def parse_deregister(body: bytes, datacenter: str) -> tuple[str, str, str]:
    """Return the node, service ID and check ID of a deregistration. Raises HttpError."""
    fields = Fields(decode(body, DECODE_FAILED, dict), DECODE_FAILED)
    fields.only(("node", "serviceid", "checkid", "datacenter", "address", "namespace", "partition", "token"))
    _check_datacenter(fields, datacenter)
    check_scope_fields(fields)
    if not fields.text("Node"):
        raise HttpError(500, "Must provide node")
    return fields.text("Node"), fields.text("ServiceID"), fields.text("CheckID")
