"""Runs ``kv.protocol.intent_resolver`` for a client: a member finishes each decided intent that is in the way."""

import asyncio
import random
import time
from collections.abc import Sequence
from typing import Protocol

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.kv.client.errors import DeadlineExceededError, LockedError
from quorate.kv.protocol import intent_resolver, items, results, wire
from quorate.kv.protocol.intent_resolver import Pause, Settle, Submit, Value, Work
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Locker, Result

_RESERVE = 500 * MILLISECOND
"""The time before the deadline in which a write to a locked key is not resent.

It is at most a quarter of the time left.

An attempt that the deadline cuts short would turn ``LockedError`` (not applied) into ``DeadlineExceededError``
(possibly applied).
"""


class CommandClient(Protocol):
    """The part of ``requests.Requests`` that the resolver uses."""

    async def settle(self, group: int, id_: bytes, deadline: float, seconds: float) -> bool:
        """Have a member finish an intent if its transaction is decided. Return True if the intent is finished."""
        ...

    async def submit(
        self, operation: str, group: int, kind: int, body: bytes, deadline: float, seconds: float
    ) -> Result:
        """Submit a command once, and return its result, whose status is OK, CONFLICT or LOCKED."""
        ...


class IntentResolver:
    """Executes the steps of intent resolution on the event loop."""

    def __init__(self, client: CommandClient) -> None:
        self._client = client

    async def settle(
        self, operation: str, group: int, lockers: Sequence[Locker], deadline: float, seconds: float
    ) -> bool:
        """Resolve the intents. Return True if any was finished, in which case the caller must read again."""
        work = intent_resolver.settle_all(lockers, group)
        left = await self.run(operation, work, lockers, deadline, seconds)
        return len(left) < len(lockers)

    async def execute(
        self,
        operation: str,
        group: int,
        kind: int,
        body: bytes,
        deadline: float,
        seconds: float,
        *,
        own_intent: bytes = b"",
        first: Result | None = None,
    ) -> Result:
        """Submit a command until no intent blocks it. The result is LOCKED if time runs out first."""
        left = max(deadline - asyncio.get_running_loop().time(), 0.0)
        work = intent_resolver.execute(kind, body, group, left - min(left / 4, _RESERVE / SECOND), own_intent, first)
        return await self.run(operation, work, [] if first is None else first.lockers, deadline, seconds)

    async def run(
        self, operation: str, work: Work[Value], lockers: Sequence[Locker], deadline: float, seconds: float
    ) -> Value:
        """Run ``work`` until ``deadline``, which is in loop time.

        Raises:
            LockedError: The outcome of the blocking intents, ``lockers``, could not be determined in time.
        """
        value: object = None
        error: Exception | None = None
        while True:
            try:
                step = work.send(value) if error is None else work.throw(error)
            except StopIteration as end:
                found: Value = end.value
                return found
            value, error = None, None
            try:
                if isinstance(step, Settle):
                    value = await self._client.settle(step.group, step.locker.id, deadline, seconds)
                elif isinstance(step, Submit):
                    value = await self._client.submit(operation, step.group, step.kind, step.body, deadline, seconds)
                elif isinstance(step, Pause):
                    # Jitter, with a lower bound so that the pause is never close to zero.
                    await asyncio.sleep(step.seconds * (0.5 + random.random() / 2))
                else:
                    value = time.time()
            except DeadlineExceededError as raised:
                # The caller's own command may have been applied. A timeout while resolving other intents only means
                # that the keys are still locked.
                error = raised if isinstance(step, Submit) else LockedError(operation, seconds, lockers)
            except Exception as raised:
                error = raised


class GetResponse:
    """A parsed response to GET.

    Attributes:
        revision: The shard's revision.
        item: The item, or None if the key does not exist.
        preparing: True if the shard has any intent.
        lockers: The intent that may change this key, if there is one.
    """

    __slots__ = ("item", "lockers", "preparing", "revision")

    def __init__(self, response: bytes) -> None:
        (self.revision,) = wire.U64.unpack_from(response)
        marks = response[8]
        at = 9
        self.item: StoredItem | None = None
        if marks & wire.FOUND:
            self.item, at = items.unpack_item(response, at)
        self.preparing = bool(marks & wire.PREPARING)
        self.lockers: list[Locker] = []
        if marks & wire.HAS_INTENT:
            self.lockers, _ = results.unpack_lockers(response, at, 1)
