"""Stores a task of Celery or Django in the outbox, and provides the functions with which a relay sends it.

A task is an event with the aggregate type ``quorate.task``. Its type names the framework, and its payload is JSON.

The arguments of a Celery task can be of any type that Celery's JSON serializer supports.

Celery by itself loses a task if Redis or the worker dies while the task is handed over. The relay prevents that by also
listing each task as unacknowledged, so workers queue it once more after the ``visibility_timeout``. That also happens
to a task that is still waiting then, or that ``celery purge`` has removed, unless you delete the key ``unacked`` too.
Retries and other copies that a worker queues lack this protection.
"""

import inspect
import json
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, Final
from uuid import UUID, uuid4

from quorate.errors import UsageError
from quorate.outbox.caller import PendingEvent
from quorate.outbox.events import aadd, add
from quorate.sql.drivers import class_names

AGGREGATE_TYPE: Final = "quorate.task"
_DJANGO_TASKS: Final = {"django.Task", "django_tasks.Task"}


def delay(
    connection: Any, task: Any, /, *args: Any, ordering_key: str | int | UUID | None = None, **kwargs: Any
) -> UUID:
    """Add a task to the connection's transaction. A relay sends it at least once if the transaction commits.

    Chains and groups are not supported. Tasks with the same ``ordering_key`` also run in order only if one worker
    process serves their queue, and no task is retried.

    Args:
        connection: A connection or session, as for ``add``.
        task: A task of Celery or Django. For options, pass ``task.s().set(...)`` or ``task.using(...)``.
        *args: The task's positional arguments.
        ordering_key: Tasks with the same key are sent in order, like the events of one aggregate.
        **kwargs: The task's keyword arguments.

    Returns:
        The id of the outbox's event, which is also the id of a Celery task.

    Raises:
        NoTransactionError: The connection is in autocommit mode, and no transaction is open.
        TypeError: The connection or the task has an unsupported type, or the arguments do not fit the task or JSON.

    Examples:
        >>> with connection:
        ...     _ = connection.execute("update stock set units = 9 where item = 'apples'")
        ...     task_id = outbox.delay(connection, celery_app.signature("shop.restock"), "apples", units=1)
    """
    return add(connection, AGGREGATE_TYPE, *_event_of(task, args, kwargs, ordering_key))


async def adelay(
    connection: Any, task: Any, /, *args: Any, ordering_key: str | int | UUID | None = None, **kwargs: Any
) -> UUID:
    """Add a task on a connection or session for asyncio. Otherwise it is like ``delay``.

    Args:
        connection: A connection or session, as for ``aadd``.
        task: A task of Celery or Django.
        *args: The task's positional arguments.
        ordering_key: Tasks with the same key are sent in order.
        **kwargs: The task's keyword arguments.

    Examples:
        >>> import psycopg
        >>> async with await psycopg.AsyncConnection.connect(postgres_url) as database:
        ...     task_id = await outbox.adelay(database, celery_app.signature("shop.restock"), "apples")
    """
    return await aadd(connection, AGGREGATE_TYPE, *_event_of(task, args, kwargs, ordering_key))


def celery_sender(app: Any) -> Callable[[PendingEvent], None]:
    """Return the function with which a relay sends tasks to the broker of a Celery application.

    It imports the application's task modules, as a worker does, because a task's own options select its queue.

    With Redis, a task that was interrupted runs again only after the ``visibility_timeout``, which is one hour by
    default.

    Args:
        app: The ``Celery`` object.

    Raises:
        UsageError: ``app`` has another type.

    Examples:
        >>> relay = outbox.Relay(postgres_url, send=outbox.celery_sender(celery_app))
    """
    if "celery.Celery" not in class_names(app):
        raise UsageError(f"the application is of type {type(app).__name__}, expected Celery")
    from kombu.utils.json import loads

    app.loader.import_default_modules()
    app.finalize()
    # By default, Celery does not wait for RabbitMQ to confirm a message, which a crash could then lose.
    options = {**app.conf.broker_transport_options, "confirm_publish": True}
    pool = app.connection_for_write(transport_options=options).Pool()

    def send(event: PendingEvent) -> None:
        signature = app.signature(loads(_payload_of(event, "celery")))
        with pool.acquire(block=True) as connection:
            if connection.transport.driver_type == "redis" and connection.default_channel.ack_emulation:
                connection.default_channel._put = partial(_put_unacknowledged, connection.default_channel)
                # Celery's retry would use a new channel. The relay retries instead.
                signature.set(retry=False)
            signature.apply_async(task_id=event.id, connection=connection)

    return send


