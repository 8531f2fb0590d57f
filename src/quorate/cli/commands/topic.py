"""``quorate topic``: manages Kafka topics, and writes and reads their records."""

import argparse
import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import asdict
from typing import Any, Final

from quorate.cli import connection, output
from quorate.cli.connection import RECORD_MAX_BYTES, number, pair
from quorate.cluster.inspection.errors import AlreadyExistsError, NotFoundError
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord, Record, Topic
from quorate.errors import UsageError
from quorate.servers.kafka.protocol.compression import NAMES

_INT_MAX: Final = (1 << 31) - 1


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = connection.kafka_options()
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    def action(name: str, purpose: str) -> argparse.ArgumentParser:
        sub = actions.add_parser(name, parents=[common], help=purpose, description=purpose)
        if name != "list":
            sub.add_argument("topic", metavar="TOPIC")
        return sub

    listing = action("list", "print the topics and their sizes")
    listing.epilog = "RECORDS comes from offsets, so it also counts transaction markers and the gaps of compaction."
    listing.add_argument("--internal", action="store_true", help="include Kafka's internal topics")
    create = action("create", "create a topic")
    create.add_argument("-p", "--partitions", type=number(1, _INT_MAX), metavar="N", help="default: the broker's")
    create.add_argument("-r", "--replication-factor", type=number(1, 32767), metavar="N", help="default: the broker's")
    create.add_argument(
        "-c", "--config", type=pair, action="append", default=[], metavar="NAME=VALUE", help="a setting (repeatable)"
    )
    create.add_argument("--if-not-exists", action="store_true", help="succeed if the topic exists already")
    describe = action("describe", "print a topic's partitions, leaders, offsets and settings")
    describe.add_argument("--all", action="store_true", help="include the settings that have their defaults")
    alter = action("alter", "add partitions to a topic, or change its settings")
    alter.add_argument(
        "-p",
        "--partitions",
        type=number(1, _INT_MAX),
        metavar="N",
        help="the new total; keys may move to new partitions",
    )
    alter.add_argument(
        "-c", "--config", type=pair, action="append", default=[], metavar="NAME=VALUE", help="a setting (repeatable)"
    )
    alter.add_argument(
        "--delete-config", action="append", default=[], metavar="NAME", help="restore a setting's default (repeatable)"
    )
    action("delete", "delete a topic and its records").add_argument(
        "--if-exists", action="store_true", help="succeed if the topic does not exist"
    )
    _add_produce_arguments(action("produce", "write one record for each VALUE, or for each line of standard input"))
    _add_consume_arguments(action("consume", "print a topic's records, from the beginning, without joining a group"))


def _add_produce_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The producer is idempotent, uses acks=all, and does not create the topic. If the command fails, some records"
        " may already have been written."
    )
    parser.add_argument("values", metavar="VALUE", nargs="*", default=[])
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--file", metavar="FILE", help="write this whole file as one record; - for standard input")
    source.add_argument("--tombstone", action="store_true", help="write one record without a value, for --key")
    source.add_argument("--key-separator", metavar="TEXT", help="split each line into a key and a value at this text")
    source.add_argument("--from-json", action="store_true", help="each line is a record, as `consume --json` prints it")
    parser.add_argument(
        "-k", "--key", help="the key of the records, which selects the partition as in Kafka's producer"
    )
    parser.add_argument(
        "-H", "--header", type=pair, action="append", default=[], metavar="NAME=VALUE", help="a header (repeatable)"
    )
    parser.add_argument("-p", "--partition", type=number(0, _INT_MAX), metavar="N", help="write to this partition")
    parser.add_argument("--compression", choices=NAMES, default="none", help="default: none")


