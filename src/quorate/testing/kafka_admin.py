"""The administrative requests with which a test cluster prepares, empties and checks its Kafka brokers."""

import hashlib
import os
import uuid
from collections.abc import Collection, Mapping
from typing import Final

from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.kafka import KafkaClient, Partition
from quorate.cluster.inspection.kafka.connections import RetriableError, address_of, check, gather
from quorate.cluster.inspection.kafka.topics import LATEST, leader_address
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.client.login import SCRAM_HASHES
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

_SCRAM_NUMBERS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
_SCRAM_ITERATIONS: Final = 4096
_OPEN_STATES: Final = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"]
_LEAVE_EPOCH: Final = -1
_POLICY: Final = "cleanup.policy"
_DELETE_TIMEOUT: Final = 5 * SECOND


async def _request_all(client: KafkaClient, api: Api, message: Message) -> dict[str, Message]:
    """Return each broker's response by address, once none has a retriable error."""

    async def attempt() -> dict[str, Message]:
        addresses = [broker.address for broker in (await client.cluster()).brokers]
        responses = await gather(client.request(address, api, message) for address in addresses)
        for response in responses:
            if response.get("error_code"):
                check(response, f"send {api.name}")
        return dict(zip(addresses, responses, strict=True))

    return await client.retry(attempt)


async def describe_partition(client: KafkaClient, leader: str, topic: str, partition: int) -> Partition:
    """Describe a partition as the broker at ``leader`` sees it. Raises RetriableError if that is not the leader."""
    action = f"describe partition {partition} of topic {topic}"
    rows = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": LATEST}]}]
    response = await client.request(leader, Api.LIST_OFFSETS, {"replica_id": -1, "topics": rows})
    (end,) = response["topics"][0]["partitions"]
    check(end, action)
    message = {"topics": [{"name": topic}], "allow_auto_topic_creation": False}
    (found,) = (await client.request(leader, Api.METADATA, message))["topics"]
    check(found, action)
    row = next(row for row in found["partitions"] if row["partition_index"] == partition)
    return Partition(partition, row["leader_id"], row["replica_nodes"], row["isr_nodes"], end_offset=end["offset"])


async def await_brokers(client: KafkaClient, count: int) -> None:
    """Return once each of the ``count`` brokers knows all the others."""

    async def verify() -> None:
        responses = await _request_all(client, Api.METADATA, {"topics": []})
        if [len(response["brokers"]) for response in responses.values()] != [count] * count:
            raise RetriableError("the brokers do not know each other yet")

    await client.retry(verify)


async def add_scram_users(
    client: KafkaClient, mechanism: str, users: Mapping[str, str], iterations: int = _SCRAM_ITERATIONS
) -> None:
    """Create SCRAM credentials from each user's password, and return once all brokers have them."""
    rows = []
    for user, password in users.items():
        salt = os.urandom(32)
        salted = hashlib.pbkdf2_hmac(SCRAM_HASHES[mechanism], password.encode(), salt, iterations)
        row = {"name": user, "mechanism": _SCRAM_NUMBERS[mechanism], "iterations": iterations}
        rows.append({**row, "salt": salt, "salted_password": salted})

    async def create() -> None:
        response = await client.request_any(Api.ALTER_USER_SCRAM_CREDENTIALS, {"upsertions": rows})
        for result in response["results"]:
            check(result, f"create the user {result['user']}")

    async def verify() -> None:
        for address, response in (
            await _request_all(client, Api.DESCRIBE_USER_SCRAM_CREDENTIALS, {"users": None})
        ).items():
            if not users.keys() <= {result["user"] for result in response["results"]}:
                raise RetriableError(f"{address} has not seen the new users")

    await client.retry(create)
    await client.retry(verify)


async def _open_transactions(client: KafkaClient) -> list[tuple[str, str]]:
    """Return the coordinator's address and the transactional id of each unfinished transaction."""
    responses = await _request_all(client, Api.LIST_TRANSACTIONS, {"state_filters": _OPEN_STATES})
    return [
        (address, row["transactional_id"])
        for address, found in responses.items()
        for row in found["transaction_states"]
    ]


