"""Tests a rolling change of ``group.protocol`` and back on whole nodes, with members of both protocols in one group."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.group.group_requests import consumer_heartbeat, coordinator, create
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode, Message, pack, unpack


class ClassicConsumer:
    """A model of an eager or cooperative consumer with the classic protocol. Call ``step`` repeatedly."""

    def __init__(self, client: Client, *, eager: bool) -> None:
        self.client = client
        self.eager = eager
        self.id = ""
        self.generation = -1
        self.owned: set[int] = set()
        self._response: Callable[[], Message | None] | None = None
        self._join()

    def _join(self) -> None:
        if self.eager:
            self.owned = set()
        owned = [{"topic": "t", "partitions": sorted(self.owned)}]
        metadata = pack("ConsumerProtocolSubscription", 1, {"topics": ["t"], "owned_partitions": owned})
        self._response = self.client.begin(
            Api.JOIN_GROUP,
            9,
            group_id="g",
            session_timeout_ms=10_000,
            rebalance_timeout_ms=30_000,
            member_id=self.id,
            protocol_type="consumer",
            protocols=[{"name": "some", "metadata": metadata}],
        )

    def step(self) -> None:
        if self._response is not None:
            response = self._response()
            if response is not None:
                self._response = None
                self._joined(response)
            return
        message = {"group_id": "g", "generation_id": self.generation, "member_id": self.id}
        code = self.client.request(Api.HEARTBEAT, 4, **message)["error_code"]
        if code == ErrorCode.REBALANCE_IN_PROGRESS:
            self._join()
        else:
            assert code == 0, (ErrorCode(code), self.id, self.generation)

    def _joined(self, response: Message) -> None:
        self.id = response["member_id"] or self.id
        code = response["error_code"]
        if code:
            assert code in (ErrorCode.MEMBER_ID_REQUIRED, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS), ErrorCode(code)
            self._join()
            return
        self.generation = response["generation_id"]
        members = [row["member_id"] for row in response["members"]]
        assignments: dict[str, list[int]] = {member: [] for member in members}
        for number in range(6) if members else ():
            assignments[members[number % len(members)]].append(number)
        rows = [
            {
                "member_id": member,
                "assignment": pack(
                    "ConsumerProtocolAssignment", 1, {"assigned_partitions": [{"topic": "t", "partitions": partitions}]}
                ),
            }
            for member, partitions in assignments.items()
        ]
        synced = self.client.begin(
            Api.SYNC_GROUP,
            5,
            group_id="g",
            generation_id=self.generation,
            member_id=self.id,
            protocol_type="consumer",
            protocol_name="some",
            assignments=rows,
        )

        def on_synced() -> Message | None:
            found = synced()
            if found is None:
                return None
            if found["error_code"]:
                assert found["error_code"] == ErrorCode.REBALANCE_IN_PROGRESS
                return {"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "member_id": self.id}
            self._response = None
            self._take(found["assignment"])
            return None

        self._response = on_synced

    def _take(self, assignment: bytes) -> None:
        rows: list[Message] = unpack(("ConsumerProtocolAssignment",), assignment)[2]["assigned_partitions"]
        owned = {number for row in rows for number in row["partitions"]}
        revoked = self.owned - owned
        self.owned = owned
        if revoked and not self.eager:
            self._join()

    def leave(self) -> None:
        self.client.request(Api.LEAVE_GROUP, 5, group_id="g", members=[{"member_id": self.id}])


class ModernConsumer:
    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.name = name
        self.epoch = 0
        self.owned: set[int] = set()
        self.topic = b""

    def step(self) -> None:
        more: dict[str, Any] = {}
        if self.epoch:
            partitions = [{"topic_id": self.topic, "partitions": sorted(self.owned)}] if self.owned else []
            more = {"topic_partitions": partitions}
        response = consumer_heartbeat(self.client, self.name, self.epoch, **more)
        if response["error_code"] == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            return
        assert response["error_code"] == 0, response
        self.epoch = response["member_epoch"]
        if response["assignment"] is not None:
            rows = response["assignment"]["topic_partitions"]
            self.owned = {number for row in rows for number in row["partitions"]}
            self.topic = rows[0]["topic_id"] if rows else self.topic

    def leave(self) -> None:
        consumer_heartbeat(self.client, self.name, -1)


def test_classic_member_rejoins_only_when_the_assignment_interval_has_passed() -> None:
    """An earlier JoinGroup would return the same assignment, so the member would rejoin in a loop."""
    nodes = Nodes()
    nodes.serve()
    create(coordinator(nodes, "g"), "t", 6)
    ModernConsumer(coordinator(nodes, "g"), "new").step()
    classic = ClassicConsumer(coordinator(nodes, "g"), eager=True)

    def run(seconds: float) -> None:
        for _ in range(10):
            classic.step()
            nodes.advance(seconds / 10)

    run(0.5)
    joined = classic.generation
    message = {"group_id": "g", "generation_id": joined, "member_id": classic.id}
    assert classic.client.request(Api.HEARTBEAT, 4, **message)["error_code"] == 0
    protocol = {"protocol_type": "consumer", "protocol_name": "some"}
    assert classic.client.request(Api.SYNC_GROUP, 5, **message, **protocol)["error_code"] == 0
    run(1)
    assert classic.generation == joined + 1


@pytest.mark.slow
@pytest.mark.parametrize("eager", [True, False], ids=["eager", "cooperative"])
def test_group_changes_its_protocol_member_by_member(eager: bool) -> None:
    nodes = Nodes()
    nodes.serve()
    create(coordinator(nodes, "g"), "t", 6)
    members: list[ClassicConsumer | ModernConsumer] = []

    def settle() -> None:
        quiet = 0
        for _ in range(200):
            for member in members:
                member.step()
            nodes.advance(0.2)
            owned = [number for member in members for number in member.owned]
            if eager:
                assert len(owned) == len(set(owned))
            quiet = quiet + 1 if sorted(owned) == list(range(6)) and all(member.owned for member in members) else 0
            if quiet == 10:
                return
        raise AssertionError([(type(member).__name__, member.owned) for member in members])

    def kind() -> str:
        (group,) = coordinator(nodes, "g").request(Api.LIST_GROUPS, 5)["groups"]
        return str(group["group_type"])

    for _ in range(3):
        members.append(ClassicConsumer(coordinator(nodes, "g"), eager=eager))
        settle()
    for place in range(3):
        members.append(ModernConsumer(coordinator(nodes, "g"), f"new{place}"))
        settle()
        assert kind() == "consumer"
        members.pop(0).leave()
        settle()
    for place in range(3):
        members.append(ClassicConsumer(coordinator(nodes, "g"), eager=eager))
        settle()
        assert kind() == "consumer"
        members.pop(0).leave()
        settle()
        assert kind() == ("classic" if place == 2 else "consumer")
    # A consumer that was silent throughout and returns with its old epoch must rejoin.
    late = consumer_heartbeat(coordinator(nodes, "g"), "new0", 5)
    assert late["error_code"] == ErrorCode.UNKNOWN_MEMBER_ID
