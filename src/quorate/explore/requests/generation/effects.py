"""Tells from its effects whether a generated request has succeeded. This module does no I/O.

Many APIs refuse a request with status 200, and each has its own field for the reason. So a request has succeeded if it
has changed the data. The changes that any request may make do not count, such as a log entry or a session's last use.

Status 202 counts as a success too.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.common.data import EntryKind
from quorate.explore.requests.changes import EntryChange
from quorate.explore.requests.references import Column
from quorate.faults.protocols.http import SAFE_METHODS

_ROUTES_MIN: Final = 3
"""The number of routes that must agree before something counts as a habit of the API."""


def top_level(response: WebExchange) -> dict[str, object]:
    """Return the fields of a response that is a JSON object."""
    with suppress(ValueError, RecursionError):
        if isinstance(body := json.loads(response.body), dict):
            return body
    return {}


def codes_of(response: WebExchange) -> set[tuple[str, str]]:
    """Return the top-level fields that could be a code for success or failure."""
    fields = top_level(response).items()
    return {(name, str(value)) for name, value in fields if isinstance(value, int) or _is_word(value)}


def _is_word(value: object) -> bool:
    return isinstance(value, str) and value.isascii() and value.replace("_", "").isalnum() and len(value) < 16


class Effects:
    """The habits of an API, as far as the responses so far show them."""

    def __init__(self) -> None:
        self._reads: dict[str, set[Column]] = {}
        """The columns that each reading route has changed."""
        self._codes: dict[str, set[tuple[str, str]]] = {}
        """The codes of each route's first success."""
        self._idle_codes: dict[str, set[str]] = defaultdict(set)
        """For each field, its values in the responses to writing requests that have changed nothing."""
        self._statuses: set[str] = set()
        """The fields in which a reading route has repeated its status 200."""

    def judge(self, route: str, response: WebExchange, changes: Sequence[EntryChange]) -> list[EntryChange]:
        """Return the changes that are a request's own work. There are none if it has failed."""
        if response.status >= 400:
            return []
        is_read, codes = response.method in SAFE_METHODS, codes_of(response)
        if is_read:
            self._statuses |= {name for name, value in codes if value == "200"}
            self._reads[route] = {column for change in changes for column, _ in change.columns()}
        counts = Counter(column for columns in self._reads.values() for column in columns)
        usual = {column for column, count in counts.items() if count > max(len(self._reads) / 2, 1)}
        own = [
            change
            for change in changes
            if any(is_real and column not in usual for column, is_real in change.columns())
            and not _is_log_entry(change, response)
            and not (is_read and change.new and change.new.ttl is not None)  # The request has filled a cache.
        ]
        if own and not self._reports_failure(codes):
            self._codes.setdefault(route, codes)
            return own
        for name, value in codes if not own and not is_read else ():
            self._idle_codes[name].add(value)
        return []

    def _reports_failure(self, codes: set[tuple[str, str]]) -> bool:
        """Return whether a response has a failure's code in a field on which the successful routes agree.

        A refused request may still write, for example to count a wrong password.
        """
        if any(name in self._statuses and value.isdecimal() and int(value) >= 400 for name, value in codes):
            return True
        counts = Counter(code for each in self._codes.values() for code in each)
        agreed = dict(code for code, count in counts.items() if count >= max(_ROUTES_MIN, 0.8 * len(self._codes)))
        return any(agreed.get(name, value) != value and value in self._idle_codes[name] for name, value in codes)


def _is_log_entry(change: EntryChange, response: WebExchange) -> bool:
    """Return whether a change adds a row that holds the request's own path."""
    target = response.target.decode()
    if change.old or not change.new or change.new.kind is not EntryKind.ROW:
        return False
    return not {target, target.partition("?")[0]}.isdisjoint(change.new.fields.values())
