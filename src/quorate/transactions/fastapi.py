"""The FastAPI integration: one transaction for each request, which ends before the response is sent.

Example::

    Tx = Annotated[Transaction, transactional(coordinator)]

    @app.post("/orders")
    async def order(tx: Tx):
        session = await tx.enlist(sessions)
        ...

For ``def`` path operations, use the ``Coordinator`` and ``Transaction`` of ``quorate.transactions.sync``.

By default, FastAPI runs the code after a dependency's ``yield`` when the response has been sent. A commit there would
be too late to fail the request. This module needs FastAPI 0.121 or later.

``transactional`` limits how many requests have an open transaction at once, so it must run before the other
dependencies that use the database. Without this limit, requests that are waiting for locks could occupy all 40 of
FastAPI's threads, so the request that holds the locks could not continue.

Besides the commit, the abort and the unknown outcome that ``transactional`` describes, a request can end in these ways:

- If the path operation raises an exception, or validation fails, the transaction is rolled back, and the client gets
  FastAPI's usual response. If the path operation forgets an ``await``, the response is 500.
- If the client disconnects, the transaction continues as if the client were still connected.
- If the request is cancelled before the commit, the transaction is rolled back.
- If a participant fails after the decision to commit (``NotYetAppliedError``), the client gets the path operation's
  response, and recovery finishes the remaining branch.
"""

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.sql.session import BROKEN
from quorate.transactions import aio, sync
from quorate.transactions.errors import AbortedError, InDoubtError, NotYetAppliedError, ParticipantError
from quorate.transactions.state import State

with importing("fastapi", "quorate.transactions.fastapi"):
    from anyio import CancelScope, CapacityLimiter, move_on_after, to_thread
    from anyio.lowlevel import RunVar
    from fastapi import Depends, HTTPException
    from fastapi.requests import HTTPConnection

log = logging.getLogger("quorate.transactions")

_admission: RunVar[CapacityLimiter] = RunVar("quorate.admission")
"""Limits how many requests of one event loop may have a blocking transaction at a time."""
_ADMITTED = "quorate.admitted"
"""The ASGI scope key that marks a request as already counted towards that limit."""


def transactional(coordinator: aio.Coordinator | sync.Coordinator, timeout: float | None = None) -> Any:
    """Return a dependency that gives a request its ``Transaction``.

    The transaction commits if the path operation returns, and is rolled back if the path operation raises an exception.
    If the transaction is aborted, or a participant is unavailable, the client gets 503 and may repeat the request. If
    its outcome is unknown, the client gets 500. The reason is logged but not sent to the client, because it contains
    server names.

    You cannot retry conflicts with this dependency, because all attempts would share one transaction. Open the
    transaction yourself, in a function with ``@optimistic.retry``. You cannot enlist a Django connection either,
    because it belongs to a single thread. Use ``with coordinator.transaction()`` inside the path operation instead. A
    block in your own ``def`` dependency with ``yield`` raises ``UsageError``, because FastAPI hides it from the path
    operation.

    Args:
        coordinator: The asyncio coordinator for ``async def`` path operations, or the blocking one for ``def``. If the
            path operation does not match the coordinator, a request raises ``UsageError``.
        timeout: The time limit in seconds, or None for the coordinator's. With the blocking coordinator, a request may
            first wait up to the same time for one of FastAPI's threads.

    Examples:
        >>> from typing import Annotated
        >>> from fastapi import FastAPI
        >>> from httpx import ASGITransport, AsyncClient
        >>> from quorate.transactions import Postgres
        >>> from quorate.transactions.fastapi import transactional
        >>> from quorate.transactions.sync import Coordinator, Transaction
        >>> coordinator = Coordinator(Postgres("stock", postgres_url), [], space="shop")
        >>> app = FastAPI()
        >>> @app.post("/sales/{item}")
        ... def sell(item: str, tx: Annotated[Transaction, transactional(coordinator)]):
        ...     tx.enlist("stock").execute("update stock set units = units - 1 where item = %s", [item])
        >>> with coordinator:
        ...     async with AsyncClient(transport=ASGITransport(app)) as client:
        ...         response = await client.post("http://shop/sales/apples")
        >>> response.status_code
        200
    """

    async def transaction(request: HTTPConnection) -> AsyncIterator[Any]:
        _check_kind(request.scope["endpoint"], coordinator.engine.asynchronous)
        if isinstance(coordinator, aio.Coordinator):
            async_tx = coordinator.transaction(timeout)
            async with _responding(async_tx, async_tx):
                yield async_tx
        else:
            async with _admitted(request, timeout or coordinator.engine.timeout):
                tx = coordinator.transaction(timeout)
                async with _responding(tx, _ending_in_a_thread(tx)):
                    yield tx

    return Depends(transaction, scope="function")


