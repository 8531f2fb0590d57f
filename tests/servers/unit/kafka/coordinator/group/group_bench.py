"""A test harness for one classic group. It sends requests, collects responses, and can delay the storing of records."""

from random import Random
from typing import Any

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.group.classic.events import JoinRequest, SendResponse, StoreGroup
from quorate.servers.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

DEFAULTS = {
    "group.min.session.timeout.ms": 6_000,
    "group.max.session.timeout.ms": 1_800_000,
    "group.initial.rebalance.delay.ms": 3_000,
    "group.max.size": 2_147_483_647,
    "group.consumer.max.size": 2_147_483_647,
    "group.consumer.assignors": ["uniform", "range"],
    "group.coordinator.rebalance.protocols": ["classic", "consumer"],
    "group.consumer.migration.policy": "bidirectional",
    "offset.metadata.max.bytes": 4_096,
    "offsets.load.buffer.size": 5_242_880,
    "offsets.commit.timeout.ms": 5_000,
    "offsets.retention.minutes": 10_080,
    "offsets.retention.check.interval.ms": 600_000,
    "offsets.topic.compression.codec": 0,
    "offsets.topic.num.partitions": 50,
    "offsets.topic.replication.factor": 3,
    "offsets.topic.segment.bytes": 104_857_600,
    "quorate.safeguards": True,
}


def settings(**changes: int) -> GroupSettings:
    made = GroupSettings(DEFAULTS.__getitem__)
    for name, value in changes.items():
        setattr(made, name, value)
    return made


def subscription(*topics: str) -> bytes:
    """Return a ConsumerProtocolSubscription of version 0."""
    names = b"".join(len(topic).to_bytes(2, "big") + topic.encode() for topic in topics)
    return b"\0\0" + len(topics).to_bytes(4, "big") + names + b"\xff\xff\xff\xff"


class Bench:
    """Drives a ``ClassicGroup``. The test names each request, and ``responses`` maps that name to the response.

    Times are in milliseconds.
    """

    def __init__(self, *, hold: bool = False, **changes: int) -> None:
        self.now = 0
        self.responses: dict[str, Message] = {}
        self.hold = hold
        """If true, a record is not stored until the test calls ``commit`` or ``fail``."""
        self.stores: list[StoreGroup] = []
        self.records: list[Message] = []
        self.group = ClassicGroup("g", settings(**changes), Random(1), 0)

    def join(
        self,
        request: str,
        member_id: str = "",
        *,
        instance_id: str | None = None,
        version: int = 9,
        protocols: dict[str, bytes] | None = None,
        protocol_type: str = "consumer",
        session: int = 10_000,
        rebalance: int = 60_000,
    ) -> Message | None:
        chosen = {"range": subscription("t")} if protocols is None else protocols
        self.group.join(
            self.now * MILLISECOND,
            JoinRequest(
                request,
                version,
                member_id=member_id,
                instance_id=instance_id,
                client_id="client",
                host="/127.0.0.1",
                session_timeout=session,
                rebalance_timeout=rebalance,
                protocol_type=protocol_type,
                protocols=tuple(chosen.items()),
            ),
        )
        return self.process_events(request)

    def join_new(self, request: str, **more: Any) -> str:
        """Join as a new member: once to get a member id, and again with that id. Return the id."""
        response = self.join(request, **more)
        assert response is not None
        assert response["error_code"] == ErrorCode.MEMBER_ID_REQUIRED
        del self.responses[request]
        self.join(request, response["member_id"], **more)
        return str(response["member_id"])

    def sync(
        self,
        request: str,
        member_id: str,
        generation: int,
        assignments: dict[str, bytes] | None = None,
        *,
        instance_id: str | None = None,
        protocol_type: str | None = "consumer",
        protocol: str | None = "range",
    ) -> Message | None:
        try:
            self.group.sync(
                self.now * MILLISECOND,
                request,
                member_id,
                instance_id,
                generation,
                protocol_type,
                protocol,
                assignments or {},
            )
        except KafkaError as error:
            self.responses[request] = {"error_code": error.code}
        return self.process_events(request)

    def heartbeat(self, member_id: str, generation: int, instance_id: str | None = None) -> ErrorCode:
        try:
            self.group.heartbeat(self.now * MILLISECOND, member_id, instance_id, generation)
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE

    def leave(self, *leaving: tuple[str, str | None]) -> list[ErrorCode]:
        codes = self.group.leave(self.now * MILLISECOND, list(leaving))
        self.process_events("")
        return codes

    def check_commit(self, member_id: str, generation: int, instance_id: str | None = None) -> ErrorCode:
        try:
            self.group.check_commit(self.now * MILLISECOND, member_id, instance_id, generation)
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE

    def wait(self, milliseconds: int) -> None:
        """Advance the clock, and call the group's ``tick`` at each of its deadlines."""
        end = self.now + milliseconds
        while self.group.deadline <= end * MILLISECOND:
            self.now = max(self.now, -(-self.group.deadline // MILLISECOND))
            self.group.tick(self.now * MILLISECOND)
            self.process_events("")
        self.now = end

    def process_events(self, request: str) -> Message | None:
        while events := self.group.drain():
            for event in events:
                if isinstance(event, SendResponse):
                    assert isinstance(event.request, str)
                    assert event.request not in self.responses, f"{event.request} got two responses"
                    self.responses[event.request] = event.message
                else:
                    self.stores.append(event)
                    if not self.hold:
                        self.commit()
        return self.responses.get(request)

    def commit(self) -> None:
        store = self.stores.pop(0)
        self.records.append(store.value)
        store.done(self.now * MILLISECOND, ErrorCode.NONE)
        self.process_events("")

    def fail(self, error: ErrorCode) -> None:
        self.stores.pop(0).done(self.now * MILLISECOND, error)
        self.process_events("")

    def stable(self, *names: str, **more: Any) -> dict[str, str]:
        """Form a stable group of generation 1 with one member per name, and return the member ids."""
        ids = {name: self.join_new(name, **more) for name in names}
        while not self.responses:
            self.wait(1_000)
        for name, member_id in reversed(ids.items()):
            assert self.responses.pop(name)["generation_id"] == 1
            self.sync(name, member_id, 1, {each: each.encode() for each in ids.values()})
        for name, member_id in ids.items():
            assert self.responses.pop(name)["assignment"] == member_id.encode()
        return ids
