"""What PostgreSQL and MariaDB have in common as participants: sessions that branches keep until they are ended, and questions that are asked on others."""

from abc import abstractmethod
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from quorate.errors import UsageError
from quorate.transactions.drivers import leave_to_parent
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.session import DEFAULT_OPTIONS, ActiveBranch, BranchOptions, Session, StatementResult
from quorate.transactions.gtid import check_name
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.flow import Call, Flow
from quorate.transactions.protocol.participant import Branch, Participant

AnyBranch = TypeVar("AnyBranch", bound=ActiveBranch)


class Setup(Protocol):
    """Looks whether a server can take part."""

    def check_server(self) -> Flow[Any]:
        """Raises ConfigurationError."""

    def forked(self) -> None: ...


class DatabaseParticipant(Participant, Generic[AnyBranch]):
    """``pool``: of sessions for recovery. ``database``: as it is called on its server; "" if that is not known. A branch that is begun here keeps its session until it
    is ended."""

    kind: str
    """Of server, as its sessions have it."""
    identifies: str
    """The question that ``identity`` asks."""
    bound_to_session = False
    """A prepared branch is ended by its own connection, or by breaking it off."""
    unknown_for_now = False
    """Whether an outcome that is UNKNOWN will be known: when a connection has ended, or the server was restarted."""
    max_open = 0
    """Connections that the transactions of one coordinator open at once; 0: programs bring their own."""
    _setup: Setup

    def __init__(self, name: str, pool: Pool, database: str) -> None:
        self.name = check_name(name)
        self.pool = pool
        self.database = database
        self.warnings: list[str] = []
        """What the coordinator should say about the server; it takes them out."""
        self._begun: dict[str, AnyBranch] = {}

    def connect(self) -> Session:
        """For a transaction of a program that blocks. Raises ConnectionBroken."""
        raise NotImplementedError

    async def connect_async(self) -> Session:
        raise NotImplementedError

    def identity(self, session: Session | None = None) -> Flow[str]:
        """What only sessions of the same database of the same server have in common; without ``session``: of this participant's."""
        if session is None:
            result = yield from self._execute_pooled(self.identifies, "identity")
        else:
            result = yield from self._execute(session, self.identifies, "identity")
        return " ".join([str(value) for value in result.rows[0]])

    def check_server(self) -> Flow[None]:
        """Whether the server can take part. Raises ConfigurationError."""
        yield from self._setup.check_server()

    @abstractmethod
    def begin_on(
        self, branch: Branch, session: Session, seconds: float, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> Flow[None]:
        """Start the branch on ``session``, which is idle. Statements wait no longer than ``seconds`` for locks, for no server sees a deadlock
        over two databases."""

    def _check_idle(self, session: Session) -> None:
        if session.state() != sessions.IDLE:
            raise UsageError(
                f"{self.name}: the connection is in a transaction already; commit or roll back before it is enlisted"
            )

    def session_of(self, branch: Branch) -> Session | None:
        begun = self._begun.get(branch.gtid.text)
        return None if begun is None else begun.session

    def holds(self, branch: Branch) -> bool:
        return branch.gtid.text in self._begun

    def reads(self, branch: Branch) -> bool:
        """Whether it was declared read only."""
        return self._begun[branch.gtid.text].read_only

    # ---- sessions

    def _execute(self, session: Session, statement: str, what: str) -> Flow[StatementResult]:
        result: StatementResult = yield Call(
            f"{self.name}: {what}", partial(session.execute, statement), session.blocks
        )
        return result

    def _execute_pooled(self, statement: str, what: str) -> Flow[StatementResult]:
        """On a session that has nothing to do with a branch."""
        return (yield from self.pool.use(lambda session: self._execute(session, statement, what)))

    def _release(self, branch: Branch) -> None:
        begun = self._begun.pop(branch.gtid.text, None)
        if begun is not None:
            begun.session.detach()

    def _drop(self, branch: Branch) -> None:
        begun = self._begun.pop(branch.gtid.text, None)
        if begun is not None:
            begun.session.disconnect()
            begun.session.detach()

    def forked(self) -> None:
        """See ``runtime.process.fork``. Open branches and their sessions belong to the parent process."""
        leave_to_parent(begun.session for begun in self._begun.values())
        self._begun = {}
        self._setup.forked()
        self.pool.forked()

    def close(self) -> None:
        self.pool.close()
