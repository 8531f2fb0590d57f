"""The Kafka participant, with the settings by which the coordinator and recovery connect.

Example::

    events = Kafka("events", "kafka1:9092,kafka2:9092")
    events = Kafka(
        "events", "kafka1:9093", security_protocol="SASL_SSL", ssl_cafile="ca.pem",
        sasl_mechanism="SCRAM-SHA-512", sasl_username="shop", sasl_password="...",
    )

Topics must already exist, and records are not compressed. Do not share a ``Kafka`` object between coordinators.

When recovery publishes a branch's events again, it also commits the branch's offsets, unless the consumer group has
already moved past them.
"""

import os
import re
import ssl
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final

from quorate.common.address import is_host_port, join_host_port, split_host_port
from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.runtime.tls.context import client_context
from quorate.servers.kafka.client.login import SCRAM_HASHES, Login
from quorate.servers.kafka.client.sasl_client import client_exchange
from quorate.servers.kafka.protocol import Api, Message
from quorate.transactions.connections.kafka import KafkaConnection, Sasl, bearer_exchange, connect
from quorate.transactions.errors import ConnectionBrokenError, StepTimeoutError
from quorate.transactions.executors.semaphore import wait_for
from quorate.transactions.participants.pool import RECOVERY_MAX, Pool
from quorate.transactions.protocol.flow import Flow, call

with importing("kafka-transactions", "a Kafka participant"):
    from quorate.transactions.participants.kafka.participant import (
        MAX_OPEN,
        RETAIN_BYTES,
        TRANSACTION_TIMEOUT,
        KafkaParticipant,
    )

PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS: Final = ("PLAIN", *SCRAM_HASHES, "OAUTHBEARER")
_EXTENSION: Final = re.compile(r"(?!auth=)[A-Za-z]+=[\x20-\x7e\t\r\n]+")
"""A key and value of an OAUTHBEARER extension (RFC 7628, section 3.1)."""
_CONNECTING_MAX: Final = 4
"""The number of connections to one broker that are being opened at a time."""

File = str | os.PathLike[str]


