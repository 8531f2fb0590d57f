"""``quorate backup``: saves the state of a running ensemble or store to a directory.

A backup has the layout of a member's data directory: ``version-2/snapshot.<zxid>`` or
``snapshots/snapshot-<index>``, with checksums. It contains every write that was acknowledged before the command
started.
"""

import argparse
import os
from contextlib import closing

from quorate.cli import output, running_cluster
from quorate.cluster import discovery
from quorate.cluster.control_client import ControlClient
from quorate.cluster.services import SERVICES
from quorate.errors import QuorateError
from quorate.node.maintenance import backup


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "Apache's servers can read the snapshot in a ZooKeeper backup. For Consul's agents, use `consul snapshot` "
        "instead."
    )
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    zookeeper = services.add_parser(
        "zookeeper", help="back up a Quorate or Apache ensemble; run this on a member's machine"
    )
    zookeeper.add_argument(
        "source",
        metavar="ZOO.CFG",
        nargs="?",
        help="the running member's configuration file (default: the running cluster)",
    )
    kv = services.add_parser("kv", help="back up a key-value store; run this on a member's machine")
    kv.add_argument(
        "source",
        metavar="FILE.toml",
        nargs="?",
        help="the running member's configuration file, or its data folder (default: the running cluster)",
    )
    for sub in (zookeeper, kv):
        sub.add_argument("folder", metavar="FOLDER", help="the folder to create for the backup")
        running_cluster.add_argument(sub)
        output.add_argument(sub)


def run(arguments: argparse.Namespace) -> int:
    source = arguments.source or _discovered(arguments.service, arguments.data_dir)
    summary = backup.create(arguments.service, source, arguments.folder)
    output.print_result(arguments, f"{arguments.folder}: {summary}", {"folder": arguments.folder, "summary": summary})
    return 0


def _discovered(service: str, data_dir: str | None) -> str:
    """Return the configuration file of a serving member of the running ``quorate up``."""
    cluster = discovery.find(data_dir)
    addresses = cluster.addresses(service)
    with closing(ControlClient(cluster.data_dir)) as control:
        for member in control.members():
            if member.address in addresses and member.serves:
                return os.path.join(os.path.dirname(member.log), SERVICES[service].file)
    raise QuorateError(f"no member of {service} in {cluster.data_dir} is serving; see `quorate status`")
