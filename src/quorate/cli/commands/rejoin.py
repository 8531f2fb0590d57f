"""``quorate rejoin``: sets a stopped node's history aside, so that it adopts the history of the other nodes.

Nodes have two conflicting histories if their logs have diverged, for example after a volume was not mounted. Run this
command on the nodes whose history you give up.
"""

import argparse

from quorate.cli import output
from quorate.node.maintenance import rejoin

_KAFKA_FILE = "SERVER.PROPERTIES"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "Nothing is deleted. A store member's logs move to set-aside-N in its data directory, which `quorate restore "
        "kv` can read. A Kafka controller's log moves to __cluster_metadata-0/set-aside-N. ZooKeeper's version-2 "
        "moves to set-aside-N, in dataDir and in dataLogDir. To read those znodes, copy the contents of both "
        "directories into one folder, and restore it to a standalone server. docs/servers/runbook.md says which nodes "
        "to rejoin."
    )
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    for service, action, file, purpose in (
        ("zookeeper", rejoin.zookeeper, "zoo.cfg", "a member of a ZooKeeper ensemble"),
        ("kv", rejoin.kv, "FILE.toml", "a member of a key-value store"),
        ("kafka-controller", rejoin.kafka_controller, _KAFKA_FILE, "a Kafka controller, and its broker if it has one"),
        ("kafka-broker", rejoin.kafka_broker, _KAFKA_FILE, "a Kafka broker, which accepts the controllers' history"),
    ):
        sub = services.add_parser(service, help=purpose)
        # As with `quorate kafka`, the variables of Kafka's container images can replace the file.
        optional = "?" if file == _KAFKA_FILE else None
        default = " (default: the KAFKA_* variables)" if optional else ""
        sub.add_argument("config", metavar=file, nargs=optional, help=f"the stopped node's configuration file{default}")
        sub.set_defaults(action=action)
        output.add_argument(sub)


def run(arguments: argparse.Namespace) -> int:
    """Set the history aside, and return 0. Raises UsageError or StorageError."""
    summary = arguments.action(arguments.config)
    output.print_result(arguments, summary, {"summary": summary})
    return 0
