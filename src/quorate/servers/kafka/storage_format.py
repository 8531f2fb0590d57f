"""Formats a node's directories as Kafka's ``Formatter`` does, so that both Quorate and Apache Kafka can use them.

Every directory gets a ``meta.properties``. A controller's metadata directory first gets the *bootstrap snapshot*, with
the features and users of a new cluster, and the initial voters of a dynamic quorum (KIP-853). A controller that joins
an existing cluster also gets the file ``JOINING``.

A bootstrap snapshot, or Apache Kafka's own metadata log, marks a controller as a *founder*, which may create a cluster.
A broker gets no such mark, so changing its ``process.roles`` cannot create a cluster. The mark is ignored if the
directory also has ``JOINING``, a broker's copy of the metadata, or the file which shows that a controller has had
metadata (``kraft_import.GUARD``).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from quorate.common.disk import Disk, Operation, Remove, Rename, Sync, Write
from quorate.errors import UsageError
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.kafka.controller.bootstrap import SUPPORTED
from quorate.servers.kafka.log.file_names import TEMPORARY
from quorate.servers.kafka.log.meta_properties import PROPERTIES, MetaProperties, pack_meta_properties
from quorate.servers.kafka.log_dir_checks import Survey
from quorate.servers.kafka.metadata.checkpoint import BOOTSTRAP, Voter, checkpoint
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.replay import replay
from quorate.servers.kafka.protocol import Message
from quorate.servers.kafka.quorum import kraft_import, member

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

Execute = Callable[[str, Sequence[Operation]], None]
"""Creates a directory if it is missing, and executes operations in it before it returns. Raises StorageError."""


class FormatPlan(NamedTuple):
    """The choices with which a node is formatted.

    Attributes:
        cluster_id: The cluster's id.
        joins: Whether the cluster exists already. The controller then has no vote until the others admit it.
        voters: The initial voters of a dynamic quorum, by node id.
        users: The ``UserScramCredentialRecord`` of each user that a new cluster begins with.
    """

    cluster_id: str
    joins: bool = False
    voters: Mapping[int, Voter] = {}
    users: Sequence[Message] = ()


def format_node(
    config: ServerConfig,
    plan: FormatPlan,
    disks: Callable[[str], Disk],
    execute: Execute,
    random_bytes: Callable[[int], bytes],
    now_ms: int,
) -> list[str]:
    """Format those directories of a stopped node that are not formatted, and return their paths.

    Raises:
        UsageError: The directories contradict each other, the configuration or ``plan``. Nothing has been changed.
        StorageError: A directory cannot be read or written.
    """
    cluster_id, root = plan.cluster_id, config.metadata_dir
    if not cluster_id or cluster_id != cluster_id.strip() or not cluster_id.isprintable():
        raise UsageError(f"invalid cluster id {cluster_id!r}, expected printable text without surrounding spaces")
    found = Survey(disks, config, {})
    found.require_cluster(cluster_id)
    if found.with_partitions and not found.identities:
        # Refuse, because no directory says which cluster these partitions belong to. One formatted directory would be
        # enough: the broker would then treat the partitions as moved to a new disk, and check their topic ids.
        raise UsageError(
            f"{found.with_partitions[0]}/{PROPERTIES} is missing, so the cluster of the partitions in this folder"
            " is unknown: restore the file, or move the partitions away"
        )
    if root in found.unformatted and found.has_metadata:
        raise UsageError(
            f"{root}/{PROPERTIES} is missing, so the cluster of the metadata in this folder is unknown: restore the"
            f" file, or move {kraft_import.FOLDER} away"
        )
    # Format the metadata directory first. After an interruption, the rest then look like newly added log directories.
    for path in found.unformatted:
        identity = MetaProperties(config.node_id, cluster_id, random_bytes(16))
        if path == root and config.controller:
            if config.node_id in plan.voters:
                identity.directory_id = plan.voters[config.node_id].directory_id
            execute(f"{root}/{kraft_import.FOLDER}", _write(BOOTSTRAP, _bootstrap(config, plan, now_ms)))
            # A stored metadata position shows that the cluster already exists. Join it then, even if a script formats
            # every directory as if the cluster were new.
            if plan.joins or any(position.entry for position in found.positions.values()):
                make_joiner(config, execute)
            elif disks(f"{root}/{member.FOLDER}").exists(JOINING):
                execute(f"{root}/{member.FOLDER}", [Remove(JOINING), Sync("")])
        write_identity(path, identity, execute, now_ms)
    return found.unformatted


def write_identity(path: str, identity: MetaProperties, execute: Execute, now_ms: int) -> None:
    """Create or replace a directory's ``meta.properties``. Raises StorageError."""
    execute(path, _write(PROPERTIES, pack_meta_properties(identity, now_ms)))


def make_joiner(config: ServerConfig, execute: Execute) -> None:
    """Prevent a controller without a metadata log from creating a new cluster. Raises StorageError."""
    execute(f"{config.metadata_dir}/{member.FOLDER}", [Write(JOINING, 0, []), Sync(JOINING), Sync("")])


def _bootstrap(config: ServerConfig, plan: FormatPlan, now_ms: int) -> bytes:
    image = MetadataImage(plan.cluster_id)
    replay(image, [("UserScramCredentialRecord", user) for user in plan.users], MetadataDelta())
    image.features = {name: level for name, (_, level) in SUPPORTED.items()}
    return b"".join(checkpoint(image, 0, now_ms, plan.voters, config.controller_listener))


def _write(name: str, data: bytes) -> list[Operation]:
    part = name + TEMPORARY
    return [Remove(part), Write(part, 0, [data]), Sync(part), Rename(part, name), Sync("")]
