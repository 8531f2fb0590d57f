"""What goes into a classic group and what comes out of it."""

from collections.abc import Callable

from quorate.kafka.coordinator.group.classic.members import Protocols
from quorate.kafka.protocol import ErrorCode, Message


class JoinRequest:
    """A JoinGroup request. ``request``: whom the answer is for; the group hands it back. Timeouts are in milliseconds."""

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
    __slots__ = ("message", "request")

    def __init__(self, request: object, message: Message) -> None:
        self.request = request
        self.message = message


class StoreGroup:
    """``value`` is to be written as the group's record; ``done(now, error)`` is to be called when that is committed or has failed.

    ``current_state_timestamp`` is missing: the group knows no wall clock.
    """

    __slots__ = ("done", "value")

    def __init__(self, value: Message, done: Callable[[int, ErrorCode], None]) -> None:
        self.value = value
        self.done = done


Event = SendResponse | StoreGroup
