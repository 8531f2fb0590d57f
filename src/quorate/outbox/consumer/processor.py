"""Applies an event in one transaction with the inbox, or stores it as a dead letter.

The dead letters are in the inbox's database, so an event is either applied or a dead letter, and never both.

An error does not say whether the event or the database is to blame: a handler that is too slow can lose its connection
just as it does in a failover. So after each failure, the processor tries a write on a fresh connection. If that works,
the failure counts against the event.
"""

import asyncio
import inspect
import logging
import traceback
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final
from uuid import uuid4

from quorate.errors import UsageError
from quorate.optimistic.attempts import WatchedAttempt
from quorate.optimistic.ownership import declaring
from quorate.optimistic.retry import Retry, repeat
from quorate.outbox.consumer.claims import EndedTransactionError, claim_of
from quorate.outbox.consumer.dead_letters import DeadLetters
from quorate.outbox.consumer.event import Event, span
from quorate.outbox.consumer.transactions import Transaction, Transactions
from quorate.outbox.dialects import dialect_of
from quorate.outbox.inbox import Expiry
from quorate.sql import current
from quorate.sql.drivers import class_names
from quorate.sql.versions import why_newer

log = logging.getLogger(__name__)

_ERROR_MAX: Final = 2000
_WAITING: Final = "an earlier event with this key has failed"
_CONFLICTS: Final = Retry(deadline=3, longest_pause=0.05)
"""The policy for retrying conflicts immediately. If they continue until the deadline, they count as one failure.

The deadline allows for the one second that PostgreSQL takes to detect a deadlock.
"""


class HandlerError(Exception):
    """An attempt has failed although the database works. Only such an attempt counts towards a dead letter.

    Attributes:
        is_final: True if the handler may have committed something, so that it must not be called again.
    """

    def __init__(self, error: Exception, committed: str = "") -> None:
        warning = f"the handler is not repeated, because {committed} may have taken effect: " if committed else ""
        super().__init__(warning + describe(error))
        self.is_final = bool(committed) or isinstance(error, EndedTransactionError)


class _HandlerKindError(TypeError):
    def __init__(self) -> None:
        super().__init__(
            "the handler is of the wrong kind, expected def for Consumer or async def for AsyncConsumer, without yield"
        )