def _add_consume_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The partitions are merged by timestamp. By default, the command skips aborted transactions, and stops before"
        " open ones."
    )
    start = parser.add_mutually_exclusive_group()
    start.add_argument("--from-beginning", action="store_true", help="start at the oldest record (the default)")
    start.add_argument("--offset", type=number(0), metavar="N", help="start at this offset in each partition")
    start.add_argument(
        "--since",
        type=connection.timestamp,
        metavar="TIME",
        help="start at a time: 10m (ago), ISO 8601, or Unix time in milliseconds",
    )
    start.add_argument("--last", type=number(0), metavar="N", help="start with the newest N records; 0 for none")
    parser.add_argument("-f", "--follow", action="store_true", help="wait for new records, until Ctrl-C")
    parser.add_argument("-n", "--count", type=number(1), metavar="N", help="exit after this many records")
    parser.add_argument(
        "-p", "--partition", type=number(0, _INT_MAX), action="append", metavar="N", help="only this one (repeatable)"
    )
    parser.add_argument("--uncommitted", action="store_true", help="include open and aborted transactions")
    shown = parser.add_mutually_exclusive_group()
    shown.add_argument("--key-separator", metavar="TEXT", help="print the key and this text before each value")
    shown.add_argument(
        "-v", "--verbose", action="store_true", help="print partition, offset, time, key, headers and value"
    )


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or InspectionError."""

    async def work() -> None:
        async with connection.kafka_client(arguments) as client:
            await _ACTIONS[arguments.action](client, arguments)

    asyncio.run(work())
    return 0


# ---- topics


def _topic_fields(topic: Topic) -> dict[str, Any]:
    return {**asdict(topic), "replication_factor": topic.replication_factor, "records": topic.records}


def _print_topics(topics: list[Topic]) -> None:
    rows = [(topic.name, len(topic.partitions), topic.replication_factor, topic.records) for topic in topics]
    output.print_table(("TOPIC", "PARTITIONS", "REPLICAS", "RECORDS"), rows)


async def _list(client: KafkaClient, arguments: argparse.Namespace) -> None:
    topics = await client.topics(internal=arguments.internal)
    if not arguments.json:
        _print_topics(topics)
        return
    for topic in topics:
        output.print_json(_topic_fields(topic))


async def _create(client: KafkaClient, arguments: argparse.Namespace) -> None:
    name, created = arguments.topic, True
    try:
        await client.create_topic(name, arguments.partitions, arguments.replication_factor, dict(arguments.config))
    except AlreadyExistsError:
        if not arguments.if_not_exists:
            raise
        created = False
    text = f"created topic {name}" if created else f"topic {name} already exists"
    output.print_result(arguments, text, {"name": name, "created": created})


async def _alter(client: KafkaClient, arguments: argparse.Namespace) -> None:
    config: dict[str, str | None] = dict(arguments.config)
    if both := sorted(config.keys() & arguments.delete_config):
        raise UsageError(f"{both[0]} is in both --config and --delete-config, expected one of them")
    config |= dict.fromkeys(arguments.delete_config)
    if not config and arguments.partitions is None:
        raise UsageError("there is nothing to alter, expected --partitions, --config or --delete-config")
    await client.alter_topic(arguments.topic, arguments.partitions, config)
    output.print_result(arguments, f"altered topic {arguments.topic}", {"name": arguments.topic, "altered": True})


async def _delete(client: KafkaClient, arguments: argparse.Namespace) -> None:
    name, deleted = arguments.topic, True
    try:
        await client.delete_topic(name)
    except NotFoundError:
        if not arguments.if_exists:
            raise
        deleted = False
    text = f"deleted topic {name}" if deleted else f"topic {name} does not exist"
    output.print_result(arguments, text, {"name": name, "deleted": deleted})


async def _describe(client: KafkaClient, arguments: argparse.Namespace) -> None:
    topic = await client.topic(arguments.topic)
    settings = await client.topic_settings(topic.name)
    config = {setting.name: setting.value for setting in settings if setting.overridden or arguments.all}
    if arguments.json:
        output.print_json({**_topic_fields(topic), "config": config})
        return
    _print_topics([topic])
    output.print_line()
    rows = [(p.id, p.leader, p.replicas, p.isr, p.start_offset, p.end_offset) for p in topic.partitions]
    output.print_table(("PARTITION", "LEADER", "REPLICAS", "ISR", "START", "END"), rows)
    if config:
        output.print_line()
        output.print_table(("SETTING", "VALUE"), config.items())


# ---- produce


async def _produce(client: KafkaClient, arguments: argparse.Namespace) -> None:
    if arguments.values and (arguments.file or arguments.tombstone):
        raise UsageError("a VALUE cannot be combined with --file or --tombstone")
    if arguments.tombstone and arguments.key is None:
        raise UsageError("--tombstone requires --key")
    if arguments.key_separator == "":
        raise UsageError("--key-separator is empty, expected for example :")
    # Look up the topic first, so that a wrong name is reported before the user types a record.
    await client.topic(arguments.topic, offsets=False)
    count = 0
    async for values in _values(arguments):
        records = [_new_record(arguments, value, count + index) for index, value in enumerate(values, 1)]
        written = await client.produce(arguments.topic, records, compression=arguments.compression)
        count += len(written)
        if arguments.json:
            for record in written:
                output.print_json(_position_fields(record))
            sys.stdout.flush()
    if not arguments.json:
        output.print_line(f"produced {count} record{'' if count == 1 else 's'} to {arguments.topic}")


async def _values(arguments: argparse.Namespace) -> AsyncIterator[list[bytes]]:
    """Yield the values to produce in batches: from the arguments, a file or standard input."""
    if arguments.tombstone:
        yield [b""]
    elif arguments.values:
        yield [os.fsencode(value) for value in arguments.values]
    elif arguments.file:
        yield [connection.read_input(arguments.file, RECORD_MAX_BYTES)]
    else:
        async for lines in connection.input_lines():
            yield lines


def _new_record(arguments: argparse.Namespace, line: bytes, position: int) -> NewRecord:
    key = None if arguments.key is None else os.fsencode(arguments.key)
    headers: list[tuple[str, bytes | None]] = [(name, os.fsencode(value)) for name, value in arguments.header]
    if arguments.from_json:
        try:
            return _parse_record(line, key, headers, arguments.partition)
        except (ValueError, RecursionError) as error:
            raise UsageError(f"record {position} of the input is invalid: {error}") from None
    if arguments.key_separator:
        key, separator, line = line.partition(os.fsencode(arguments.key_separator))
        if not separator:
            raise UsageError(f"record {position} of the input has no key separator {arguments.key_separator!r}")
    return NewRecord(None if arguments.tombstone else line, key, headers, arguments.partition)


def _parse_record(
    line: bytes, key: bytes | None, headers: list[tuple[str, bytes | None]], partition: int | None
) -> NewRecord:
    """Decode a line of ``consume --json``. Its topic, partition and offset are ignored. Raises ValueError."""
    fields = json.loads(line)
    if not isinstance(fields, dict) or not fields.keys() & {"value", "value_base64"}:
        raise ValueError('expected an object with a "value"')
    own, timestamp = fields.get("headers", []), fields.get("timestamp")
    if not isinstance(own, list) or not all(isinstance(header, dict) for header in own):
        raise ValueError('expected "headers" to be a list of objects with "name" and "value"')
    if timestamp is not None and not (type(timestamp) is int and -1 <= timestamp < 1 << 63):
        raise ValueError('expected "timestamp" to be Unix time in milliseconds')
    decoded = [
        ((output.bytes_of(header, "name") or b"").decode(errors="surrogateescape"), output.bytes_of(header, "value"))
        for header in own
    ]
    key = output.bytes_of(fields, "key") if key is None else key
    return NewRecord(output.bytes_of(fields, "value"), key, decoded + headers, partition, timestamp)


# ---- consume


def _position_fields(record: Record) -> dict[str, Any]:
    return {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
    }


async def _consume(client: KafkaClient, arguments: argparse.Namespace) -> None:
    chunks = client.stream(
        arguments.topic,
        partitions=arguments.partition,
        offset=arguments.offset,
        timestamp=arguments.since,
        last=arguments.last,
        follow=arguments.follow,
        committed=not arguments.uncommitted,
    )
    count = 0
    async with aclosing(chunks):
        async for chunk in chunks:
            for record in chunk:
                _print_record(record, arguments)
                count += 1
                if count == arguments.count:
                    return
            sys.stdout.flush()


def _print_record(record: Record, arguments: argparse.Namespace) -> None:
    headers = [(name.encode(errors="surrogateescape"), value) for name, value in record.headers]
    if arguments.json:
        output.print_json(
            {
                **_position_fields(record),
                **output.bytes_fields("key", record.key),
                **output.bytes_fields("value", record.value),
                "headers": [
                    output.bytes_fields("name", name) | output.bytes_fields("value", value) for name, value in headers
                ],
            }
        )
    elif arguments.verbose:
        output.print_line(
            record.partition,
            record.offset,
            output.format_time(record.timestamp),
            output.or_null(record.key),
            b",".join(name + b"=" + output.or_null(value) for name, value in headers) or "-",
            output.or_null(record.value),
        )
    else:
        separator = arguments.key_separator
        prefix = b"" if separator is None else output.or_null(record.key) + os.fsencode(separator)
        output.print_value(prefix + output.or_null(record.value), b"\n")


_ACTIONS = {
    "list": _list,
    "create": _create,
    "describe": _describe,
    "alter": _alter,
    "delete": _delete,
    "produce": _produce,
    "consume": _consume,
}
