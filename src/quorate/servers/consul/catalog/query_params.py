"""The parameters that select entries: ``tag``, ``node-meta`` and ``filter``. Repeated values must all match."""

from collections.abc import Iterable, Sequence

from quorate.common.net.http.message import Request
from quorate.servers.consul.catalog.filters import Kind, Predicate, compile_filter
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.records import Instance, Node


def tags(request: Request) -> list[str]:
    """Return the requested tags in lower case."""
    return [value.lower() for name, value in request.query if name == "tag"]


def has_tags(instance: Instance, required_tags: Sequence[str]) -> bool:
    """Return whether the instance has all ``required_tags`` tags, ignoring case as Consul does."""
    if not required_tags:
        return True
    found = {tag.lower() for tag in instance.tags}
    return all(tag in found for tag in required_tags)


def node_meta(request: Request) -> list[tuple[str, str]]:
    """Return the requested node metadata as (key, value) pairs."""
    pairs = [value.partition(":") for name, value in request.query if name == "node-meta"]
    return [(key, value) for key, _, value in pairs]


def has_meta(node: Node | None, required_meta: Iterable[tuple[str, str]]) -> bool:
    """Return whether the node has all ``required_meta`` metadata."""
    return all(node is not None and node.meta.get(key) == value for key, value in required_meta)


def filter_of(request: Request, kind: Kind) -> Predicate | None:
    """Return the predicate of ``?filter=``, or None without one. Raises HttpError."""
    expression = request.argument("filter")
    return compile_filter(expression, kind) if expression else None


def require_name(rest: str, what: str) -> str:
    """Return ``rest``, the end of the path. Raises HttpError if it is empty."""
    if not rest:
        raise HttpError(400, f"Missing {what}")
    return rest
