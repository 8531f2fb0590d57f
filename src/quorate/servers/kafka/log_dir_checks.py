"""The start-up checks of ``log.dirs`` and ``metadata.log.dir``: the node and the cluster that they belong to.

Apache Kafka makes the same checks (``KafkaRaftServer.initializeLogDirs``). A directory that is missing or empty is
refused, because its volume may not be mounted. A log directory that cannot be read starts offline.
"""

from collections.abc import Callable, Mapping, Sequence
from logging import getLogger
from typing import TYPE_CHECKING, NamedTuple

from quorate import formats
from quorate.common.disk import Disk, LogDisk
from quorate.common.environment import Environment
from quorate.errors import StorageError, UsageError
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.kafka.log.file_names import METADATA_POSITION, REJOINED, parse_folder
from quorate.servers.kafka.log.meta_properties import (
    PROPERTIES,
    MetaProperties,
    id_text,
    read_meta_properties,
)
from quorate.servers.kafka.metadata.checkpoint import BOOTSTRAP
from quorate.servers.kafka.metadata.position import MetadataPosition, unpack_position_file
from quorate.servers.kafka.quorum import kraft_import, member
from quorate.servers.kafka.quorum.host import restore_advice

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

Disks = Callable[[str], LogDisk]
"""Returns a disk on a directory, which is created if it is missing. Each call returns a new disk with its own queue."""


class Survey:
    """A summary of the contents of a node's directories. The constructor reads the directories.

    Attributes:
        identities: The ``meta.properties`` of each formatted directory, by path.
        cluster_id: The cluster that they belong to, or an empty string if there are none.
        unformatted: The directories without that file. The metadata directory comes first.
        failures: The reason for each directory that cannot be used.
        has_metadata: Whether a controller's metadata directory contains more than what formatting creates.
        with_partitions: The directories that hold a partition.
        positions: The metadata position of each directory that has one, by path. A directory that has partitions but no
            stored position gets the default ``MetadataPosition``, unless all its partitions are marked ``REJOINED``.

    Args:
        unusable: Log directories that the process could not lock, with the reasons.

    Raises:
        UsageError: The directories contradict each other or the configuration.
        StorageError: A controller cannot read ``metadata.log.dir``, or no log directory can be read.
    """

    def __init__(self, disks: Callable[[str], Disk], config: ServerConfig, unusable: Mapping[str, str]) -> None:
        self._config = config
        self.identities: dict[str, MetaProperties] = {}
        self.unformatted: list[str] = []
        self.failures = dict(unusable)
        self.with_partitions: list[str] = []
        self.positions: dict[str, MetadataPosition] = {}
        for path in config.directories:
            try:
                if path not in self.failures:
                    self._inspect(path, disks(path))
            except StorageError as error:
                if config.controller and path == config.metadata_dir:
                    raise
                self.failures[path] = str(error)
        if config.broker and self.failures.keys() >= set(config.log_dirs):
            raise StorageError(f"no log directory can be used: {'; '.join(self.failures.values())}")
        clusters = {identity.cluster_id: path for path, identity in self.identities.items()}
        if len(clusters) > 1:
            listed = ", ".join(f"{path} to {cluster}" for cluster, path in clusters.items())
            raise UsageError(f"the folders belong to several clusters: {listed}")
        self.cluster_id = next(iter(clusters), "")
        self.has_metadata = config.controller and _has_run(disks, config.metadata_dir)

    def _inspect(self, path: str, disk: Disk) -> None:
        config = self._config
        partitions = [name for name in disk.list("") if name != kraft_import.FOLDER and parse_folder(name) is not None]
        if path != config.metadata_dir and _holds_metadata(disk):
            raise UsageError(
                f"{path}/{kraft_import.FOLDER} holds cluster metadata, but this node expects its metadata in"
                f" {config.metadata_dir} (metadata.log.dir, by default the first of log.dirs):"
                f" set metadata.log.dir={path}, or move {kraft_import.FOLDER}"
            )
        try:
            identity = read_meta_properties(disk)
        except UsageError as error:
            raise UsageError(f"{path}/{error}") from None
        if partitions:
            self.with_partitions.append(path)
        if (position := _read_position(path, disk)) is not None:
            self.positions[path] = position
        elif not all(disk.exists(f"{name}/{REJOINED}") for name in partitions):
            self.positions[path] = MetadataPosition()
        if identity is None:
            self.unformatted.append(path)
            return
        if identity.node_id != config.node_id and (identity.version or identity.node_id >= 0):
            raise UsageError(f"{path}: it belongs to node {identity.node_id}, but node.id is {config.node_id}")
        for other, known in self.identities.items():
            if identity.directory_id and known.directory_id == identity.directory_id:
                raise UsageError(
                    f"{other} and {path} have the same directory.id {id_text(known.directory_id)} in {PROPERTIES};"
                    " expected a different id for each folder"
                )
        self.identities[path] = identity

    def require_cluster(self, cluster_id: str) -> None:
        """Raise UsageError if a directory belongs to another cluster."""
        if self.cluster_id not in ("", cluster_id):
            path = next(iter(self.identities))
            raise UsageError(f"{path} belongs to the cluster {self.cluster_id}, and not to {cluster_id}")

    def require_formatted(self) -> None:
        """Raise UsageError, with the remedy for each possible cause, if a directory is not formatted."""
        if self.unformatted:
            remedies = _remedies(self._config, self.cluster_id, self.unformatted)
            raise UsageError(
                f"{self.unformatted[0]}/{PROPERTIES} is missing, so {', '.join(self.unformatted)}"
                f" {'are' if self.unformatted[1:] else 'is'} not formatted. If a volume is not mounted, mount it."
                f" {remedies}"
            )

    def require_startable(self) -> None:
        """Raise UsageError if a directory is not formatted, or if a controller would start without its metadata.

        In the second case, the controller has partitions but no metadata, and no other node could have the metadata.
        The controller would start an empty cluster, and set the partitions aside.
        """
        self.require_formatted()
        config = self._config
        from_zookeeper = any(identity.version == 0 for identity in self.identities.values())
        if self.has_metadata or not (config.controller and self.with_partitions):
            return
        if from_zookeeper:
            raise UsageError(
                f"{self.with_partitions[0]} holds partitions whose metadata is in ZooKeeper ({PROPERTIES} has"
                " version 0): migrate the cluster to KRaft with Apache Kafka 3.9 first"
            )
        if config.is_only_voter:
            raise UsageError(
                f"{self.with_partitions[0]} holds partitions, but the only controller finds no metadata in"
                f" {config.metadata_dir}/{kraft_import.FOLDER}: correct metadata.log.dir, restore that folder, or"
                f" {restore_advice(config)}. For a new cluster, move everything out of the directories"
            )


