"""Confirmed writes with redis-py's asyncio client."""

from inspect import isawaitable
from typing import Any

from redis.asyncio.client import Pipeline
from redis.exceptions import ResponseError, WatchError

from quorate.clients.sentinel.batch import (
    WATCH_LOST,
    Batch,
    OutcomeUnknownError,
    describe,
    get_connection,
    outcome_unknown,
    watching_socket,
)


async def execute_confirmed(
    pipeline: Pipeline,
    *,
    replicas: int = 1,
    timeout: float = 1.0,  # noqa: ASYNC109  # The server applies the timeout.
    raise_on_error: bool = True,
) -> list[Any]:
    """Execute a pipeline of ``redis.asyncio``, and wait until replicas have its writes.

    The results and errors are those of the blocking ``execute_confirmed``. If the task is cancelled, the outcome is
    unknown, and the connection is closed.

    Args:
        pipeline: The pipeline to execute. Transactions, watched keys and scripts are supported.
        replicas: The number of replicas that must acknowledge the writes.
        timeout: The seconds to wait for the replicas. It must be less than the client's ``socket_timeout``.
        raise_on_error: If False, the error of a command that failed is returned as its result.

    Examples:
        >>> from redis.asyncio import Redis
        >>> from quorate.clients.sentinel.aio import execute_confirmed
        >>> async with Redis.from_url(cluster.redis.url, socket_timeout=30) as master:
        ...     print(await execute_confirmed(master.pipeline().sadd("orders", "order-18"), replicas=1, timeout=20))
        [1]
    """
    _check_type(pipeline)
    try:
        transaction = pipeline.is_transaction or pipeline.explicit_transaction or pipeline.watching
        batch = Batch(pipeline.command_stack, pipeline.response_callbacks, transaction, replicas, timeout)
        socket = watching_socket(pipeline)
        if pipeline.scripts:
            await pipeline.load_scripts()  # type: ignore[no-untyped-call]
            if watching_socket(pipeline) is not socket:  # A health check has reconnected.
                raise WatchError(WATCH_LOST)
        connection: Any = pipeline.connection or await get_connection(pipeline.connection_pool)
        pipeline.connection = connection  # reset() returns it to the pool.
        replies = await _exchange(pipeline, connection, batch)
        try:
            results = batch.results(replies, raise_on_error)
        except OutcomeUnknownError:
            # Disconnect, because the server may be a former master that is cut off. A new connection queries the
            # sentinels.
            await connection.disconnect(nowait=True)
            raise
        # A response callback may be a coroutine function.
        return [await result if isawaitable(result) else result for result in results]
    finally:
        await pipeline.reset()  # type: ignore[no-untyped-call]


def _check_type(pipeline: object) -> None:
    if not isinstance(pipeline, Pipeline):
        kind = type(pipeline)
        raise TypeError(f"expected the pipeline() of a redis.asyncio.Redis, not a {kind.__module__}.{kind.__name__}")


async def _exchange(pipeline: Pipeline, connection: Any, batch: Batch) -> list[Any]:
    """Send the batch, and return all replies, including error replies."""
    packed = batch.pack(connection)
    watching, pipeline.watching = pipeline.watching, False  # EXEC or a disconnect ends the WATCH.
    replies: list[Any] = []
    try:
        # Skip the health check while keys are watched, because it may reconnect and drop the WATCH.
        await connection.send_packed_command(packed, check_health=not watching)
        for _, name, options in batch.requests:
            try:
                replies.append(await pipeline.parse_response(connection, name, **options))
            except ResponseError as error:
                replies.append(error)
    except BaseException as error:
        await connection.disconnect(nowait=True)  # The connection's next user must not read the remaining replies.
        if isinstance(error, Exception):
            raise outcome_unknown(describe(error)) from error
        raise
    return replies
