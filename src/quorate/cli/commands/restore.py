"""``quorate restore``: the data folder of a member of a new cluster that begins with a backup.

Every member is given the same backup before any of them starts. Numbers that clients compare (zxids, versions, revisions) go on far beyond those of the old cluster, and
its sessions and leases are over (decision 22).
"""

import argparse
import sys
from typing import Final

from quorate.node.restore import restore

_RESTORES: Final = 50
"""Of one backup, at most: the versions of znodes have 31 bits."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    zookeeper = services.add_parser("zookeeper", help="a member of an ensemble, ours or Apache's")
    zookeeper.add_argument("config", metavar="ZOO.CFG", help="the new member's configuration file")
    kv = services.add_parser("kv", help="a member of a key-value store")
    kv.add_argument("config", metavar="FILE.toml", help="the new member's configuration file")
    for sub in (zookeeper, kv):
        sub.add_argument("backup", metavar="BACKUP", help="what `quorate backup` made, or a copy of a data folder")
        sub.add_argument(
            "--restored",
            metavar="N",
            type=int,
            choices=range(_RESTORES),
            default=0,
            help="how often this backup or a later one was restored before; the same for every member (default: 0)",
        )


def run(arguments: argparse.Namespace) -> int:
    """Raises UsageError, QuorateError."""
    summary = restore(arguments.service, arguments.config, arguments.backup, arguments.restored)
    sys.stdout.write(f"{summary}\n")
    return 0
