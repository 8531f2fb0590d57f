"""The overrides that make an engine's dialect cooperate with a coordinator.

The dialect object's class is replaced by a subclass that mixes in ``Coordinated``. So the engine, its pool, and all
engines derived from it by ``execution_options`` behave alike. ``Coordinated`` overrides only methods that SQLAlchemy
documents for dialects:

- The methods of two-phase transactions.
- ``do_commit`` and ``do_rollback``, which must not end a coordinator's branch.
- ``do_execute``, which begins the branch of a Connection's own two-phase transaction. Whether the transaction belongs
  to a Session is known only after ``begin_twophase`` (``listeners``).

Two-phase transactions with an xid that the application chose keep SQLAlchemy's behaviour.
"""

from typing import Any, cast

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.engine.default import DefaultDialect

from quorate.errors import UsageError
from quorate.transactions.drivers import private_apis
from quorate.transactions.drivers.session import MYSQL, POSTGRES
from quorate.transactions.framework_api import CoordinatorApi, TransactionApi
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants import mysql
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.protocol.records import Decision
from quorate.transactions.sqlalchemy import manual_recovery, reads
from quorate.transactions.sqlalchemy.scope import (
    KEY,
    ConnectionScope,
    Enlistment,
    TransactionScope,
    enlistment_of,
)

_KINDS = {"postgresql": POSTGRES, "mysql": MYSQL, "mariadb": MYSQL}


class Binding:
    """An engine's coordinator, its participant, and the time limit of its transactions in seconds."""

    def __init__(self, coordinator: CoordinatorApi, participant: Any, timeout: float | None) -> None:
        self.coordinator = coordinator
        self.participant = participant
        self.timeout = timeout

    def xid(self, gtid: Gtid) -> str:
        return f"{gtid.text}/{self.participant.name}"

    def gtid(self, xid: object) -> Gtid | None:
        """Return the transaction id in an xid, or None if the xid is not a branch of this engine."""
        text, _, name = str(xid).rpartition("/")
        return parse(text) if name == self.participant.name else None

    def new_transaction(self, gtid: Gtid) -> TransactionApi:
        self.coordinator.engine.metrics.begun()
        return self.coordinator.begin(gtid)


