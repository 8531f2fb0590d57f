"""``quorate kafka [SERVER.PROPERTIES]``: runs one Kafka node in the foreground, from a file or from variables."""

import argparse
import logging
import os
import re
import socket
import sys

from quorate.cli import logs, strict_config
from quorate.common import properties
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import ConfigError, UsageError
from quorate.kafka.config import parser as serverfile
from quorate.kafka.config.server import ServerConfig
from quorate.runtime.disk.secret_files import hide_arguments, serve_privately

_SECRET = re.compile(r"password|secret|jaas\.config|\.key$")
"""Matches the keys whose values must not appear in the process list."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "file",
        metavar="SERVER.PROPERTIES",
        nargs="?",
        help="configuration file in Kafka's format (default: the KAFKA_* variables of Kafka's container images, "
        "or without them one node on port 9092)",
    )
    parser.add_argument(
        "--override",
        metavar="KEY=VALUE",
        action="append",
        default=[],
        help="a setting that replaces the one from the file or the variables (may be repeated)",
    )
    strict_config.add_argument(parser)
    parser.add_argument(
        "--cluster-id",
        metavar="ID",
        default=os.environ.get("CLUSTER_ID", ""),
        help="the cluster ID for unformatted folders (default: $CLUSTER_ID, or derived from the controllers' "
        "addresses)",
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


def _load(arguments: argparse.Namespace) -> ServerConfig:
    ignored = IgnoredSettings(arguments.strict_config)
    overrides = serverfile.overrides(arguments.override)
    if arguments.file is not None:
        settings = [*from_properties(properties.read(arguments.file), arguments.file), *overrides]
        config = serverfile.build(settings, arguments.file, socket.gethostname(), os.environ, ignored)
        config.cluster_id = arguments.cluster_id
        return config
    from quorate.kafka.config import variables

    image = variables.read(os.environ, overrides, ignored)
    config = serverfile.build(image.settings, image.file, socket.gethostname(), image.environ, ignored)
    config.cluster_id = arguments.cluster_id or image.cluster_id
    config.new_cluster_id = variables.DEFAULT_CLUSTER_ID
    config.scram_users = image.scram_users
    return config


def run(arguments: argparse.Namespace) -> int:
    hide_arguments(option for option in arguments.override if _SECRET.search(option.partition("=")[0]))
    config = _load(arguments)
    config.salvage = arguments.salvage
    for name in config.salvage:
        if not any(os.path.isdir(folder) and name in os.listdir(folder) for folder in config.log_dirs):
            raise UsageError(f"--salvage: {', '.join(config.log_dirs)} has no partition {name}, expected TOPIC-N")
    logs.configure(arguments.log_level, config.node_id)
    serve_privately(config.file)
    log = logging.getLogger(__name__)
    for warning in config.warnings:
        log.warning("%s", warning)
    if arguments.file is None:
        log.info("configured by %s; the data is in %s", config.file, ", ".join(config.log_dirs))
    # Imported late, so that configuration errors are reported without loading the server.
    if arguments.export:
        from quorate.node.kafka_export import export

        sys.stdout.write(f"{export(config)}\n")
        return 0
    from quorate.node import kafka

    try:
        return kafka.run(config)
    except ConfigError as error:
        raise config.locate(error) from None