def _check_kind(endpoint: Any, asynchronous: bool) -> None:
    """Raise UsageError unless the path operation matches the coordinator.

    A ``def`` function would never await the coroutines of an asynchronous session. An ``async def`` function would
    block the event loop while it waits for a lock, and the lock's holder needs that loop to commit.
    """
    layers = (endpoint, inspect.unwrap(getattr(endpoint, "func", endpoint)), type(endpoint).__call__)
    if asynchronous != any(inspect.iscoroutinefunction(one) or inspect.isasyncgenfunction(one) for one in layers):
        kind, module = ("a def", ".sync") if asynchronous else ("an async def", "")
        raise UsageError(
            f"the path operation {getattr(endpoint, '__qualname__', endpoint)} is {kind} function, so transactional "
            f"needs a quorate.transactions{module}.Coordinator"
        )


@asynccontextmanager
async def _responding(tx: aio.Transaction | sync.Transaction, block: Any) -> AsyncIterator[None]:
    """Run the ``block`` that ends the transaction, and turn its outcome into the response's status."""
    returned = disconnected = False
    try:
        async with block:
            try:
                yield
            except Exception as error:
                # Check the sessions' state, because each driver raises different exceptions for a broken connection.
                disconnected = not isinstance(error, HTTPException) and any(
                    session is None or session.state() == BROKEN for session in tx._txn.sessions()
                )
                raise
            returned = True
    except Exception as error:
        if returned and isinstance(error, NotYetAppliedError):
            # The transaction is committed, and recovery finishes it.
            return
        if tx.state == State.IN_DOUBT and isinstance(error, InDoubtError):
            raise HTTPException(500, f"the outcome of transaction {tx.gtid} is unknown") from error
        if tx.state == State.ABORTED and (disconnected or _is_temporary(tx, error)):
            log.warning("the request gets 503: %s", error, extra={"gtid": tx.gtid})
            raise _unavailable(f"transaction {tx.gtid} was aborted") from error
        raise


def _is_temporary(tx: aio.Transaction | sync.Transaction, error: Exception) -> bool:
    if isinstance(error, AbortedError | ParticipantError):
        return True
    # A Session connects when it is first used, and then raises SQLAlchemy's own errors.
    return tx._enlisted is not None and tx._enlisted.is_unavailable(error)


def _unavailable(why: str) -> HTTPException:
    return HTTPException(503, f"{why}; repeat the request", {"Retry-After": "1"})


@asynccontextmanager
async def _admitted(request: HTTPConnection, seconds: float) -> AsyncIterator[None]:
    """Wait until the number of requests with a transaction is below the number of FastAPI's threads.

    FastAPI takes a thread from its pool separately for each dependency, for the path operation and for the validation
    of the response. Without this limit, requests that wait for a lock or a connection can occupy all threads. The
    request that holds the lock or connection would then get no thread to continue in.
    """
    if _ADMITTED in request.scope:
        yield
        return
    limiter = _admission.get(None) or CapacityLimiter(1)
    _admission.set(limiter)
    limiter.total_tokens = to_thread.current_default_thread_limiter().total_tokens
    with move_on_after(seconds) as waiting:
        await limiter.acquire()
    if waiting.cancelled_caught:
        log.warning("the request gets 503: all %s threads had transactions for %g s", limiter.total_tokens, seconds)
        raise _unavailable("too many transactions are open")
    request.scope[_ADMITTED] = True
    try:
        yield
    finally:
        del request.scope[_ADMITTED]
        limiter.release()


@asynccontextmanager
async def _ending_in_a_thread(tx: sync.Transaction) -> AsyncIterator[None]:
    """Do the same as ``with tx``, but commit or roll back in a thread. The span stays in the request's context."""
    tx.__enter__()
    tx._txn.savepoints.changes_threads = True
    failure: BaseException | None = None
    try:
        yield
    except BaseException as error:
        failure = error
        # A cancellation does not stop the thread of the path operation.
        tx._txn.abandoned = not isinstance(error, Exception)
        raise
    finally:
        # The thread has a limiter of its own, because all of FastAPI's threads may be waiting for this commit.
        ending = asyncio.create_task(to_thread.run_sync(tx._end, failure, limiter=CapacityLimiter(1)))
        with CancelScope(shield=True):
            try:
                await asyncio.shield(ending)
            finally:
                if not ending.done():
                    # Wait for the thread even though the request is cancelled. Otherwise other dependencies could close
                    # a session that the thread still uses.
                    await asyncio.gather(asyncio.shield(ending), return_exceptions=True)
                tx._leave()
