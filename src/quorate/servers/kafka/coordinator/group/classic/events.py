"""The inputs and outputs of a classic group."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from quorate.servers.kafka.coordinator.group.classic.members import Protocols
from quorate.servers.kafka.protocol import ErrorCode, Message


@dataclass(slots=True, eq=False)
class JoinRequest:
    """A JoinGroup request. The group returns the opaque ``request`` with the response. Timeouts are in milliseconds."""

    request: object
    version: int
    _: KW_ONLY
    member_id: str
    instance_id: str | None
    client_id: str
    host: str
    session_timeout: int
    rebalance_timeout: int
    protocol_type: str
    protocols: Protocols


class SendResponse:
    """An event that sends ``message`` as the response to ``request``."""

    def __init__(self, request: object, message: Message) -> None:
        self.request = request
        self.message = message


class StoreGroup:
    """An event that writes ``value`` as the group's record.

    The shard calls ``done(now, error)`` when the write is committed or has failed. It also adds
    ``current_state_timestamp``, because the group has no wall clock.
    """

    def __init__(self, value: Message, done: Callable[[int, ErrorCode], None]) -> None:
        self.value = value
        self.done = done


Event = SendResponse | StoreGroup
