"""Reads, locks and formats the real directories of a Kafka node that is not running."""

import asyncio
import errno
import fcntl
import os
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from quorate import formats
from quorate.common.address import names_this_machine
from quorate.common.disk import Operation, Sync
from quorate.errors import ConfigError, UnavailableError, UsageError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.file_operations import FileOperations
from quorate.runtime.disk.open_files import OpenFile
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.net import container
from quorate.runtime.process import syscalls
from quorate.servers.kafka.config.server import ScramUser, ServerConfig
from quorate.servers.kafka.controller.quotas_and_credentials import scram_record
from quorate.servers.kafka.log.file_names import MANIFEST, TOPIC_IDS
from quorate.servers.kafka.log.manifest import unpack_manifest
from quorate.servers.kafka.log.meta_properties import id_text
from quorate.servers.kafka.log_dir_checks import Survey
from quorate.servers.kafka.metadata.checkpoint import Voter
from quorate.servers.kafka.quorum import kraft_import
from quorate.servers.kafka.quorum.metadata_copy import COPY
from quorate.servers.kafka.storage_format import FormatPlan, format_node

LOCK = ".lock"
"""Apache Kafka's lock file, so that neither program starts on a directory that the other is using."""


def new_id() -> bytes:
    """Return a random id whose text does not start with a hyphen, which tools would take for an option."""
    return bytes([secrets.randbelow(0xF8)]) + secrets.token_bytes(15)


def survey(config: ServerConfig) -> Survey:
    """Read the directories, and change nothing on disk. Raises as ``Survey`` does.

    If the metadata directory is another path to one of the log directories, ``config.metadata_dir`` is set to the path
    of that log directory.
    """
    names: dict[str, str] = {}
    for folder in config.log_dirs:
        path = os.path.realpath(folder)
        if path in names:
            raise ConfigError(f"log.dirs: names one folder twice: {names[path]} and {folder}", config.file)
        names[path] = folder
    config.metadata_dir = names.get(os.path.realpath(config.metadata_dir), config.metadata_dir)
    with _readers() as disks:
        return Survey(disks, config, {})


def check_formats(config: ServerConfig) -> None:
    """Raise NewerFormatError if a later Quorate has written one of the node's files.

    The logs are recovered one by one, so a refusal during the recovery would come after others have been changed.
    """
    formats.check_files([Path(config.metadata_dir, kraft_import.FOLDER, COPY)])
    for folder in map(Path, config.log_dirs):
        formats.check_files([folder / TOPIC_IDS])
        with suppress(OSError):  # The recovery takes a failed directory offline.
            for path in folder.glob(f"*/{MANIFEST}"):
                unpack_manifest(path.read_bytes(), str(path))


def format_directories(config: ServerConfig, plan: FormatPlan) -> list[str]:
    """Lock the directories, and format them with ``format_node``. No thread starts, so the caller may fork later."""
    found = survey(config)
    found.require_cluster(plan.cluster_id)
    # `docker compose up` repeats an init container while the node runs, and then there is nothing to write.
    if not found.unformatted:
        return []
    with _readers() as disks, ExitStack() as locks:
        for folder in (*found.identities, *found.unformatted):
            _create(folder)
            locks.callback(os.close, lock(folder))
        return format_node(config, plan, disks, execute, lambda _: new_id(), time.time_ns() // 1_000_000)


def format_member(
    config: ServerConfig, cluster: Sequence[ServerConfig], first_id: str, users: Sequence[ScramUser] = ()
) -> None:
    """Format an empty node of ``quorate up``, where the directories of the whole ``cluster`` are on this machine.

    If any node has metadata, this node is formatted to join the existing cluster. Otherwise all nodes are formatted as
    founders of a new cluster with ``users``. The cluster's id is ``first_id``, unless a node already has a cluster id.
    A new cluster with a dynamic quorum is not formatted here. Raises the same errors as ``format_node``.
    """
    nodes = [*map(survey, cluster)]
    cluster_id = max(node.cluster_id for node in nodes) or first_id
    if any(node.has_metadata for node in nodes):
        format_directories(config, FormatPlan(cluster_id, joins=True))
        return
    # A dynamic quorum has one founder, which recognizes itself by its host name (``as_image``).
    if not any(each.is_dynamic_controller for each in cluster):
        for each in cluster:
            format_as_image(each, cluster_id, users)


def format_as_image(config: ServerConfig, cluster_id: str, users: Sequence[ScramUser]) -> list[str]:
    """Format the directories as a container image does. Raises the same errors as ``format_node``.

    An image cannot distinguish a new cluster from a replaced disk.
    """
    records = [scram_record(user, secrets.token_bytes(32)) for user in users]
    return format_directories(config, as_image(config, FormatPlan(cluster_id, users=records)))


def as_image(config: ServerConfig, plan: FormatPlan) -> FormatPlan:
    """Return ``plan``, adjusted for a controller of a dynamic quorum.

    Such a controller creates the quorum if it is the only bootstrap server. Otherwise it joins the quorum.
    """
    if not config.is_dynamic_controller:
        return plan
    (host, port), *others = config.voters.values()
    own = config.controller_listeners[0]
    listeners = (own, *config.listeners)
    hosts = {container.hostname(), own.host, *(each.advertised[0] for each in listeners if each.advertised)}
    founds = not others and port == (own.advertised or (own.host, own.port))[1]
    founds = founds and (host in hosts or names_this_machine(host))
    voters = {config.node_id: Voter(host, port, new_id())} if founds else {}
    return plan._replace(joins=not founds, voters=voters)


def standalone(config: ServerConfig) -> dict[int, Voter]:
    """Return the voters of a dynamic quorum that begins with this controller alone."""
    own = config.controller_listeners[0]
    host, port = own.advertised or (own.host, own.port)
    return {config.node_id: Voter(host or "localhost", port, new_id())}


def new_cluster_id() -> str:
    """Return a random cluster id."""
    return id_text(new_id())


def execute(folder: str, operations: Sequence[Operation]) -> None:
    """Implement ``storage_format.Execute``."""

    def sync(_: str, file: OpenFile) -> None:
        syscalls.fsync(file.fd)

    _create(folder)
    with closing(FileOperations(folder, sync)) as files:
        for operation in operations:
            files.execute(operation)
        files.flush(sync)


def lock(folder: str) -> int:
    """Lock a directory against Quorate and Apache Kafka, and return the lock's descriptor. Raises UsageError."""
    path = os.path.join(folder, LOCK)
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    except OSError as error:
        raise UsageError(f"{folder}: {describe_access_error(folder, error)}") from None
    try:
        # Java uses the same kind of lock.
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        if error.errno in (errno.EACCES, errno.EAGAIN):
            raise UnavailableError(f"{folder} is in use by another process (Apache Kafka or Quorate)") from None
        raise UsageError(f"{path}: {(error.strerror or str(error)).lower()}") from None
    return descriptor


def _create(folder: str) -> None:
    """Create a directory and its parents durably, if they are missing. Raises UsageError."""
    path = Path(folder).absolute()
    missing = [each for each in (path, *path.parents) if not os.path.isdir(each)]
    try:
        os.makedirs(folder, exist_ok=True)
    except OSError as error:
        raise UsageError(f"{folder}: {describe_access_error(folder, error)}") from None
    for each in missing:
        execute(str(each.parent), [Sync("")])


@contextmanager
def _readers() -> Iterator[Callable[[str], FileDisk]]:
    """Yield a function that returns a disk for blocking calls only."""
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as stack:
        yield lambda path: stack.enter_context(closing(FileDisk(path, loop)))