def _put_unacknowledged(channel: Any, queue: str, message: dict[str, Any], **options: Any) -> None:
    """Queue a message in Redis, and first list it as unacknowledged, as a worker does when it receives it.

    A worker pops a message before it lists it, so a crash of Redis or of the worker in between would lose the task.
    Workers queue a listed message again after the visibility timeout, unless one of them has acknowledged it.
    """
    from kombu.utils.json import dumps

    tag, route = message["properties"]["delivery_tag"], message["properties"]["delivery_info"]
    with channel.conn_or_acquire() as client, client.pipeline() as pipeline:
        pipeline.zadd(channel.unacked_index_key, {tag: time.time()})
        pipeline.hset(channel.unacked_key, tag, dumps([message, route["exchange"], route["routing_key"]]))
        pipeline.execute()
    type(channel)._put(channel, queue, message, **options)


def django_sender() -> Callable[[PendingEvent], None]:
    """Return the function with which a relay enqueues tasks in their backends of Django's ``TASKS`` setting.

    Examples:
        >>> relay = outbox.Relay(postgres_url, send=outbox.django_sender())
    """
    from django.db import connections
    from django.utils.module_loading import import_string

    def send(event: PendingEvent) -> None:
        call = json.loads(_payload_of(event, "django"))
        task, options = import_string(call["task"]), call["options"]
        if not class_names(task) & _DJANGO_TASKS:
            raise UsageError(f"{call['task']} is of type {type(task).__name__}, expected a task")
        if options["run_after"] is not None:
            options["run_after"] = datetime.fromisoformat(options["run_after"])
        try:
            task.using(**options).enqueue(*call["args"], **call["kwargs"])
        except Exception:
            connections.close_all()  # Outside a request, Django does not replace a broken connection.
            raise

    return send


def _event_of(
    task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], key: str | int | UUID | None
) -> tuple[Any, str, str]:
    """Return the aggregate id, the type and the payload. A task without a key gets a unique one."""
    key, names = uuid4() if key is None else key, class_names(task)
    if names & _DJANGO_TASKS:
        if not task.takes_context:
            _check_arguments(task.func, args, kwargs)
        options = {name: getattr(task, name) for name in ("backend", "priority", "queue_name")}
        options["run_after"] = task.run_after and task.run_after.isoformat()
        return key, "django", json.dumps({"task": task.module_path, "args": args, "kwargs": kwargs, "options": options})
    if "celery.Task" in names:
        _check_arguments(task.run, args, kwargs)
        task = task.s()
    elif "celery.Signature" not in names or task.subtask_type:
        raise TypeError(f"the task is of type {type(task).__name__}, expected a single task of Celery or Django")
    from kombu.utils.json import dumps

    return key, "celery", dumps(dict(task.clone(args, kwargs)))


def _check_arguments(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise TypeError while the caller can still roll back, instead of in the relay or the worker."""
    inspect.signature(function, follow_wrapped=False).bind(*args, **kwargs)


def _payload_of(event: PendingEvent, framework: str) -> bytes:
    if (event.aggregate_type, event.type) != (AGGREGATE_TYPE, framework) or event.payload is None:
        raise UsageError(f"the event has the type {event.aggregate_type}/{event.type}, expected a {framework} task")
    return event.payload
