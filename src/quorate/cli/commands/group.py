"""``quorate group``: lists, describes and deletes Kafka's consumer groups, with their lag."""

import argparse
import asyncio
from dataclasses import asdict

from quorate.cli import connection, output
from quorate.inspection.kafka import Group, KafkaClient


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = connection.kafka_options()
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    actions.add_parser("list", parents=[common], help="print the groups, their states and their total lag")
    for name, purpose in (
        ("describe", "print a group's members, and its offset and lag in each partition"),
        ("delete", "delete a group that has no members, with its committed offsets"),
    ):
        actions.add_parser(name, parents=[common], help=purpose).add_argument("group", metavar="GROUP")


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or InspectionError."""
    asyncio.run(_run(connection.kafka_client(arguments), arguments))
    return 0


async def _run(client: KafkaClient, arguments: argparse.Namespace) -> None:
    async with client:
        if arguments.action == "delete":
            await client.delete_group(arguments.group)
            output.print_result(arguments, f"deleted group {arguments.group}", {"id": arguments.group, "deleted": True})
            return
        listing = arguments.action == "list"
        groups = await client.groups(limit=None) if listing else [await client.group(arguments.group)]
    if arguments.json:
        for group in groups:
            output.print_json({**asdict(group), "lag": group.lag})
        return
    rows = [(each.id, each.type, each.state, len(each.members), each.coordinator, each.lag) for each in groups]
    output.print_table(("GROUP", "TYPE", "STATE", "MEMBERS", "COORDINATOR", "LAG"), rows)
    if not listing:
        _print_details(groups[0])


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
