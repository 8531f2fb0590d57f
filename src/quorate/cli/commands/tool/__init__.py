"""``quorate tool``: replacements for the scripts in the container images of Kafka and ZooKeeper.

These are the scripts that health checks and init containers call. Each tool has the original's options, output and exit
statuses, for the subset that docs/reference/settings.md lists. The work is done by ``quorate.cluster.inspection``.
``deploy/image/command.sh`` gives the tools their names in the images.
"""

import argparse
import sys
from importlib import import_module
from typing import Final

from quorate.common.text_table import printable
from quorate.errors import QuorateError

TOOLS: Final = {
    "kafka-topics": "topics.main",
    "kafka-configs": "configs.main",
    "kafka-consumer-groups": "consumer_groups.main",
    "kafka-console-producer": "console.producer",
    "kafka-console-consumer": "console.consumer",
    "kafka-broker-api-versions": "cluster.broker_api_versions",
    "kafka-cluster": "cluster.cluster_id",
    "kafka-metadata-quorum": "cluster.metadata_quorum",
    "kafka-leader-election": "cluster.leader_election",
    "kafka-storage": "server.storage",
    "kafka-server-start": "server.start",
    "cub": "cub.main",
    "zookeeper-shell": "zookeeper.shell",
    "zkCli": "zookeeper.cli",
    "zkServer": "zookeeper.server",
    "zkServer-initialize": "zookeeper.initialize",
}
"""The module and the function of each tool. The function takes the arguments, and returns the exit status."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="TOOL", choices=TOOLS, help="%(choices)s")
    rest = parser.add_argument("words", metavar="ARGUMENT", nargs=argparse.REMAINDER, help="see TOOL --help")
    rest.required = False


def run(arguments: argparse.Namespace) -> int:
    """Run the tool, and return its exit status. As in the originals, that is 1 for invalid arguments too."""
    module, _, function = TOOLS[arguments.name].partition(".")
    try:
        status: int = getattr(import_module(f"{__name__}.{module}"), function)(arguments.words)
    except QuorateError as error:
        sys.stderr.write(f"{arguments.name}: {printable(str(error))}\n")
        return 1
    return status
