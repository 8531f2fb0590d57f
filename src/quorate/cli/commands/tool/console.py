"""``kafka-console-producer`` and ``kafka-console-consumer``. The consumer joins no group."""

import argparse
import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Final

from quorate.cli import connection, output
from quorate.cli.commands.tool.common import Parser, client_settings, connect, write
from quorate.cli.connection import number, pair
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord, Record
from quorate.cluster.inspection.kafka.connections import check
from quorate.errors import UsageError
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.protocol.compression import NAMES

_PRINTED: Final = ("timestamp", "partition", "offset", "headers", "key", "value")
_NOT_TUNING: Final = ("group.id", "auto.offset.reset", "isolation.level", "compression.type", "partitioner.class")
"""The client settings that are rejected rather than ignored, because they would change what is read or written."""


def _parse(parser: Parser, words: Sequence[str], option: str, defaults: Mapping[str, str]) -> argparse.Namespace:
    """Add the common options, and parse ``words``.

    In the result, ``properties`` has the ``defaults``, overridden by the values given with ``option``.
    """
    parser.add_argument("--topic", required=True)
    parser.add_argument(
        option, "--property", dest="pairs", type=pair, action="append", metavar="NAME=VALUE", help=", ".join(defaults)
    )
    arguments = parser.parse_args(words)
    arguments.properties = {**defaults, **dict(arguments.pairs or ())}
    if unknown := sorted(arguments.properties.keys() - defaults.keys()):
        raise UsageError(f"the property {unknown[0]} is not supported, expected one of {', '.join(defaults)}")
    if refused := sorted(client_settings(arguments.command_config).keys() & set(_NOT_TUNING)):
        raise UsageError(f"{arguments.command_config}: {refused[0]} is not supported by Quorate's version of this tool")
    return arguments


def _is_on(arguments: argparse.Namespace, name: str) -> bool:
    return bool(arguments.properties[name].strip().lower() == "true")


async def _await_topic(client: KafkaClient, name: str) -> None:
    """Wait for a topic. As with Java's clients, the broker creates it if ``auto.create.topics.enable`` is true."""

    async def attempt() -> None:
        message = {"topics": [{"name": name}], "allow_auto_topic_creation": True}
        for row in (await client.request_any(Api.METADATA, message))["topics"]:
            check(row, f"find topic {name}")

    await client.retry(attempt)


def producer(words: Sequence[str]) -> int:
    description = "Each line of standard input becomes a record."
    parser = Parser("kafka-console-producer", description=description, allow_abbrev=False)
    parser.add_connection("--producer.config")
    parser.add_argument("--compression-codec", choices=NAMES, nargs="?", const="gzip", default="none")
    asyncio.run(_produce(_parse(parser, words, "--reader-property", {"parse.key": "false", "key.separator": "\t"})))
    return 0


async def _produce(arguments: argparse.Namespace) -> None:
    separator = os.fsencode(arguments.properties["key.separator"]) if _is_on(arguments, "parse.key") else None
    if separator == b"":
        raise UsageError("key.separator is empty, expected for example :")
    count = 0
    async with connect(arguments) as client:
        async for chunk in connection.input_lines():
            if not count:
                await _await_topic(client, arguments.topic)
            # As in Java, CR ends a line too.
            lines = [line for each in chunk for line in each.removesuffix(b"\r").split(b"\r")]
            records = []
            for line in lines:
                key, found, value = line.partition(separator) if separator else (None, b"-", line)
                if not found:
                    break
                records.append(NewRecord(value, key))
            count += len(await client.produce(arguments.topic, records, compression=arguments.compression_codec))
            if len(records) < len(lines):
                raise UsageError(f"No key separator found on line number {count + 1}")


def _offset(text: str) -> str | int:
    return text.lower() if text.lower() in ("earliest", "latest") else number(0)(text)


def consumer(words: Sequence[str]) -> int:
    parser = Parser("kafka-console-consumer", description="It reads one topic, and joins no group.", allow_abbrev=False)
    parser.add_connection("--consumer.config")
    start = parser.add_mutually_exclusive_group()
    start.add_argument("--from-beginning", action="store_true")
    start.add_argument("--offset", type=_offset, help="earliest, latest (the default) or a number, for --partition")
    parser.add_argument("--partition", type=number(0, (1 << 31) - 1), metavar="N")
    parser.add_argument("--max-messages", type=number(1), metavar="N")
    parser.add_argument("--timeout-ms", type=number(0), metavar="N", help="exit if no record arrives for this long")
    parser.add_argument("--isolation-level", choices=("read_uncommitted", "read_committed"))
    defaults = {f"print.{name}": str(name == "value") for name in _PRINTED} | {"key.separator": "\t"}
    arguments = _parse(parser, words, "--formatter-property", defaults)
    if arguments.offset is not None and arguments.partition is None:
        raise UsageError("--offset requires --partition")
    write(f"Processed a total of {asyncio.run(_consume(arguments))} messages", error=True)
    return 0


async def _consume(arguments: argparse.Namespace) -> int:
    """Print the records, and return their number."""
    offset = 0 if arguments.from_beginning or arguments.offset == "earliest" else arguments.offset
    printed = [name for name in _PRINTED if _is_on(arguments, f"print.{name}")]
    separator = os.fsencode(arguments.properties["key.separator"])
    idle_s = None if arguments.timeout_ms is None else arguments.timeout_ms / 1000
    count, clock = 0, ""
    async with connect(arguments) as client:
        chunks = client.stream(
            arguments.topic,
            partitions=None if arguments.partition is None else [arguments.partition],
            offset=offset if isinstance(offset, int) else None,
            last=None if isinstance(offset, int) else 0,
            follow=True,
            committed=arguments.isolation_level == "read_committed",
        )
        with suppress(TimeoutError):
            async with aclosing(chunks), asyncio.timeout(idle_s) as idle:
                await _await_topic(client, arguments.topic)
                if "timestamp" in printed:
                    settings = await client.topic_settings(arguments.topic)
                    clock = next(each.value or "" for each in settings if each.name == "message.timestamp.type")
                async for chunk in chunks:
                    for record in chunk:
                        output.print_value(separator.join(_field(record, name, clock) for name in printed), b"\n")
                        count += 1
                        if count == arguments.max_messages:
                            return count
                    sys.stdout.flush()
                    if idle_s is not None:
                        idle.reschedule(asyncio.get_running_loop().time() + idle_s)
    return count


def _field(record: Record, name: str, clock: str) -> bytes:
    if name in ("key", "value"):
        return output.or_null(getattr(record, name))
    if name == "headers":
        pairs = (key.encode(errors="surrogateescape") + b":" + output.or_null(value) for key, value in record.headers)
        return b",".join(pairs) or b"NO_HEADERS"
    return f"{clock if name == 'timestamp' else name.title()}:{getattr(record, name)}".encode()
