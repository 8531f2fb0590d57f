"""The requests that only agents send to servers. Each is a POST with a JSON object, and returns a JSON object.

``HEARTBEAT``
    names the agent and its cluster. It registers the node if necessary, renews ``serfHealth``, and returns the servers.
    A client agent that receives a heartbeat does nothing but return the list of servers.
``INVENTORY``
    starts a full sync. It stores the agent's *epoch* in the node's record, and lists the catalog's items with digests.
``SYNC``
    writes and removes items, provided that the node's record still has the request's epoch.
``LEAVE``, ``MEMBERS``, ``TOKEN``
    remove the node, list the agents, and resolve an ACL token.

HEARTBEAT and INVENTORY carry the agent's *secret*. When the agent joins, the secret's digest is stored in the node's
record. Both the secret and the epoch are random, so no other host can act for a live agent, although the agent port
asks for no ACL token.

An agent has at most one INVENTORY or SYNC in flight, and chooses a new epoch when it starts and whenever an outcome is
unknown. So a delayed write cannot overwrite a newer one.

An *item* is the unit of anti-entropy: a service with its checks, a node check, or the node's metadata.
"""

import json
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any, Final

from quorate.common.net.http.message import Request
from quorate.servers.consul.catalog.definitions import SOURCE
from quorate.servers.registry.state.records import OUTPUT_MAX, SERF_HEALTH, Check, Instance, Node, pack

PREFIX: Final = "/quorate/agent/v1/"
HEARTBEAT: Final = f"{PREFIX}heartbeat"
INVENTORY: Final = f"{PREFIX}inventory"
SYNC: Final = f"{PREFIX}sync"
LEAVE: Final = f"{PREFIX}leave"
MEMBERS: Final = f"{PREFIX}members"
TOKEN: Final = f"{PREFIX}token"

CONFLICT: Final = 409
"""The status for an agent that the cluster refuses, and for a write with an old epoch."""
TOKEN_HEADER: Final = "x-consul-token"
AGENT: Final = "agent"
"""The key that marks what an agent wrote: in ``extra`` of its node and services, and in a check's ``definition``."""

Item = tuple[str, str]
"""Identifies an item: (name, ID) for a service, ("", ID) for a node check, or ``NODE_ITEM`` for the node's metadata."""
NODE_ITEM: Final[Item] = ("", "")
Record = Instance | Node


def request(path: str, body: dict[str, Any], token: str) -> Request:
    """Return one of this module's requests."""
    headers = {TOKEN_HEADER: token} if token else {}
    return Request("POST", path, [], headers, json.dumps(body, separators=(",", ":")).encode(), ("127.0.0.1", 0))


def node_items(node: Node) -> Iterator[tuple[Item, Node]]:
    """Yield the items of a node's record, each as a record that contains only that item."""
    yield NODE_ITEM, Node(node.name, tagged_addresses=node.tagged_addresses, meta=node.meta)
    for check in node.checks:
        if not _is_serf(check):
            yield ("", check.id), Node(node.name, checks=(check,))


def for_catalog(record: Record, node: str) -> Record:
    """Return an item as the catalog stores it. A check keeps only its result, so no server runs it or expires it.

    If the checks have more than ``OUTPUT_MAX`` of output together, each keeps an equal share, so the item can be sent.
    """
    fits = sum(len(check.output) for check in record.checks) <= OUTPUT_MAX
    share = OUTPUT_MAX if fits else OUTPUT_MAX // len(record.checks)
    checks = tuple([_result(check, share) for check in record.checks if not _is_serf(check)])
    if isinstance(record, Node):
        return Node(node, tagged_addresses=record.tagged_addresses, meta=record.meta, checks=checks)
    consul = record.extra.get(SOURCE)
    return Instance(
        record.service,
        record.id,
        node,
        record.address,
        record.port,
        record.tags,
        record.meta,
        record.weights,
        checks,
        record.override,
        record.reason,
        SOURCE,
        {SOURCE: consul, AGENT: True} if consul and isinstance(consul, dict) else {AGENT: True},
    )


def _is_serf(check: Check) -> bool:
    return check.id.lower() == SERF_HEALTH.lower()


def _result(check: Check, output_max: int) -> Check:
    kind = check.kind or str(check.definition.get("type", ""))
    output = check.output[:output_max]
    return Check(check.id, check.name, check.status, output, check.notes, definition={"type": kind, AGENT: True})


def digest(record: Record) -> str:
    """Return a hash of an item as the catalog stores it."""
    return blake2b(pack(record), digest_size=12).hexdigest()


def overrides_tags(record: Record) -> bool:
    """Return whether the record is a service with ``EnableTagOverride``."""
    consul = record.extra.get(SOURCE)
    return isinstance(consul, dict) and bool(consul.get("EnableTagOverride"))
