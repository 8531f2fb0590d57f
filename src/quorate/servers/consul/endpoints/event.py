"""``/v1/event``: user events. The latest events are replicated, so that all members list the same ones.

In Consul, an agent keeps a received event if the filters select that agent. Here an event's recipients are
decided when it is fired, and stored with it. They must not change later, or ``consul watch`` would repeat events.
"""

from base64 import b64encode
from collections.abc import Sequence
from typing import Any, Final
from uuid import UUID

from quorate.common.net.http.message import Pending, Request
from quorate.common.regex import Regex, RegexError
from quorate.servers.consul.catalog import topics
from quorate.servers.consul.catalog.backend import CatalogBackend, encode_json
from quorate.servers.consul.catalog.blocking_queries import CatalogQuery
from quorate.servers.consul.http.blocking_query import QueryResult
from quorate.servers.consul.http.parameters import NODE_HEADER, node_of_request
from quorate.servers.consul.http.responses import json_response, mark_filtered
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.registry import Transaction
from quorate.servers.registry.state.rows import Document, Table

EVENTS: Final = Table("events")
KEPT_MAX: Final = 256
KEPT_BYTES_MAX: Final = 128 << 10
PAYLOAD_MAX: Final = 8 << 10
_FILTER_MAX: Final = 1000
"""The size limit of a filter, in characters and in compiled instructions."""
_RECIPIENTS: Final = "recipients"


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
        node, service, tag = (_filter(request, name) for name in ("node", "service", "tag"))
        if tag is not None and service is None:
            raise HttpError(500, "Cannot provide tag filter without service filter")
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

        def plan(transaction: Transaction) -> None:
            new = {**event, _RECIPIENTS: self._recipients(node, service, tag)}
            transaction.put(EVENTS, event["ID"], new)
            size = len(encode_json(new))
            for count, old in enumerate(reversed(self._events()), 2):
                size += len(encode_json(old))
                if count > KEPT_MAX or size > KEPT_BYTES_MAX:
                    transaction.delete(EVENTS, old["ID"])

        return self._backend.transact(plan, lambda: json_response(event))

    def _events(self) -> Sequence[Document]:
        """Return the stored events, oldest first."""
        return sorted(self._backend.catalog.documents(EVENTS).values(), key=lambda event: event["CreateIndex"])

    def _recipients(self, node: Regex | None, service: Regex | None, tag: Regex | None) -> dict[str, Any]:
        """Return the creation index of the newest node, and the names of the matching nodes if there is a filter."""
        nodes = self._backend.nodes()

        def offers(name: str) -> bool:
            # As in Consul, the service filter matches the services' IDs, not their names.
            return service is None or any(
                service.search(one.id) and (tag is None or any(map(tag.search, one.tags)))
                for one in self._backend.on_node(name)
            )

        found: dict[str, Any] = {"newest": max((one.created for one in nodes.values()), default=0)}
        if node is not None or service is not None:
            found["nodes"] = [name for name in nodes if (node is None or node.search(name)) and offers(name)]
        return found

    def list(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/event/list``. The index identifies the last event that is listed."""
        name, caller = request.argument("name"), node_of_request(request)

        def is_recipient(event: dict[str, Any]) -> bool:
            recipients, node = event[_RECIPIENTS], self._backend.catalog.nodes().get(caller)
            if NODE_HEADER in request.headers and (node is None or node.created > recipients["newest"]):
                return False  # The agent joined after the event was fired.
            return "nodes" not in recipients or caller in recipients["nodes"]

        def reader() -> QueryResult:
            found = [_shown(one) for one in self._events() if is_recipient(one)]
            named = [one for one in found if not name or one["Name"] == name]
            found = [one for one in named if request.authorizer.allows("event", one["Name"])]
            index = _index_of(found[-1]) if found else 1
            return index, lambda: mark_filtered(
                request, self._backend.response(index, encode_json(found), ()), len(found) < len(named)
            )

        return _EventQuery(self._backend, request, [topics.table(EVENTS.name)], reader).start()


class _EventQuery(CatalogQuery):
    def is_satisfied_by(self, index: int) -> bool:
        """Return whether the index differs from the client's. Event indexes have no order."""
        return index != self._index


def _filter(request: Request, name: str) -> Regex | None:
    """Return the compiled filter in a parameter, or None. Raises HttpError."""
    pattern = request.argument(name)
    try:
        return Regex(pattern, max_length=_FILTER_MAX, max_instructions=_FILTER_MAX) if pattern else None
    except RegexError as error:
        raise HttpError(500, f"Invalid {name} filter: {error}") from None


def _shown(event: dict[str, Any]) -> dict[str, Any]:
    hidden = (_RECIPIENTS, "CreateIndex", "ModifyIndex")
    return {name: value for name, value in event.items() if name not in hidden} | {"LTime": event["CreateIndex"]}


def _index_of(event: dict[str, Any]) -> int:
    """Return the XOR of the two halves of the event's ID. ``consul watch`` finds its last event by this number."""
    high, low = divmod(UUID(event["ID"]).int, 1 << 64)
    return high ^ low or 1
