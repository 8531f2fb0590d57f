"""The consumer group workload, with the classic protocol and with that of KIP-848.

The invariants are that a partition's new owner continues from the previous owner's commit, and that a previous owner
can no longer commit. Members of KIP-848 also commit with older epochs, as a transaction does that began before the
group changed (KIP-1251).

The members read no records. Each owner fetches the committed offset once, and then commits one more each time. So a
partition's offset only grows, unless the coordinator accepts a commit from a member that it has removed.
"""

from collections.abc import Callable
from typing import Final

from lab.simulation.kafka.client import KafkaClient
from lab.simulation.kafka.world import TOPIC
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, pack, unpack

GROUP: Final = "members"
SESSION_MS: Final = 1500
_BACKOFF: Final = 50 * MILLISECOND
_WRONG_COORDINATOR: Final = frozenset((ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE))
_LOST: Final = frozenset((ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION))
"""The errors that say that the member was removed from the group and must rejoin."""
_STALE: Final = _LOST | {ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.STALE_MEMBER_EPOCH}
_ASSIGNMENT: Final = "ConsumerProtocolAssignment"


class ClassicGroupMember:
    """A member that uses the classic protocol.

    All members share ``committed``, which has the highest acknowledged commit of each partition.
    """

    def __init__(self, client: KafkaClient, committed: dict[int, int]) -> None:
        self.stopped = False
        self.steady = False
        """If True, the member no longer leaves the group or falls silent."""
        self.owned: dict[int, int] | None = None
        """The next offset of each owned partition, or None while the member has no assignment."""
        self.generation = -1
        self._client = client
        self._committed = committed
        self._coordinator = -1
        self._id = ""
        self._lost: dict[int, int] = {}
        """The last epoch in which it had each partition whose revocation the coordinator has confirmed."""
        self._metadata = pack("ConsumerProtocolSubscription", 0, {"topics": [TOPIC], "user_data": None})
        self._join()

    def _send(self, api: Api, version: int, message: Message, callback: Callable[[Message | None], None]) -> None:
        """Send a request to the coordinator.

        ``callback`` gets None if there is no response or the coordinator is unknown or wrong. It is then looked up
        again.
        """

        def found(response: Message | None) -> None:
            row = None if response is None else response["coordinators"][0]
            if row is not None and not row["error_code"]:
                self._coordinator = row["node_id"]
            self._client.later(_BACKOFF, lambda: callback(None))

        def on_response(response: Message | None) -> None:
            if response is None or response.get("error_code") in _WRONG_COORDINATOR:
                self._coordinator = -1
                response = None
            callback(response)

        if self._coordinator < 0:
            self._client.send(-1, Api.FIND_COORDINATOR, 4, {"key_type": 0, "coordinator_keys": [GROUP]}, found)
        else:
            self._client.send(self._coordinator, api, version, message, on_response)

    # ---- generations

    def _join(self) -> None:
        self.owned = None
        request = {
            "group_id": GROUP,
            "session_timeout_ms": SESSION_MS,
            "rebalance_timeout_ms": SESSION_MS,
            "member_id": self._id,
            "protocol_type": "consumer",
            "protocols": [{"name": "range", "metadata": self._metadata}],
        }
        self._send(Api.JOIN_GROUP, 7, request, self._joined)

    def _joined(self, response: Message | None) -> None:
        if response is not None and response["error_code"] == ErrorCode.NONE:
            self.generation = response["generation_id"]
            self._sync(response)
            return
        if response is not None:
            if response["error_code"] == ErrorCode.MEMBER_ID_REQUIRED:
                self._id = response["member_id"]
                self._join()
                return
            if response["error_code"] in _LOST:
                self._id = ""
        self._client.later(_BACKOFF, self._join)

    def _sync(self, joined: Message) -> None:
        members = [row["member_id"] for row in joined["members"]]
        owned: dict[str, list[int]] = {member: [] for member in members}
        for partition in range(self._client.world.options["partitions"]) if members else ():
            owned[members[(partition + self.generation) % len(members)]].append(partition)
        request = {
            "group_id": GROUP,
            "generation_id": self.generation,
            "member_id": self._id,
            "assignments": [
                {
                    "member_id": member,
                    "assignment": pack(
                        _ASSIGNMENT, 0, {"assigned_partitions": [{"topic": TOPIC, "partitions": partitions}]}
                    ),
                }
                for member, partitions in owned.items()
            ],
        }

        def callback(response: Message | None) -> None:
            if response is None or response["error_code"]:
                self._retry(response)
            else:
                data = response["assignment"]
                rows = unpack((_ASSIGNMENT,), data)[2]["assigned_partitions"] if data else []
                self.owned = {}
                self._begin([partition for row in rows for partition in row["partitions"]])

        self._send(Api.SYNC_GROUP, 3, request, callback)

    def _retry(self, response: Message | None) -> None:
        if response is not None and response["error_code"] == ErrorCode.UNKNOWN_MEMBER_ID:
            self._id = ""
        self._client.later(_BACKOFF, self._join)

    def _begin(self, partitions: list[int]) -> None:
        """Fetch the committed offsets of newly assigned partitions, and check that none was lost."""
        before = {partition: self._committed.get(partition, -1) for partition in partitions}
        topics = [{"name": TOPIC, "partition_indexes": partitions}]
        request = {"groups": [{"group_id": GROUP, "topics": topics}], "require_stable": True}
        coordinator = self._coordinator

        def callback(response: Message | None) -> None:
            group = None if response is None else response["groups"][0]
            if group is None or group["error_code"]:
                self._coordinator = -1
                self._client.later(_BACKOFF, self._join)
                return
            owned = self.owned
            assert owned is not None
            for row in group["topics"][0]["partitions"]:
                partition, offset = row["partition_index"], row["committed_offset"]
                if offset < before[partition] and coordinator != self._client.world.coordinator(GROUP):
                    # The response is from a deposed coordinator; see Consumer._restart.
                    self._coordinator = -1
                    self._client.later(_BACKOFF, self._join)
                    return
                if offset < before[partition]:
                    self._client.world.report_violation(
                        f"groups: generation {self.generation} finds offset {offset} of partition {partition}, but "
                        f"{before[partition]} was committed"
                    )
                owned[partition] = offset + 1
            self._client.world.probe("a member of a group gets its partitions")
            self._work()

        self._send(Api.OFFSET_FETCH, 8, request, callback)

    # ---- workload

    def _work(self) -> None:
        if self.stopped:
            return
        stream = self._client.stream
        if self.owned and stream.chance(0.7):
            self._commit(stream.choice(sorted(self.owned)), self.generation)
        elif not self.steady and stream.chance(0.03):
            self._leave()
        elif not self.steady and stream.chance(0.03):
            self._client.world.probe("a member of a group is silent for too long")
            self._client.later(2 * SESSION_MS * MILLISECOND, self._work)
        else:
            self._heartbeat()

    def _heartbeat(self) -> None:
        request = {"group_id": GROUP, "generation_id": self.generation, "member_id": self._id}
        self._send(Api.HEARTBEAT, 3, request, self._on_heartbeat)

    def _on_heartbeat(self, response: Message | None) -> None:
        code = ErrorCode.NONE if response is None else response["error_code"]
        if code:
            self._retry(response)
        else:
            self._client.later(self._client.world.options["think"], self._work)

    def _commit(self, partition: int, generation: int) -> None:
        """Commit the next offset. That must fail if the member has revoked the partition since ``generation``."""
        owned, world = self.owned, self._client.world
        assert owned is not None
        offset = owned.get(partition, 0)
        request = {
            "group_id": GROUP,
            "generation_id_or_member_epoch": generation,
            "member_id": self._id,
            "topics": [{"name": TOPIC, "partitions": [{"partition_index": partition, "committed_offset": offset}]}],
        }

        def callback(response: Message | None) -> None:
            row = None if response is None else response["topics"][0]["partitions"][0]
            if row is not None and not row["error_code"]:
                if generation <= self._lost.get(partition, -1):
                    world.report_violation(
                        f"groups: {self._id} commits partition {partition} with epoch {generation}, but has revoked "
                        "it since"
                    )
                if generation < self.generation:
                    world.probe("a commit with an older epoch is accepted")
                self._committed[partition] = max(self._committed.get(partition, -1), offset)
                owned[partition] = offset + 1
            elif row is not None and row["error_code"] in _WRONG_COORDINATOR:
                self._coordinator = -1
            self._on_heartbeat(row if row is not None and row["error_code"] in _STALE else None)

        self._send(Api.OFFSET_COMMIT, 9, request, callback)

    def _leave(self) -> None:
        request = {"group_id": GROUP, "members": [{"member_id": self._id}]}
        self._id = ""
        self._send(Api.LEAVE_GROUP, 4, request, lambda response: self._client.later(_BACKOFF, self._join))


