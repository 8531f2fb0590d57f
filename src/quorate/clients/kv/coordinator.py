"""The requests that transaction coordinators (``quorate.transactions``) send to the store.

They are available as ``client.coordinator``. Most of them act on *intents*: writes that a transaction has prepared, but
not yet finished. Manual recovery uses ``held`` and ``finish``.
"""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar

from quorate.clients.kv.connection import AS_COORDINATOR
from quorate.clients.kv.records import PreparedIntent
from quorate.clients.kv.requests import Requests
from quorate.runtime.loop_thread import LoopThread
from quorate.servers.kv.protocol import commands, results, wire
from quorate.servers.kv.protocol.commands import Condition, Write, commit_body

Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")


class AsyncCoordinatorClient:
    """Sends a coordinator's requests through an ``aio.Client``.

    Args:
        requests: The client's internals.
        deadline: Returns the deadline and the time limit for a call's ``timeout``.
    """

    def __init__(self, requests: Requests, deadline: Callable[[float | None], tuple[float, float]]) -> None:
        self._requests = requests
        self._router = requests.router
        self._deadline = deadline

    async def decisions(
        self, method: Callable[Arguments, Awaitable[Value]], *arguments: Arguments.args, **named: Arguments.kwargs
    ) -> Value:
        """Call a method of the client as a coordinator. This is the only way to access decision records."""
        before = AS_COORDINATOR.set(True)
        try:
            return await method(*arguments, **named)
        finally:
            AS_COORDINATOR.reset(before)

    async def prepare(
        self,
        id_: str,
        until: float,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        at_once: bool = False,
        timeout: float | None = None,
    ) -> tuple[int, int]:
        """Prepare a commit: check its conditions, and store it as an intent until ``finish``.

        Args:
            id_: The intent's id, ``<transaction>/<participant>``.
            until: The transaction's deadline, in seconds since the Unix epoch.
            conditions: The conditions, as for ``commit``.
            writes: The puts and deletes.
            at_once: If true, commit in one phase and record the outcome.
            timeout: The time limit in seconds, or None for the client's default.

        Returns:
            The state (``commands.PREPARED`` or ``commands.COMMITTED``), and the commit revision or 0.

        Raises:
            RequestRejectedError: The intent was aborted before, or the store rejected it for another reason.
            KvError: As for ``put``.
        """
        deadline, seconds = self._deadline(timeout)
        name = id_.encode()
        commit = commit_body(conditions, writes)
        body = commands.prepare_body(name, int(until * 1000), commit, at_once)
        result = await self._requests.submit("prepare", commands.PREPARE, body, deadline, seconds)
        result = await self._requests.resolve(
            "prepare", commands.PREPARE, body, deadline, seconds, first=result, own_intent=name
        )
        return result.numbers[0], result.numbers[1]

    async def finish(self, id_: str, commit: bool, until: float, *, timeout: float | None = None) -> tuple[int, int]:
        """Commit or abort an intent. If an intent is aborted before it is prepared, it cannot be prepared later.

        The other arguments are those of ``prepare``.

        Returns:
            The state (``commands.COMMITTED``, ``commands.ABORTED``, or ``commands.UNDECIDED`` if the store does not
            know the intent), and the commit revision or 0.
        """
        deadline, seconds = self._deadline(timeout)
        body = commands.finish_body(id_.encode(), commit, int(until * 1000))
        result = await self._requests.submit("finish", commands.FINISH, body, deadline, seconds)
        return result.numbers[0], result.numbers[1]

    async def held(self, *, timeout: float | None = None) -> Sequence[PreparedIntent]:
        """Return all prepared intents."""
        response = await self._query("intents", wire.INTENTS, b"", timeout)
        (count,) = wire.U32.unpack_from(response)
        lockers, _ = results.unpack_lockers(response, 4, count)
        return [PreparedIntent(locker) for locker in lockers]

    async def outcome(self, id_: str, *, timeout: float | None = None) -> tuple[int, int]:
        """Return an intent's state and commit revision, as ``finish`` does.

        The state may also be ``commands.PREPARED``.
        """
        return wire.OUTCOME_RESPONSE.unpack(await self._query("outcome", wire.OUTCOME, id_.encode(), timeout))

    async def _query(self, operation: str, op: int, body: bytes, timeout: float | None) -> bytes:
        deadline, seconds = self._deadline(timeout)
        return (await self._router.call(operation, op, body, deadline, seconds, write=False))[1]

    async def tidy(self, prefix: str, before: float, *, timeout: float | None = None) -> int:
        """Delete the recorded outcomes of old intents, and return their number.

        Args:
            prefix: The prefix of the intents' ids.
            before: Only outcomes with an earlier deadline are deleted. In seconds since the Unix epoch.
            timeout: The time limit in seconds, or None for the client's default.
        """
        deadline, seconds = self._deadline(timeout)
        body = commands.tidy_body(prefix.encode(), int(before * 1000))
        return (await self._requests.submit("tidy", commands.TIDY, body, deadline, seconds)).numbers[0]


def _blocking[**Arguments, Value](
    method: Callable[Concatenate[AsyncCoordinatorClient, Arguments], Coroutine[Any, Any, Value]],
) -> Callable[Concatenate[CoordinatorClient, Arguments], Value]:
    def run(self: CoordinatorClient, /, *arguments: Arguments.args, **named: Arguments.kwargs) -> Value:
        return self._thread.run(method(self._inner, *arguments, **named))

    return run


class CoordinatorClient:
    """Sends a coordinator's requests on the thread of a ``sync.Client``. See ``AsyncCoordinatorClient``."""

    def __init__(self, inner: AsyncCoordinatorClient, thread: LoopThread) -> None:
        self._inner = inner
        self._thread = thread

    def decisions(
        self, method: Callable[Arguments, Value], *arguments: Arguments.args, **named: Arguments.kwargs
    ) -> Value:
        # The task on the client's thread gets a copy of this thread's context.
        before = AS_COORDINATOR.set(True)
        try:
            return method(*arguments, **named)
        finally:
            AS_COORDINATOR.reset(before)

    prepare = _blocking(AsyncCoordinatorClient.prepare)
    finish = _blocking(AsyncCoordinatorClient.finish)
    held = _blocking(AsyncCoordinatorClient.held)
    outcome = _blocking(AsyncCoordinatorClient.outcome)
    tidy = _blocking(AsyncCoordinatorClient.tidy)
