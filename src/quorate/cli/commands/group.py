"""``quorate group``: shows Kafka's consumer groups with their lag, resets their offsets, and deletes them."""

import argparse
import asyncio
from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from quorate.cli import connection, output
from quorate.cli.connection import number
from quorate.cluster.inspection.kafka import Group, KafkaClient, ResetTarget


def _shift(text: str) -> int:
    try:
        return -number(0)(text[1:]) if text.startswith("-") else number(0)(text.removeprefix("+"))
    except argparse.ArgumentTypeError:
        raise argparse.ArgumentTypeError(f"invalid value {text!r}, expected a number such as 10 or -10") from None


def topic_partitions(text: str) -> tuple[str, list[int]]:
    """Parse ``TOPIC[:0,1]``."""
    name, colon, partitions = text.partition(":")
    return name, [number(0)(each) for each in partitions.split(",")] if colon else []


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = connection.kafka_options()
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    def action(name: str, purpose: str) -> argparse.ArgumentParser:
        sub = actions.add_parser(name, parents=[common], help=purpose, description=purpose)
        if name != "list":
            sub.add_argument("group", metavar="GROUP")
        return sub

    action("list", "print the groups, their states and their total lag")
    describe = action("describe", "print a group's members, and its offset and lag in each partition")
    describe.epilog = "If the group has no committed offset in a partition, all retained records count as lag."
    reset = action("reset", "set the committed offsets of a group that has no members")
    reset.epilog = (
        "Unlike Kafka's tool, this command commits the new offsets at once, unless you add --dry-run. After an error,"
        " some partitions may have been reset."
    )
    action("delete", "delete a group that has no members, with its committed offsets")
    target = reset.add_mutually_exclusive_group(required=True)
    target.add_argument("--to-earliest", action="store_true", help="the oldest record")
    target.add_argument("--to-latest", action="store_true", help="the end, which skips all records")
    target.add_argument("--to-offset", type=number(0), metavar="N", help="this offset")
    target.add_argument(
        "--to-time",
        type=connection.timestamp,
        metavar="TIME",
        help="the first record from this time on: 10m (ago), ISO 8601, or Unix time in milliseconds",
    )
    target.add_argument("--shift-by", type=_shift, metavar="N", help="the committed offset plus N; it may be negative")
    reset.add_argument(
        "--topic",
        type=topic_partitions,
        action="append",
        default=[],
        metavar="TOPIC[:0,1]",
        help="a topic, or some of its partitions (repeatable; default: the topics with committed offsets)",
    )
    reset.add_argument("--dry-run", action="store_true", help="print the new offsets, but do not commit them")


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or InspectionError."""

    async def work() -> None:
        async with connection.kafka_client(arguments) as client:
            await _ACTIONS[arguments.action](client, arguments)

    asyncio.run(work())
    return 0


async def _list(client: KafkaClient, arguments: argparse.Namespace) -> None:
    _print_groups(await client.groups(limit=None), arguments.json)


async def _describe(client: KafkaClient, arguments: argparse.Namespace) -> None:
    group = await client.group(arguments.group)
    _print_groups([group], arguments.json)
    if not arguments.json:
        _print_details(group)


async def _reset(client: KafkaClient, arguments: argparse.Namespace) -> None:
    chosen = selection(arguments.topic)
    resets = await client.reset_offsets(
        arguments.group, *reset_target(arguments), selection=chosen, dry_run=arguments.dry_run
    )
    if arguments.json:
        for reset in resets:
            output.print_json({"group": arguments.group, **asdict(reset), "dry_run": arguments.dry_run})
        return
    rows = [(reset.topic, reset.partition, reset.previous_offset, reset.new_offset) for reset in resets]
    output.print_table(("TOPIC", "PARTITION", "PREVIOUS", "NEW"), rows)
    if arguments.dry_run:
        output.print_line("dry run: no offset was changed")


def selection(topics: Iterable[tuple[str, list[int]]]) -> dict[str, list[int]]:
    """Merge the values of ``--topic``. An empty list stands for all partitions."""
    merged: dict[str, list[int]] = {}
    for name, partitions in topics:
        whole = not partitions or merged.get(name) == []
        merged[name] = [] if whole else merged.get(name, []) + partitions
    return merged


def reset_target(arguments: argparse.Namespace) -> tuple[ResetTarget, int]:
    """Return the ``target`` and the ``value`` for ``KafkaClient.reset_offsets``."""
    if arguments.to_offset is not None:
        return "offset", arguments.to_offset
    if arguments.to_time is not None:
        return "time", arguments.to_time
    if arguments.shift_by is not None:
        return "shift", arguments.shift_by
    return "earliest" if arguments.to_earliest else "latest", 0


async def _delete(client: KafkaClient, arguments: argparse.Namespace) -> None:
    await client.delete_group(arguments.group)
    output.print_result(arguments, f"deleted group {arguments.group}", {"id": arguments.group, "deleted": True})


def _group_fields(group: Group) -> dict[str, Any]:
    fields = {**asdict(group), "assignor": group.assignor or None, "lag": group.lag}
    for offset in fields["offsets"]:
        offset["committed_offset"] = offset.pop("committed")
    return fields


def _print_groups(groups: list[Group], as_json: bool) -> None:
    if as_json:
        for group in groups:
            output.print_json(_group_fields(group))
        return
    rows = [(each.id, each.type, each.state, len(each.members), each.coordinator, each.lag) for each in groups]
    output.print_table(("GROUP", "TYPE", "STATE", "MEMBERS", "COORDINATOR", "LAG"), rows)


def _print_details(group: Group) -> None:
    if group.offsets:
        output.print_line()
        output.print_table(
            ("TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER"),
            [(o.topic, o.partition, o.committed, o.end_offset, o.lag, o.member_id) for o in group.offsets],
        )
    if group.members:
        output.print_line()
        output.print_table(
            ("MEMBER", "INSTANCE", "CLIENT", "HOST", "PARTITIONS"),
            [(m.id, m.instance_id, m.client_id, m.host, sum(map(len, m.assignment.values()))) for m in group.members],
        )


_ACTIONS = {"list": _list, "describe": _describe, "reset": _reset, "delete": _delete}