class ModernGroupMember(ClassicGroupMember):
    """A member that uses the protocol of KIP-848, in which the coordinator assigns the partitions."""

    def _join(self) -> None:
        self._id = self._client.name
        self.generation = 0
        self.owned = {}
        self._partitions: set[int] = set()
        """The partitions that heartbeats report as owned. They enter ``owned`` once their offsets are known."""
        self._topic = b""
        self._lost = {}
        self._revoked: dict[int, int] = {}
        """The entries for ``_lost`` that the next heartbeat reports."""
        self._received: dict[int, int] = {}
        """The epoch in which it received each partition."""
        self._heartbeat()

    def _commit(self, partition: int, generation: int) -> None:
        stream = self._client.stream
        if self._lost and stream.chance(0.2):
            self._client.world.probe("a member commits a partition that it has revoked")
            super()._commit(*stream.choice(sorted(self._lost.items())))
        else:
            super()._commit(partition, stream.between(self._received[partition], generation))

    def _heartbeat(self) -> None:
        partitions = [{"topic_id": self._topic, "partitions": sorted(self._partitions)}] if self._partitions else []
        request = {
            "group_id": GROUP,
            "member_id": self._id,
            "member_epoch": self.generation,
            "rebalance_timeout_ms": SESSION_MS,
            "subscribed_topic_names": [TOPIC],
            "topic_partitions": partitions,
        }
        self._send(Api.CONSUMER_GROUP_HEARTBEAT, 1, request, self._assigned)

    def _assigned(self, response: Message | None) -> None:
        if response is None or response["error_code"]:
            self._retry(response)
            return
        owned = self.owned
        assert owned is not None
        rows = response["assignment"]["topic_partitions"]
        partitions = {partition for row in rows for partition in row["partitions"]}
        for row in rows:
            self._topic = row["topic_id"]
        new = partitions - owned.keys()
        epoch = response["member_epoch"]
        self._lost |= {partition: last for partition, last in self._revoked.items() if last < epoch}
        self._revoked = dict.fromkeys(sorted(owned.keys() - partitions), self.generation)
        for partition in self._revoked:
            del owned[partition]
        self.generation = epoch
        self._received |= dict.fromkeys(new, epoch)
        self._partitions = partitions
        if new:
            self._begin(sorted(new))
        else:
            self._client.later(self._client.world.options["think"], self._work)

    def _retry(self, response: Message | None) -> None:
        code = ErrorCode.NONE if response is None else response["error_code"]
        lost = code in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH)
        if lost:
            self.owned = {}
        self._client.later(_BACKOFF, self._join if lost else self._heartbeat)

    def _leave(self) -> None:
        request = {"group_id": GROUP, "member_id": self._id, "member_epoch": -1}
        self._send(Api.CONSUMER_GROUP_HEARTBEAT, 1, request, lambda response: self._client.later(_BACKOFF, self._join))


def assignment_problem(members: list[ClassicGroupMember], partitions: int) -> str:
    """Return "" if the members share all partitions in one generation, and otherwise a description of their state."""
    owned = sorted(partition for member in members for partition in member.owned or ())
    if len({member.generation for member in members}) > 1 or owned != list(range(partitions)):
        return f"the group's members have partitions {owned} in generations {[member.generation for member in members]}"
    return ""