class StorageDirectory(NamedTuple):
    """A log or metadata directory. ``failure`` says why it is unusable, and is otherwise None."""

    path: str
    disk: LogDisk
    identity: MetaProperties
    failure: str | None


class StorageDirectories:
    """The directories of a node that starts. The constructor changes no file, and raises as ``Survey`` does.

    Attributes:
        logs: The entries of ``log.dirs``, in order.
        metadata: A controller's ``metadata.log.dir``, and otherwise None.
        positions: See ``Survey``.
    """

    def __init__(self, env: Environment, disks: Disks, config: ServerConfig, unusable: Mapping[str, str]) -> None:
        opened = {path: disks(path) for path in config.directories}
        found = Survey(lambda path: opened.get(path) or disks(path), config, unusable)
        found.require_startable()
        self.has_partitions = bool(found.with_partitions)
        self.cluster_id = found.cluster_id
        self.positions = found.positions
        folders = {}
        for path, disk in opened.items():
            # The id of a directory that cannot be read is unknown.
            identity = found.identities.get(path) or MetaProperties(config.node_id, self.cluster_id, env.secret(16))
            folders[path] = StorageDirectory(path, disk, identity, found.failures.get(path))
        self.logs = [folders[path] for path in config.log_dirs]
        self.metadata = folders[config.metadata_dir] if config.controller else None


def _remedies(config: ServerConfig, cluster_id: str, unformatted: Sequence[str]) -> str:
    command = config.format_command
    if cluster_id and config.is_only_voter and config.metadata_dir in unformatted:
        return f"Otherwise restore it from a backup, or {restore_advice(config)}."
    if cluster_id:
        return f"If a disk was replaced or a log directory was added, run `{command} --join`."
    if config.is_only_voter:
        return f"For a new cluster, run `{command} --new-cluster`. If a disk was replaced, {restore_advice(config)}."
    new = f"run `{command} --new-cluster` on one controller" if config.controller else "format a controller first"
    return (
        f"For a new cluster, {new}, which prints the command for the other nodes. If a disk was replaced or this node"
        f" is added to a cluster, run `{command} --join --cluster-id ID`, with the cluster.id from another node's"
        f" {PROPERTIES}."
    )


def _read_position(path: str, disk: Disk) -> MetadataPosition | None:
    content = disk.read(METADATA_POSITION) if disk.exists(METADATA_POSITION) else b""
    formats.check_first_line(f"{path}/{METADATA_POSITION}", content)
    position = unpack_position_file(content)
    if content and position is None:
        log.warning("%s/%s is damaged, and is treated as missing", path, METADATA_POSITION)
    return position


def _has_run(disks: Callable[[str], Disk], root: str) -> bool:
    ours, theirs = (disks(f"{root}/{folder}").list("") for folder in (member.FOLDER, kraft_import.FOLDER))
    return bool({*ours, *kraft_import.files(theirs)} - {JOINING, BOOTSTRAP})


def _holds_metadata(disk: Disk) -> bool:
    return bool(kraft_import.files(disk.list(kraft_import.FOLDER)) or disk.list(member.FOLDER))
