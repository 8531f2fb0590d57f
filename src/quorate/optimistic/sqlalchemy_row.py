"""An instance of SQLAlchemy's ORM, which compares the version itself. Source: "Configuring a Version Counter"."""

from collections.abc import Iterator
from contextlib import contextmanager
from copy import deepcopy
from typing import Any

from quorate.errors import UsageError
from quorate.optimistic.core import Apply, Resource, Steps, Value, Versioned
from quorate.optimistic.drivers import refuse_autocommit, run_in_greenlet
from quorate.optimistic.errors import ConflictError, MissingValueError
from quorate.optimistic.transactions import Transaction, ended_early, version_text


class SqlAlchemyRow(Resource[Value]):
    """A row of SQLAlchemy's ORM. The value is the instance, which ``change`` modifies.

    Args:
        session: A session, a scoped session or a sessionmaker, blocking or for asyncio.
        model: A mapped class with a ``version_id_col``.
        key: The primary key, as for ``Session.get``.
    """

    def __init__(self, session: Any, model: type[Value], key: object) -> None:
        from sqlalchemy.orm import class_mapper

        self._source, self._model, self._key = session, model, key
        self._mapper = class_mapper(model)
        if self._mapper.version_id_col is None:
            raise UsageError(
                f'{model.__name__} has no version column, expected __mapper_args__ = {{"version_id_col": version}}'
            )
        self._attribute = self._mapper.get_property_by_column(self._mapper.version_id_col).key
        self._is_maker = hasattr(session, "class_")
        # Only the sessions for asyncio have this method.
        self.is_async = hasattr(session.class_ if self._is_maker else session, "stream")

    def __str__(self) -> str:
        return f"{self._model.__name__} {self._key!r}"

    def read(self) -> Steps[Versioned[Value]]:
        with self._session() as session:
            return (yield from _SessionTransaction(session, self._mapper).reading(self._get(session)))

    def attempt(self, apply: Apply[Value]) -> Steps[Versioned[Value]]:
        with self._session() as session:
            transaction = _SessionTransaction(session, self._mapper)
            return (yield from transaction.writing(self, transaction.unbroken(self, self._update(session, apply))))

    async def run_async(self, steps: Steps[Versioned[Value]]) -> Versioned[Value]:
        return await run_in_greenlet(steps)

    @contextmanager
    def _session(self) -> Iterator[Any]:
        outer: Any = self._source() if callable(self._source) else self._source
        session = outer.sync_session if self.is_async else outer
        # An expired instance would load values that are newer than the version that is returned with it.
        expires, session.expire_on_commit = session.expire_on_commit, False
        try:
            yield session
        finally:
            session.expire_on_commit = expires
            if self._is_maker:
                session.close()

    def _get(self, session: Any) -> Steps[Versioned[Value]]:
        session.flush()  # The query overwrites the instance, which may have changes in the caller's transaction.
        instance = yield session.get(self._model, self._key, populate_existing=True)
        if instance is None:
            raise MissingValueError(f"{self} does not exist")
        return self._versioned(instance)

    def _update(self, session: Any, apply: Apply[Value]) -> Steps[Versioned[Value]]:
        from sqlalchemy.orm.attributes import flag_modified

        session.expire_all()  # Our commits expire nothing, and ``change`` may look at other instances.
        current = yield from self._get(session)
        instance, old_version = current.value, getattr(current.value, self._attribute)
        old_containers = deepcopy(self._containers(instance))
        with _VersionGuard(self, instance, self._attribute).watching(session):
            returned = yield apply(current)
        if isinstance(returned, dict):
            raise UsageError(f"change returned a dict for {self}, expected it to modify the instance")
        for name, value in self._containers(instance).items():
            if value != old_containers.get(name, value):
                flag_modified(instance, name)
        session.flush()
        if getattr(instance, self._attribute) == old_version:
            # SQLAlchemy skips an unchanged row, but the attempt's other writes depend on what was read.
            if not self._mapper.version_id_generator:
                raise UsageError(f"{self} has kept its version, expected change or the database to set a new one")
            setattr(instance, self._attribute, self._mapper.version_id_generator(old_version))
            session.flush()
        return self._versioned(instance)

    def _containers(self, instance: Any) -> dict[str, object]:
        """Return the loaded JSON and array columns, in which SQLAlchemy does not notice a modification."""
        from sqlalchemy.orm import object_mapper

        columns = object_mapper(instance).column_attrs
        return {
            name: value for name, value in vars(instance).items() if type(value) in (dict, list) and name in columns
        }

    def _versioned(self, instance: Value) -> Versioned[Value]:
        return Versioned(instance, version_text(self, getattr(instance, self._attribute)))


