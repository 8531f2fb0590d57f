"""The usual mistakes in an outbox, which the bank test must detect. Each function plants one in its process."""

from collections.abc import Sequence
from dataclasses import replace
from unittest.mock import patch
from uuid import uuid4

from quorate.outbox.consumer import processor
from quorate.outbox.consumer.claims import Claim, claim_of
from quorate.outbox.consumer.event import Event
from quorate.outbox.core.messages import Page, Read, Row, Series
from quorate.outbox.publisher import Publisher
from quorate.outbox.table import Table
from quorate.sql.adapter import Adapter

_read, _send = Table.read, Publisher.send


def cursor() -> None:
    """The relays share the last sequence number that they have published, and skip all events up to it."""

    def read(table: Table, query: Read) -> Page:
        table.execute("delete from quorate_outbox where sequence_number <= (select max(number) from published)")
        return _read(table, query)

    def delete(table: Table, events: Sequence[Row]) -> None:
        table.execute("insert into published values (%s)", max(events).number)

    patch.multiple(Table, read=read, delete=delete).start()


def early_delete() -> None:
    """The relay deletes a batch before Kafka has acknowledged it."""

    def read(table: Table, query: Read) -> Page:
        if (page := _read(table, query)).events:
            table.delete(page.events)
        return page

    patch.object(Table, "read", read).start()


def newest_first() -> None:
    def send(publisher: Publisher, batch: Sequence[Series]) -> None:
        _send(publisher, [series._replace(events=series.events[::-1]) for series in batch])

    patch.object(Publisher, "send", send).start()


def no_inbox() -> None:
    def claim_anew(adapter: Adapter, group: str, event: Event, _replayed_id: str | None) -> Claim:
        return claim_of(adapter, group, replace(event, id=str(uuid4())), None)

    patch.object(processor, "claim_of", claim_anew).start()


BUGS = {bug.__name__: bug for bug in (cursor, early_delete, newest_first, no_inbox)}
