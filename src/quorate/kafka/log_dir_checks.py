"""The start-up checks of ``log.dirs`` and ``metadata.log.dir``: the node and the cluster that they belong to.

Apache Kafka makes the same checks (``KafkaRaftServer.initializeLogDirs``). It also rejects a directory that was never
formatted. Quorate formats such a directory, unless it holds partitions.
"""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from logging import getLogger
from typing import TYPE_CHECKING, NamedTuple

from quorate.common.disk import Disk, LogDisk, Remove, Rename, Sync, Write
from quorate.common.environment import Environment
from quorate.errors import StorageError, UsageError
from quorate.kafka.log.file_names import METADATA_POSITION, REJOINED, TEMPORARY, parse_folder
from quorate.kafka.log.meta_properties import (
    PROPERTIES,
    MetaProperties,
    id_text,
    pack_meta_properties,
    read_meta_properties,
)
from quorate.kafka.metadata.position import MetadataPosition, unpack_position_file
from quorate.kafka.quorum import kraft_import, member

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

log = getLogger(__name__)

Disks = Callable[[str], LogDisk]
"""Returns a disk on a directory, which is created if it is missing. Each call returns a new disk with its own queue."""


class StorageDirectory(NamedTuple):
    """A log or metadata directory.

    ``identity`` is new if it has no ``meta.properties``. ``failure`` says why it is unusable, and is otherwise None.
    """

    path: str
    disk: LogDisk
    identity: MetaProperties
    failure: str | None


