"""An instance of a Django model.

``save`` takes no condition. So a conditional update compares the version and locks the row, and ``save`` follows in the
same transaction, with its signals and overrides.
"""

from collections.abc import Awaitable
from contextlib import ExitStack
from typing import Any

from quorate.errors import UsageError
from quorate.optimistic.core import Apply, Resource, Steps, Value, Versioned, run
from quorate.optimistic.errors import ConflictError, MissingValueError
from quorate.optimistic.transactions import Transaction, version_text


class DjangoRow(Resource[Any]):
    """A row of a Django model. The value is the instance, which ``change`` modifies without saving it.

    Args:
        model: A model, or a manager or queryset that restricts the rows or chooses the database.
        pk: The primary key.
        version_field: An integer field, which every writer must increase. django-concurrency's takes precedence.
    """

    is_async = None

    def __init__(self, model: Any, pk: object, *, version_field: str = "version") -> None:
        from django.db.models import IntegerField

        self._rows: Any = getattr(model, "_default_manager", model).all()
        self._model, self._pk = self._rows.model, pk
        self._concurrency = getattr(self._model, "_concurrencymeta", None)
        self._field = self._concurrency.field.attname if self._concurrency else version_field
        integers = [field.name for field in self._model._meta.fields if isinstance(field, IntegerField)]
        if not self._concurrency and version_field not in integers:
            raise UsageError(
                f"{self._model.__name__} has no integer field {version_field}; "
                f"pass version_field, or add: {version_field} = models.BigIntegerField(default=1)"
            )

    def __str__(self) -> str:
        return f"{self._model.__name__} {self._pk!r}"

    def read(self) -> Steps[Versioned[Any]]:
        # A version that is loaded later than the other fields could be newer than they are.
        rows = self._rows.using(self._database()).defer(None)
        try:
            instance = yield rows.get(pk=self._pk)
        except self._model.DoesNotExist:
            raise MissingValueError(f"{self} does not exist") from None
        return self._versioned(instance)

    def attempt(self, apply: Apply[Any]) -> Steps[Versioned[Any]]:
        atomic = _Atomic(self._database())
        return atomic.writing(self, atomic.unbroken(self, self._update(apply)))

    async def run_async(self, steps: Steps[Versioned[Any]]) -> Versioned[Any]:
        from asgiref.sync import async_to_sync, sync_to_async

        async def wait(awaitable: Awaitable[Any]) -> Any:
            return await awaitable

        # Django's transactions belong to a thread, to which the queries of an async ``change`` return.
        return await sync_to_async(lambda: run(steps, async_to_sync(wait)))()

    def _database(self) -> str:
        """Return the alias of the database for writes, because a replica may have an old version."""
        return str(self._rows.select_for_update().db)

    def _update(self, apply: Apply[Any]) -> Steps[Versioned[Any]]:
        current = yield from self.read()
        instance, old_version = current.value, getattr(current.value, self._field)
        instance.save_base = self._refuse_save
        try:
            returned = yield apply(current)
        finally:
            del instance.save_base
        if isinstance(returned, dict):
            raise UsageError(f"change returned a dict for {self}, expected it to modify the instance")
        # django-concurrency chooses the next version in ``save``.
        new_version = old_version if self._concurrency else old_version + 1
        # For an inherited field, the child's manager would compare in one statement and write in another.
        owner, database = self._model._meta.get_field(self._field).model, instance._state.db
        condition = {"pk": instance._get_pk_val(owner._meta), self._field: old_version}
        if not owner._base_manager.using(database).filter(**condition).update(**{self._field: new_version}):
            raise ConflictError(f"{self} no longer has the version {current.version}")
        setattr(instance, self._field, new_version)
        instance.save(using=database)
        return self._versioned(instance)

    def _refuse_save(self, **_options: object) -> None:
        """Refuse a write that would put the old version back, and so hide a conflict."""
        raise UsageError(f"change saves {self}, expected it only to modify the instance, which update then saves")

    def _versioned(self, instance: Any) -> Versioned[Any]:
        return Versioned(instance, version_text(self, getattr(instance, self._field)))


class _Atomic(Transaction):
    def __init__(self, database: str) -> None:
        self._database = database
        self._block = ExitStack()

    def begin(self) -> Steps[bool]:
        from django.db import connections, transaction

        connection = connections[self._database]
        self.dialect = connection.vendor
        if not connection.get_autocommit() and not connection.in_atomic_block:
            return False
        try:
            # A durable block refuses to be inside another, except that of Django's TestCase.
            yield self._block.enter_context(transaction.atomic(self._database, durable=True))
        except RuntimeError:
            return False
        return True

    def unbroken(self, resource: object, steps: Steps[Value]) -> Steps[Value]:
        """Also refuse other databases. A replica may be older than the version, and a write would be repeated."""
        from django.db import connections

        def refuse(_execute: object, _sql: str, _parameters: object, _many: bool, context: dict[str, Any]) -> None:
            raise UsageError(
                f"the update of {resource} uses the database {context['connection'].alias!r}, expected only "
                f"{self._database!r}; add .using({self._database!r}) to the query, or run it outside the update"
            )

        with ExitStack() as wrappers:
            for alias in connections:
                if alias != self._database:
                    wrappers.enter_context(connections[alias].execute_wrapper(refuse))
            return (yield from super().unbroken(resource, steps))

    def execute(self, sql: str) -> Steps[None]:
        from django.db import connections

        # Django refuses the statement if the block is marked for a rollback.
        with connections[self._database].cursor() as cursor:
            yield cursor.execute(sql)

    def commit(self) -> Steps[None]:
        self._block.close()
        yield

    def rollback(self) -> Steps[None]:
        yield self._block.__exit__(Exception, Exception(), None)