async def delete_data(client: KafkaClient) -> set[str]:
    """Abort all transactions, and delete all records and the groups without members. Return the topics' names.

    The topics and their offsets stay. A running client would wait for a deleted topic, or skip the first records of
    a new one.
    """

    async def abort_transactions() -> None:
        if found := await _open_transactions(client):
            for address, name in found:
                # Send InitProducerId, as a restarted producer does. That aborts the transaction and fences the old
                # producer.
                request = {"transactional_id": name, "transaction_timeout_ms": 1000}
                response = await client.request(address, Api.INIT_PRODUCER_ID, request)
                if response["error_code"] != ErrorCode.CONCURRENT_TRANSACTIONS:
                    check(response, f"abort the transaction of {name}")
            raise RetriableError(f"the transaction of {found[0][1]} is still open")

    await client.retry(abort_transactions)
    await client.retry(lambda: _delete_groups(client))
    # A client's Metadata request may still be auto-creating a topic. An empty CreateTopics request to each broker waits
    # until that has finished.
    await _request_all(client, Api.CREATE_TOPICS, {"topics": [], "timeout_ms": 0})
    responses = (await _request_all(client, Api.METADATA, {"topics": None})).values()
    names = {row["name"] for response in responses for row in response["topics"] if not row["is_internal"]}
    await gather(_empty(client, name) for name in names)
    return names


async def _empty(client: KafkaClient, name: str) -> None:
    async def attempt() -> None:
        topic = await client.topic(name, offsets=False)
        for partition in topic.partitions:
            rows = [{"name": name, "partitions": [{"partition_index": partition.id, "offset": LATEST}]}]
            message = {"topics": rows, "timeout_ms": _DELETE_TIMEOUT // MILLISECOND}
            response = await client.request(leader_address(client, topic, partition.id), Api.DELETE_RECORDS, message)
            check(response["topics"][0]["partitions"][0], f"delete the records of topic {name}")

    async def find_policy() -> str | None:
        try:
            settings = await client.topic_settings(name)
        except NotFoundError as error:
            raise RetriableError(str(error)) from None  # It is new, and this broker has not seen it yet.
        policy = next(setting for setting in settings if setting.name == _POLICY)
        return None if "delete" in str(policy.value) else str(policy.value) if policy.overridden else ""

    if (policy := await client.retry(find_policy)) is None:
        await client.retry(attempt)
        return
    # Kafka refuses to delete the records of a topic that is only compacted.
    await client.alter_topic(name, config={_POLICY: "compact,delete"})
    try:
        await client.retry(attempt)
    finally:
        await client.alter_topic(name, config={_POLICY: policy or None})


async def is_like_new_topic(
    client: KafkaClient, name: str, partitions: int | None, replication_factor: int | None, config: Mapping[str, str]
) -> bool:
    """Return whether a topic is what ``create_topic`` would make of these arguments. Raises NotFoundError."""

    async def plan() -> Message:
        # The brokers fill in their defaults when they validate a topic, but only if its name is free.
        row = {
            "name": uuid.uuid4().hex,
            "num_partitions": -1 if partitions is None else partitions,
            "replication_factor": -1 if replication_factor is None else replication_factor,
        }
        message = {"topics": [row], "timeout_ms": client.request_timeout_ms, "validate_only": True}
        result: Message = (await client.request_any(Api.CREATE_TOPICS, message))["topics"][0]
        check(result, f"create topic {name}")
        return result

    found = (await client.topic(name, offsets=False)).partitions
    overrides = {setting.name: setting.value for setting in await client.topic_settings(name) if setting.overridden}
    new = await client.retry(plan)
    return (len(found), len(found[0].replicas), overrides) == (new["num_partitions"], new["replication_factor"], config)


async def _delete_groups(client: KafkaClient) -> None:
    for address, response in (await _request_all(client, Api.LIST_GROUPS, {})).items():
        for name in (row["group_id"] for row in response["groups"]):
            (result,) = (await client.request(address, Api.DELETE_GROUPS, {"groups_names": [name]}))["results"]
            if result["error_code"] not in (ErrorCode.NON_EMPTY_GROUP, ErrorCode.GROUP_ID_NOT_FOUND):
                check(result, f"delete group {name}")


async def rebalance(client: KafkaClient, name: str) -> None:
    """Remove all members of a group. Raises NotFoundError if it has none."""
    group = await client.group(name)
    if not group.members:
        raise NotFoundError(f"group {name} has no members")
    await remove_members(client, name)


async def remove_members(client: KafkaClient, name: str, only: Collection[str] | None = None) -> None:
    """Leave a group on behalf of its members. A group of the consumer protocol may have classic members too."""
    group = await client.group(name)
    members = [member for member in group.members if only is None or member.id in only]
    address = address_of(await client.coordinator(name))
    leaving = [{"member_id": member.id, "group_instance_id": member.instance_id} for member in members]
    if leaving:
        await client.request(address, Api.LEAVE_GROUP, {"group_id": name, "members": leaving})
    for member in members if group.type == "consumer" else ():
        heartbeat = {"group_id": name, "member_id": member.id, "member_epoch": _LEAVE_EPOCH}
        await client.request(address, Api.CONSUMER_GROUP_HEARTBEAT, heartbeat)
