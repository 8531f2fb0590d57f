"""Checks the connection that the application passes to the outbox or the inbox."""

from typing import Any

from quorate.errors import UsageError
from quorate.sql import drivers
from quorate.sql.adapter import Adapter


class NoTransactionError(UsageError):
    """The connection is outside a transaction. Nothing was written."""


async def join_transaction(connection: Any, *, is_async: bool) -> Adapter:
    """Return an adapter that writes in the caller's transaction. Raises NoTransactionError or TypeError."""
    if drivers.is_async(connection) != is_async:
        kind = type(connection).__name__
        if is_async:
            raise TypeError(f"the {kind} is blocking; call add or Inbox.record instead")
        raise TypeError(f"the {kind} is for asyncio; await aadd or Inbox.arecord instead")
    adapter = drivers.adapt(connection)
    if await adapter.autocommits():
        raise NoTransactionError(
            "the connection is in autocommit mode, so the row would not commit together with your changes; "
            "begin a transaction first"
        )
    return adapter
