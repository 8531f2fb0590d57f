"""``quorate kafka SERVER.PROPERTIES``: runs one Kafka node in the foreground, from a Kafka configuration file."""

import argparse
import logging
import os
import socket
import sys

from quorate.cli import logs
from quorate.errors import UsageError
from quorate.kafka.config import parser as serverfile
from quorate.runtime.disk.secret_files import serve_privately


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="SERVER.PROPERTIES", help="configuration file in Kafka's format")
    parser.add_argument(
        "--cluster-id",
        metavar="ID",
        default=os.environ.get("CLUSTER_ID", ""),
        help="the cluster ID for unformatted folders, in Kafka's format (default: $CLUSTER_ID, or derived from the "
        "controllers' addresses)",
    )
    parser.add_argument(
        "--export",
        action="store_true",
        help="instead of serving, convert the folders of this stopped node for use by Apache Kafka 4.4",
    )
    parser.add_argument(
        "--salvage",
        metavar="TOPIC-N",
        action="append",
        default=[],
        help="before serving, discard the damaged records of this partition, so that consumers can continue; "
        "only for damage that no other replica can repair (may be repeated)",
    )
    logs.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    config = serverfile.load(arguments.file, socket.gethostname())
    config.cluster_id = arguments.cluster_id
    config.salvage = arguments.salvage
    for name in config.salvage:
        if not any(os.path.isdir(folder) and name in os.listdir(folder) for folder in config.log_dirs):
            raise UsageError(f"--salvage: {', '.join(config.log_dirs)} has no partition {name}, expected TOPIC-N")
    logs.configure(arguments.log_level, config.node_id)
    serve_privately(arguments.file)
    log = logging.getLogger(__name__)
    for warning in config.warnings:
        log.warning("%s", warning)
    # Imported late, so that configuration errors are reported without loading the server.
    if arguments.export:
        from quorate.node.kafka_export import export

        sys.stdout.write(f"{export(config)}\n")
        return 0
    from quorate.node import kafka

    return kafka.run(config)