class Coordinated(DefaultDialect):
    """The mixin that precedes the dialect's own class."""

    quorate: Binding | None = None

    # ---- Two-phase transactions

    def create_xid(self) -> Any:
        binding = self.quorate
        if binding is None:
            return super().create_xid()  # type: ignore[no-untyped-call]  # SQLAlchemy has no types here
        return binding.xid(binding.coordinator.engine.new_gtid(binding.timeout))

    def do_begin_twophase(self, connection: Connection, xid: Any) -> None:
        if self.quorate is None or self.quorate.gtid(xid) is None:
            super().do_begin_twophase(connection, xid)
        else:
            Enlistment(connection, xid)

    def do_prepare_twophase(self, connection: Connection, xid: Any) -> None:
        enlistment = enlistment_of(connection, xid)
        if enlistment is None:
            super().do_prepare_twophase(connection, xid)
            return
        self._scope(connection, enlistment).prepare()

    def do_commit_twophase(
        self, connection: Connection, xid: Any, is_prepared: bool = True, recover: bool = False
    ) -> None:
        enlistment = enlistment_of(connection, xid)
        if enlistment is not None:
            try:
                self._scope(connection, enlistment).commit(enlistment)
            finally:
                enlistment.leave()
        elif not self._resolve_manually(Decision.COMMIT, xid):
            super().do_commit_twophase(connection, xid, is_prepared, recover)

    def do_rollback_twophase(
        self, connection: Connection, xid: Any, is_prepared: bool = True, recover: bool = False
    ) -> None:
        enlistment = enlistment_of(connection, xid)
        if enlistment is not None:
            self._roll_back(connection.connection, enlistment)
        elif not self._resolve_manually(Decision.ABORT, xid):
            super().do_rollback_twophase(connection, xid, is_prepared, recover)

    def do_recover_twophase(self, connection: Connection) -> list[Any]:
        """Return the prepared xids of this engine's participant, and those that belong to no coordinator."""
        binding = self.quorate
        if binding is None:
            return super().do_recover_twophase(connection)
        if isinstance(binding.participant, mysql.MySQLParticipant):
            # SQLAlchemy's own statement fails if any application has a binary xid.
            rows = connection.exec_driver_sql(mysql.RECOVER)
            listed = [_text_or_bytes(mysql.from_hex(data)[:size]) for _, size, _, data in rows]
        else:
            listed = super().do_recover_twophase(connection)
        texts = [xid.decode("utf-8", "replace") if isinstance(xid, bytes) else str(xid) for xid in listed]
        foreign = [xid for xid, text in zip(listed, texts, strict=True) if parse(text.partition("/")[0]) is None]
        return [*manual_recovery.prepared(binding.coordinator, binding.participant), *foreign]

    def _resolve_manually(self, decision: Decision, xid: Any) -> bool:
        """Resolve a prepared branch by hand. Return False if the xid is not a branch of this engine."""
        gtid = None if self.quorate is None else self.quorate.gtid(xid)
        if self.quorate is None or gtid is None:
            return False
        manual_recovery.resolve(self.quorate.coordinator, gtid, decision)
        return True

    def _scope(self, connection: Connection, enlistment: Enlistment) -> TransactionScope:
        """Return the enlistment's scope. A connection that no Session has claimed by now gets its own."""
        scope = enlistment.scope
        if scope is None:
            binding = self.quorate
            assert binding is not None
            gtid = binding.gtid(enlistment.xid)
            assert gtid is not None
            scope = ConnectionScope(binding.coordinator, binding.new_transaction(gtid))
            scope.take(enlistment, connection, binding.participant)
        elif enlistment.enlisted is None:
            # The branch failed to begin.
            scope.check()
        return scope

    # ---- Statements

    def do_execute(self, cursor: Any, statement: Any, parameters: Any, context: Any = None) -> None:
        self._ensure_begun(context)
        super().do_execute(cursor, statement, parameters, context)  # type: ignore[no-untyped-call]  # see create_xid

    def do_executemany(self, cursor: Any, statement: Any, parameters: Any, context: Any = None) -> None:
        self._ensure_begun(context)
        # see create_xid
        super().do_executemany(cursor, statement, parameters, context)  # type: ignore[no-untyped-call]

    def do_execute_no_params(self, cursor: Any, statement: Any, context: Any = None) -> None:
        self._ensure_begun(context)
        super().do_execute_no_params(cursor, statement, context)  # type: ignore[no-untyped-call]  # see create_xid

    def _ensure_begun(self, context: Any) -> None:
        if context is None:
            return
        enlistment = enlistment_of(context.root_connection)
        if enlistment is None:
            if self.quorate is not None and self.name != "postgresql":
                reads.note(context.root_connection, context.statement)
        elif enlistment.enlisted is None:
            self._scope(context.root_connection, enlistment)

    # ---- Commit and rollback of ordinary transactions

    def do_commit(self, dbapi_connection: Any) -> None:
        enlistment = _enlistment_at(dbapi_connection)
        if enlistment is None:
            super().do_commit(dbapi_connection)  # type: ignore[no-untyped-call]  # see create_xid
            return
        try:
            if enlistment.scope is not None:
                enlistment.scope.commit(enlistment)
        finally:
            enlistment.leave()

    def do_rollback(self, dbapi_connection: Any) -> None:
        enlistment = _enlistment_at(dbapi_connection)
        if enlistment is None:
            super().do_rollback(dbapi_connection)  # type: ignore[no-untyped-call]  # see create_xid
        else:
            self._roll_back(dbapi_connection, enlistment)

    def _roll_back(self, dbapi_connection: Any, enlistment: Enlistment) -> None:
        try:
            if enlistment.scope is not None:
                enlistment.scope.rollback(enlistment)
        finally:
            enlistment.leave()
        if enlistment.enlisted is None:
            # No branch was begun, but a raw driver cursor may have begun a transaction.
            self.do_rollback(dbapi_connection)


def _text_or_bytes(xid: bytes) -> str | bytes:
    try:
        return xid.decode()
    except UnicodeDecodeError:
        return xid


def _enlistment_at(fairy: Any) -> Enlistment | None:
    """Return the enlistment of a connection that the pool has handed out, or None."""
    try:
        enlistment: Enlistment | None = fairy.info.get(KEY)
    except NotImplementedError:
        # SQLAlchemy inspects an engine's first connection before the pool owns it.
        return None
    if enlistment is None or enlistment.is_of(fairy):
        return enlistment
    del fairy.info[KEY]
    enlistment.abandon()
    return None


