"""Tells the running attempts what Django writes, and keeps a failed attempt's instances out of the next one.

A rollback does not reset a Django instance, so a repetition would apply its change to the instance a second time.
Instances that are arguments of the retried function are therefore reset. That state may be what the conflict was about,
so they can be saved only after their row is loaded again. Any other instance that is older than the repetition cannot
be reset, because its earlier state is unknown, so saving it is refused.

Importing the module connects its signal handlers.
"""

import copy
from collections.abc import Callable, Iterable
from typing import Any

from django.conf import settings
from django.db import connections
from django.db.backends.signals import connection_created
from django.db.models import Model, signals

from quorate.errors import UsageError
from quorate.optimistic.attempts import has_written, running_attempts


class _DjangoWrite:
    """An ``OrmWrite`` for one connection.

    It is an ``on_commit`` hook, because Django runs a hook if its transaction commits, and drops it if its transaction
    or savepoint is rolled back. A hook that is still waiting belongs to an ``atomic`` block that outlives the attempt.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._remains = False
        connection.on_commit(self)
        if connection.in_atomic_block:  # Run first, because Django skips the remaining hooks if one of them raises.
            connection.run_on_commit.insert(0, connection.run_on_commit.pop())

    def __call__(self) -> None:
        self._remains = True

    def __str__(self) -> str:
        return f"a write to Django's database {self._connection.alias!r}"

    def remains(self) -> bool:
        return self._remains or any(hook is self for _, hook, *_ in self._connection.run_on_commit)

    def detach(self) -> None:
        self._remains = self.remains()
        # An application's tests may count the hooks, with ``captureOnCommitCallbacks``.
        hooks = self._connection.run_on_commit
        hooks[:] = [entry for entry in hooks if entry[1] is not self]


class SavedInstance:
    """The state of a model's instance before the first attempt."""

    def __init__(self, instance: Any) -> None:
        self.instance = instance
        self._attributes = self._copy(vars(instance))

    def restore(self) -> None:
        vars(self.instance).clear()
        vars(self.instance).update(self._copy(self._attributes))

    def _copy(self, attributes: dict[str, Any]) -> dict[str, Any]:
        copied = {**attributes, "_state": copy.copy(attributes["_state"])}
        copied["_state"].fields_cache = dict(attributes["_state"].fields_cache)
        for field in self.instance._meta.concrete_fields:
            if isinstance(copied.get(field.attname), dict | list):
                copied[field.attname] = copy.deepcopy(copied[field.attname])
        return copied


def save_instances(arguments: Iterable[object]) -> list[SavedInstance]:
    """Save the state of the arguments that are instances. Unlike ``isinstance``, this does not load a lazy object."""
    return [SavedInstance(argument) for argument in arguments if issubclass(type(argument), Model)]


def watch_connections() -> None:
    """Watch this thread's connections, which may have been opened before this module was imported."""
    if settings.configured:
        for connection in connections.all(initialized_only=True):
            _watch(connection)


def _watch(connection: Any, **_: object) -> None:
    if _execute not in connection.execute_wrappers:
        # Django removes the application's own wrappers from the end of this list.
        connection.execute_wrappers.insert(0, _execute)


def _execute(execute: Callable[..., Any], statement: Any, parameters: Any, many: bool, context: Any) -> Any:
    result = execute(statement, parameters, many, context)
    attempts, connection = running_attempts(), context["connection"]
    # With manual transaction management, Django does not report commits.
    reports_commits = connection.in_atomic_block or connection.autocommit
    if attempts and reports_commits and has_written(statement, context["cursor"], connection.vendor):
        for attempt in attempts:
            # One write is enough, because a rollback that undoes it also undoes all later ones.
            earlier = attempt.orm_writes.get(connection)
            if earlier is None or not earlier.remains():
                attempt.orm_writes[connection] = _DjangoWrite(connection)
    return result


def _on_init(instance: Any, **_: object) -> None:
    for attempt in running_attempts():
        if attempt.reset_instances is not None:
            attempt.safe_instances.add(id(instance))
            # ``refresh_from_db`` has no signal, but it loads a second instance of the same row.
            for argument in attempt.reset_instances:
                if type(argument) is type(instance) and argument.pk == instance.pk:
                    attempt.safe_instances.add(id(argument))


def _before_save(instance: object, **_: object) -> None:
    for attempt in running_attempts():
        if attempt.reset_instances is not None and id(instance) not in attempt.safe_instances:
            raise UsageError(
                f"the {type(instance).__name__} is not saved, because it is older than the conflict that ended the "
                "last attempt; load it inside the function that is retried"
            )


connection_created.connect(_watch)
signals.post_init.connect(_on_init)
signals.pre_save.connect(_before_save)
