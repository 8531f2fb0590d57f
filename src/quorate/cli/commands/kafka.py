"""``quorate kafka [SERVER.PROPERTIES]``: runs one Kafka node in the foreground, from a file or from variables."""

import argparse
import logging
import os
import re
import socket
import sys
from typing import TYPE_CHECKING

from quorate.cli import logs, strict_config
from quorate.common import properties
from quorate.common.settings import IgnoredSettings, Setting, from_properties
from quorate.errors import ConfigError, UsageError
from quorate.kafka.config import parser as serverfile
from quorate.kafka.config import zookeeper_mode
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.config.zookeeper_mode import ZooKeeperSettings
from quorate.runtime.disk.secret_files import hide_arguments, serve_privately

if TYPE_CHECKING:
    from quorate.kafka.config.variables import ImageSettings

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


class _Source:
    """The settings from the file or the variables, and the options. The constructor raises ConfigError."""

    def __init__(self, arguments: argparse.Namespace, ignored: IgnoredSettings) -> None:
        overrides = serverfile.overrides(arguments.override)
        self._arguments = arguments
        self._image: ImageSettings | None = None
        self.cluster_id: str = arguments.cluster_id
        if arguments.file is None:
            from quorate.kafka.config import variables

            self._image = variables.read(os.environ, overrides, ignored)
            self.settings = self._image.settings
            self.cluster_id = self.cluster_id or self._image.cluster_id
        else:
            self.settings = [*from_properties(properties.read(arguments.file), arguments.file), *overrides]

    def build(self, settings: list[Setting], ignored: IgnoredSettings) -> ServerConfig:
        """Return the configuration with these settings. Raises UsageError."""
        image = self._image
        if image is None:
            config = serverfile.build(settings, self._arguments.file, socket.gethostname(), os.environ, ignored)
        else:
            from quorate.kafka.config.variables import DEFAULT_CLUSTER_ID

            config = serverfile.build(settings, image.file, socket.gethostname(), image.environ, ignored)
            config.new_cluster_id = DEFAULT_CLUSTER_ID
            config.scram_users = image.scram_users
            config.initial_topics = image.initial_topics
        config.cluster_id = self.cluster_id
        config.salvage = self._arguments.salvage
        for name in config.salvage:
            if not any(os.path.isdir(folder) and name in os.listdir(folder) for folder in config.log_dirs):
                raise UsageError(f"--salvage: {', '.join(config.log_dirs)} has no partition {name}, expected TOPIC-N")
        return config


def _announce(arguments: argparse.Namespace, config: ServerConfig) -> None:
    logs.configure(arguments.log_level, config.node_id)
    serve_privately(config.file)
    log = logging.getLogger(__name__)
    for warning in config.warnings:
        log.warning("%s", warning)
    if arguments.file is None:
        log.info("configured by %s; the data is in %s", config.file, ", ".join(config.log_dirs))


def _run_with_zookeeper(
    arguments: argparse.Namespace, source: _Source, settings: ZooKeeperSettings, ignored: IgnoredSettings
) -> int:
    if source.cluster_id:
        ignored.add(settings.connect, "the broker chooses the cluster id, so the configured one has no effect")
    node_id = settings.generated_id if settings.broker_id is None else settings.broker_id
    config = source.build(settings.kraft_settings(node_id), ignored)
    from quorate.node.kafka import zookeeper_mode

    stored_id = zookeeper_mode.stored_id(config)
    if settings.broker_id is None and stored_id is not None:
        warnings, config = config.warnings, source.build(settings.kraft_settings(stored_id), IgnoredSettings())
        config.warnings = warnings
    _announce(arguments, config)
    try:
        return zookeeper_mode.run(settings, config, is_empty=stored_id is None)
    except ConfigError as error:
        raise config.locate(error) from None


def run(arguments: argparse.Namespace) -> int:
    hide_arguments(option for option in arguments.override if _SECRET.search(option.partition("=")[0]))
    ignored = IgnoredSettings(arguments.strict_config)
    source = _Source(arguments, ignored)
    found = {setting.key: setting for setting in source.settings}
    if zookeeper_mode.is_used(found) and not arguments.export:
        return _run_with_zookeeper(arguments, source, ZooKeeperSettings(found, ignored), ignored)
    config = source.build(source.settings, ignored)
    _announce(arguments, config)
    # Imported late, so that configuration errors are reported without loading the server.
    if arguments.export:
        from quorate.node.kafka.export import export

        sys.stdout.write(f"{export(config)}\n")
        return 0
    from quorate.node.kafka import process

    try:
        return process.run(config)
    except ConfigError as error:
        raise config.locate(error) from None
