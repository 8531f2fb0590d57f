"""The requests of a confirmed write and the meaning of their replies, for both ``sync`` and ``aio``.

``WAIT`` counts the replicas that have reached the offset of the connection's last write. A batch ensures that this
offset includes the pipeline's commands:

- All requests are sent together, and are never retried. A new connection starts at offset 0, which every replica has,
  so a ``WAIT`` there would confirm nothing.
- ``WAIT`` follows ``EXEC``. Inside a transaction it does not block, and uses the offset from before the transaction.
- ``PUBLISH`` precedes ``WAIT``, because the server always replicates ``PUBLISH``, which advances the offset. Since
  Redis 7.2, a command that changes nothing does not advance the offset, although its reply may depend on a write that
  no replica has.

``Pipeline.execute`` cannot do this: it retries, and nothing can follow its ``EXEC`` on the same connection.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from redis.client import EMPTY_RESPONSE
from redis.exceptions import ExecAbortError, RedisError, ResponseError, WatchError

from quorate.errors import QuorateError

CHANNEL = "quorate:confirm"
WATCH_LOST = "the connection was closed while it watched keys"


class OutcomeUnknownError(QuorateError, RedisError):
    """The commands were sent, but are not confirmed. They may have run, and a failover may keep or lose them.

    Attributes:
        acknowledged: The number of replicas that are known to have the writes.
    """

    def __init__(self, message: str, acknowledged: int = 0) -> None:
        super().__init__(message)
        self.acknowledged = acknowledged


def outcome_unknown(reason: str, acknowledged: int = 0) -> OutcomeUnknownError:
    return OutcomeUnknownError(f"the write may or may not take effect: {reason}", acknowledged)


def describe(reply: object) -> str:
    """Return a reply or an error as text. The ``repr`` of redis-py's errors lacks their message."""
    return f"{type(reply).__name__}: {reply}" if isinstance(reply, Exception) else repr(reply)


def get_connection(pool: Any) -> Any:
    """Call the pool's ``get_connection``, whose argument is required before redis-py 5.3, and deprecated since."""
    try:
        return pool.get_connection()
    except TypeError:
        return pool.get_connection("WAIT")


def watching_socket(pipeline: Any) -> object:
    """Return the socket that holds the pipeline's WATCH, or None if the pipeline watches no keys.

    Raises WatchError if the socket is closed, because redis-py would reconnect silently, and run the transaction
    without the WATCH. This function reads private attributes, because redis-py does not expose the socket.
    """
    if not pipeline.watching:
        return None
    # With client-side caching, the real connection is inside a wrapper.
    connection = getattr(pipeline.connection, "_conn", pipeline.connection)
    socket = connection._sock if hasattr(connection, "_sock") else connection._writer
    if socket is None:
        raise WatchError(WATCH_LOST)
    return socket


class Request(NamedTuple):
    """A command, and the arguments of ``parse_response`` for its reply."""

    arguments: tuple[Any, ...]
    callback_name: str
    options: Mapping[str, Any]


def _raw(*arguments: Any) -> Request:
    """Return a request whose reply no response callback converts."""
    return Request(arguments, "_", {})


class Batch:
    """The commands of one pipeline, followed by the requests that confirm them."""

    def __init__(
        self,
        commands: Sequence[tuple[tuple[Any, ...], Mapping[str, Any]]],
        callbacks: Mapping[Any, Callable[..., Any]],
        transaction: bool,
        replicas: int,
        timeout: float,
    ) -> None:
        if not commands:
            raise ValueError("the pipeline is empty; queue the writes in it, because earlier ones cannot be confirmed")
        if replicas < 1:
            raise ValueError(f"replicas is {replicas!r}; expected at least 1")
        if not 0 < timeout < math.inf:
            raise ValueError(f"timeout is {timeout!r}; expected a positive number of seconds")
        self._commands = [Request(arguments, arguments[0], options) for arguments, options in commands]
        self._callbacks = callbacks
        self._transaction = transaction
        self._replicas = replicas
        self._timeout = timeout
        writes = self._commands
        if transaction:
            # EMPTY_RESPONSE marks a command that the server would reject, such as MGET without keys.
            queued = [_raw(*command.arguments) for command in writes if EMPTY_RESPONSE not in command.options]
            writes = [_raw("MULTI"), *queued, _raw("EXEC")]
        self.requests = [*writes, _raw("PUBLISH", CHANNEL, ""), _raw("WAIT", replicas, math.ceil(timeout * 1000))]

    def pack(self, connection: Any) -> Any:
        """Encode the requests. Raise ValueError if the connection's socket would time out before ``WAIT`` does."""
        if connection.socket_timeout is not None and connection.socket_timeout <= self._timeout:
            raise ValueError(
                f"timeout is {self._timeout:g} s; expected less than the client's socket_timeout, "
                f"{connection.socket_timeout:g} s"
            )
        return connection.pack_commands([request.arguments for request in self.requests])

    def results(self, replies: Sequence[Any], raise_on_error: bool) -> list[Any]:
        """Return the result of each command, if the replies to ``requests`` confirm them."""
        *results, published, acknowledged = replies
        if self._transaction:
            _check_executed(results)
        for name, reply in (("PUBLISH", published), ("WAIT", acknowledged)):
            if not isinstance(reply, int):
                raise outcome_unknown(f"{name} replied {describe(reply)}; expected a number")
        if acknowledged < self._replicas:
            reason = f"{acknowledged} of {self._replicas} replicas acknowledged it within {self._timeout:g} s"
            raise outcome_unknown(reason, acknowledged) from _first_error(results)
        if self._transaction:
            results = self._convert(results[-1])
        if raise_on_error and (error := _first_error(results)) is not None:
            raise error
        return results

    def _convert(self, replies: Sequence[Any]) -> list[Any]:
        """Apply the response callbacks to the elements of EXEC's reply."""
        remaining = iter(replies)
        results = []
        for _, name, options in self._commands:
            reply = options[EMPTY_RESPONSE] if EMPTY_RESPONSE in options else next(remaining)
            if name in self._callbacks and not isinstance(reply, Exception):
                # The option "keys" is meant for the client-side cache.
                reply = self._callbacks[name](reply, **{key: options[key] for key in options if key != "keys"})
            results.append(reply)
        return results


def _check_executed(replies: Sequence[Any]) -> None:
    """Raise an error unless the replies from MULTI to EXEC show that the transaction ran."""
    begun, *queued, executed = replies
    if isinstance(begun, ResponseError):
        # Because MULTI failed, the server has run the commands one by one.
        raise outcome_unknown(f"MULTI replied {describe(begun)}")
    if executed is None:
        raise WatchError("Watched variable changed.")
    if isinstance(executed, ExecAbortError):
        raise _first_error(queued) or executed
    if not isinstance(executed, list):
        raise outcome_unknown(f"EXEC replied {describe(executed)}; expected a list")


def _first_error(replies: Sequence[Any]) -> ResponseError | None:
    return next((reply for reply in replies if isinstance(reply, ResponseError)), None)
