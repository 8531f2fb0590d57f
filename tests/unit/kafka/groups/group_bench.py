"""A classic group on a table: requests go in, answers are looked at, records are stored when the test says so."""

from random import Random
from typing import Any

from quorate.common.environment import MILLISECOND
from quorate.kafka.coordinator.group.classic.events import JoinRequest, SendResponse, StoreGroup
from quorate.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.kafka.coordinator.group.settings import GroupSettings
from quorate.kafka.protocol import ErrorCode, KafkaError, Message

DEFAULTS = {
    "group.min.session.timeout.ms": 6_000,
    "group.max.session.timeout.ms": 1_800_000,
    "group.initial.rebalance.delay.ms": 3_000,
    "group.max.size": 2_147_483_647,
    "group.consumer.max.size": 2_147_483_647,
    "group.consumer.session.timeout.ms": 45_000,
    "group.consumer.migration.policy": "bidirectional",
    "offset.metadata.max.bytes": 4_096,
    "offsets.load.buffer.size": 5_242_880,
    "offsets.commit.timeout.ms": 5_000,
    "offsets.retention.minutes": 10_080,
    "offsets.retention.check.interval.ms": 600_000,
    "offsets.topic.num.partitions": 50,
    "offsets.topic.replication.factor": 3,
    "offsets.topic.segment.bytes": 104_857_600,
}


def settings(**changes: int) -> GroupSettings:
    made = GroupSettings(DEFAULTS.__getitem__)
    for name, value in changes.items():
        setattr(made, name, value)
    return made


def subscription(*topics: str) -> bytes:
    """ConsumerProtocolSubscription v0."""
    names = b"".join(len(topic).to_bytes(2, "big") + topic.encode() for topic in topics)
    return b"\0\0" + len(topics).to_bytes(4, "big") + names + b"\xff\xff\xff\xff"


class Bench:
    """Requests are named by the test; ``answers`` has what each one got. Times are in milliseconds."""

    def __init__(self, *, hold: bool = False, **changes: int) -> None:
        self.now = 0
        self.answers: dict[str, Message] = {}
        self.hold = hold
        """Stored records wait for ``commit`` or ``fail``."""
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
                member_id,
                instance_id,
                "client",
                "/127.0.0.1",
                session,
                rebalance,
                protocol_type,
                tuple(chosen.items()),
            ),
        )
        return self.settled(request)

    def enter(self, request: str, **more: Any) -> str:
        """Join as a new member does: once for the id, and again with it. Returns the id."""
        answer = self.join(request, **more)
        assert answer is not None
        assert answer["error_code"] == ErrorCode.MEMBER_ID_REQUIRED
        del self.answers[request]
        self.join(request, answer["member_id"], **more)
        return str(answer["member_id"])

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
            self.answers[request] = {"error_code": error.code}
        return self.settled(request)

    def beat(self, member_id: str, generation: int, instance_id: str | None = None) -> ErrorCode:
        try:
            self.group.heartbeat(self.now * MILLISECOND, member_id, instance_id, generation)
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE

    def leave(self, *leaving: tuple[str, str | None]) -> list[ErrorCode]:
        codes = self.group.leave(self.now * MILLISECOND, list(leaving))
        self.settled("")
        return codes

    def commits(self, member_id: str, generation: int, instance_id: str | None = None) -> ErrorCode:
        try:
            self.group.check_commit(self.now * MILLISECOND, member_id, instance_id, generation)
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE

    def wait(self, milliseconds: int) -> None:
        """Time passes; the group is called whenever it asked to be."""
        end = self.now + milliseconds
        while self.group.deadline <= end * MILLISECOND:
            self.now = max(self.now, -(-self.group.deadline // MILLISECOND))
            self.group.tick(self.now * MILLISECOND)
            self.settled("")
        self.now = end

    def settled(self, request: str) -> Message | None:
        while events := self.group.drain():
            for event in events:
                if isinstance(event, SendResponse):
                    assert isinstance(event.request, str)
                    assert event.request not in self.answers, f"{event.request} was answered twice"
                    self.answers[event.request] = event.message
                else:
                    self.stores.append(event)
                    if not self.hold:
                        self.commit()
        return self.answers.get(request)

    def commit(self) -> None:
        store = self.stores.pop(0)
        self.records.append(store.value)
        store.done(self.now * MILLISECOND, ErrorCode.NONE)
        self.settled("")

    def fail(self, error: ErrorCode) -> None:
        self.stores.pop(0).done(self.now * MILLISECOND, error)
        self.settled("")

    def stable(self, *names: str, **more: Any) -> dict[str, str]:
        """A stable group of generation 1 with a member for each name; their ids."""
        ids = {name: self.enter(name, **more) for name in names}
        while not self.answers:
            self.wait(1_000)
        for name, member_id in reversed(ids.items()):
            assert self.answers.pop(name)["generation_id"] == 1
            self.sync(name, member_id, 1, {each: each.encode() for each in ids.values()})
        for name, member_id in ids.items():
            assert self.answers.pop(name)["assignment"] == member_id.encode()
        return ids
