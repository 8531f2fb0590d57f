"""``quorate rejoin``: sets a stopped node's history aside, so that it adopts the history of the other nodes.

Nodes have two conflicting histories if their logs have diverged, for example after a volume was not mounted. Run this
command on the nodes whose history you give up.
"""

import argparse

from quorate.cli import output
from quorate.node.maintenance import rejoin

_KAFKA_FILE = "SERVER.PROPERTIES"


def add_arguments(parser: argparse.ArgumentParser) -> None:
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
        sub.add_argument("config", metavar=file, nargs=optional, help="the stopped node's configuration file")
        sub.set_defaults(action=action)
        output.add_argument(sub)


def run(arguments: argparse.Namespace) -> int:
    """Set the history aside, and return 0. Raises UsageError or StorageError."""
    summary = arguments.action(arguments.config)
    output.print_result(arguments, summary, {"summary": summary})
    return 0
