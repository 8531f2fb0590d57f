"""A model of the outbox's tables. Numbers are assigned at the insert, and become visible at the commit."""

from collections.abc import Sequence
from itertools import count

from quorate.outbox.core.messages import Key, Page, Read, Row, Survey, SurveyResult


class Database:
    """The committed rows, the open transactions and the lease."""

    def __init__(self) -> None:
        self.rows: dict[int, Row] = {}
        self.transactions: dict[str, list[Row]] = {}
        self.scanned = 0
        """The numbers that reads have passed. An old snapshot keeps a row for each, even a deleted one."""
        self._last = self._timeline = 0
        self._ids = count()
        self._holder, self._expires_at = "", 0

    def begin(self) -> str:
        self.transactions[name := f"t{next(self._ids)}"] = []
        return name

    def insert(self, transaction: str, key: Key) -> Row:
        self._last += 1
        self.transactions[transaction].append(event := Row(self._last, f"e{next(self._ids)}", key, 100))
        return event

    def commit(self, transaction: str) -> list[Row]:
        events = self.transactions.pop(transaction)
        self.rows |= {event.number: event for event in events}
        return events

    def reuse_numbers(self, new_source: bool) -> None:
        """Abort the open transactions, and go on after the highest number in the table."""
        self.transactions.clear()
        self._last = max(self.rows, default=0)
        self._timeline += new_source

    def read(self, read: Read) -> Page:
        events: list[Row] = []
        depth, excluded = len(read.path), set(read.excluded)
        for number in range(read.after + 1, min(self._last, read.until or self._last) + 1):
            self.scanned += 1
            event = self.rows.get(number)
            if event and event.key[:depth] == read.path and not (excluded and event.key[depth] in excluded):
                events.append(event)
                if len(events) == read.limit:
                    break
        return Page(events, len(events) == read.limit, str(self._timeline) if events else None)

    def has_event(self, after: int) -> bool:
        return any(number > after for number in self.rows)

    def survey(self, survey: Survey) -> SurveyResult:
        writers = self.transactions if survey.until > survey.after else ()
        return SurveyResult(frozenset(writers), max(self.rows, default=0), str(self._timeline))

    def matching(self, events: Sequence[Row]) -> list[Row]:
        return [event for event in events if (row := self.rows.get(event.number)) and row.id == event.id]

    def take_lease(self, holder: str, duration: int, now: int) -> bool:
        if self._expires_at <= now or self._holder == holder:
            self._holder, self._expires_at = holder, now + duration
        return self._holder == holder
