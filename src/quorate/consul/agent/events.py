"""``/v1/event``: user events. The latest are stored on the ensemble, so that all members list the same ones."""

from base64 import b64encode
from typing import Any, Final
from uuid import UUID

from quorate.consul.catalog import acl_filter
from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import RecordQuery
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import QueryResult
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
        """Handle ``GET /v1/event/list``. The index identifies the last event that is listed."""
        name = request.argument("name")

        def reader() -> QueryResult:
            place = self._backend.catalog.nodes().get(EVENTS)
            found = [] if place is None else _events(place)
            found = acl_filter.events(request.authorizer, [one for one in found if not name or one["Name"] == name])
            index = _index_of(found[-1]) if found else 1
            return index, lambda: self._backend.response(index, encode_json(found), ())

        return _EventQuery(self._backend, request, EVENTS, reader).start()


class _EventQuery(RecordQuery):
    def is_satisfied_by(self, index: int) -> bool:
        """Return whether the index differs from the client's. Event indexes have no order."""
        return index != self._index


def _index_of(event: dict[str, Any]) -> int:
    """Return the XOR of the two halves of the event's ID. ``consul watch`` finds its last event by this number."""
    high, low = divmod(UUID(event["ID"]).int, 1 << 64)
    return high ^ low or 1


def _events(place: Node) -> list[dict[str, Any]]:
    found = place.extra.get("events")
    return [event for event in found if isinstance(event, dict)] if isinstance(found, list) else []
