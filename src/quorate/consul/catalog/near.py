"""The ``near`` parameter. Quorate has no network coordinates, so only the named node's entries move to the front."""

import json
from collections.abc import Callable

from quorate.consul.catalog.backend import encode_json
from quorate.consul.catalog.json import JsonObject
from quorate.consul.http.parameters import node_of_request
from quorate.net.http.message import Pending, Request, Response

_Handler = Callable[[Request, str], Pending]


def nearest_first(request: Request, near: str, entries: list[JsonObject]) -> list[JsonObject]:
    """Return the entries with those of one node first, and otherwise in their order.

    ``near`` is a node's name, "_agent" for the caller's node, or "_ip" for the node with the caller's address.
    """
    field, origin = "Node", node_of_request(request) if near == "_agent" else near
    if near == "_ip":
        forwarded = request.headers.get("x-forwarded-for", "").partition(",")[0].strip()
        field, origin = "Address", forwarded or request.peer[0]

    def is_far(entry: JsonObject) -> bool:
        node = entry["Node"] if isinstance(entry["Node"], dict) else entry
        return str(node.get(field)).lower() != origin.lower()

    return sorted(entries, key=is_far)


def with_near(handler: _Handler) -> _Handler:
    """Wrap an endpoint that lists nodes, instances or checks, so that it applies ``?near=``."""

    def handle(request: Request, rest: str) -> Pending:
        near = request.argument("near")
        if not near:
            return handler(request, rest)
        found = handler(request, rest)
        pending = Pending(found.cancel)

        def respond(response: Response) -> None:
            if response.status == 200:
                body = encode_json(nearest_first(request, near, json.loads(response.body)))
                response = Response(200, body, response.content_type, response.headers)
            pending.respond(response)

        found.attach(respond)
        return pending

    return handle
