"""Formats the directories of a Kafka node (``quorate format kafka``)."""

import os
import shlex
from collections.abc import Sequence

from quorate.common import properties
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import UsageError
from quorate.node.kafka import directories
from quorate.runtime.disk.secret_files import restrict_umask, switch_to_owner
from quorate.runtime.net import container
from quorate.servers.kafka.config import parser, variables
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.log.meta_properties import PROPERTIES
from quorate.servers.kafka.quorum.host import restore_advice
from quorate.servers.kafka.storage_format import FormatPlan


def load(file: str | None, overrides: Sequence[str] = ()) -> ServerConfig:
    """Return the configuration from a file, or else from a container image's variables. Raises UsageError."""
    ignored, added = IgnoredSettings(False), parser.overrides([*overrides])
    if file is None:
        image = variables.read(os.environ, added, ignored)
        return parser.build(image.settings, image.file, container.hostname(), image.environ, ignored, serves=False)
    settings = [*from_properties(properties.read(file), file), *added]
    return parser.build(settings, file, container.hostname(), os.environ, ignored, serves=False)


def format_kafka(config: ServerConfig, cluster_id: str, *, joins: bool) -> str:
    """Format the directories that are not formatted, and return a summary with the next step.

    Args:
        config: The node's configuration.
        cluster_id: If empty, that of the node's formatted directories, or a random one for a new cluster.
        joins: Whether the cluster exists already.

    Raises:
        UsageError: There is nothing to format, the cluster id is missing or wrong, or the node is running.
        StorageError: A directory cannot be read or written.
    """
    found = directories.survey(config)
    if found.failures:
        raise UsageError(next(iter(found.failures.values())))
    if found.identities and not (joins and found.unformatted):
        advice = f". To format {', '.join(found.unformatted)}, use --join" if found.unformatted else ""
        raise UsageError(f"{next(iter(found.identities))} is already formatted, for cluster {found.cluster_id}{advice}")
    if joins and config.is_only_voter and config.metadata_dir in found.unformatted:
        raise UsageError(
            f"{config.file}: controller.quorum.voters has no other controller whose cluster it could join. If a disk"
            f" was replaced, {restore_advice(config)}"
        )
    cluster_id = cluster_id or found.cluster_id
    # Reject the literal "ID", which is the placeholder in the error message of an unformatted node.
    if cluster_id == "ID" or (not cluster_id and (joins or not config.controller)):
        raise UsageError(f"--cluster-id: expected the cluster.id from the {PROPERTIES} of a controller")
    cluster_id = cluster_id or directories.new_cluster_id()
    voters = directories.standalone(config) if config.is_dynamic_controller and not joins else {}
    restrict_umask()
    switch_to_owner(config.metadata_dir)
    paths = directories.format_directories(config, FormatPlan(cluster_id, joins, voters))
    summary = f"formatted {', '.join(paths)} for cluster {cluster_id}"
    if joins or not config.controller:
        return summary
    # The other nodes of a dynamic quorum need --join, because with --new-cluster each would begin its own cluster.
    options = f"{'--join' if voters else '--new-cluster'} --cluster-id={shlex.quote(cluster_id)}"
    return f"{summary}; format any other node with `quorate format kafka SERVER.PROPERTIES {options}`"
