"""The inputs and outputs of a classic group."""

from collections.abc import Callable

from quorate.kafka.coordinator.group.classic.members import Protocols
from quorate.kafka.protocol import ErrorCode, Message


class JoinRequest:
    """A JoinGroup request. The group returns the opaque ``request`` with the response. Timeouts are in milliseconds."""

    __slots__ = (
        "client_id",
        "host",
        "instance_id",
        "member_id",
        "protocol_type",
        "protocols",
        "rebalance_timeout",
        "request",
        "session_timeout",
        "version",
    )

    def __init__(
        self,
        request: object,
        version: int,
        *,
        member_id: str,
        instance_id: str | None,
        client_id: str,
        host: str,
        session_timeout: int,
        rebalance_timeout: int,
        protocol_type: str,
        protocols: Protocols,
    ) -> None:
        self.request = request
        self.version = version
        self.member_id = member_id
        self.instance_id = instance_id
        self.client_id = client_id
        self.host = host
        self.session_timeout = session_timeout
        self.rebalance_timeout = rebalance_timeout
        self.protocol_type = protocol_type
        self.protocols = protocols


class SendResponse:
    """An event that sends ``message`` as the response to ``request``."""

    __slots__ = ("message", "request")

    def __init__(self, request: object, message: Message) -> None:
        self.request = request
        self.message = message


class StoreGroup:
    """An event that writes ``value`` as the group's record.

    The shard calls ``done(now, error)`` when the write is committed or has failed. It also adds
    ``current_state_timestamp``, because the group has no wall clock.
    """

    __slots__ = ("done", "value")

    def __init__(self, value: Message, done: Callable[[int, ErrorCode], None]) -> None:
        self.value = value
        self.done = done


Event = SendResponse | StoreGroup
