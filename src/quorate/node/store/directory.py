"""The identity of a store member's data directory, and the checks of ``node.toml`` against it.

The file ``quorate.identity`` has two lines: a JSON object with the fields of ``Identity``, and its CRC-32 in
hexadecimal. A directory is *formatted* if it has that file.
"""

import json
import os
import secrets
import shlex
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

from quorate import formats
from quorate.errors import ConfigError, CorruptionError, UsageError
from quorate.node.store.config import KvConfig
from quorate.runtime.disk import atomic_write
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import journal, snapshots
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.consensus.paxos.members import Members, PaxosMember
from quorate.servers.kv.protocol.wire import ADDRESS_NAMES

FILE: Final = "quorate.identity"
DATA: Final = (journal.FOLDER, snapshots.FOLDER, superblock.FILE)
"""The entries of the directory that hold a history."""

MemberList = dict[str, dict[str, str]]
"""The members' addresses, by member id and then by port name. The ids are strings, as JSON requires for keys."""


class Identity(NamedTuple):
    """The facts about a member that are stored in its directory, outside the log."""

    member: int
    cluster: str
    directory: str
    """The random id of the directory."""
    accept_quorum: int
    listed: MemberList
    """The members in the last accepted configuration file, used to distinguish an outdated file from an edited one."""
    has_log: bool
    """True once the directory has held a committed entry."""
    moved: bool = False
    """True from ``quorate member move`` until the log has all new addresses. Until then, ``listed`` has priority."""
    founder: bool = False
    """Set by ``--new-cluster`` or a restore. It is cleared once the running member has a committed entry."""

    def pack(self) -> bytes:
        text = json.dumps(self._asdict()).encode()
        return b"%b\n%08x\n" % (text, crc32(text))


def member_list(members: Iterable[PaxosMember]) -> MemberList:
    return {
        str(member.sid): {name: member.addresses[name] for name in ADDRESS_NAMES if name in member.addresses}
        for member in members
    }


def command(config: KvConfig, before: str, *after: str) -> str:
    """Return a command for a message. The member's file comes between the words ``before`` and ``after``."""
    return f"`quorate {before} {shlex.join([config.file, *after])}`"


def restore_advice(config: KvConfig) -> str:
    """Return the clause that tells how to begin a new cluster with this member's data.

    For several members it names the current time, which ``quorate restore`` accepts only for some minutes.
    """
    if len(config.members) == 1:
        return f"run {command(config, 'restore kv', config.data_dir)}"
    time_option = ("--time", str(int(time.time()) + 1))
    return (
        f"stop all members, copy {config.data_dir} to the others,"
        f" and run {command(config, 'restore kv', config.data_dir, *time_option)}."
        " Restore each other member from its copy, with the same --time"
    )


def has_data(config: KvConfig) -> bool:
    return any(os.path.lexists(os.path.join(config.data_dir, name)) for name in DATA)


def read(config: KvConfig) -> Identity | None:
    """Return the identity, or None if the directory is not formatted. Raises CorruptionError or UsageError."""
    path = Path(config.data_dir, FILE)
    with _usable(config):
        try:
            text, _, checksum = path.read_bytes().partition(b"\n")
        except FileNotFoundError:
            return None
    if not text or checksum != b"%08x\n" % crc32(text):
        raise CorruptionError(str(path), 0, f"the file is damaged. {_repair_advice(config)}")
    fields = json.loads(text)
    formats.check_object(str(path), fields)
    fields.pop("version", None)
    return Identity(**fields)


def create(config: KvConfig, *, joins: bool, restored: bool = False) -> None:
    """Format the directory. This is atomic: if a crash leaves it unformatted, the call can be repeated.

    Args:
        config: The member's settings.
        joins: Whether the member joins a cluster, instead of founding one.
        restored: Whether the directory has just received a snapshot with the members of ``config``.

    Raises:
        UsageError: The directory is formatted, has data or cannot be written, or there is no member to join.
    """
    folder = Path(config.data_dir)
    if os.path.lexists(folder / FILE) or (has_data(config) and not restored):
        raise UsageError(
            f"{folder} {'has data' if has_data(config) else 'is formatted'} already, and was not changed."
            f" To set that aside and join the other members, run {command(config, 'rejoin kv')}"
        )
    if joins:
        require_others(config)
    listed = member_list(config.members)
    identity = Identity(
        config.sid, config.cluster, secrets.token_hex(16), config.accept_quorum, listed, restored, founder=not joins
    )
    with _usable(config):
        for missing in [path for path in (*reversed(folder.parents), folder) if not path.exists()]:
            missing.mkdir(0o700 if missing == folder else 0o777, exist_ok=True)
            atomic_write.sync_rename(str(missing))
        (folder / JOINING).unlink(missing_ok=True)
        atomic_write.sync_rename(str(folder / JOINING))
    _write(config, identity)


def require_others(config: KvConfig) -> None:
    """Raise ConfigError if the file lists no other member, because there is then no cluster to join."""
    if len(config.members) == 1:
        raise ConfigError("kv.members has no other member to join; list the members of the cluster", config.file)


