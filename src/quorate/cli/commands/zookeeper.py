"""``quorate zookeeper ZOO.CFG``: runs one member in the foreground, from an Apache ZooKeeper configuration file."""

import argparse
import logging

from quorate.cli import logs
from quorate.runtime.disk.secret_files import serve_privately
from quorate.zookeeper.config import parser as zoocfg


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="ZOO.CFG", help="configuration file in Apache ZooKeeper's format")
    logs.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    config = zoocfg.load(arguments.file)
    logs.configure(arguments.log_level, config.my_id)
    serve_privately(arguments.file)
    log = logging.getLogger(__name__)
    for warning in config.warnings:
        log.warning("%s", warning)
    # Imported late, so that configuration errors are reported without loading the server.
    from quorate.node import zookeeper

    return zookeeper.run(config)
