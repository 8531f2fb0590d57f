"""Remembers which entries each collection, such as ``/notes/7/comments``, has shown. This module does no I/O.

The ids in a path need not be the keys of a table. An API may encode them, or keep its data in Redis.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from typing import Final
from urllib.parse import quote

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.requests.generation.effects import top_level

_ID_FIELDS: Final = ("id", "uid", "uuid", "slug")
_PATH: Final = re.compile(r"(\w+)/[\w-]+")
_DEPTH_MAX: Final = 3
"""The depth at which entries may be wrapped, as in ``{"data": {"list": [...]}}``."""


class KnownIds:
    """The ids in each collection, oldest first."""

    def __init__(self) -> None:
        self._ids: dict[str, list[str]] = defaultdict(list)
        self.paths: dict[str, str] = {}
        """For each collection whose entries have names such as ``notes/7``, the name of the newest."""

    def learn(self, response: WebExchange) -> None:
        """Remember the entries in a successful response, or forget the one that was deleted."""
        path = response.target.decode().partition("?")[0].rstrip("/")
        if response.method == "DELETE":
            collection, _, deleted = path.rpartition("/")
            self._ids[collection] = [known for known in self._ids[collection] if known != deleted]
        elif response.method in ("GET", "POST"):
            with suppress(ValueError, RecursionError):
                found = _ids_in(json.loads(response.body), path.rpartition("/")[2], _DEPTH_MAX)
                if response.method == "POST" and (name := _PATH.fullmatch(str(top_level(response).get("name")))):
                    self.paths[name[1]] = name[0]
                # An entry that a request has created is newer than those that a list shows later.
                ids = [*self._ids[path], *found] if response.method == "POST" else [*found, *self._ids[path]]
                self._ids[path] = list(dict.fromkeys(reversed(ids)))[::-1]

    def under(self, collection: str) -> list[str]:
        """Return the ids under a path, in the form that a URL needs."""
        return self._ids.get(collection.rstrip("/"), [])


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
