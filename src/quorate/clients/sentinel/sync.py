"""Confirmed writes with redis-py's blocking client."""

from typing import Any

from redis.client import Pipeline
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


def execute_confirmed(
    pipeline: Pipeline, *, replicas: int = 1, timeout: float = 1.0, raise_on_error: bool = True
) -> list[Any]:
    """Execute a pipeline, and wait until replicas have its writes. Call this in place of ``pipeline.execute()``.

    In strict mode, no failover loses these writes, or the data that the results depend on. The commands are sent at
    most once, whatever the client's ``retry`` setting. The pipeline is empty afterwards.

    Args:
        pipeline: The pipeline to execute. Transactions, watched keys and scripts are supported.
        replicas: The number of replicas that must acknowledge the writes.
        timeout: The seconds to wait for the replicas. It must be less than the client's ``socket_timeout``.
        raise_on_error: If False, the error of a command that failed is returned as its result.

    Returns:
        The result of each command.

    Raises:
        OutcomeUnknownError: The commands were sent, but too few replicas acknowledged them, or the connection failed.
        redis.ResponseError: The server refused the transaction, and nothing ran. Or one command failed, and the
            effects of the pipeline are confirmed: Redis does not roll back.
        redis.WatchError: A watched key has changed, or the connection that watched it is closed. Nothing ran.
        redis.ConnectionError: The client could not connect, and nothing was sent. ``redis.TimeoutError`` means the
            same.
        ValueError: The pipeline is empty, or an argument is out of range. Nothing was sent.

    Examples:
        >>> from redis import Sentinel
        >>> from quorate.clients.sentinel import execute_confirmed
        >>> master = Sentinel(cluster.sentinel.hosts).master_for("mymaster", socket_timeout=30)
        >>> execute_confirmed(master.pipeline().sadd("orders", "order-17"), replicas=1, timeout=20)
        [1]
    """
    _check_type(pipeline)
    try:
        transaction = any((pipeline.transaction, pipeline.explicit_transaction, pipeline.watching))
        batch = Batch(pipeline.command_stack, pipeline.response_callbacks, transaction, replicas, timeout)
        socket = watching_socket(pipeline)
        if pipeline.scripts:
            pipeline.load_scripts()  # type: ignore[no-untyped-call]
            if watching_socket(pipeline) is not socket:  # A health check has reconnected.
                raise WatchError(WATCH_LOST)
        connection: Any = pipeline.connection or get_connection(pipeline.connection_pool)
        pipeline.connection = connection  # reset() returns it to the pool.
        replies = _exchange(pipeline, connection, batch)
        try:
            return batch.results(replies, raise_on_error)
        except OutcomeUnknownError:
            # Disconnect, because the server may be a former master that is cut off. A new connection queries the
            # sentinels.
            connection.disconnect()
            raise
    finally:
        pipeline.reset()


def _check_type(pipeline: object) -> None:
    if not isinstance(pipeline, Pipeline):
        kind = type(pipeline)
        raise TypeError(f"expected the pipeline() of a redis.Redis, not a {kind.__module__}.{kind.__name__}")


def _exchange(pipeline: Pipeline, connection: Any, batch: Batch) -> list[Any]:
    """Send the batch, and return all replies, including error replies."""
    packed = batch.pack(connection)
    watching, pipeline.watching = pipeline.watching, False  # EXEC or a disconnect ends the WATCH.
    replies: list[Any] = []
    try:
        # Skip the health check while keys are watched, because it may reconnect and drop the WATCH.
        connection.send_packed_command(packed, check_health=not watching)
        for _, name, options in batch.requests:
            try:
                replies.append(pipeline.parse_response(connection, name, **options))  # type: ignore[no-untyped-call]
            except ResponseError as error:
                replies.append(error)
    except BaseException as error:
        connection.disconnect()  # The connection's next user must not read the remaining replies.
        if isinstance(error, Exception):
            raise outcome_unknown(describe(error)) from error
        raise
    return replies
