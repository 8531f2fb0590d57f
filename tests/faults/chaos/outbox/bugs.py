"""The usual mistakes in an outbox, which the bank test must detect. Each function plants one in its process."""

from collections.abc import Sequence
from unittest.mock import patch

from quorate.outbox import Inbox, Relay
from quorate.outbox.publisher import Publisher
from quorate.outbox.table import Event, Table

_oldest = Table.oldest


def cursor() -> None:
    """The relays share the last sequence number that they have published, and skip all events up to it."""

    def oldest(table: Table, held: Sequence[Event]) -> list[Event]:
        table.execute("delete from quorate_outbox where sequence_number <= (select max(number) from published)")
        return _oldest(table, held)

    def delete(table: Table, events: Sequence[Event]) -> None:
        if events:
            table.execute("insert into published values (%s)", max(events).sequence_number)

    patch.multiple(Table, oldest=oldest, delete=delete).start()


def early_delete() -> None:
    """The relay that has the lease deletes a batch before Kafka has acknowledged it."""
    real = Relay._publish

    def publish(relay: Relay, table: Table, publisher: Publisher, events: Sequence[Event], seconds: float) -> None:
        table.delete(events)
        real(relay, table, publisher, events, seconds)

    patch.object(Relay, "_publish", publish).start()


def newest_first() -> None:
    patch.object(Table, "oldest", lambda table, held: _oldest(table, held)[::-1]).start()


def no_inbox() -> None:
    patch.object(Inbox, "record", return_value=True).start()


BUGS = {bug.__name__: bug for bug in (cursor, early_delete, newest_first, no_inbox)}
