"""Faults for single requests of a test cluster's clients.

docs/testing/faults.md lists the actions, operations and selectors. The following details depend on the server.

Redis:

* The selector ``key`` also matches a channel, or a key that a script declares.
* An injected error in a queued command makes ``EXEC`` fail too, as it does when Redis refuses to queue a command.
* Rules do not affect the commands that sentinels and replicas send.
* Clients connect through a small proxy, so ``CLIENT LIST`` shows a Unix socket, and ``CONFIG GET port`` returns 0.

PostgreSQL:

* An injected error fails the whole transaction.
* The selector ``client`` matches the ``application_name``. The proxy does not support TLS.
* In a pipeline, all statements up to the Sync message count as one request.
* A list as reports print it, such as ``table="coupon,wallet"``, matches a request that has all of these names.
* Calling one of the application's ``VOLATILE`` functions counts as a write. Quorate cannot see which tables a function
  or a trigger uses.

MySQL and MariaDB:

* The request that commits need not follow a ``BEGIN``. It can commit implicitly, as ``SET autocommit = 1`` does.
* The error ``lock_deadlock`` rolls the transaction back, and so does any error at a ``COMMIT``. Other errors fail only
  one statement. The application must roll back an XA transaction itself.
* The selector ``client`` matches the ``program_name``.
* Rules assume that all tables support transactions.
* A query with several statements counts as one request.
* The action ``error`` does not apply to a statement whose parameters the client has streamed with
  ``COM_STMT_SEND_LONG_DATA``.
* ``CALL`` and the SQL command ``EXECUTE`` count as writes to unknown tables. So does a call to a stored function,
  unless the function is declared with ``NO SQL`` or ``READS SQL DATA``. Add the rule before the client connects,
  because the proxy looks up these declarations only for new connections, and only while a rule exists.
* The proxy supports neither compression nor TLS, so Connector/J may need ``allowPublicKeyRetrieval=true`` to log in to
  MySQL with a password.
"""

from types import TracebackType
from typing import Self, TypedDict, Unpack

from quorate.cluster.control_client import ControlClient


class Selection(TypedDict, total=False):
    """The keywords that select requests. Names are shell patterns, in which ``*`` also matches ``/``.

    A list such as ``table="coupon,wallet"`` selects the requests that have all of these names.
    """

    topic: str
    """A Kafka topic."""
    partition: int | str
    """A partition of a Kafka topic."""
    group: str
    """A Kafka consumer group."""
    path: str
    """The path of a znode, or of an HTTP request without its query."""
    key: str
    """A key of Redis, of the store, or of Consul's ``/v1/kv/`` and ``/v1/txn``."""
    query: str
    """A name in the query of an HTTP request, such as ``cas`` or ``acquire``."""
    table: str
    """An SQL table, without its schema. A commit matches the tables that its transaction has written."""
    function: str
    """An SQL function that may write."""
    script: str
    """The SHA-1 hash of a Redis script, or the name of a Redis function."""
    command: str
    """A command in the transaction of Redis's ``EXEC``."""
    client: str
    """The client's name: Kafka's client id, HTTP's User-Agent, or the name given to Redis, a database or the store."""
    application: bool
    """Whether the requests of Quorate's helpers, such as ``kafka.produce``, are ignored. The default is False."""
    skip: int
    """The number of matching requests to let through before the rule fires. The default is 0."""
    times: int
    """How many times the rule fires, counted across all members. The default is 1, and 0 means no limit."""


class FaultRule:
    """An active fault rule. It applies until you call ``remove``, its ``with`` block ends, or the test ends."""

    def __init__(self, control: ControlClient, id: int) -> None:
        self._control = control
        self._id = id
        self._fired = 0
        control.own_rules.add(id)

    @property
    def fired(self) -> int:
        """The number of times the rule has fired."""
        return next((int(row["fired"]) for row in self._control.rules() if row["id"] == self._id), self._fired)

    def wait(self, timeout: float = 60.0) -> None:
        """Return once the rule has fired. Raises AssertionError if it has not after ``timeout`` seconds."""
        if not self.fired and (failure := self._control.wait_for_rule(self._id, timeout)):
            raise AssertionError(failure)

    def _end(self) -> str | None:
        removed = self._control.remove_own_rules(self._id)
        self._fired += sum(row["fired"] for row in removed)
        return self._control.never_fired(removed)

    def remove(self) -> None:
        """End the rule. Raises AssertionError if it never fired."""
        if failure := self._end():
            raise AssertionError(failure)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            self.remove()
        elif failure := self._end():
            # Save the failure for a later report. The test may expect the block's exception, and would then pass
            # although the rule never fired.
            self._control.unreported.append(failure)


