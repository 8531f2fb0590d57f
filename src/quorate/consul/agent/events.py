"""``/v1/event``: user events. The latest are stored on the ensemble, so that all members list the same ones."""

from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final
from uuid import UUID

from quorate.consul.catalog import acl_filter
from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import read_list
from quorate.consul.errors import HttpError
from quorate.consul.http.responses import json_response
from quorate.net.http.message import Pending, Request
from quorate.registry.catalog.records import Node

EVENTS: Final = f"{INTERNAL_PREFIX}events"
KEPT_MAX: Final = 256
KEPT_BYTES_MAX: Final = 128 << 10
PAYLOAD_MAX: Final = 8 << 10


class EventEndpoints:
    """The event endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend

    def fire(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/event/fire/<name>``."""
        if not rest:
            raise HttpError(400, "Missing name")
        request.authorizer.require("event", rest, write=True)
        if len(request.body) > PAYLOAD_MAX:
            raise HttpError(500, f"user event of {len(request.body)} bytes exceeds limit of {PAYLOAD_MAX} bytes")
        event: dict[str, Any] = {
            "ID": str(UUID(int=self._backend.env.random.getrandbits(128), version=4)),
            "Name": rest,
            "Payload": b64encode(request.body).decode() if request.body else None,
            "NodeFilter": request.argument("node") or "",
            "ServiceFilter": request.argument("service") or "",
            "TagFilter": request.argument("tag") or "",
            "Version": 1,
            "LTime": 0,
        }

        def edit(before: Node | None) -> Node:
            place = before or Node(EVENTS)
            events = _events(place)
            later = max((number for one in events if isinstance(number := one.get("LTime"), int)), default=1) + 1
            events = [*events, {**event, "LTime": later}][-KEPT_MAX:]
            while len(events) > 1 and len(encode_json(events)) > KEPT_BYTES_MAX:
                del events[: len(events) // 4 + 1]
            return place._replace(extra={"events": events})

        return self._backend.write(
            lambda done: self._backend.registry.change_node(EVENTS, edit, done), lambda: json_response(event)
        )

    def list(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/event/list``. A new event wakes all blocking queries, whatever name they filter by."""
        name = request.argument("name")

        def reader() -> tuple[int, Callable[[], bytes]]:
            place = self._backend.catalog.nodes().get(EVENTS)
            found = [] if place is None else _events(place)
            index = self._backend.catalog.index_of_node(EVENTS)
            return index, lambda: encode_json([event for event in found if not name or event.get("Name") == name])

        return read_list(self._backend, request, None, reader, acl_filter.events)


def _events(place: Node) -> list[dict[str, Any]]:
    found = place.extra.get("events")
    return [event for event in found if isinstance(event, dict)] if isinstance(found, list) else []
