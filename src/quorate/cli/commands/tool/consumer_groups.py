"""``kafka-consumer-groups``. Like the original, it exits with status 0 after it has printed a broker's error."""

import argparse
import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from quorate.cli.commands import group as group_command
from quorate.cli.commands.tool.common import Parser, connect, only_with, write
from quorate.cli.connection import number
from quorate.cluster.inspection.errors import InspectionError, NoOffsetError
from quorate.cluster.inspection.kafka import Group, KafkaClient
from quorate.errors import UsageError


def main(words: Sequence[str]) -> int:
    parser = Parser("kafka-consumer-groups")
    parser.add_connection()
    parser.add_actions("list", "describe", "delete", "reset-offsets")
    groups, topics, target, mode = (parser.add_mutually_exclusive_group() for _ in range(4))
    groups.add_argument("--group", action="append")
    groups.add_argument("--all-groups", action="store_true")
    topics.add_argument("--topic", type=group_command.topic_partitions, action="append", metavar="TOPIC[:0,1]")
    topics.add_argument("--all-topics", action="store_true")
    target.add_argument("--to-earliest", action="store_true")
    target.add_argument("--to-latest", action="store_true")
    target.add_argument("--to-offset", type=number(0), metavar="N")
    target.add_argument("--shift-by", type=int, metavar="N")
    mode.add_argument("--dry-run", action="store_true", help="the default")
    mode.add_argument("--execute", action="store_true")
    parser.set_defaults(to_time=None)
    arguments = parser.parse_args(words)
    only_with(arguments, ["reset-offsets"], "topic", "all-topics", "to-earliest", "to-latest", "to-offset", "shift-by")
    if arguments.action != "list" and not (arguments.group or arguments.all_groups):
        raise UsageError(f"--{arguments.action} requires --group or --all-groups")
    if arguments.action == "reset-offsets":
        if not (arguments.topic or arguments.all_topics):
            raise UsageError("--reset-offsets requires --topic or --all-topics")
        if not (arguments.to_earliest or arguments.to_latest) and arguments.to_offset is arguments.shift_by is None:
            raise UsageError("--reset-offsets requires --to-earliest, --to-latest, --to-offset or --shift-by")
        if not (arguments.execute or arguments.dry_run):
            write("WARN: No action will be performed as the --execute option is missing.", error=True)
    with _printing_errors():
        asyncio.run(_run(arguments))
    return 0


@contextmanager
def _printing_errors() -> Iterator[None]:
    try:
        yield
    except NoOffsetError as error:
        raise UsageError(str(error)) from None
    except InspectionError as error:
        write("", f"Error: Executing consumer group command failed due to {error}")


async def _run(arguments: argparse.Namespace) -> None:
    async with connect(arguments) as client:
        if arguments.action == "list":
            write(*await client.group_ids(only_consumers=True))
            return
        ids = sorted(set(arguments.group or await client.group_ids(only_consumers=True)))
        if arguments.action == "describe":
            for id in ids:
                _describe(await client.group(id))
        elif arguments.action == "delete":
            await _delete(client, ids)
        else:
            await _reset(client, ids, arguments)


def _table(widths: Mapping[str, int], rows: Sequence[Sequence[object]]) -> None:
    """Print a table with these minimum widths of its columns."""
    texts = [list(widths), *(["-" if cell is None else str(cell) for cell in row] for row in rows)]
    sizes = [max(minimum, *map(len, column)) for minimum, *column in zip(widths.values(), *texts, strict=True)]
    write("", *(" ".join(map(str.ljust, row, sizes, strict=False)).rstrip() for row in texts))


def _describe(group: Group) -> None:
    if group.state == "Empty":
        write("", f"Consumer group '{group.id}' has no active members.", error=True)
    elif group.state != "Stable":
        write("", f"Warning: Consumer group '{group.id}' is rebalancing.", error=True)
    members: dict[str | None, tuple[object, ...]] = {m.id: (m.id, f"/{m.host}", m.client_id) for m in group.members}
    rows = [
        (
            *(group.id, each.topic, each.partition, each.committed, each.end_offset),
            None if each.committed is None else each.lag,
            *members.get(each.member_id, [None] * 3),
        )
        for each in group.offsets
        if each.committed is not None or each.member_id
    ]
    columns = ("CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID", "HOST", "CLIENT-ID")
    if rows:
        _table({"GROUP": 15, "TOPIC": 15, "PARTITION": 10, **dict.fromkeys(columns, 15)}, rows)


async def _delete(client: KafkaClient, ids: Sequence[str]) -> None:
    deleted = []
    for id in ids:
        with _printing_errors():
            await client.delete_group(id)
            deleted.append(repr(id))
    if len(deleted) == len(ids):
        write(f"Deletion of requested consumer groups ({', '.join(deleted)}) was successful.")
    elif deleted:
        write("", f"These consumer groups were deleted successfully: {', '.join(deleted)}")


async def _reset(client: KafkaClient, ids: Sequence[str], arguments: argparse.Namespace) -> None:
    target, value = group_command.reset_target(arguments)
    rows = []
    for id in ids:
        with _printing_errors():
            # --all-topics means the partitions with a committed offset, and not all partitions of the topics.
            topics = arguments.topic or [
                (each.topic, [each.partition])
                for each in (await client.group(id)).offsets
                if each.committed is not None
            ]
            selection = group_command.selection(topics)
            resets = await client.reset_offsets(id, target, value, selection=selection, dry_run=not arguments.execute)
            rows += [(id, reset.topic, reset.partition, reset.new_offset) for reset in resets]
    _table({"GROUP": 15, "TOPIC": 15, "PARTITION": 10, "NEW-OFFSET": 0}, rows)
