"""``quorate kafka [SERVER.PROPERTIES]``: runs one Kafka node in the foreground, from a file or from variables."""

import argparse
import logging
import os
import re
import shlex
import sys
from typing import TYPE_CHECKING

from quorate.cli import logs, strict_config
from quorate.common import properties
from quorate.common.settings import IgnoredSettings, Setting, from_properties
from quorate.errors import ConfigError, UsageError
from quorate.runtime.disk.secret_files import hide_arguments, serve_privately
from quorate.runtime.net import container
from quorate.servers.kafka.config import parser as serverfile
from quorate.servers.kafka.config import zookeeper_mode
from quorate.servers.kafka.config.server import ScramUser, ServerConfig
from quorate.servers.kafka.config.zookeeper_mode import ZooKeeperSettings

if TYPE_CHECKING:
    from quorate.servers.kafka.config.variables import ImageSettings

_SECRET = re.compile(r"password|secret|jaas\.config|\.key$")
"""Matches the keys whose values must not appear in the process list."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "With several controllers, --export writes each one's copy of the metadata, its offer, to "
        "__cluster_metadata-0/quorate/offers. Copy each offer to that folder on the other controllers, and run the "
        "command again on all of them. A controller that has finished keeps all offers in "
        "__cluster_metadata-0/quorate-OFFSET-EPOCH/offers. To cancel an export, remove "
        "__cluster_metadata-0/quorate/offers on every controller. That is safe only if no controller has finished, "
        "and none has a file whose name begins with quorate-kafka-export-is-unfinished. If a controller has never "
        "received the metadata, cancel, run all controllers until they are ready, and export again."
    )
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
    # `--compose` uses this option to pass the initial state that a container image would create
    # (node.kafka.first_start).
    parser.add_argument("--first-start", help=argparse.SUPPRESS)
    strict_config.add_argument(parser)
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
        self.cluster_id = ""
        self.scram_users: list[ScramUser] = []
        if arguments.file is None:
            from quorate.servers.kafka.config import variables

            self._image = variables.read(os.environ, overrides, ignored)
            self.settings = self._image.settings
            self.cluster_id, self.scram_users = self._image.cluster_id, self._image.scram_users
        else:
            self.settings = [*from_properties(properties.read(arguments.file), arguments.file), *overrides]
            if arguments.first_start:
                from quorate.node.kafka import first_start
                from quorate.servers.kafka.config import variables

                first = first_start.read(arguments.first_start)
                self.cluster_id, self.scram_users = first.cluster_id, first.scram_users
                self._image = variables.ImageSettings(
                    self.settings, arguments.file, first.cluster_id, first.scram_users, os.environ, first.topics
                )

    def build(self, settings: list[Setting], ignored: IgnoredSettings) -> ServerConfig:
        """Return the configuration with these settings. Raises UsageError."""
        image = self._image
        if image is None:
            config = serverfile.build(settings, self._arguments.file, container.hostname(), os.environ, ignored)
        else:
            config = serverfile.build(settings, image.file, container.hostname(), image.environ, ignored)
            config.initial_topics = image.initial_topics
        words = [] if self._arguments.file is None else [self._arguments.file]
        words += [f"--override={each}" for each in self._arguments.override if not _is_secret(each)]
        config.file_argument = self._arguments.file
        config.format_command = shlex.join(["quorate", "format", "kafka", *words])
        config.salvage = self._arguments.salvage
        for name in config.salvage:
            if not any(os.path.isdir(folder) and name in os.listdir(folder) for folder in config.log_dirs):
                raise UsageError(f"--salvage: {', '.join(config.log_dirs)} has no partition {name}, expected TOPIC-N")
        return config

    def format(self, config: ServerConfig) -> None:
        """Format the directories if the container image would. Raises UsageError or StorageError."""
        image = self._image
        if image is None:
            return
        from quorate.node.kafka import directories
        from quorate.servers.kafka.config.variables import DEFAULT_CLUSTER_ID

        found = directories.survey(config)
        cluster_id = image.cluster_id or found.cluster_id or DEFAULT_CLUSTER_ID
        found.require_cluster(cluster_id)
        if image.formats_rest if found.identities else image.formats_node:
            for path in directories.format_as_image(config, cluster_id, image.scram_users):
                logging.getLogger(__name__).info("formatted %s for cluster %s", path, cluster_id)


def _is_secret(override: str) -> bool:
    return bool(_SECRET.search(override.partition("=")[0]))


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
        return zookeeper_mode.run(settings, config, source.scram_users)
    except ConfigError as error:
        raise config.locate(error) from None


def _restore_copied_folder(config: ServerConfig) -> None:
    from quorate.servers.kafka.quorum.kraft_import import FOLDER
    from quorate.servers.kafka.quorum.metadata_copy import COPY

    if config.is_only_voter and os.path.exists(f"{config.metadata_dir}/{FOLDER}/{COPY}"):
        # Imported on demand, to keep start-up fast.
        from quorate.node.maintenance.restore_kafka import restore_copied_folder

        if summary := restore_copied_folder(config):
            logging.getLogger(__name__).warning("%s", summary)


def run(arguments: argparse.Namespace) -> int:
    hide_arguments(filter(_is_secret, arguments.override))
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
        source.format(config)
        _restore_copied_folder(config)
        return process.run(config)
    except ConfigError as error:
        raise config.locate(error) from None
