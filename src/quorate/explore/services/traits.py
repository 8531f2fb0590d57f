"""The description of a service, which the rest of the search consults instead of testing the service's name."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.explore.common import payloads
from quorate.explore.common.footprints import EVERYTHING
from quorate.explore.network.gateway import Gateway
from quorate.explore.services.store import Store
from quorate.faults.capture import Execution
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request, RequestOutcome

_SMALLER_COLUMN: Final = re.compile(r"(\w+)(?: ?\+[^<>=,]*?)? ?<(?!>)|(?<![<-])>=? ?(?:\w+\.)?(\w+)")
_UNREADABLE: Final = re.compile(r"[\x00-\x08\x0e-\x1f]|\\x[89a-f]")
"""Matches the text of a binary format, such as Avro or Protocol Buffers."""
_UNKNOWN_ID: Final = "<unreadable>"


class Server(NamedTuple):
    """The server to which a store connects."""

    url: str
    """Its URL with a login. It is empty if the service has no URL scheme."""
    variables: Mapping[str, str]
    """The environment variables that lead directly to the servers."""
    is_upstream: bool


class SentRecord(NamedTuple):
    """The parts of a Kafka record that show whether another one may overtake it."""

    topic: str
    key: bytes | None
    words: frozenset[str]
    """The words in its key and in the fields of its value. Records about the same thing share one, such as an id."""

    @classmethod
    def of(cls, topic: str, key: bytes | None, value: bytes | None) -> SentRecord:
        text = " ".join(payloads.fields("", [part for part in (key, value) if part]).values())
        unknown = [_UNKNOWN_ID] if key is None and _UNREADABLE.search(text) else []
        return cls(topic, key, frozenset([*re.findall(r"[^\W_]+(?:-[^\W_]+)*", text), *unknown]))


class ServiceTraits:
    """The search's knowledge of one service. The defaults suit a protocol about which the search knows nothing."""

    # ---- Addresses

    usual_port = 0
    """The port that leads to the server in a private network."""
    variable = ""
    """The address variable that error messages tell the user to read."""
    address_variables = ""
    """A regular expression for the names of the variables that lead to a server. Apps do not inherit them."""
    url_schemes = ""
    """A regular expression for the schemes of a server's URL. Apps do not inherit a variable with such a value."""
    database_variable = ""
    """The variable that names the database to compare on an upstream SQL server."""

    def create_gateway(self, url: str) -> Gateway | None:
        """Return the gateway that accepts any login for a server, or None if the server needs no login."""
        return None

    # ---- The store

    is_sql = False
    can_rewind = False
    """Whether restoring saved data undoes every trace of a client's requests."""
    is_directory = False
    """Whether the servers only tell their clients where others are. Their requests are no steps, and get no faults."""
    allows_several_clusters = False
    """Whether the search can compare several independent servers, each with its own store."""

    def store_login(self, login: Mapping[str, str], *, is_upstream: bool) -> Mapping[str, str]:
        """Return the store's login, given the application's. Raises UsageError if the server cannot be compared."""
        return login

    def create_store(self, server: Server) -> Store:
        """Return the store for one server. Every member of ``SERVICES`` must implement this method."""
        raise NotImplementedError

    # ---- Polls and other operations that are not ordinary work

    upkeep: Collection[str] = ()
    """The operations that keep a connection or a session alive. They are neither work nor polls."""
    refreshes: Collection[str] = ()
    """The operations that clients send on a timer. They are work only after an error or a fault, as retries."""
    subscriptions: Collection[str] = ()
    """The operations that ask the server to wake the client when there is work."""
    group_joins: Collection[str] = ()
    """The operations with which a consumer joins its group."""
    offset_fetches: Collection[str] = ()
    """The operations that show that a consumer has got its partitions."""
    record_fetches: Collection[str] = ()
    """The operations that show that a consumer is ready for records."""
    offset_commits: Collection[str] = ()
    """The operations with which a consumer saves its position."""
    session_locks: Collection[str] = ()
    """The SQL functions that take a lock until it is released, or until the connection ends."""
    session_unlocks: Collection[str] = ()
    sleeps_between_polls = True
    """Whether the time between a client's polls can delay its work."""
    shares_connections = True
    """Whether the concurrent requests of a process may share a connection, so that pausing one blocks the others."""

    def is_repeated_by_client(self, outcome: RequestOutcome) -> bool:
        """Return whether the client library repeats a request that had no effect. Such a request is not a step."""
        return False

    def may_lose(self, request: Request, *, uses_sentinel: bool) -> bool:
        """Return whether a failover can lose a write that the server has acknowledged."""
        return False

    def stable_operation(self, operation: str) -> str:
        """Return a name for the operation that is the same in every run."""
        return operation

    def observe(self, request: Request) -> None:
        """Learn from a request that has arrived at a proxy."""

    def may_take_key(self, request: Request) -> bool:
        """Return whether a request may take a key or a row only if nobody has it, as a lock does.

        In SQL, the sign is an update of a column that must be less than something, as the end of a lease is.
        """
        if not isinstance(request, SqlRequest):
            return False
        smaller = {before or after for before, after in _SMALLER_COLUMN.findall(request.statement.lower())}
        return any(not smaller.isdisjoint(statement.assigned) for statement in request.statements)

    def messages(self, request: Request) -> tuple[SentRecord, ...]:
        """Return the records that a request sends."""
        return ()

    # ---- Footprints

    system_tables: re.Pattern[str] | None = None
    """Matches the SQL tables that footprints leave out."""

    def parameters(self, execution: Execution) -> Sequence[str | bytes]:
        """Return the values that were bound to a SQL statement."""
        return ()

    def touched_names(self, request: Request) -> list[str]:
        """Return the keys or topics that a request reads or writes. It is not called for SQL."""
        # A request with a path counts as touching the whole service. This is because a write to a path also affects the
        # parent path and the results of prefix queries, and because the data behind a URL is unknown.
        return [EVERYTHING] if request.write or request.names.get("path") else []
