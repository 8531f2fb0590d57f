"""``quorate backup``: saves the state of a running ensemble or store to a directory.

A backup has the layout of a member's data directory: ``version-2/snapshot.<zxid>`` or
``groups/<group>/snapshot-<index>``, with checksums. It contains every write that was acknowledged before the command
started.
"""

import argparse
import sys

from quorate.node import backup


def add_arguments(parser: argparse.ArgumentParser) -> None:
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    zookeeper = services.add_parser(
        "zookeeper", help="back up a Quorate or Apache ensemble; run this on a member's machine"
    )
    zookeeper.add_argument("source", metavar="ZOO.CFG", help="the running member's configuration file")
    kv = services.add_parser("kv", help="back up a key-value store; run this on a member's machine")
    kv.add_argument("source", metavar="FILE.toml", help="the running member's configuration file, or its data folder")
    for sub in (zookeeper, kv):
        sub.add_argument("folder", metavar="FOLDER", help="the folder to create for the backup")


def run(arguments: argparse.Namespace) -> int:
    summary = backup.create(arguments.service, arguments.source, arguments.folder)
    sys.stdout.write(f"{arguments.folder}: {summary}\n")
    return 0
