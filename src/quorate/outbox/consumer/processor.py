"""Applies an event in one transaction with the inbox, or stores it as a dead letter.

The dead letters are in the inbox's database, so an event becomes either applied or a dead letter, and never both.

One rule prevents loss on every database: an event is marked as done by the last statement of the transaction in which
its handler has returned. Until then it is only locked, so nothing that a handler commits can contain the mark. A
savepoint proves that the transaction is still the same one.
"""

import inspect
import logging
import traceback
from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.outbox import connections
from quorate.outbox.connections import Result, Statement, Steps, Value
from quorate.outbox.consumer import outages
from quorate.outbox.consumer.event import Event, from_json, span, to_json
from quorate.outbox.consumer.transactions import Transaction, Transactions, resolved
from quorate.outbox.dialects import Dialect
from quorate.outbox.inbox import Inbox

log = logging.getLogger(__name__)

_ERROR_MAX: Final = 2000
_DEAD_LETTERS: Final = "from quorate_dead_letters where consumer = %s"
_DELETE_DEAD_LETTER: Final = f"delete {_DEAD_LETTERS} and id = %s"


class HandlerError(Exception):
    """An attempt has failed although the database works. Only such an attempt counts towards a dead letter."""


class _EndedTransactionError(HandlerError):
    """The handler's SQL has ended the transaction. Another attempt could repeat what it has committed."""


class _HandlerKindError(TypeError):
    """The handler is of a kind that this consumer cannot run."""