def move(config: KvConfig) -> None:
    """Accept the addresses in the file. The member must be stopped.

    Raises:
        UsageError: The directory is not this member's or cannot be written.
        CorruptionError: The directory is damaged.
    """
    identity, listed, own = check_owner(config), member_list(config.members), str(config.sid)
    if listed != identity.listed:
        _write(config, identity._replace(listed=identity.listed | {own: listed[own]}, moved=True))


def check(config: KvConfig) -> Identity:
    """Return the identity, if the member may start. This changes nothing on disk.

    The other members in the file are not checked here, because the cluster may have changed while this one was down.

    Raises:
        UsageError: The directory is not formatted, or the file has a change that only a command can make.
        CorruptionError: The directory is damaged.
    """
    identity, own = check_owner(config), str(config.sid)
    if member_list(config.members)[own] != identity.listed[own]:
        raise ConfigError(
            f"kv.members gives member {own} other addresses than {config.data_dir} has. If the member has"
            f" moved, run {command(config, 'member move')}. If this is a copy, and the original will run too, make it"
            f" another cluster: {restore_advice(config)}",
            config.file,
        )
    return identity


def check_moved(config: KvConfig, logged: Members) -> None:
    """Raise ConfigError if the file of a moved member omits a member that is in the log.

    The moved member would otherwise connect to the address in the log. If its directory is a copy, the original cluster
    may still be running there.
    """
    listed = member_list(config.members)
    for member in logged:
        if str(member.sid) not in listed:
            raise ConfigError(
                f"kv.members has new addresses, but lacks member {member.sid}. List it, with any unused addresses if"
                f" it was removed. If this directory is an old copy, run {command(config, 'rejoin kv')}",
                config.file,
            )


def difference(config: KvConfig, current: MemberList, edited: bool) -> str:
    """Return how the file differs from the cluster's members, with the remedy, or an empty string."""
    listed = member_list(config.members)
    ids = sorted((sid for sid in {*listed, *current} if listed.get(sid) != current.get(sid)), key=int)
    if not ids:
        return ""
    sid, problem = ids[0], f"{config.file}: kv.members differs from the cluster in member {', '.join(ids)}"
    update = f"the file with the output of {command(config, 'member list --file')}"
    if not edited:
        return f"{problem}, so it is outdated. Update {update}"
    if sid not in current:
        change = f"To add member {sid}, start it as a joiner, and run {add_command(config, sid)}"
    elif sid not in listed:
        change = f"To remove member {sid}, run {command(config, f'member remove {sid} --file')}"
    else:
        change = f"To move member {sid}, start it with these addresses, and follow its message"
    return f"{problem}, and an edit cannot change the cluster. {change}. Otherwise update {update}, and restart"


def check_owner(config: KvConfig) -> Identity:
    """Return the identity of a complete directory of this member. Raises as ``check`` does."""
    identity, folder = read(config), config.data_dir
    if identity is None and has_data(config):
        raise CorruptionError(os.path.join(folder, FILE), 0, f"the file is missing. {_repair_advice(config)}")
    if identity is None:
        raise UsageError(
            f"{folder} is not formatted. If its volume is not mounted, mount it."
            f" For a new cluster, run {command(config, 'format kv', '--new-cluster')}."
            f" If the disk was replaced or the member is being added, run {command(config, 'format kv', '--join')}"
        )
    give_up = f"To give up its data and join the listed members, run {command(config, 'rejoin kv')}"
    if identity.member != config.sid:
        raise ConfigError(
            f"node.id is {config.sid}, but {folder} belongs to member {identity.member}."
            f" Correct the id, or mount this member's volume. {give_up}",
            config.file,
        )
    for key, configured, stored in (
        ("cluster", config.cluster, identity.cluster),
        ("accept_quorum", config.accept_quorum, identity.accept_quorum),
    ):
        if configured != stored:
            raise ConfigError(
                f"kv.{key} is {configured!r}, but {folder} was formatted with {stored!r}. Undo the edit, or mount the"
                f" right volume. {give_up}. To change it for the whole cluster, {restore_advice(config)}",
                config.file,
            )
    if identity.has_log and not has_data(config):
        raise CorruptionError(folder, 0, f"the log is missing. To fetch it again, run {command(config, 'rejoin kv')}")
    return identity


def _repair_advice(config: KvConfig) -> str:
    if len(config.members) == 1:
        return f"To keep the data, {restore_advice(config)}"
    return f"To set the data aside and fetch it from the other members, run {command(config, 'rejoin kv')}"


def add_command(config: KvConfig, sid: str) -> str:
    """Return the command that adds a member with the addresses in the file."""
    options = [word for name, address in member_list(config.members)[sid].items() for word in (f"--{name}", address)]
    return command(config, f"member add {sid} --file", *options)


def _write(config: KvConfig, identity: Identity) -> None:
    with _usable(config):
        atomic_write.replace(os.path.join(config.data_dir, FILE), identity.pack(), 0o600)


@contextmanager
def _usable(config: KvConfig) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        reason = describe_access_error(config.data_dir, error)
        raise ConfigError(f"node.data_dir: {config.data_dir}: {reason}", config.file) from None