class Processor:
    """The database's side of one consumer.

    Its methods raise TypeError or UsageError if the consumer is set up wrongly. Any other error means "try again".
    """

    def __init__(
        self, transactions: Transactions, group: str, expiry: Expiry, handler: Callable[..., Any], is_async: bool
    ) -> None:
        self._transactions = transactions
        self._group, self._expiry, self._handler, self._is_async = group, expiry, handler, is_async
        self._has_checked_versions = False
        self._unblocked: dict[tuple[str, int], int] = {}
        """For each partition, the offset of an event that is known to have no dead letter before it."""
        is_generator = inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)
        if is_generator or (inspect.iscoroutinefunction(handler) and not is_async):
            raise _HandlerKindError
        try:
            inspect.signature(handler, follow_wrapped=False).bind(None, None)
        except TypeError as error:
            raise TypeError(f"the handler is invalid ({error}), expected handler(connection, event)") from None

    async def close(self) -> None:
        await self._transactions.close()

    async def apply(self, event: Event, replayed_id: str | None = None) -> bool:
        """Try once to apply an event, and return False if it was skipped. Raises HandlerError.

        After a normal return, the event's offset may be committed.
        """
        has_called_handler = is_applied = False
        own_commit = ""

        async def attempt() -> None:
            nonlocal has_called_handler, is_applied, own_commit
            async with self._transactions.begin() as transaction:
                own_commit = record.committed  # So far, this can only be the consumer's two-phase commit.
                adapter = transaction.adapter
                with declaring(adapter.connection):
                    claim = claim_of(adapter, self._group, event, replayed_id)
                    is_applied = await claim.acquire()
                    if is_applied:
                        await self._expiry.purge_if_due(adapter)
                        has_called_handler = True
                        await self._handle(transaction, event)
                        await claim.confirm()

        record = WatchedAttempt(lambda: None)
        try:
            with span(event, self._group), record:
                await repeat(_CONFLICTS, attempt, "the handler", self._is_async)
        except _HandlerKindError:
            raise
        except Exception as error:
            # The inbox's row shares the outcome of a transaction in doubt, so the next attempt finds it out.
            is_in_doubt = "quorate.InDoubtError" in class_names(error)
            failure = HandlerError(error, record.committed_beside(own_commit if is_in_doubt else ""))
            if not failure.is_final:
                if not has_called_handler:
                    raise
                await self._check_database()
            raise failure from error
        return is_applied

    async def apply_in_order(self, event: Event) -> None:
        """Apply a new event, or store it behind the dead letters of its key. Raises HandlerError."""
        await self._check_versions()
        partition = (event.topic, event.partition)
        is_unblocked = self._unblocked.pop(partition, None) == event.offset
        if not is_unblocked and event.key is not None:
            async with self.dead_letters() as letters:
                is_unblocked = await letters.is_empty()
                must_wait = not is_unblocked and await letters.first_of_key(event) is not None
            if must_wait:
                await self.store_dead_letter(event, None)
                return
        # A skipped event, or a gap in the offsets, may be a dead letter that another instance has stored.
        if await self.apply(event) and is_unblocked:
            self._unblocked[partition] = event.offset + 1

    async def store_dead_letter(self, event: Event, error: HandlerError | None, replayed_id: str | None = None) -> None:
        """Store an event that has failed, or that has to wait. After a normal return, its offset may be committed."""
        reason = _WAITING if error is None else str(error)[:_ERROR_MAX].encode("unicode_escape").decode()
        is_final = error is not None and error.is_final
        async with self._transactions.begin() as transaction:
            claim = claim_of(transaction.adapter, self._group, event, replayed_id)
            try:
                if not await claim.acquire(insists=True):
                    if error is not None:
                        log.warning("%s: %s has been handled, despite an error", self._group, event, exc_info=error)
                    return
            except EndedTransactionError as ended:
                reason, is_final = reason if is_final else f"{ended}: {reason}", True
            await claim.confirm()
            # An older dead letter for this event may still exist, even if its id has expired from the inbox.
            await claim.delete_dead_letter()
            await DeadLetters(transaction.adapter, self._group).insert(event, replayed_id, reason, replay=not is_final)
        if is_final or (error is not None and replayed_id is None):
            log.error("%s: %s is now in quorate_dead_letters", self._group, event, exc_info=error)
        else:
            log.warning("%s: %s waits in quorate_dead_letters: %s", self._group, event, reason)

    @asynccontextmanager
    async def dead_letters(self) -> AsyncIterator[DeadLetters]:
        """Read the dead letters in a transaction of their own, so that no handler gets its snapshot."""
        await self._check_versions()
        async with self._transactions.begin() as transaction:
            yield DeadLetters(transaction.adapter, self._group)

    async def _check_versions(self) -> None:
        if not self._has_checked_versions:
            async with self._transactions.begin() as transaction:
                rows = await transaction.adapter.fetch(dialect_of(transaction.adapter.vendor).versions)
            if why := why_newer(row.values() for row in rows):
                raise UsageError(why)
            self._has_checked_versions = True

    async def _handle(self, transaction: Transaction, event: Event) -> None:
        async with transaction.lend() as connection:
            try:
                with current.Block(connection), declaring(connection):
                    result = self._handler(connection, event)
                    if self._is_async:
                        if not inspect.isawaitable(result):
                            raise _HandlerKindError
                        # Run the handler in its own task, so that a cancellation inside it is not mistaken for a
                        # cancellation of the consumer.
                        result = await asyncio.ensure_future(result)
            except BaseException as error:
                if isinstance(error, Exception) or self._is_shutdown(error):
                    raise
                raise RuntimeError(f"the handler was interrupted by {describe(error)}") from error
            # A decorator or a lambda can hide an async function or a generator, whose body has then not run.
            if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                if inspect.iscoroutine(result):
                    result.close()
                raise _HandlerKindError

    def _is_shutdown(self, error: BaseException) -> bool:
        """Return whether an exception stops the whole consumer. Others, such as ``gevent.Timeout``, fail one event."""
        task = asyncio.current_task() if self._is_async else None
        is_exit = isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit)
        return is_exit or "greenlet.GreenletExit" in class_names(error) or bool(task and task.cancelling())

    async def _check_database(self) -> None:
        """Check that the database can commit a write, and raise its error if not.

        A read would not be enough, because it also succeeds on a server that a failover has made read-only.
        """
        key = (self._group, str(uuid4()))
        async with self._transactions.begin() as transaction:
            await transaction.adapter.execute("insert into quorate_inbox (consumer, id) values (%s, %s)", *key)
            await transaction.adapter.execute("delete from quorate_inbox where consumer = %s and id = %s", *key)


def describe(error: BaseException) -> str:
    if isinstance(error, HandlerError | EndedTransactionError):
        return str(error)
    return "".join(traceback.format_exception_only(error)).strip()
