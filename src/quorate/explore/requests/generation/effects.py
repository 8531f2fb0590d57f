"""Tells from its effects whether a generated request has succeeded. This module does no I/O.

Many APIs refuse a request with status 200, and each has its own field for the reason. So a request has succeeded if it
has changed the data. The changes that any request may make do not count, such as a log entry or a session's last use.

Status 202 counts as a success too.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.common.data import EntryKind
from quorate.explore.requests.changes import EntryChange
from quorate.explore.requests.references import Column
from quorate.faults.protocols.http import SAFE_METHODS

_SUCCESSES: Final = ("200", "201", "202", "204")
_ERROR: Final = re.compile(r"[45]\d\d+")
_READS_MAX: Final = 5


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
        self._first_codes: dict[str, set[tuple[str, str]]] = {}
        """The codes of the first reading routes. These need no id, so most of them succeed."""
        self._idle_codes: dict[str, set[str]] = defaultdict(set)
        """For each field, its values in the responses to writing requests that have changed nothing."""
        self.refusal_fields: set[str] = set()
        """The fields that have a number in the response to a wrong login."""

    def judge(self, route: str, response: WebExchange, changes: Sequence[EntryChange]) -> list[EntryChange]:
        """Return the changes that are a request's own work. There are none if it has failed."""
        if response.status >= 400:
            return []
        is_read, codes = response.method in SAFE_METHODS, codes_of(response)
        if is_read:
            if len(self._first_codes) < _READS_MAX:
                self._first_codes.setdefault(route, codes)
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
        if own and not self.reports_failure(response):
            return own
        for name, value in codes if not own and not is_read else ():
            self._idle_codes[name].add(value)
        return []

    def reports_failure(self, response: WebExchange) -> bool:
        """Return whether a response lacks the code that most of the first reads have.

        A refused request may still write, for example to count a wrong password or to log its error.
        """
        counts = Counter(code for each in self._first_codes.values() for code in each)
        usual = dict(code for code, count in counts.items() if count > len(self._first_codes) / 2)
        for name, value in codes_of(response):
            if usual.get(name, value) == value or _ERROR.fullmatch(usual[name]) or value in _SUCCESSES:
                continue
            # The reads may also agree on a field that is no code, such as the number of their page.
            is_error = usual[name] == "200" and _ERROR.fullmatch(value)
            if is_error or name in self.refusal_fields or value in self._idle_codes[name]:
                return True
        return False


def _is_log_entry(change: EntryChange, response: WebExchange) -> bool:
    """Return whether a change adds a row that holds the request's own path."""
    target = response.target.decode()
    if change.old or not change.new or change.new.kind is not EntryKind.ROW:
        return False
    return not {target, target.partition("?")[0]}.isdisjoint(change.new.fields.values())