class Processor:
    """The database's side of one consumer.

    Its methods raise TypeError or UsageError if the consumer is set up wrongly. Any other error means "try again".
    """

    def __init__(self, database: Any, group: str, inbox: Inbox, handler: Callable[..., Any], is_async: bool) -> None:
        self._transactions = Transactions(database, is_async)
        self._group, self._inbox, self._handler, self._is_async = group, inbox, handler, is_async
        is_generator = inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)
        if is_generator or (inspect.iscoroutinefunction(handler) and not is_async):
            raise _wrong_kind()
        try:
            inspect.signature(handler, follow_wrapped=False).bind(None, None)
        except TypeError as error:
            raise TypeError(f"the handler is invalid ({error}), expected handler(connection, event)") from None

    async def close(self) -> None:
        await self._transactions.close()

    async def process(self, event: Event, *, is_last_attempt: bool, is_replay: bool = False) -> None:
        """Make one attempt. If it returns, the event is applied or a dead letter, and its offset may move."""
        has_returned = False
        try:
            with span(event, self._group):
                async with self._transactions.begin() as transaction:
                    if await self._lock(transaction, event, is_replay):
                        await self._configure(transaction, lambda dialect: dialect.save_scope)
                        await self._handle(transaction, event)
                        has_returned = True
                        await self._configure(transaction, lambda dialect: dialect.restore_scope)
                        await self._mark_done(transaction, event, is_replay)
        except Exception as error:
            # A deferred constraint fails after the handler has returned.
            if not isinstance(error, HandlerError) and not has_returned:
                raise
            if outages.is_outage(error) or outages.is_disconnection(error):
                raise outages.OutageError(describe(error)) from error
            if not is_last_attempt and not isinstance(error, _EndedTransactionError):
                raise HandlerError(describe(error)) from error
            await self._store_dead_letter(event, error, is_replay)

    async def count_dead_letters(self) -> int:
        async with self._transactions.begin() as transaction:
            return int((await self._run(transaction, f"select count(*) {_DEAD_LETTERS}")).values[0])

    async def next_replay(self, topics: Sequence[str]) -> Event | None:
        """Return the oldest dead letter that an operator has marked."""
        marked = f"{_DEAD_LETTERS} and replay = true and topic in ({', '.join(['%s'] * len(topics))})"
        async with self._transactions.begin() as transaction:
            found = await self._run(transaction, f"select event {marked} order by failed_at limit 1", *topics)
        return from_json(found.values[0]) if found.rows else None

    async def _lock(self, transaction: Transaction, event: Event, is_replay: bool) -> bool:
        """Return whether the event is still to be handled. Other instances then wait for this transaction.

        The wait is short, or a frozen instance would stop all our partitions. After an error, the connection is closed.
        """
        await self._configure(transaction, lambda dialect: [dialect.limit_lock_wait])
        record = self._inbox.record_async if self._is_async else self._inbox.record
        if is_replay:
            sql = f"select 1 {_DEAD_LETTERS} and id = %s and replay = true for update"
            is_open = bool((await self._run(transaction, sql, event.id)).rows)
        elif is_open := await resolved(record(transaction.connection, event.id)):
            # The key's lock remains.
            await self._run(transaction, "delete from quorate_inbox where consumer = %s and id = %s", event.id)
        await self._configure(transaction, lambda dialect: [dialect.restore_lock_wait])
        return is_open

    async def _mark_done(self, transaction: Transaction, event: Event, is_replay: bool) -> None:
        sql = _DELETE_DEAD_LETTER if is_replay else "insert into quorate_inbox (consumer, id) values (%s, %s)"
        await self._run(transaction, sql, event.id)

    async def _handle(self, transaction: Transaction, event: Event) -> None:
        """Run the handler. Raises HandlerError unless it returns, and leaves the transaction intact."""
        await resolved(transaction.execute("savepoint quorate_handler"))
        try:
            result = self._handler(transaction.session or transaction.connection, event)
            if self._is_async:
                if not inspect.isawaitable(result):
                    raise _wrong_kind()
                result = await result
            # A decorator or a lambda can hide a function whose body has not run.
            if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                if inspect.iscoroutine(result):
                    result.close()
                raise _wrong_kind()
            if transaction.session:
                await resolved(transaction.session.commit())
        except _HandlerKindError:
            raise
        except Exception as error:
            await _end_savepoint(transaction, "rollback to")
            # A driver must not see the handler's own exception: psycopg's block would swallow a psycopg.Rollback.
            raise HandlerError(describe(error)) from error
        if cause := await _end_savepoint(transaction, "release"):
            raise HandlerError("the handler has rolled back or hidden an SQL error, expected it to raise") from cause

    async def _store_dead_letter(self, event: Event, error: Exception, is_replay: bool) -> None:
        insert = "insert into quorate_dead_letters (consumer, id, topic, event, error) values (%s, %s, %s, %s, %s)"
        reason = describe(error)[:_ERROR_MAX].encode("unicode_escape").decode()
        async with self._transactions.begin() as transaction:
            if not await self._lock(transaction, event, is_replay):
                log.warning("%s: %s has been handled, despite an error", self._group, event, exc_info=error)
                return
            await self._mark_done(transaction, event, is_replay)
            # A dead letter can outlive its id in the inbox.
            await self._run(transaction, _DELETE_DEAD_LETTER, event.id)
            await self._run(transaction, insert, event.id, event.topic, to_json(event), reason)
        log.error("%s: %s is now in quorate_dead_letters", self._group, event, exc_info=error)

    async def _run(self, transaction: Transaction, sql: str, *parameters: object) -> Result:
        """Run a statement whose first parameter is the group."""

        def steps(_: Dialect) -> Steps[Result]:
            return (yield Statement(sql, (self._group, *parameters), returns_rows=sql.startswith("select")))

        return await self._operate(transaction, steps)

    async def _configure(self, transaction: Transaction, statements: Callable[[Dialect], Sequence[str]]) -> None:
        def steps(dialect: Dialect) -> Steps[None]:
            for sql in statements(dialect):
                yield Statement(sql, ())

        await self._operate(transaction, steps)

    async def _operate(self, transaction: Transaction, steps: Callable[[Dialect], Steps[Value]]) -> Value:
        if self._is_async:
            return await connections.run_async(transaction.connection, steps)
        return connections.run(transaction.connection, steps)


def describe(error: BaseException) -> str:
    if isinstance(error, HandlerError | outages.OutageError):
        return str(error)
    return "".join(traceback.format_exception_only(error)).strip()


async def _end_savepoint(transaction: Transaction, command: str) -> Exception | None:
    """Check that the handler has left us the same transaction, and return the error if that has failed."""
    try:
        await resolved(transaction.execute(f"{command} savepoint quorate_handler"))
    except Exception as error:
        if outages.is_outage(error) or outages.is_disconnection(error):
            raise outages.OutageError(describe(error.__context__ or error)) from error
        if outages.is_missing_savepoint(error):
            raise _EndedTransactionError("the handler has ended the transaction, and may have committed") from error
        return error
    return None


def _wrong_kind() -> TypeError:
    return _HandlerKindError(
        "the handler is of the wrong kind, expected def for Consumer or async def for AsyncConsumer, without yield"
    )
