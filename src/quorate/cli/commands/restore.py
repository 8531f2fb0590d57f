"""``quorate restore``: creates the data directory of a member of a new cluster from a backup.

Restore the same backup with the same ``--time`` on every member before starting any of them. The numbers that clients
compare (zxids, versions, revisions) are not used again, and the old sessions and leases are ended.

A restored Kafka controller instead stays in its old cluster, and uses another node's metadata.
"""

import argparse

from quorate.cli import output
from quorate.node.maintenance import format_kafka
from quorate.node.maintenance.restore import restore
from quorate.node.maintenance.restore_kafka import restore_controller


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "Read docs/servers/operations.md#backup-and-restore first. If the command reports that a part of the log is "
        "missing from a copy of a data folder, remove quorate.superblock from the copy to restore the remainder."
    )
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    zookeeper = services.add_parser("zookeeper", help="restore a member of a Quorate or Apache ensemble")
    zookeeper.add_argument("config", metavar="ZOO.CFG", help="the new member's configuration file")
    kv = services.add_parser("kv", help="restore a member of a key-value store")
    kv.add_argument("config", metavar="FILE.toml", help="the new member's configuration file")
    for sub in (zookeeper, kv):
        output.add_argument(sub)
        snapshot = ", or a file from the admin server's snapshot command" if sub is zookeeper else ""
        sub.add_argument(
            "backup", metavar="BACKUP", help=f"a folder from `quorate backup`, or a copy of a data folder{snapshot}"
        )
        sub.add_argument(
            "--time",
            metavar="SECONDS",
            type=int,
            help="the current Unix time; the same number for every member (required if there are several)",
        )
    kafka = services.add_parser("kafka-controller", help="restore a Kafka controller from other nodes")
    kafka.add_argument(
        "config", metavar="SERVER.PROPERTIES", nargs="?", help="its configuration file (default: the KAFKA_* variables)"
    )
    kafka.add_argument(
        "--from",
        dest="sources",
        metavar="FOLDER",
        nargs="+",
        action="extend",
        required=True,
        help="copies of the nodes' __cluster_metadata-0; the newest is restored",
    )
    output.add_argument(kafka)


def run(arguments: argparse.Namespace) -> int:
    """Restore the backup, and return 0. Raises UsageError or QuorateError."""
    if arguments.service == "kafka-controller":
        summary = restore_controller(format_kafka.load(arguments.config), arguments.sources)
    else:
        summary = restore(arguments.service, arguments.config, arguments.backup, arguments.time)
    output.print_result(arguments, summary, {"summary": summary})
    return 0
