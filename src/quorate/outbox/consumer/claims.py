"""Claims an event in the inbox before its handler runs, and confirms the claim afterwards.

To *claim* an event is to insert its row into the inbox. Another consumer instance that gets the same event then waits
for this transaction. It waits for at most one second, so that a frozen instance cannot block all partitions of the
waiting one.

An event must count as done only if its handler returns within the transaction that claimed the event. However, a
handler can send COMMIT itself, and in MySQL any DDL statement commits implicitly. Each subclass of ``Claim`` explains
how it deals with that.
"""

from abc import ABC, abstractmethod
from typing import Final

from quorate.optimistic.conflicts import causes, sqlstate
from quorate.outbox.consumer.event import Event
from quorate.outbox.dialects import MYSQL, POSTGRESQL, SQLITE, dialect_of
from quorate.outbox.inbox import has_row, row_id_of
from quorate.sql.adapter import Adapter

_NO_SUCH_CURSOR: Final = "34000"
_INSERT_WITH_TIMEOUT: Final = """
with saved as materialized (select current_setting('lock_timeout') as timeout)
insert into quorate_inbox (consumer, id) select %s, %s from saved where set_config('lock_timeout', '1s', true) <> ''
on conflict do nothing returning set_config('lock_timeout', (select timeout from saved), true)"""
"""Sets a short lock timeout, inserts the row, and restores the timeout for the handler, all in one round trip."""
_FORBID_COMMIT: Final = (
    "declare quorate_claim cursor with hold for select current_setting('the handler must not commit')"
)
_DEAD_LETTER: Final = "from quorate_dead_letters where consumer = %s and id = %s"
_UNCONFIRMED: Final = "'9999-01-01'"
_UNCONFIRMED_ROW: Final = f"consumer = %s and id = %s and received_at = {_UNCONFIRMED}"


class EndedTransactionError(Exception):
    """The handler's SQL has ended the transaction. Another attempt could repeat what it has committed."""

    __optimistic_conflict__ = False

    def __init__(self) -> None:
        super().__init__("the handler has ended the transaction, and may have committed")


class Claim(ABC):
    """The claim of one consumer on one event, in an open transaction.

    ``replayed_id`` is the id of the event's dead letter if that is being replayed, and otherwise None.
    """

    def __init__(self, adapter: Adapter, group: str, event: Event, replayed_id: str | None) -> None:
        self._adapter = adapter
        self._dialect = dialect_of(adapter.vendor)
        self._key = (group, row_id_of(event.topic, event.id))
        self._is_replay = replayed_id is not None
        self._dead_letter_key = (group, replayed_id or self._key[1])
        self._key_without_topic = None if self._is_replay or event.id == self._key[1] else (group, event.id)
        """The key under which an earlier version may have recorded the event."""

    async def acquire(self, *, insists: bool = False) -> bool:
        """Claim the event, and return whether it still needs to be handled.

        A dead letter that another instance is replaying is skipped. With ``insists``, it raises the database's error.

        Raises EndedTransactionError if the handler of an earlier attempt committed part of its work.
        """
        if self._is_replay:
            lock = "" if self._dialect is SQLITE else f"for update {'nowait' if insists else 'skip locked'}"
            sql = f"select 1 {_DEAD_LETTER} and replay = true {lock}"
            if not await self._adapter.fetch(sql, *self._dead_letter_key):
                return False
            sql = f"delete from quorate_inbox where consumer = %s and id = %s and received_at <> {_UNCONFIRMED}"
            await self._adapter.execute(sql, *self._key)
        return await self._insert()

    async def delete_dead_letter(self) -> None:
        await self._adapter.execute(f"delete {_DEAD_LETTER}", *self._dead_letter_key)

    async def _was_recorded_without_topic(self) -> bool:
        return self._key_without_topic is not None and await has_row(self._adapter, *self._key_without_topic)

    @abstractmethod
    async def confirm(self) -> None:
        """Let the commit mark the event as done, and delete a replayed dead letter. Raises EndedTransactionError."""

    @abstractmethod
    async def _insert(self) -> bool: ...


class _PostgresClaim(Claim):
    """Makes the server refuse a COMMIT that the handler sends.

    A commit runs the query of each cursor that is declared ``WITH HOLD``, so the claim declares such a cursor with a
    query that always fails. Closing the cursor allows the commit, and proves that the transaction is the same one. That
    needs no privilege and no table, so the handler may change its role and its ``search_path``.

    Source: "DECLARE" in PostgreSQL's reference.
    """

    async def _insert(self) -> bool:
        is_new = await self._adapter.execute_two(_INSERT_WITH_TIMEOUT, self._key, _FORBID_COMMIT)
        if not is_new or await self._was_recorded_without_topic():
            await self.confirm()
            return False
        if self._is_replay:
            await self.delete_dead_letter()
        return True

    async def confirm(self) -> None:
        try:
            await self._adapter.execute("close quorate_claim")
        except Exception as error:
            if _NO_SUCH_CURSOR in map(sqlstate, causes(error)):
                raise EndedTransactionError from error
            raise


class _DatedClaim(Claim):
    """Gives the row an impossible date until it is confirmed, because MySQL and SQLite cannot refuse a commit.

    If another transaction can see such a row, a handler has committed a part of its work, and has not returned.
    """

    async def _insert(self) -> bool:
        row = f"quorate_inbox (consumer, id, received_at) values (%s, %s, {_UNCONFIRMED})"
        if self._dialect is MYSQL:
            await self._adapter.execute("set @quorate_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1")
        is_new = await self._adapter.execute(self._dialect.insert_new.format(row), *self._key)
        has_older_row = is_new and await self._was_recorded_without_topic()
        if self._dialect is MYSQL:  # Restore the timeout. An error skips this, but the connection is then closed.
            await self._adapter.execute("set innodb_lock_wait_timeout = @quorate_wait")
        if is_new and not has_older_row:
            return True
        key = (has_older_row and self._key_without_topic) or self._key
        if await self._adapter.fetch(f"select 1 from quorate_inbox where {_UNCONFIRMED_ROW}", *key):
            raise EndedTransactionError
        if is_new:
            await self.confirm()
        return False

    async def confirm(self) -> None:
        sql = f"update quorate_inbox set received_at = {self._dialect.now} where {_UNCONFIRMED_ROW}"
        if not await self._adapter.execute(sql, *self._key):
            raise EndedTransactionError
        if self._is_replay:
            await self.delete_dead_letter()


def claim_of(adapter: Adapter, group: str, event: Event, replayed_id: str | None) -> Claim:
    """Return the kind of claim that suits the database. Raises UsageError if that is not supported."""
    if dialect_of(adapter.vendor) is POSTGRESQL:
        return _PostgresClaim(adapter, group, event, replayed_id)
    return _DatedClaim(adapter, group, event, replayed_id)