def _closed(dbapi_connection: Any, record: Any) -> None:
    enlistment: Enlistment | None = record.info.get(KEY)
    if enlistment is not None:
        enlistment.lost()


_classes: dict[type[Any], type[Any]] = {}


def install(engine: Engine) -> Coordinated:
    """Mix ``Coordinated`` into the engine's dialect, and return it.

    Connections that are not enlisted are unaffected.
    """
    dialect = engine.dialect
    if not isinstance(dialect, Coordinated):
        private_apis.SQLALCHEMY_POOL.check(engine.pool)
        own = type(dialect)
        if own not in _classes:
            _classes[own] = type(
                own.__name__, (Coordinated, own), {"supports_statement_cache": own.supports_statement_cache}
            )
        dialect.__class__ = _classes[own]
    if not event.contains(engine.pool, "close", _closed):
        event.listen(engine.pool, "close", _closed)
    return cast(Coordinated, dialect)


def bind(coordinator: CoordinatorApi, engine: Any, participant: Any = None, *, timeout: float | None = None) -> Any:
    """Make a coordinator decide the two-phase transactions of an engine.

    Args:
        coordinator: The coordinator.
        engine: An ``Engine`` or ``AsyncEngine``, matching the kind of the coordinator.
        participant: The participant for this engine's database, or its name. With None, it is inferred from the URL.
        timeout: The time limit of the engine's transactions in seconds, or None for the coordinator's.

    Returns:
        ``engine``.

    Raises:
        UsageError: The engine does not match the coordinator or a participant, or is already bound to a different one.

    Examples:
        >>> from sqlalchemy import create_engine, text
        >>> from sqlalchemy.orm import Session
        >>> from quorate.transactions import Postgres
        >>> from quorate.transactions.sqlalchemy import bind
        >>> from quorate.transactions.sync import Coordinator
        >>> engine = create_engine(postgres_url.replace("postgresql:", "postgresql+psycopg:", 1))
        >>> with Coordinator(Postgres("stock", postgres_url), [], space="shop") as coordinator:
        ...     engine = bind(coordinator, engine, "stock")
        ...     with Session(engine, twophase=True) as session:
        ...         result = session.execute(text("update stock set units = units - 1"))
        ...         session.commit()
        >>> engine.dispose()
    """
    blocking: Engine = getattr(engine, "sync_engine", engine)
    coordinator.engine.check_kind("engine", blocking.dialect.is_async)
    chosen = _participant(coordinator, blocking, participant)
    dialect = install(blocking)
    known = dialect.quorate
    if known is not None and (known.coordinator is not coordinator or known.participant is not chosen):
        raise UsageError(f"the engine {blocking.url!r} is bound already, as {known.participant.name!r}")
    coordinator.engine.new_gtid(timeout)
    dialect.quorate = Binding(coordinator, chosen, timeout)
    return engine


def _participant(coordinator: CoordinatorApi, engine: Engine, participant: Any) -> Any:
    known = coordinator.engine.participants
    kind = _KINDS.get(engine.dialect.name)
    if kind is None:
        raise UsageError(f"an engine of {engine.dialect.name} cannot be bound, expected PostgreSQL, MariaDB or MySQL")
    if participant is not None:
        chosen = coordinator.engine.named(participant) if isinstance(participant, str) else participant
        if not any(chosen is one for one in known.values()):
            raise UsageError(f"the participant {chosen.name!r} is not one of the coordinator's")
        if not isinstance(chosen, DatabaseParticipant) or chosen.kind != kind:
            raise UsageError(
                f"the engine is for {kind}, and {chosen.name!r} is {getattr(chosen, 'kind', 'no database')}"
            )
        return chosen
    # Match only by the kind and the name of the database. The server is checked when a connection is enlisted.
    url = engine.url
    database = url.database or (url.username if kind == POSTGRES else "")
    fitting = [one for one in coordinator.engine.databases if one.kind == kind and one.database in ("", database)]
    if len(fitting) != 1:
        raise UsageError(
            f"the participant of {url!r} cannot be determined; name it: bind(engine, …), one of "
            f"{', '.join(sorted(known)) or 'none'}"
        )
    return fitting[0]