class StorageDirectories:
    """The node's directories, checked against each other and against the configuration.

    Attributes:
        logs: The entries of ``log.dirs``, in order.
        metadata: A controller's ``metadata.log.dir``, and otherwise None.
        has_partitions: Whether a directory holds a partition.
        positions: The metadata position of each directory that has one, by path. It is the default one if a directory
            has partitions of an unknown history.

    Args:
        unusable: Log directories that the process could not create or lock, with the reasons.

    Raises:
        UsageError: The directories contradict each other or the configuration. No file has been changed.
        StorageError: A controller cannot read ``metadata.log.dir``, or no log directory can be read.
    """

    def __init__(self, env: Environment, disks: Disks, config: "ServerConfig", unusable: Mapping[str, str]) -> None:
        self._env = env
        self._config = config
        paths = [*config.log_dirs, config.metadata_dir] if config.controller else config.log_dirs
        opened = {path: disks(path) for path in dict.fromkeys(paths)}
        failures = dict(unusable)
        self._found: dict[str, MetaProperties] = {}
        self._with_partitions: list[str] = []
        self.positions: dict[str, MetadataPosition] = {}
        for path, disk in opened.items():
            try:
                if path not in failures:
                    self._inspect(path, disk)
            except StorageError as error:
                if config.controller and path == config.metadata_dir:
                    raise
                failures[path] = str(error)
        if config.broker and failures.keys() >= set(config.log_dirs):
            raise StorageError(f"no log directory can be used: {'; '.join(failures.values())}")
        if self._with_partitions and not self._found:
            # Next to a known directory, it would be a new disk to which partitions were moved. Their topic ids are
            # checked later.
            raise UsageError(
                f"{self._with_partitions[0]}/{PROPERTIES} is missing, so the cluster of the partitions in this folder"
                " is unknown: restore the file, or move the partitions away"
            )
        self.has_partitions = bool(self._with_partitions)
        self.cluster_id = self._cluster_id()
        from_zookeeper = any(identity.version == 0 for identity in self._found.values())
        if config.controller and (from_zookeeper or list(config.voters) == [config.node_id]):
            self._require_metadata(disks)
        folders = {
            path: StorageDirectory(path, disk, self._identity(path), failures.get(path))
            for path, disk in opened.items()
        }
        self.logs = [folders[path] for path in config.log_dirs]
        self.metadata = folders[config.metadata_dir] if config.controller else None

    def format_metadata_folder(self, failed: Callable[[str], None]) -> None:
        """Write ``meta.properties`` to ``metadata.log.dir`` if needed, unless the broker does so as a log directory."""
        folder = self.metadata
        if folder is None or not folder.identity.changed or (self._config.broker and folder in self.logs):
            return
        temporary = PROPERTIES + TEMPORARY
        write = Write(temporary, 0, [pack_meta_properties(folder.identity, self._env.wall_ms())])
        folder.disk.submit(
            [Remove(temporary), write, Sync(temporary), Rename(temporary, PROPERTIES), Sync("")],
            lambda error: None if error is None else failed(str(error)),
        )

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
            self._with_partitions.append(path)
        if (position := _read_position(path, disk)) is not None:
            self.positions[path] = position
        elif not all(disk.exists(f"{name}/{REJOINED}") for name in partitions):
            self.positions[path] = MetadataPosition()
        if identity is None:
            return
        if identity.node_id != config.node_id and (identity.version or identity.node_id >= 0):
            raise UsageError(f"{path}: it belongs to node {identity.node_id}, but node.id is {config.node_id}")
        for other, known in self._found.items():
            if identity.directory_id and known.directory_id == identity.directory_id:
                raise UsageError(
                    f"{other} and {path} have the same directory.id {id_text(known.directory_id)} in {PROPERTIES};"
                    " expected a different id for each folder"
                )
        self._found[path] = identity

    def _cluster_id(self) -> str:
        config = self._config
        clusters = {identity.cluster_id: path for path, identity in self._found.items()}
        if len(clusters) > 1:
            listed = ", ".join(f"{path} to {cluster}" for cluster, path in clusters.items())
            raise UsageError(f"the folders belong to several clusters: {listed}")
        cluster_id = next(iter(clusters), config.cluster_id or config.new_cluster_id or _new_cluster(config))
        if config.cluster_id not in ("", cluster_id):
            raise UsageError(
                f"{clusters[cluster_id]} belongs to the cluster {cluster_id}, and not to {config.cluster_id}"
            )
        if not cluster_id or cluster_id != cluster_id.strip() or not cluster_id.isprintable():
            raise UsageError(f"invalid cluster id {cluster_id!r}, expected printable text without surrounding spaces")
        return cluster_id

    def _require_metadata(self, disks: Disks) -> None:
        """Raise UsageError if this controller has partitions but no metadata.

        The only controller cannot get the metadata from another node, nor can the nodes of a cluster whose metadata is
        still in ZooKeeper. They would start an empty cluster.
        """
        root = self._config.metadata_dir
        if not self._with_partitions or disks(f"{root}/{member.FOLDER}").list(""):
            return
        if not kraft_import.files(disks(f"{root}/{kraft_import.FOLDER}").list("")):
            if any(identity.version == 0 for identity in self._found.values()):
                raise UsageError(
                    f"{self._with_partitions[0]} holds partitions whose metadata is in ZooKeeper ({PROPERTIES} has"
                    " version 0): migrate the cluster to KRaft with Apache Kafka 3.9 first"
                )
            raise UsageError(
                f"{self._with_partitions[0]} holds partitions, but the only controller finds no metadata in"
                f" {root}/{kraft_import.FOLDER}: correct metadata.log.dir, restore that folder, or move the "
                "partitions away"
            )

    def _identity(self, path: str) -> MetaProperties:
        """Return a directory's identity. As in Kafka, a directory that has no id yet gets a random one."""
        found = self._found.get(path)
        if found is not None and found.directory_id:
            return found
        identity = MetaProperties(self._config.node_id, self.cluster_id, self._env.random.randbytes(16))
        identity.changed = True
        return identity


def _read_position(path: str, disk: Disk) -> MetadataPosition | None:
    content = disk.read(METADATA_POSITION) if disk.exists(METADATA_POSITION) else b""
    position = unpack_position_file(content)
    if content and position is None:
        log.warning("%s/%s is damaged, and is treated as missing", path, METADATA_POSITION)
    return position


def _holds_metadata(disk: Disk) -> bool:
    return bool(kraft_import.files(disk.list(kraft_import.FOLDER)) or disk.list(member.FOLDER))


def _new_cluster(config: "ServerConfig") -> str:
    """Return the id for a cluster that was never formatted. All its nodes compute the same one."""
    voters = ",".join(sorted(f"{host}:{port}" for host, port in config.voters.values()))
    return id_text(blake2b(voters.encode(), digest_size=16).digest())
