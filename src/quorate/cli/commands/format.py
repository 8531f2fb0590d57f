"""``quorate format``: prepares an empty data directory for a member's first start.

The member becomes a *founder*, which begins a new cluster, or a *joiner*, which joins an existing one.
"""

import argparse

from quorate.cli import output


def add_arguments(parser: argparse.ArgumentParser) -> None:
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    kv = services.add_parser("kv", help="format the directory of a member of a key-value store")
    kv.add_argument("config", metavar="FILE.toml", help="the member's configuration file")
    kv.set_defaults(action=_kv)
    kafka = services.add_parser("kafka", help="format the log and metadata directories of a Kafka node")
    kafka.add_argument(
        "config", metavar="SERVER.PROPERTIES", nargs="?", help="the node's file (default: the KAFKA_* variables)"
    )
    kafka.add_argument(
        "--cluster-id",
        metavar="ID",
        default="",
        help="the cluster's id (default: that of the node's other directories, or a random one for a new cluster)",
    )
    kafka.add_argument("--override", metavar="KEY=VALUE", action="append", default=[], help="as for quorate kafka")
    kafka.epilog = (
        "For a new cluster, run --new-cluster on one controller, which prints the command for the other nodes. For a "
        "replaced disk or an added node, use --join and --cluster-id, with the cluster.id from another node's "
        "meta.properties. An added or replaced log directory needs only --join."
    )
    kafka.set_defaults(action=_kafka)
    for sub in (kv, kafka):
        purpose = sub.add_mutually_exclusive_group(required=True)
        purpose.add_argument(
            "--new-cluster", action="store_true", help="for the first start of a cluster that has never run"
        )
        purpose.add_argument("--join", action="store_true", help="for a replaced disk, or a member that is being added")
        output.add_argument(sub)


def run(arguments: argparse.Namespace) -> int:
    """Format the directory, and return 0. Raises UsageError or StorageError."""
    summary = arguments.action(arguments)
    output.print_result(arguments, summary, {"summary": summary})
    return 0


def _kafka(arguments: argparse.Namespace) -> str:
    from quorate.node.maintenance.format_kafka import format_kafka, load

    return format_kafka(load(arguments.config, arguments.override), arguments.cluster_id, joins=arguments.join)


def _kv(arguments: argparse.Namespace) -> str:
    from quorate.node.maintenance.store_directory import format_member

    return format_member(arguments.config, arguments.join)
