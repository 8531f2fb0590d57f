"""``quorate zookeeper [ZOO.CFG]``: runs one member in the foreground, from zoo.cfg or from environment variables."""

import argparse
import logging

from quorate.cli import logs, strict_config
from quorate.runtime.disk.secret_files import serve_privately
from quorate.servers.zookeeper.config import environment


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "file",
        metavar="ZOO.CFG",
        nargs="?",
        help="configuration file in Apache ZooKeeper's format (default: the ZOO_* variables of ZooKeeper's images)",
    )
    strict_config.add_argument(parser)
    logs.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    config = environment.load(arguments.file, arguments.strict_config)
    logs.configure(arguments.log_level, config.my_id)
    serve_privately(config.file)
    log = logging.getLogger(__name__)
    for warning in config.warnings:
        log.warning("%s", warning)
    if arguments.file is None:
        log.info("configured by %s; the data is in %s", config.file, config.data_dir)
    # Imported late, so that configuration errors are reported without loading the server.
    from quorate.node.zookeeper import process

    return process.run(config)
