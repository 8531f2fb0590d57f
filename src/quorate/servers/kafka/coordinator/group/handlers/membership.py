"""The membership requests of the classic protocol, including static membership (KIP-345).

JoinGroup (versions 0 to 9), SyncGroup (0 to 5), Heartbeat (0 to 4) and LeaveGroup (0 to 5).
"""

from collections.abc import Callable
from functools import partial

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.group.classic.events import JoinRequest
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver
from quorate.servers.kafka.coordinator.group.handlers.mixed_membership import (
    BATCHED_LEAVE_FROM,
    MixedMembership,
    respond_to_leave,
)
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.shard import DOWNGRADED, Group, GroupShard
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError

NAME_MAX = 249
"""The maximum length of a ``group.instance.id`` (as in Kafka's clients), a protocol name or a protocol type."""
CLIENT_ID_MAX = 255
"""The number of characters of a client id that are kept. They are the prefix of the member id."""
_NULL_PROTOCOL_FROM = 7
"""From this version of JoinGroup on, an error response has a null protocol name instead of an empty one."""
_PROTOCOL_NAMED_FROM = 5
"""From this version of SyncGroup on, a member names the protocol that it expects (KIP-559)."""


class MembershipApis:
    """The handlers of JoinGroup, SyncGroup, Heartbeat and LeaveGroup."""

    def __init__(
        self, env: Environment, settings: GroupSettings, topics: TopicResolver, shards: CoordinatorShards[GroupShard]
    ) -> None:
        self._env = env
        self._settings = settings
        self._shards = shards
        self._mixed = MixedMembership(env, settings, topics)

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.JOIN_GROUP: self.join,
            Api.SYNC_GROUP: self.sync,
            Api.HEARTBEAT: self.heartbeat,
            Api.LEAVE_GROUP: self.leave,
        }

    def _shard(self, group_id: str) -> GroupShard:
        """Return the group's shard. Raises KafkaError if the id is empty or the shard is not available here."""
        if not group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        return self._shards.for_key(group_id)

    def _group(self, group_id: str) -> tuple[GroupShard, Group]:
        """Return an existing group with its shard. Raises KafkaError otherwise."""
        shard = self._shard(group_id)
        group = shard.groups.get(group_id)
        if group is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return shard, group

    def _when_not_busy(
        self, request: Request, shard: GroupShard, group: ConsumerGroup, action: Callable[[ErrorCode], None]
    ) -> None:
        """Like ``GroupShard.when_not_busy``, but also handle a downgrade of the group while the request waits."""

        def resume(code: ErrorCode) -> None:
            if code != DOWNGRADED:
                action(code)
            elif request.header.api in (Api.JOIN_GROUP, Api.LEAVE_GROUP):
                self.handlers()[request.header.api](request)
            else:
                # Ask the member to rejoin. The classic group could reject its generation or its protocol.
                action(ErrorCode.REBALANCE_IN_PROGRESS)

        shard.when_not_busy(group, resume)

    def join(self, request: Request) -> None:
        message = request.message
        group_id, member_id = message["group_id"], message["member_id"]
        if request.header.version >= _NULL_PROTOCOL_FROM:
            request.add_response_hook(lambda response: response.setdefault("protocol_name", None))
        try:
            join = self._read_join(request)
            if member_id:
                shard, group = self._group(group_id)
            else:
                shard = self._shard(group_id)
                group = shard.group_for_classic_join(group_id)
        except KafkaError as error:
            request.respond({"error_code": error.code, "member_id": member_id})
            return
        if isinstance(group, ConsumerGroup):
            self._when_not_busy(request, shard, group, partial(self._mixed.join, request, join, shard, group))
            return
        group.join(self._env.now(), join)
        shard.process_events(group)

    def rejoin(self, request: Request, member_id: str) -> None:
        """Handle a pending JoinGroup again, after its group was upgraded to a consumer group."""
        request.message["member_id"] = member_id
        self.join(request)

    def _read_join(self, request: Request) -> JoinRequest:
        """Validate and convert the request. Raises KafkaError if it is invalid."""
        header, message = request.header, request.message
        session, rebalance = message["session_timeout_ms"], message["rebalance_timeout_ms"]
        if not message["group_id"]:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
        if not self._settings.min_session_timeout <= session <= self._settings.max_session_timeout:
            raise KafkaError(ErrorCode.INVALID_SESSION_TIMEOUT)
        protocols: dict[str, bytes] = {}
        for row in message["protocols"]:
            protocols.setdefault(row["name"], row["metadata"])
        names = [message["protocol_type"], message["group_instance_id"] or "", *protocols]
        if max(map(len, names)) > NAME_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        return JoinRequest(
            request,
            header.version,
            member_id=message["member_id"],
            instance_id=message["group_instance_id"],
            client_id=(header.client_id or "")[:CLIENT_ID_MAX],
            host=f"/{request.host}",
            session_timeout=session,
            rebalance_timeout=rebalance if header.version else session,
            protocol_type=message["protocol_type"],
            protocols=tuple(protocols.items()),
        )

    def sync(self, request: Request) -> None:
        message = request.message
        protocol_type, protocol = message["protocol_type"], message["protocol_name"]
        try:
            if request.header.version >= _PROTOCOL_NAMED_FROM and (protocol_type is None or protocol is None):
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            shard, group = self._group(message["group_id"])
            if isinstance(group, ConsumerGroup):
                self._when_not_busy(request, shard, group, partial(self._mixed.sync, request, shard, group))
                return
            group.sync(
                self._env.now(),
                request,
                message["member_id"],
                message["group_instance_id"],
                message["generation_id"],
                protocol_type,
                protocol,
                {row["member_id"]: row["assignment"] for row in message["assignments"]},
            )
        except KafkaError as error:
            request.respond({"error_code": error.code})
        else:
            shard.process_events(group)

    def heartbeat(self, request: Request) -> None:
        message = request.message
        code = ErrorCode.NONE
        try:
            shard, group = self._group(message["group_id"])
            if isinstance(group, ConsumerGroup):
                self._when_not_busy(request, shard, group, partial(self._mixed.heartbeat, request, shard, group))
                return
            group.heartbeat(
                self._env.now(), message["member_id"], message["group_instance_id"], message["generation_id"]
            )
            shard.process_events(group)
        except KafkaError as error:
            # Report success while the coordinator is loading, because members need not notice that it has moved.
            code = ErrorCode.NONE if error.code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS else error.code
        request.respond({"error_code": code})

    def leave(self, request: Request) -> None:
        message = request.message
        rows = message["members"] if request.header.version >= BATCHED_LEAVE_FROM else [message]
        leaving = [(row["member_id"], row.get("group_instance_id")) for row in rows]
        try:
            shard, group = self._group(message["group_id"])
            if isinstance(group, ConsumerGroup):
                self._when_not_busy(request, shard, group, partial(self._mixed.leave, request, leaving, shard, group))
                return
            codes = group.leave(self._env.now(), leaving)
            shard.process_events(group)
        except KafkaError as error:
            if error.code == ErrorCode.UNKNOWN_MEMBER_ID:
                codes = [error.code] * len(leaving)
            else:
                request.respond({"error_code": error.code})
                return
        respond_to_leave(request, leaving, codes)
