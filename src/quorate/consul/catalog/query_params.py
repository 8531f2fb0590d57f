"""Parameters that choose entries of an answer: ``tag``, ``node-meta``, ``filter``. Each can be given several times, and then all must fit."""

from collections.abc import Iterable, Sequence

from quorate.consul.catalog.filters import Kind, Predicate, compile_filter
from quorate.consul.errors import HttpError
from quorate.net.http.message import Request
from quorate.registry.catalog.records import Instance, Node


def tags(request: Request) -> list[str]:
    return [value.lower() for name, value in request.query if name == "tag"]


def has_tags(instance: Instance, wanted: Sequence[str]) -> bool:
    """In any case of letters, as Consul compares them."""
    if not wanted:
        return True
    found = {tag.lower() for tag in instance.tags}
    return all(tag in found for tag in wanted)


def node_meta(request: Request) -> list[tuple[str, str]]:
    pairs = [value.partition(":") for name, value in request.query if name == "node-meta"]
    return [(key, value) for key, _, value in pairs]


def has_meta(node: Node | None, wanted: Iterable[tuple[str, str]]) -> bool:
    return all(node is not None and node.meta.get(key) == value for key, value in wanted)


def filter_of(request: Request, kind: Kind) -> Predicate | None:
    """None if there is none. Raises Refusal."""
    expression = request.argument("filter")
    return compile_filter(expression, kind) if expression else None


def require_name(rest: str, what: str) -> str:
    """The end of a path, which must not be missing. Raises Refusal."""
    if not rest:
        raise HttpError(400, f"Missing {what}")
    return rest
