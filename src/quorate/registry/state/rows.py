"""The layout of the registry in the store's rows (``kv.protocol.rows``).

::

    service/<service> <id>@<node>   an instance; its parent is "on <node>"
    nodes <name>                    a node
    leases <number>                 a session; its parents are "on <node>" and "healthy <check>@<node>"
    <table> <key>                   a document, such as a member, a token or a prepared query
    <table>.unique <value>          the key of the document that has this name or secret; that is its parent

No row has a name that begins with "on" or "healthy". Deleting such a name ends what depends on a node or a check.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from quorate.registry.state.records import Key, decode_name, encode_name, instance_name, split_instance_name

Document = dict[str, Any]
"""A JSON object. A stored one also has the ``CreateIndex`` and ``ModifyIndex`` of its row."""

SERVICES: Final = "service"
NODES: Final = "nodes"


class Table(NamedTuple):
    """A table of documents. ``unique`` returns a value that no two of them share, or an empty string."""

    name: str
    unique: Callable[[Document], str] = lambda document: ""

    @property
    def by_unique(self) -> "Table":
        """The table that maps the unique values to documents with the field ``Key``."""
        return Table(f"{self.name}.unique")

    def row(self, key: str) -> bytes:
        """Return the name of a document's row."""
        return f"{self.name} {encode_name(key)}".encode()


MEMBERS: Final = Table("members")
"""The ``Address`` of each member. It is empty for a failed one, whose row keeps the index of that change."""


def service_table(service: str) -> str:
    """Return the table of a service's instances."""
    return f"{SERVICES}/{encode_name(service)}"


def record_row(key: Key) -> bytes:
    """Return the name of an instance's row, or of a node's row for a ``node_key``."""
    if not key.service:
        return f"{NODES} {encode_name(key.node)}".encode()
    return f"{service_table(key.service)} {instance_name(key.id, key.node)}".encode()


def split_row(name: bytes) -> tuple[str, str | Key]:
    """Return a row's table, and the key of its record or document."""
    table, _, key = name.decode(errors="replace").partition(" ")
    family, _, service = table.partition("/")
    if family == SERVICES:
        return table, Key(decode_name(service), *split_instance_name(key))
    return table, Key("", "", decode_name(key)) if table == NODES else decode_name(key)


def on_node(node: str) -> bytes:
    """Return the parent of the rows that end when a node is deregistered."""
    return f"on {encode_name(node)}".encode()


def while_healthy(node: str, check: str) -> bytes:
    """Return the parent of the rows that end when a check turns critical or is removed."""
    return f"healthy {instance_name(check, node)}".encode()
