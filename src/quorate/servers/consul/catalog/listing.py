"""Builds the body of a catalog list for one set of ACL rules.

The ACLs are applied first, and then the filter. The work is split into short steps, so that other requests can run.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple

from quorate.servers.consul.acl.resolver import Authorizer
from quorate.servers.consul.catalog.topics import Topic

ROWS_PER_STEP: Final = 50

Row = tuple[str | None, str | None, Any]
"""A node name, a service name and a record. To see the record, a client needs read access to each name that is set."""


class PartialBody(bytes):
    """A body from which ACLs have removed entries."""


def json_list(texts: Iterable[bytes]) -> bytes:
    """Return the JSON list of encoded values."""
    return b"[%s]" % b",".join(texts)


def _sorted_list(entries: list[tuple[Any, bytes]]) -> bytes:
    return json_list(map(itemgetter(1), sorted(entries, key=itemgetter(0))))


class Listing(NamedTuple):
    """The description of a list. It does not depend on the client's rights."""

    topics: Sequence[Topic]
    """The changes that wake a blocking query."""
    rows: Callable[[], Iterable[Row]]
    """Returns the current records. They are read over many steps, so later changes must not affect them."""
    entries: Callable[[Any], Sequence[Any]]
    """Returns those entries of a record that the request's parameters select."""
    join: Callable[[list[Any]], bytes] = _sorted_list
    """Returns the body that has these entries. By default, an entry is a sort key and a JSON text."""
    empty: bytes = b"[]"
    """The body for a client that may read no row."""
    resource: str = "node"
    """A resource type that every row names."""
    service: str = ""
    """A service's name, if the list depends only on that service and its nodes.

    The list then uses that service's index.
    """
    only_nodes: bool = False
    """True if the list depends only on the nodes."""


def build(listing: Listing, authorizer: Authorizer, has_filter: bool) -> Generator[None, None, tuple[bytes, bool]]:
    """Build the body in steps. Return it, and whether the client may read any row.

    A filter never sees a hidden row. A client can send an expensive filter, so each filtered row gets its own step.
    """
    allows, restricted = authorizer.allows, authorizer.restricted
    sees_nothing = not authorizer.allows_any(listing.resource)
    entries: list[Any] = []
    readable = hidden = False
    for count, (node, service, record) in enumerate(listing.rows(), 1):
        if not restricted or (
            (node is None or allows("node", node)) and (service is None or allows("service", service))
        ):
            readable = True
            entries += listing.entries(record)
            if has_filter:
                yield
        else:
            hidden = hidden or has_filter or bool(listing.entries(record))
            if hidden and sees_nothing:
                break
        if count % ROWS_PER_STEP == 0:
            yield
    body = listing.join(entries) if readable else listing.empty
    return PartialBody(body) if hidden else body, readable
