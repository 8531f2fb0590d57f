"""The FastAPI integration: one transaction for each request, which ends before the response is sent.

Example::

    Tx = Annotated[Transaction, transactional(coordinator)]

    @app.post("/orders")
    async def order(tx: Tx):
        session = await tx.enlist(sessions)
        ...

By default, FastAPI runs the code after a dependency's ``yield`` when the response has been sent. A commit there would
be too late to fail the request. This module needs FastAPI 0.121 or later.
"""

import logging
from collections.abc import AsyncIterator
from typing import Any

from quorate.common.extras import importing
from quorate.transactions.aio import Coordinator, Transaction
from quorate.transactions.drivers.session import BROKEN
from quorate.transactions.engine import ABORTED, IN_DOUBT
from quorate.transactions.errors import AbortedError, InDoubtError, NotYetAppliedError, ParticipantError
from quorate.transactions.participants.database import DatabaseParticipant

with importing("fastapi", "quorate.transactions.fastapi"):
    from fastapi import Depends, HTTPException

log = logging.getLogger("quorate.transactions")


def transactional(coordinator: Coordinator, timeout: float | None = None) -> Any:
    """Return a dependency that gives a request its ``Transaction``.

    The transaction commits when the path operation has returned, and is rolled back if that raises an exception. If it
    is aborted, or a participant is unavailable, the client gets 503 and may repeat the request. If its outcome is
    unknown, the client gets 500. The reason is only logged, because it names servers.

    Args:
        coordinator: The coordinator.
        timeout: The time limit in seconds, or None for the coordinator's.
    """

    async def transaction() -> AsyncIterator[Transaction]:
        tx = coordinator.transaction(timeout)
        returned = disconnected = False
        try:
            async with tx:
                try:
                    yield tx
                except Exception as error:
                    disconnected = not isinstance(error, HTTPException) and _has_lost_a_connection(tx)
                    raise
                returned = True
        except Exception as error:
            if returned and isinstance(error, NotYetAppliedError):
                # The transaction is committed, and recovery finishes it.
                return
            if tx.state == IN_DOUBT and isinstance(error, InDoubtError):
                raise HTTPException(500, f"the outcome of transaction {tx.gtid} is unknown") from error
            if tx.state == ABORTED and (disconnected or isinstance(error, (AbortedError, ParticipantError))):
                log.warning("the request gets 503: %s", error, extra={"gtid": tx.gtid})
                detail = f"transaction {tx.gtid} was aborted; repeat the request"
                raise HTTPException(503, detail, {"Retry-After": "1"}) from error
            raise

    return Depends(transaction, scope="function")


def _has_lost_a_connection(tx: Transaction) -> bool:
    """Return True if a branch's connection is broken. Each driver reports that with exceptions of its own."""
    for part in tx._txn.parts:
        if isinstance(part.participant, DatabaseParticipant):
            session = part.participant.session_of(part.branch)
            if session is None or session.state() == BROKEN:
                return True
    return False
