"""The layout of the registry in the store's rows (``kv.protocol.rows``).

::

    nodes <node>                    a node, with the IDs of its checks
    nodes.unique <node ID>          its parent is the node that has this ID
    service <id>@<node>             an instance, with the IDs of its checks; its parents are "service/<service>" and
                                    "on <node>"
    service eureka/<SERVICE>/<id>   likewise for Eureka's and Curator's instances, whose IDs are unique within a service
    service curator/<service>/<id>
    checks <id>@<node>              a check; its parent is its node or instance
    leases <number>                 a session; its parents are "on <node>" and "healthy <check>@<node>"
    <table> <key>                   a document, such as a member, a token or a prepared query
    <table>.unique <value>          the key of the document that has this name or secret; its parent is that document

A row's name is the unique key that its API defines, so one ID cannot have two rows. As in Consul's state store, node
names and Consul's service and check IDs are in lower case in a row's name. The row's data has their original spelling.

A record's row is written with each change of its checks, so its revision stands for the whole record.

No row has a name that begins with "on" or "healthy". Such names are used only as parents, so deleting one deletes the
rows that depend on a node or a check.

A row's data is JSON, and the parts of its name are percent-encoded. Nodes and instances have the version ``"v":1``. A
Eureka or Curator instance belongs to a node that is named after its address, and that node has a row only while it has
checks. An agent's node stores the agent's identity and epoch in ``extra.agent``. Each batch of the agent's writes
expects that row to be unchanged, so a delayed batch from before a restart or a failure is rejected.

If a write depends on an ID being unused, its command must require that row to be absent. The catalog's lookup indexes
cannot ensure this, because they are not validated when the command is applied.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from quorate.servers.registry.state.records import CURATOR, EUREKA, Instance, Key, Record, decode_name, encode_name

Document = dict[str, Any]
"""A JSON object. A stored one also has the ``CreateIndex`` and ``ModifyIndex`` of its row."""

SERVICES: Final = "service"
NODES: Final = "nodes"
NODE_IDS: Final = "nodes.unique"
CHECKS: Final = "checks"


class Table(NamedTuple):
    """A table of documents. ``unique`` returns a value that no two of them share, or an empty string."""

    name: str
    unique: Callable[[Document], str] = lambda document: ""

    @property
    def by_unique(self) -> Table:
        """The table that maps the unique values to documents with the field ``Key``."""
        return Table(f"{self.name}.unique")

    def row(self, key: str) -> bytes:
        """Return the name of a document's row."""
        return f"{self.name} {encode_name(key)}".encode()


MEMBERS: Final = Table("members")
"""The ``Address`` of each member. A failed member keeps a row with an empty address, to keep the failure's index."""


def service_table(service: str) -> str:
    """Return the table of a service's instances."""
    return f"{SERVICES}/{encode_name(service)}"


def node_row(name: str) -> bytes:
    """Return the name of a node's row."""
    return f"{NODES} {encode_name(name.lower())}".encode()


def node_id_row(id_: str) -> bytes:
    """Return the name of the row that reserves a node ID."""
    return f"{NODE_IDS} {encode_name(id_.lower())}".encode()


def instance_row(key: Key, source: str = "") -> bytes:
    """Return the name of the row for an instance of the API ``source``. The default is Consul's."""
    if source not in (EUREKA, CURATOR):
        return f"{SERVICES} {_on(key.node, key.id)}".encode()
    service = key.service.upper() if source == EUREKA else key.service
    return f"{SERVICES} {source}/{encode_name(service)}/{encode_name(key.id)}".encode()


def record_row(record: Record) -> bytes:
    """Return the name of an instance's or node's row."""
    return instance_row(record.key, record.source) if isinstance(record, Instance) else node_row(record.name)


def record_parents(record: Record) -> tuple[bytes, ...]:
    """Return the parents of an instance's or node's row."""
    return (service_table(record.service).encode(), on_node(record.node)) if isinstance(record, Instance) else ()


def check_row(node: str, id_: str) -> bytes:
    """Return the name of the row of the check that has this ID on the node."""
    return f"{CHECKS} {_on(node, id_)}".encode()


def check_row_of(record: Record, id_: str) -> bytes:
    """Return the name of the row of a record's check.

    Eureka's own checks are named after their instance's ID, so they too are unique only within a service.
    """
    if isinstance(record, Instance) and record.source == EUREKA:
        kind, _, rest = id_.partition(":")
        if rest == record.id and kind in ("lease", "status"):
            return f"{CHECKS} {EUREKA}/{encode_name(record.service.upper())}/{encode_name(id_)}".encode()
    return check_row(record.key.node, id_)


def split_row(name: bytes) -> tuple[str, str]:
    """Return a row's table and key."""
    table, _, key = name.decode(errors="replace").partition(" ")
    return table, decode_name(key)


def on_node(node: str) -> bytes:
    """Return the parent of the rows that are deleted when a node is deregistered."""
    return f"on {encode_name(node.lower())}".encode()


def while_healthy(node: str, check: str) -> bytes:
    """Return the parent of the rows that are deleted when a check turns critical or is removed."""
    return f"healthy {_on(node, check)}".encode()


def _on(node: str, id_: str) -> str:
    return f"{encode_name(id_.lower())}@{encode_name(node.lower())}"
