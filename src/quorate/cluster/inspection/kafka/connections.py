"""Connections to the brokers of one cluster: authentication, version negotiation and retries."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, ClassVar, Final, TypeVar

from quorate.cluster.inspection.addresses import split_addresses
from quorate.cluster.inspection.errors import (
    AccessDeniedError,
    AlreadyExistsError,
    InspectionError,
    NotFoundError,
    UnreachableError,
)
from quorate.cluster.inspection.majority import VOTERS_MAX, Majority, Vote
from quorate.common.address import join_host_port, split_host_port
from quorate.common.environment import Handler
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError, UsageError
from quorate.faults import HELPER
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.kafka.client.login import Login
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.client.rules import RETRIABLE, BrokerVersions, broker_versions, choose_version, next_backoff
from quorate.servers.kafka.client.sasl_client import SaslClientAuthenticator
from quorate.servers.kafka.client.watched_handler import WatchedHandler
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message, decode_response, encode_request

Value = TypeVar("Value")

_VERSIONS: Final = {
    Api.PRODUCE: (3, 9),
    Api.FETCH: (4, 12),
    Api.LIST_OFFSETS: (2, 7),
    Api.METADATA: (4, 12),
    Api.OFFSET_COMMIT: (2, 9),
    Api.OFFSET_FETCH: (2, 7),
    Api.FIND_COORDINATOR: (1, 3),
    Api.DESCRIBE_GROUPS: (0, 5),
    Api.LIST_GROUPS: (0, 5),
    Api.CREATE_TOPICS: (4, 7),
    Api.DELETE_TOPICS: (1, 5),
    Api.DELETE_RECORDS: (0, 2),
    Api.INIT_PRODUCER_ID: (0, 4),
    Api.DESCRIBE_CONFIGS: (1, 4),
    Api.CREATE_PARTITIONS: (0, 3),
    Api.DELETE_GROUPS: (0, 2),
    Api.INCREMENTAL_ALTER_CONFIGS: (0, 1),
    Api.CONSUMER_GROUP_DESCRIBE: (0, 1),
    Api.CONSUMER_GROUP_HEARTBEAT: (0, 1),
    Api.LEAVE_GROUP: (3, 5),
    Api.DESCRIBE_USER_SCRAM_CREDENTIALS: (0, 0),
    Api.ALTER_USER_SCRAM_CREDENTIALS: (0, 0),
    Api.LIST_TRANSACTIONS: (0, 2),
    Api.ELECT_LEADERS: (1, 2),
    Api.ALTER_PARTITION_REASSIGNMENTS: (0, 1),
    Api.UNREGISTER_BROKER: (0, 0),
    Api.DESCRIBE_QUORUM: (2, 2),
    Api.DESCRIBE_TOPIC_PARTITIONS: (0, 0),
    Api.API_VERSIONS: (3, 3),
}
"""The oldest and newest version that this client sends. Within each range, the fields that it uses are the same."""
_ERRORS: Final[dict[ErrorCode, type[InspectionError]]] = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: AccessDeniedError,
    ErrorCode.GROUP_AUTHORIZATION_FAILED: AccessDeniedError,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: AccessDeniedError,
    ErrorCode.GROUP_ID_NOT_FOUND: NotFoundError,
    ErrorCode.TOPIC_ALREADY_EXISTS: AlreadyExistsError,
}


class RetriableError(UnreachableError):
    """A request failed for a reason that may be temporary, such as a lost connection or a change of leader."""


class UnsupportedApiError(InspectionError):
    """The broker has no version of a request in common with this client."""


def check(result: Message, action: str) -> None:
    """Raise the exception for the ``error_code`` of ``result``, if any. Its message starts with "cannot ``action``"."""
    code = ErrorCode(result["error_code"])
    if code:
        kind = RetriableError if code in RETRIABLE else _ERRORS.get(code, InspectionError)
        detail = (result.get("error_message") or "").rstrip(". ")
        raise kind(f"cannot {action}: {detail} ({code.name})" if detail else f"cannot {action}: {code.name}")


def address_of(broker: Message) -> str:
    """Return ``host:port`` from the fields ``host`` and ``port`` of a response."""
    return join_host_port(broker["host"], broker["port"])


async def gather[Value](work: Iterable[Awaitable[Value]]) -> list[Value]:
    """Wait for all the awaitables, even if some fail, and return their results.

    Raises the first error, preferring one that is not retriable.
    """
    results = await asyncio.gather(*work, return_exceptions=True)
    errors = [result for result in results if isinstance(result, BaseException)]
    if errors:
        raise min(errors, key=lambda error: isinstance(error, RetriableError))
    return [result for result in results if not isinstance(result, BaseException)]


class _BrokerEnvironment(AsyncioEnvironment):
    """The environment of one connection. It authenticates the connection, and keeps the reason if that fails."""

    def __init__(self, login: Login | None) -> None:
        super().__init__(asyncio.get_running_loop())
        self._login = login
        self.failure = ""

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        assert isinstance(handler, NodeConnection)
        watched: Handler = WatchedHandler(handler, self._failed)
        if self._login is not None:
            watched = SaslClientAuthenticator(self, watched, self._login, timeout, handler)
        super().connect(host, port, watched, timeout)

    def _failed(self, reason: str) -> None:
        self.failure = reason


class _BrokerConnection:
    """A connection to one broker, with the versions that it supports."""

    def __init__(self, address: str, tls: ssl.SSLContext | None, login: Login | None, timeout: float) -> None:
        self._address = address
        self._timeout = timeout
        env = _BrokerEnvironment(login).secured(None, tls)
        assert isinstance(env, _BrokerEnvironment)
        self._env = env
        self._versions: BrokerVersions = {}
        self.closed = False
        # Give the connection a much longer timeout than the requests have, because it logs a warning when its own
        # timeout expires.
        self._node = NodeConnection(
            env, split_host_port(address), HELPER, self._on_close, int(timeout * 4000) * MILLISECOND
        )

    def _on_close(self, _: NodeConnection) -> None:
        self.closed = True

    def close(self) -> None:
        self.closed = True
        self._node.abort()
        self._env.close()

    async def request(self, api: Api, message: Message) -> Message:
        if not self._versions:
            response = await self._exchange(Api.API_VERSIONS, 0, {})
            check(response, f"negotiate versions with {self._address}")
            self._versions = broker_versions(response)
        try:
            version = choose_version(self._versions, api, *_VERSIONS[api])
        except KafkaError as error:
            raise UnsupportedApiError(f"{self._address}: {error}") from None
        return await self._exchange(api, version, message)

    async def _exchange(self, api: Api, version: int, message: Message) -> Message:
        arrived: asyncio.Future[bytes | None] = self._env.loop.create_future()
        correlation_id = self._node.next_correlation_id()
        request = encode_request(api, version, correlation_id, HELPER, message)
        self._node.send_frame(correlation_id, request, lambda f: None if arrived.done() else arrived.set_result(f))
        try:
            async with asyncio.timeout(self._timeout):
                frame = await arrived
        except TimeoutError:
            self.close()
            raise RetriableError(f"{self._address}: no response within {self._timeout:g} s") from None
        if frame is None:
            reason = self._env.failure or "the connection was closed"
            denied = reason.startswith("cannot log in")
            raise (AccessDeniedError if denied else RetriableError)(f"{self._address}: {reason}")
        try:
            return decode_response(api, version, frame)[1]
        except RemoteProtocolError as error:
            self.close()
            raise InspectionError(f"{self._address} sent an invalid response: {error}") from None


class Connections:
    """The connections to a cluster's brokers, opened on demand. See ``KafkaClient`` for the arguments.

    Attributes:
        brokers: The address of each broker, from the latest metadata.
        request_timeout_ms: How long a broker may work on one request.
        optional_timeout: How many seconds to wait for something that a result can do without.
    """

    _VOTERS_MAX: ClassVar[int] = VOTERS_MAX

    def __init__(self, bootstrap: str, tls: ssl.SSLContext | None, login: Login | None, timeout: float) -> None:
        self._bootstrap = split_addresses(bootstrap)
        self._tls = tls
        self._login = login
        self._timeout = timeout
        self._open: dict[str, _BrokerConnection] = {}
        self._responsive = self._bootstrap[0]
        self.brokers: dict[int, str] = {}
        self._majority = Majority(self._VOTERS_MAX)
        self.request_timeout_ms = int(timeout * 400)
        self.optional_timeout = timeout / 4

    def close(self) -> None:
        """Close all connections."""
        for connection in self._open.values():
            connection.close()
        self._open.clear()

    async def request(self, address: str, api: Api, message: Message) -> Message:
        """Send one request to one broker, once, and return the response without looking at its error codes.

        The version is negotiated, so ``api`` must be listed in ``_VERSIONS``. Raises InspectionError.
        """
        connection = self._open.get(address)
        if connection is None or connection.closed:
            # Use half of the timeout, so that time is left to try another broker.
            connection = self._open[address] = _BrokerConnection(address, self._tls, self._login, self._timeout / 2)
        return await connection.request(api, message)

    async def request_any(self, api: Api, message: Message) -> Message:
        """Send one request to a broker whose metadata is current."""
        await self.metadata([])
        return await self.request(self._responsive, api, message)

    async def coordinator(self, key: str, *, transactional: bool = False) -> Message:
        """Return the ``node_id``, ``host`` and ``port`` of the coordinator of a group or a transactional id."""
        kind = "transactional" if transactional else "group"
        if len(key.encode(errors="replace")) >= 1 << 15 or any("\ud800" <= char <= "\udfff" for char in key):
            raise UsageError(f"the {kind} id is too long or is not UTF-8")
        response = await self.request_any(Api.FIND_COORDINATOR, {"key": key, "key_type": int(transactional)})
        check(response, f"find the coordinator of {'transactional id' if transactional else 'group'} {key}")
        return response

    async def metadata(self, topics: Iterable[str] | None) -> Message:
        """Return the Metadata response of most brokers, for these topics or all. No topic is created."""
        names = None if topics is None else [{"name": name} for name in topics]
        message = {"topics": names, "allow_auto_topic_creation": False}
        addresses = self._responsive, *self.brokers.values(), *self._bootstrap
        try:
            self._responsive, response = await self._majority.ask(
                addresses, lambda address: self.request(address, Api.METADATA, message), _vote, repr(names)
            )
        except RetriableError as error:
            reason = f"cannot reach Kafka at {error}"
            if self.brokers:
                raise RetriableError(reason) from None
            # Without any earlier response, the address or the security settings are probably wrong: do not retry.
            if "closed" in reason or "reset" in reason:
                reason += "; check whether the listener requires TLS or SASL"
            raise UnreachableError(reason) from None
        self.brokers = {row["node_id"]: address_of(row) for row in response["brokers"]} or self.brokers
        return response

    async def retry(self, attempt: Callable[[], Coroutine[Any, Any, Value]], seconds: float = 0.0) -> Value:
        """Call ``attempt`` until it raises no RetriableError. Raises UnreachableError when the time is up."""
        timeout = seconds or self._timeout
        reason = f"Kafka at {self._responsive} does not respond"
        backoff = 0.0
        try:
            async with asyncio.timeout(timeout):
                while True:
                    try:
                        return await attempt()
                    except RetriableError as error:
                        reason = str(error)
                    backoff = next_backoff(backoff)
                    await asyncio.sleep(backoff)
        except TimeoutError:
            raise UnreachableError(f"{reason} (tried for {timeout:.3g} s)") from None


def _vote(metadata: Message) -> Vote:
    brokers = sorted(map(address_of, metadata["brokers"]))
    topics = {
        topic["name"]: {partition["partition_index"]: partition for partition in topic["partitions"]}
        for topic in metadata["topics"]
    }
    # In a tie, prefer the shorter list, because a broker that is cut off does not learn that it was fenced.
    return Vote((brokers, topics), (bool(brokers), -len(brokers)), brokers)