class _VersionGuard:
    """Raises ConflictError if an instance gets a version that its session did not write.

    SQLAlchemy compares the version that it loaded last. After a ``refresh``, or the rollback of a savepoint, that can
    be a rival's, although ``change`` has used the older values.
    """

    def __init__(self, resource: object, instance: Any, attribute: str) -> None:
        self._resource, self._instance, self._attribute = resource, instance, attribute
        self._expected = getattr(instance, attribute)
        self._at_savepoint: dict[object, object] = {}

    @contextmanager
    def watching(self, session: Any) -> Iterator[None]:
        """Check before each flush in the block, and at its end."""
        from sqlalchemy import event

        listeners: dict[str, Any] = {
            "before_flush": self._check,
            "after_flush_postexec": self._flushed,
            "after_transaction_create": self._began,
            "after_soft_rollback": self._rolled_back,
        }
        for name, listener in listeners.items():
            event.listen(session, name, listener)
        try:
            yield
        finally:
            for name, listener in listeners.items():
                event.remove(session, name, listener)
        self._check()

    def _check(self, *_event: object) -> None:
        from sqlalchemy.orm.attributes import get_history

        if self._expected not in get_history(self._instance, self._attribute).non_added():
            raise ConflictError(f"{self._resource} no longer has the version {self._expected}")

    def _flushed(self, *_event: object) -> None:
        self._expected = getattr(self._instance, self._attribute)

    def _began(self, _session: object, transaction: object) -> None:
        self._at_savepoint[transaction] = self._expected

    def _rolled_back(self, _session: object, transaction: object) -> None:
        self._expected = self._at_savepoint.get(transaction, self._expected)


class _SessionTransaction(Transaction):
    def __init__(self, session: Any, mapper: Any) -> None:
        self._session, self._mapper = session, mapper

    def begin(self) -> Steps[bool]:
        if self._session.in_transaction():
            return False
        # A session would roll back the transaction of its connection. Test suites ask for a savepoint instead.
        bind = self._session.get_bind(mapper=self._mapper)
        joins = hasattr(bind, "in_transaction") and bind.in_transaction()
        if joins and self._session.join_transaction_mode != "create_savepoint":
            return False
        self.dialect = bind.dialect.name
        yield self._session.begin()
        return True

    def unbroken(self, resource: object, steps: Steps[Value]) -> Steps[Value]:
        """Also keep the session on one connection. Of two commits, one could fail, and the other be repeated."""
        from sqlalchemy import event

        own_connection, own_transaction = self._connection(), self._session.get_transaction()
        refuse_autocommit(own_connection)

        def refuse_another(session: Any, _transaction: object, connection: object) -> None:
            if session.get_transaction() is not own_transaction:
                raise ended_early(resource)
            if connection is not own_connection:
                raise UsageError(f"the update of {resource} uses a second connection, expected one bind for everything")

        event.listen(self._session, "after_begin", refuse_another)
        try:
            return (yield from super().unbroken(resource, steps))
        finally:
            event.remove(self._session, "after_begin", refuse_another)

    def execute(self, sql: str) -> Steps[None]:
        yield self._connection().exec_driver_sql(sql).close()

    def _connection(self) -> Any:
        return self._session.connection(bind_arguments={"mapper": self._mapper})

    def commit(self) -> Steps[None]:
        yield self._session.commit()

    def rollback(self) -> Steps[None]:
        yield self._session.rollback()