class Kafka(KafkaParticipant):
    """A Kafka cluster (Apache Kafka 4.0 or later, or Quorate) as a participant.

    ``enlist`` returns a producer, whose events and offsets commit with the transaction for ``read_committed``
    consumers.

    The producer's methods only add to a buffer, so you do not await them, even with asyncio.

    Any coordinator may have to recover another program's transaction. Every coordinator therefore needs these ACLs for
    the topics and groups of all programs in the space:

    - Write on the transactional ids with the prefix ``quorate.<space>.<participant>.``. Do not grant this to other
      users, because it lets them end your transactions.
    - Write and Read on the topics that you send events to. Recovery reads them to find out how a transaction ended.
    - Read and Write on the topic ``quorate.<space>.<participant>.witnesses``, and Create unless it already exists.
    - Read on the consumer groups and their topics, if you use ``send_offsets``.

    If the decision log is in a database, transactions that send events fail while the topic of the witnesses is
    unavailable. A Kafka transaction that was open when that log lost its data may block ``read_committed`` consumers
    until ``transaction_timeout`` has passed.

    Examples:
        >>> from quorate.transactions import Kafka, Postgres
        >>> from quorate.transactions.sync import Coordinator
        >>> cluster.kafka.create_topic("sales")
        >>> stock = Postgres("stock", postgres_url)
        >>> events = Kafka("events", cluster.kafka.hosts)
        >>> with Coordinator(stock, [events], space="shop") as coordinator, coordinator.transaction() as tx:
        ...     cursor = tx.enlist(stock).execute("update stock set units = units - 1 where item = 'apples'")
        ...     tx.enlist(events).send("sales", b"apples")
        >>> cluster.kafka.records("sales", at_least=1)[0].value
        b'apples'
    """

    def __init__(
        self,
        name: str,
        bootstrap_servers: str | Sequence[str],
        *,
        transaction_timeout: float = TRANSACTION_TIMEOUT / SECOND,
        retain_bytes: int = RETAIN_BYTES,
        max_open: int = MAX_OPEN,
        **settings: Any,
    ) -> None:
        """Describe the cluster. No connection is opened yet.

        Args:
            name: The participant's name: 1 to 40 characters of a-z, 0-9, _ and -, the same in every process.
            bootstrap_servers: The "host:port" of some brokers, in a list or separated by commas.
            transaction_timeout: The seconds after which Kafka aborts a prepared branch. It must not exceed the brokers'
                ``transaction.max.timeout.ms``.
            retain_bytes: The size limit in bytes (at most 786,432) for keeping a transaction's events in the decision
                log. If Kafka aborts the events after the decision to commit, they are published again from there. A
                transaction with larger events is aborted. With 0, there is no limit and no copy, so such an abort by
                Kafka is a heuristic outcome. An event's size is 4/3 of the size of its key, value and headers, plus the
                length of its topic's name, plus 40 bytes.
            max_open: The maximum number of this coordinator's Kafka transactions at a time. Further ones wait in order.
            **settings: The connection settings. A setting that would have no effect is an error.

                - ``security_protocol``: PLAINTEXT (the default), SSL, SASL_PLAINTEXT or SASL_SSL.
                - ``ssl_cafile``: The PEM file of the trusted CAs. The default is the system's CAs.
                - ``ssl_certfile``, ``ssl_keyfile``, ``ssl_password``: The client's certificate, its key if that is in
                  another file, and the key's password.
                - ``ssl_check_hostname``: If False, a broker's certificate may be for another host.
                - ``ssl_context``: An ``ssl.SSLContext``, instead of the other ``ssl_`` settings.
                - ``sasl_mechanism``: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER.
                - ``sasl_username``, ``sasl_password``: The login for PLAIN and SCRAM.
                - ``sasl_oauth_token_provider``: A function that returns a valid token as a str. It is called in a
                  thread for each new connection, and may block.
                - ``sasl_oauth_extensions``: A mapping that is sent with the token (KIP-342).
                - ``client_id``: The name in the brokers' logs and quotas. The default is "quorate".

        Raises:
            UsageError: An argument is invalid, or a certificate file cannot be loaded.
        """
        connections = transport(name, RECOVERY_MAX, **settings)
        super().__init__(
            name,
            connections,
            _addresses(name, bootstrap_servers),
            transaction_timeout=transaction_timeout,
            retain_bytes=retain_bytes,
            max_open=max_open,
        )
        connections.capacity += max_open
        self._connections = connections
        fork.register(self)

    def open(self, asynchronous: bool) -> None:
        """Allow connections again, if an earlier coordinator has closed them."""
        self._connections.reopen()


class _BrokerPool(Pool):
    """The connections to one broker. The pool opens them in its own threads, so a hung broker delays nothing else."""

    def __init__(self, name: str, connect: Callable[[], KafkaConnection], capacity: int) -> None:
        super().__init__(name, connect, capacity)
        self._threads = ThreadPoolExecutor(_CONNECTING_MAX, "quorate-kafka-connect")

    def _new(self) -> Flow[Any]:
        if self._closed:
            raise ConnectionBrokenError(f"{self.name} is closed")
        future = self._threads.submit(self._connect)
        try:
            return (yield from wait_for(f"{self.name}: connect", future))
        except BaseException:
            if not future.cancel():
                future.add_done_callback(lambda done: done.exception() or done.result().close())
            raise

    def close(self) -> None:
        super().close()
        self._threads.shutdown(wait=False)


