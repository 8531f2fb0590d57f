"""Points generated requests at existing entries. This module does no I/O.

Schemathesis reuses an id only if its field in a response is named like the parameter. Many APIs name the two
differently, so the search also remembers which entries each collection, such as ``/notes/7/comments``, has shown.
"""

import json
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from typing import Final
from urllib.parse import quote

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests.openapi import ApiOperation

_ID_FIELDS: Final = ("id", "uid", "uuid", "slug")
_DEPTH_MAX: Final = 3
"""The depth at which entries may be wrapped, as in ``{"data": {"list": [...]}}``."""


class KnownIds:
    """The ids in each collection, oldest first."""

    def __init__(self) -> None:
        self._ids: dict[str, list[str]] = defaultdict(list)
        self._turn = 0

    def learn(self, response: WebExchange) -> None:
        """Remember the entries in a successful response, or forget the one that was deleted."""
        path = response.target.decode().partition("?")[0].rstrip("/")
        if response.method == "DELETE":
            collection, _, deleted = path.rpartition("/")
            self._ids[collection] = [known for known in self._ids[collection] if known != deleted]
        elif response.method in ("GET", "POST"):
            with suppress(ValueError, RecursionError):
                found = _ids_in(json.loads(response.body), path.rpartition("/")[2], _DEPTH_MAX)
                self._ids[path] = list(dict.fromkeys([*self._ids[path], *found]))

    def applied(self, request: WebRequest, operation: ApiOperation) -> WebRequest:
        """Return the request with a known id in place of each unknown one in its path. The newest ids take turns."""
        path, mark, query = request.target.decode().partition("?")
        segments = path.split("/")
        self._turn += 1
        for index, template in enumerate(operation.path.split("/")):
            known = self._ids.get("/".join(segments[:index])) if template == "{id}" else None
            if known and segments[index] not in known:
                segments[index] = known[-1 - self._turn % min(len(known), 3)]
        return request._replace(target=("/".join(segments) + mark + query).encode())


def _ids_in(value: object, collection: str, depth: int) -> Iterator[str]:
    if isinstance(value, dict):
        # In Google's style of API, an entry's name is its path, as in notes/7.
        named = str(value.get("name")).split("/")[-2:]
        own = (
            [named[1]] if named[0] == collection and named[1:] else [value[key] for key in _ID_FIELDS if value.get(key)]
        )
        if own:
            yield quote(str(own[0]), safe="")
            return
        value = list(value.values())
    if isinstance(value, list) and depth:
        for item in value:
            yield from _ids_in(item, collection, depth - 1)
