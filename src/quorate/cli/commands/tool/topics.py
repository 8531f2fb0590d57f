"""``kafka-topics``."""

import argparse
import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.cli.commands.tool.common import Parser, connect, describe_configs, only_with, write
from quorate.cli.connection import number, pair
from quorate.cluster.inspection.errors import AlreadyExistsError, InspectionError, NotFoundError, UnreachableError
from quorate.cluster.inspection.kafka import KafkaClient, Topic
from quorate.cluster.inspection.kafka.connections import check
from quorate.cluster.inspection.kafka.topics import TOPIC
from quorate.errors import UsageError
from quorate.servers.kafka.protocol import Api, Message

_DEFAULT_SOURCE: Final = 5
_FILTERS: Final = ("under-replicated-partitions", "unavailable-partitions")
_COLLISION: Final = (
    "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could collide. To"
    " avoid issues it is best to use either, but not both."
)


def main(words: Sequence[str]) -> int:
    parser = Parser("kafka-topics")
    parser.add_connection(zookeeper=True)
    parser.add_actions("list", "create", "describe", "alter", "delete")
    parser.add_argument("--topic", help="a regular expression, except with --create")
    parser.add_argument("--partitions", type=number(1, (1 << 31) - 1), metavar="N")
    parser.add_argument("--replication-factor", type=number(1, 32767), metavar="N")
    parser.add_argument("--config", type=pair, action="append", metavar="NAME=VALUE")
    for flag in ("if-not-exists", "if-exists", "exclude-internal", *_FILTERS):
        parser.add_argument(f"--{flag}", action="store_true")
    arguments = parser.parse_args(words)
    only_with(arguments, ["create"], "replication-factor", "config", "if-not-exists")
    only_with(arguments, ["describe", "alter", "delete"], "if-exists")
    only_with(arguments, ["list", "describe"], "exclude-internal")
    only_with(arguments, ["create", "alter"], "partitions")
    only_with(arguments, ["describe"], *_FILTERS)
    if arguments.topic is None and arguments.action not in ("list", "describe"):
        raise UsageError(f"--{arguments.action} requires --topic")
    if arguments.partitions is None and arguments.action == "alter":
        raise UsageError("--alter requires --partitions")
    try:
        asyncio.run(_run(arguments))
    except InspectionError as error:
        write(f"Error while executing topic command : {error}")
        return 1
    return 0


async def _run(arguments: argparse.Namespace) -> None:
    async with connect(arguments) as client:
        if arguments.action == "create":
            await _create(client, arguments)
            return
        topics = await client.topics(internal=not arguments.exclude_internal, offsets=False)
        if arguments.topic is not None:
            pattern = _pattern(arguments.topic)
            topics = [topic for topic in topics if pattern.fullmatch(topic.name)]
        if arguments.action == "list":
            write(*[topic.name for topic in topics] or [""])
            return
        if arguments.topic and not topics and not arguments.if_exists:
            raise NotFoundError(f"Topic '{arguments.topic}' does not exist as expected")
        if arguments.action == "describe":
            for topic in topics:
                await _describe(client, topic, arguments)
            return
        # Apache's tool sends one request for all topics, so one that is refused does not stop the others.
        errors = []
        for topic in topics:
            try:
                await _change(client, topic, arguments)
            except UnreachableError:
                raise
            except InspectionError as error:
                errors.append(error)
        if errors:
            raise errors[0]


async def _change(client: KafkaClient, topic: Topic, arguments: argparse.Namespace) -> None:
    if arguments.action == "delete":
        with suppress(NotFoundError):
            await client.delete_topic(topic.name)
    elif len(topic.partitions) == arguments.partitions:
        raise InspectionError(f"Topic already has {arguments.partitions} partition(s).")
    else:
        await client.alter_topic(topic.name, arguments.partitions)


def _pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text.replace(",", "|").replace(" ", "").strip("\"'"))
    except re.error as error:
        raise UsageError(f"--topic {text} is an invalid regular expression: {error}") from None


async def _create(client: KafkaClient, arguments: argparse.Namespace) -> None:
    name, config = arguments.topic, {key.strip(): value.strip() for key, value in arguments.config or ()}
    if "." in name or "_" in name:
        write(_COLLISION)
    try:
        await client.create_topic(name, arguments.partitions, arguments.replication_factor, config)
    except AlreadyExistsError:
        if not arguments.if_not_exists:
            raise AlreadyExistsError(f"Topic '{name}' already exists.") from None
    else:
        write(f"Created topic {name}.")


async def _partitions(client: KafkaClient, name: str) -> list[Message]:
    """Return a topic's partitions from DescribeTopicPartitions, because Metadata lacks the eligible leader replicas."""
    found: list[Message] = []
    message: Message = {"topics": [{"name": name}]}
    while True:
        response = await client.request_any(Api.DESCRIBE_TOPIC_PARTITIONS, message)
        for row in response["topics"]:
            check(row, f"describe topic {name}")
            found += row["partitions"]
        message["cursor"] = response["next_cursor"]
        if message["cursor"] is None:
            return found


async def _describe(client: KafkaClient, topic: Topic, arguments: argparse.Namespace) -> None:
    rows = await client.retry(partial(_partitions, client, topic.name))
    if arguments.under_replicated_partitions or arguments.unavailable_partitions:
        live = {broker.id for broker in (await client.cluster()).brokers}
        rows = [
            row
            for row in rows
            if (arguments.under_replicated_partitions and len(row["isr_nodes"]) < len(row["replica_nodes"]))
            or (arguments.unavailable_partitions and row["leader_id"] not in live)
        ]
    else:
        settings = await describe_configs(client, TOPIC, topic.name)
        config = ",".join(f"{s['name']}={s['value']}" for s in settings if s["config_source"] != _DEFAULT_SOURCE)
        write(
            f"Topic: {topic.name}\tTopicId: {topic.id}\tPartitionCount: {len(rows)}"
            f"\tReplicationFactor: {topic.replication_factor}\tConfigs: {config}"
        )
    for row in rows:
        replicas, isr, elr, last_known = (
            ",".join(map(str, row[field] or ()))
            for field in ("replica_nodes", "isr_nodes", "eligible_leader_replicas", "last_known_elr")
        )
        leader = "none" if row["leader_id"] < 0 else row["leader_id"]
        write(
            f"\tTopic: {topic.name}\tPartition: {row['partition_index']}\tLeader: {leader}\tReplicas: {replicas}"
            f"\tIsr: {isr}\tElr: {elr}\tLastKnownElr: {last_known}"
        )