class PooledTransport:
    """Sends each request on a connection of its own, from a pool of at most ``capacity`` for each broker.

    Any thread and any event loop may use it.
    """

    def __init__(self, name: str, connect: Callable[[tuple[str, int]], KafkaConnection], capacity: int) -> None:
        self._name = name
        self._connect = connect
        self.capacity = capacity
        self._pools: dict[tuple[str, int], Pool] = {}
        self._closed = False
        fork.register(self)

    def request(self, point: str, address: tuple[str, int], api: Api, version: int, message: Message) -> Flow[Message]:
        """Send a request once, and return its response. ``point`` names the step that sends it and waits.

        Raises:
            ConnectionBrokenError: There is no connection, or it broke.
            ConfigurationError: TLS or SASL was refused, or the broker does not support this version of the API.
        """
        if self._closed:
            raise ConnectionBrokenError(f"{self._name} is closed")
        pool = self._pools.get(address)
        if pool is None:
            pool = self._pools.setdefault(
                address, _BrokerPool(self._name, partial(self._connect, address), self.capacity)
            )
        connection: Any
        try:
            connection, _ = yield from pool.take()
            try:
                response: Message = yield from call(point, connection.send, point, api, version, message)
                return response
            finally:
                pool.give_back(connection)
        except StepTimeoutError as error:
            raise StepTimeoutError(f"Kafka at {join_host_port(*address)}: {error}") from error

    def forked(self) -> None:
        """Start without connections in a forked child. The inherited connections handle the fork themselves."""
        self._pools = {}

    def reopen(self) -> None:
        if self._closed:
            self._pools, self._closed = {}, False

    def close(self) -> None:
        self._closed = True
        for pool in list(self._pools.values()):
            pool.close()


def transport(
    name: str,
    capacity: int,
    /,
    *,
    client_id: object = "quorate",
    security_protocol: str = "PLAINTEXT",
    ssl_context: object = None,
    ssl_cafile: File | None = None,
    ssl_certfile: File | None = None,
    ssl_keyfile: File | None = None,
    ssl_password: str | None = None,
    ssl_check_hostname: bool | None = None,
    sasl_mechanism: str | None = None,
    sasl_username: str | None = None,
    sasl_password: str | None = None,
    sasl_oauth_token_provider: Callable[[], str] | None = None,
    sasl_oauth_extensions: Mapping[str, str] | None = None,
    **unknown: object,
) -> PooledTransport:
    """Return the transport for the connection settings of ``Kafka``. Raises UsageError."""
    tls_files = {"ssl_cafile": ssl_cafile, "ssl_certfile": ssl_certfile, "ssl_keyfile": ssl_keyfile}
    tls = {**tls_files, "ssl_password": ssl_password, "ssl_check_hostname": ssl_check_hostname}
    login = {"sasl_username": sasl_username, "sasl_password": sasl_password}
    oauth = {"sasl_oauth_token_provider": sasl_oauth_token_provider, "sasl_oauth_extensions": sasl_oauth_extensions}
    context = sasl = None
    try:
        if unknown:
            raise UsageError(f"unknown setting {', '.join(unknown)}; see help(Kafka) for the settings")
        if not isinstance(client_id, str) or not 0 < len(client_id) < 256:
            raise UsageError(f"client_id is {client_id!r}, expected 1 to 255 characters")
        if security_protocol not in PROTOCOLS:
            raise UsageError(f"security_protocol is {security_protocol!r}, expected one of {', '.join(PROTOCOLS)}")
        protocol = f"with security_protocol {security_protocol}"
        if not security_protocol.endswith("SSL"):
            _refuse({"ssl_context": ssl_context, **tls}, f"{protocol}, expected SSL or SASL_SSL")
        elif ssl_context is None:
            context = _context(ssl_cafile, ssl_certfile, ssl_keyfile, ssl_password, ssl_check_hostname)
        else:
            _refuse(tls, "with ssl_context, expected only one of the two")
            if not isinstance(ssl_context, ssl.SSLContext) or ssl_context.protocol == ssl.PROTOCOL_TLS_SERVER:
                raise UsageError("ssl_context is not an ssl.SSLContext for clients")
            context = ssl_context
        if not security_protocol.startswith("SASL"):
            _refuse(
                {"sasl_mechanism": sasl_mechanism, **login, **oauth}, f"{protocol}, expected SASL_SSL or SASL_PLAINTEXT"
            )
        elif sasl_mechanism not in MECHANISMS:
            raise UsageError(f"sasl_mechanism is {sasl_mechanism!r}, expected one of {', '.join(MECHANISMS)}")
        elif sasl_mechanism == "OAUTHBEARER":
            _refuse(login, "with sasl_mechanism OAUTHBEARER, which takes sasl_oauth_token_provider")
            sasl = _bearer(sasl_oauth_token_provider, dict(sasl_oauth_extensions or {}))
        else:
            _refuse(oauth, f"with sasl_mechanism {sasl_mechanism}, expected OAUTHBEARER")
            sasl = _login(sasl_mechanism, login)
    except UsageError as error:
        raise UsageError(f"{name}: {error}") from None
    return PooledTransport(name, lambda address: connect(name, address, client_id, context, sasl), capacity)


