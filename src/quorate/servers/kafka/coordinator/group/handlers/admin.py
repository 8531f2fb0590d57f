"""DescribeGroups (versions 0 to 6), ListGroups (0 to 5, KIP-518) and DeleteGroups (0 to 3, KIP-229)."""

from functools import partial

from quorate.servers.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.servers.kafka.coordinator.group.classic.rebalance import DEAD
from quorate.servers.kafka.coordinator.group.shard import Group, GroupShard
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

GROUP_OPERATIONS = 3400
"""The bits of all operations on a group. Without an authorizer, every operation is allowed."""
_MISSING_IS_ERROR = 6
"""From this version of DescribeGroups on, an unknown group is an error instead of a group in the state Dead."""


class GroupAdminApis:
    """The handlers that describe, list and delete groups."""

    def __init__(self, shards: CoordinatorShards[GroupShard]) -> None:
        self._shards = shards

    def handlers(self) -> dict[Api, Handler]:
        return {Api.DESCRIBE_GROUPS: self.describe, Api.LIST_GROUPS: self.list, Api.DELETE_GROUPS: self.delete}

    def describe(self, request: Request) -> None:
        message = request.message
        rows = [self._describe_one(group_id, request.header.version) for group_id in message["groups"]]
        if message["include_authorized_operations"]:
            for row in rows:
                if not row.get("error_code"):
                    row["authorized_operations"] = GROUP_OPERATIONS
        request.respond({"groups": rows})

    def _describe_one(self, group_id: str, version: int) -> Message:
        try:
            group = self._shards.for_key(group_id).groups.get(group_id)
        except KafkaError as error:
            return {"group_id": group_id, "error_code": error.code}
        if isinstance(group, ClassicGroup):
            return group.describe_group()
        row: Message = {"group_id": group_id, "group_state": DEAD}
        if version >= _MISSING_IS_ERROR:
            row["error_code"] = ErrorCode.GROUP_ID_NOT_FOUND
            row["error_message"] = f"Group {group_id} {'not found' if group is None else 'is not a classic group'}."
        return row

    def list(self, request: Request) -> None:
        message = request.message
        states = {state.strip().lower() for state in message["states_filter"]}
        types = {kind.strip().lower() for kind in message["types_filter"]}
        shards = self._shards.by_partition.values()
        if not all(shard.loaded for shard in shards):
            request.respond({"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS})
            return
        groups = [
            {
                "group_id": group.id,
                "protocol_type": group.protocol_type or "",
                "group_state": group.state,
                "group_type": _type(group),
            }
            for shard in shards
            for group in shard.groups.values()
            if (not states or group.state.lower() in states) and (not types or _type(group) in types)
        ]
        request.respond({"groups": groups})

    def delete(self, request: Request) -> None:
        results = {
            group_id: {"group_id": group_id, "error_code": ErrorCode.NONE}
            for group_id in request.message["groups_names"]
        }
        missing = set(results)

        def deleted(group_id: str, code: ErrorCode) -> None:
            results[group_id]["error_code"] = code
            missing.discard(group_id)
            if not missing:
                request.respond({"results": list(results.values())})

        if not results:
            request.respond({"results": []})
        for group_id in results:
            try:
                self._shards.for_key(group_id).delete_group(group_id, partial(deleted, group_id))
            except KafkaError as error:
                deleted(group_id, error.code)


def _type(group: Group) -> str:
    return "classic" if isinstance(group, ClassicGroup) else "consumer"