class RequestFaults:
    """Injects faults into the requests to one service. You get it from the service's ``faults`` property.

    Each method adds a rule, and returns once all members have it. If that fails, it raises ``ClusterError``.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> with cluster.zookeeper.faults.drop_response("delete", path="/stock"):
        ...     reply = await zk.send(requests.delete("/stock"))
        >>> reply.unknown
        True
    """

    def __init__(self, control: ControlClient, service: str) -> None:
        self._control = control
        self._service = service

    def _add(self, action: str, operation: str, **fields: object) -> FaultRule:
        added = self._control.add_rule(service=self._service, action=action, operation=operation, **fields)
        return FaultRule(self._control, added["id"])

    def drop_response(self, operation: str, **selection: Unpack[Selection]) -> FaultRule:
        """Execute the request, and close the connection instead of responding."""
        return self._add("drop_response", operation, **selection)

    def drop_request(self, operation: str, **selection: Unpack[Selection]) -> FaultRule:
        """Close the connection without executing the request."""
        return self._add("drop_request", operation, **selection)

    def error(
        self, operation: str, error: str | int, *, after_commit: bool = False, **selection: Unpack[Selection]
    ) -> FaultRule:
        """Respond with an error.

        In Kafka, only a request whose response has a field for the error code matches.

        Args:
            operation: The operation, such as ``Produce``.
            error: The name of one of the protocol's errors, or an HTTP status.
            after_commit: Whether the request is executed first.
            **selection: See ``Selection``.
        """
        return self._add("error", operation, error=error, after_commit=after_commit, **selection)

    def delay(self, operation: str, ms: int, **selection: Unpack[Selection]) -> FaultRule:
        """Delay the request, and all later requests on its connection. The delay ends early if the rule ends.

        Args:
            operation: The operation, such as ``Produce``.
            ms: The delay in milliseconds.
            **selection: See ``Selection``.
        """
        return self._add("delay", operation, ms=ms, **selection)

    def delay_response(self, operation: str, ms: int, **selection: Unpack[Selection]) -> FaultRule:
        """Execute the request, but delay its response and all later responses on the connection.

        The delay ends early if the rule or the connection ends.

        Args:
            operation: The operation, such as ``EndTxn``.
            ms: The delay in milliseconds.
            **selection: See ``Selection``.
        """
        return self._add("delay_response", operation, ms=ms, **selection)

    def kill_client(self, operation: str, *, after_commit: bool = False, **selection: Unpack[Selection]) -> FaultRule:
        """Kill the process that sent the request with SIGKILL, and end its sessions and group memberships.

        Only the requests of the test's child processes and their descendants match, so the test itself survives. The
        process must run on Linux, outside a container. Its Consul session ends only when its TTL expires.

        Args:
            operation: The operation, such as ``OffsetCommit``.
            after_commit: If true, the request is executed first, and the process dies before it gets the response.
            **selection: See ``Selection``.
        """
        return self._add("kill_client", operation, after_commit=after_commit, **selection)

    def expire(self, operation: str, **selection: Unpack[Selection]) -> FaultRule:
        """End the sender's ZooKeeper or Consul session, or its Kafka group membership, just before the request.

        Only a request that belongs to a session or a group member matches, such as ``OffsetCommit``. Kafka responds
        with ``UNKNOWN_MEMBER_ID``, ZooKeeper closes the connection, and Consul still executes the request.
        """
        return self._add("expire", operation, **selection)

    def crash(self, operation: str, *, after_commit: bool = False, **selection: Unpack[Selection]) -> FaultRule:
        """Kill the member that gets the request. The member is restarted automatically.

        Args:
            operation: The operation, such as ``EndTxn``.
            after_commit: If true, the member executes the request first, and dies just before it would respond.
            **selection: See ``Selection``.
        """
        return self._add("crash", operation, after_commit=after_commit, **selection)