def _refuse(settings: Mapping[str, object], why: str) -> None:
    for key, value in settings.items():
        if value is not None:
            raise UsageError(f"{key} has no effect {why}")


def _context(
    cafile: File | None, certfile: File | None, keyfile: File | None, password: str | None, check_hostname: bool | None
) -> ssl.SSLContext:
    if not certfile:
        _refuse({"ssl_keyfile": keyfile, "ssl_password": password}, "without ssl_certfile")
    if not isinstance(check_hostname, bool | None):
        raise UsageError(f"ssl_check_hostname is {check_hostname!r}, expected True or False")
    files: dict[str, Any] = {"ssl_cafile": cafile, "ssl_certfile": certfile, "ssl_keyfile": keyfile}
    for key, file in files.items():
        # An empty ssl_cafile, as from an unset variable, must not mean that the system's CAs are trusted.
        if file is not None and (not isinstance(file, str | os.PathLike) or not file or "-----" in os.fspath(file)):
            raise UsageError(f"{key} is not the path of a file")
    authority, certificate, private = (os.fspath(file or "") for file in files.values())
    context = client_context(authority, certificate, private, password or "")
    context.check_hostname = check_hostname is not False
    return context


def _login(mechanism: str, settings: Mapping[str, Any]) -> Sasl:
    for key, value in settings.items():
        if not isinstance(value, str) or not value or re.search(r"[\0\ud800-\udfff]", value):
            raise UsageError(f"sasl_mechanism {mechanism} needs {key}, as a non-empty str of valid characters")
    login = Login(mechanism, settings["sasl_username"], settings["sasl_password"])
    # Use a lambda, because a ``partial`` would show the password in its repr.
    return Sasl(mechanism, lambda nonce: client_exchange(login, nonce))


def _bearer(provider: Callable[[], str] | None, extensions: Mapping[str, str]) -> Sasl:
    if not callable(provider) or iscoroutinefunction(provider):
        raise UsageError(
            "sasl_mechanism OAUTHBEARER needs sasl_oauth_token_provider, a plain function that returns the token"
        )
    for key, value in extensions.items():
        if "=" in key or not _EXTENSION.fullmatch(f"{key}={value}"):
            raise UsageError(f"sasl_oauth_extensions: {key!r} is invalid, expected a name of letters and ASCII text")
    return Sasl("OAUTHBEARER", lambda _: bearer_exchange(provider, extensions))


def _addresses(name: str, servers: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse a list of ``host:port``. Raises UsageError."""
    parts = [part.strip() for part in servers.split(",")] if isinstance(servers, str) else servers
    if (
        not isinstance(parts, list | tuple)
        or not parts
        or not all(is_host_port(part) and not re.search(r"[@/\s]", part) for part in parts)
    ):
        found = "a value with a login" if "@" in str(servers) else repr(servers)
        raise UsageError(f'{name}: bootstrap_servers: expected "host:port" or a list of them, found {found}')
    return [split_host_port(part) for part in parts]
