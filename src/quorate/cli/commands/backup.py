"""``quorate backup``: the state of an ensemble or a store as a folder, while its members serve.

A backup has the layout of a member's data folder: ``version-2/snapshot.<zxid>`` or ``groups/<group>/snapshot-<index>``, whole and with checksums. It has everything that was acknowledged
before the command began.
"""

import argparse
import sys

from quorate.node import backup


def add_arguments(parser: argparse.ArgumentParser) -> None:
    services = parser.add_subparsers(dest="service", metavar="SERVICE", required=True)
    zookeeper = services.add_parser(
        "zookeeper", help="an ensemble, on the machine of one of its members, ours or Apache's"
    )
    zookeeper.add_argument("source", metavar="ZOO.CFG", help="the running member's configuration file")
    kv = services.add_parser("kv", help="a key-value store, on the machine of one of its members")
    kv.add_argument("source", metavar="FILE.toml", help="the running member's configuration file, or its data folder")
    for sub in (zookeeper, kv):
        sub.add_argument("folder", metavar="FOLDER", help="where the backup goes; made new")


def run(arguments: argparse.Namespace) -> int:
    summary = backup.create(arguments.service, arguments.source, arguments.folder)
    sys.stdout.write(f"{arguments.folder}: {summary}\n")
    return 0
