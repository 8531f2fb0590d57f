"""The identity of a store member's data directory, and the checks of ``node.toml`` against it (decision 51).

The file ``quorate.identity`` has two lines: a JSON object with the fields of ``Identity``, and its CRC-32 in
hexadecimal. A directory is *formatted* if it has that file.
"""

import json
import os
import secrets
import shlex
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

from quorate.consensus import superblock
from quorate.consensus.paxos import journal, snapshots
from quorate.consensus.paxos.host import JOINING
from quorate.consensus.paxos.members import Members, PaxosMember
from quorate.errors import ConfigError, CorruptionError, UsageError
from quorate.kv.protocol.wire import ADDRESS_NAMES
from quorate.node.store.config import KvConfig
from quorate.runtime.disk import atomic_write
from quorate.runtime.disk.secret_files import describe_access_error

FILE: Final = "quorate.identity"
DATA: Final = (journal.FOLDER, snapshots.FOLDER, superblock.FILE)
"""The entries of the directory that hold a history."""

MemberList = dict[str, dict[str, str]]
"""The addresses of each member by name. The keys are the members' ids, as JSON has them."""


class Identity(NamedTuple):
    """The facts about a member that its directory has outside the log."""

    member: int
    cluster: str
    directory: str
    """The random id of the directory."""
    accept_quorum: int
    listed: MemberList
    """The members in the last configuration file that was accepted."""
    logged: list[MemberList]
    """The member lists that the log has had, the latest last. They tell an outdated file from an edited one."""
    moved: bool = False
    """True from ``quorate member move`` until the log has all new addresses. The listed ones come first meanwhile."""

    def pack(self) -> bytes:
        text = json.dumps(self._asdict()).encode()
        return b"%b\n%08x\n" % (text, crc32(text))

    def having_logged(self, members: Members, resolve: Callable[[PaxosMember], PaxosMember]) -> "Identity":
        """Return the identity after the log has taken these members. ``resolve`` is that of ``HostSettings``."""
        latest = member_list(members)
        arrived = member_list(map(resolve, members)) == latest
        logged = [*(earlier for earlier in self.logged if earlier != latest), latest]
        return self._replace(logged=logged, moved=self.moved and not arrived)


def member_list(members: Iterable[PaxosMember]) -> MemberList:
    return {
        str(member.sid): {name: member.addresses[name] for name in ADDRESS_NAMES if name in member.addresses}
        for member in members
    }


def command(config: KvConfig, before: str, *after: str) -> str:
    """Return a command for a message. The member's file comes between the words ``before`` and ``after``."""
    return f"`quorate {before} {shlex.join([config.file, *after])}`"


def restore_advice(config: KvConfig) -> str:
    """Return the clause that tells how to begin a new cluster with this member's data."""
    return (
        f"stop all members, copy {config.data_dir} to the others and restore each from that copy,"
        f" and run {command(config, 'restore kv', config.data_dir)}"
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
    return Identity(**json.loads(text))


def create(config: KvConfig, *, joins: bool, restored: bool = False) -> None:
    """Format the directory. A crash leaves it formatted or not, and the call can be repeated in the latter case.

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
    logged = [listed] if restored else []
    identity = Identity(config.sid, config.cluster, secrets.token_hex(16), config.accept_quorum, listed, logged)
    with _usable(config):
        for missing in [path for path in (*reversed(folder.parents), folder) if not path.exists()]:
            missing.mkdir(0o700 if missing == folder else 0o777, exist_ok=True)
            atomic_write.sync_rename(str(missing))
        if joins:
            (folder / JOINING).touch(0o600)
        else:
            (folder / JOINING).unlink(missing_ok=True)
        atomic_write.sync_rename(str(folder / JOINING))
    _write(config, identity)


def require_others(config: KvConfig) -> None:
    """Raise ConfigError if the file names no member whose cluster this one could join."""
    if len(config.members) == 1:
        raise ConfigError("kv.members has no other member to join; list the members of the cluster", config.file)


def move(config: KvConfig) -> None:
    """Accept the addresses in the file. The member must be stopped.

    Raises:
        UsageError: The directory is not this member's or cannot be written, or the file adds or lacks a member.
        CorruptionError: The directory is damaged.
    """
    identity, listed = check_owner(config), member_list(config.members)
    _check_ids(config, identity, moving=True)
    if listed != identity.listed:
        _write(config, identity._replace(listed=listed, moved=True))


def check(config: KvConfig) -> Identity:
    """Return the identity with the file's members, if the member may start. This changes nothing on disk.

    Raises:
        UsageError: The directory is not formatted, or the file has a change that only a command can make.
        CorruptionError: The directory is damaged.
    """
    identity, listed = check_owner(config), member_list(config.members)
    own = str(config.sid)
    known = [identity.listed, *identity.logged] if identity.logged else [listed]
    moved = [sid for sid in listed if all(listed[sid] != members.get(sid) for members in known)]
    if listed[own] != identity.listed[own]:
        moved = [own]
    _check_ids(config, identity, moving=bool(moved))
    if moved:
        raise ConfigError(
            f"kv.members gives member {moved[0]} other addresses than {config.data_dir} has. If the member has"
            f" moved, run {command(config, 'member move')}. If this is a copy, and the original will run too, run"
            f" {command(config, 'restore kv', config.data_dir)} to make it another cluster",
            config.file,
        )
    return identity._replace(listed=listed)


def differences(config: KvConfig, logged: MemberList) -> str:
    """Return a warning if the file does not list these members, and otherwise an empty string."""
    listed = member_list(config.members)
    if listed == logged:
        return ""
    ids = sorted((sid for sid in {*listed, *logged} if listed.get(sid) != logged.get(sid)), key=int)
    return (
        f"{config.file}: kv.members differs from the cluster in member {', '.join(ids)}, so it is outdated."
        f" Update the file with the output of {command(config, 'member list --file')}"
    )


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
    # Without this, founders whose files were deleted would begin a second cluster.
    if identity.logged and not has_data(config):
        raise CorruptionError(folder, 0, f"the log is missing. To fetch it again, run {command(config, 'rejoin kv')}")
    return identity


def _repair_advice(config: KvConfig) -> str:
    if len(config.members) == 1:
        return f"To keep the data, run {command(config, 'restore kv', config.data_dir)}"
    return f"To set the data aside and fetch it from the other members, run {command(config, 'rejoin kv')}"


def add_command(config: KvConfig, sid: str) -> str:
    """Return the command that adds a member with the addresses in the file."""
    options = [word for name, address in member_list(config.members)[sid].items() for word in (f"--{name}", address)]
    return command(config, f"member add {sid} --file", *options)


def _check_ids(config: KvConfig, identity: Identity, moving: bool) -> None:
    """Raise ConfigError if the file adds or removes a member, or if ``moving`` and it lacks a current member."""
    if not identity.logged:
        return
    listed, known = member_list(config.members), [identity.listed, *identity.logged]
    outdated = f"If the running cluster has that change already, run {command(config, 'rejoin kv')}"
    for sid in sorted({*listed, *identity.logged[-1]}, key=int):
        if sid in listed and not any(sid in members for members in known):
            problem = (
                f"has member {sid}, which the directory does not know. {outdated}. An edit cannot add a member. Undo"
                f" the edit, start this member, start member {sid} as a joiner, and run {add_command(config, sid)}"
            )
        elif sid not in listed and all(sid in members for members in known):
            problem = (
                f"lacks member {sid}. {outdated}. An edit cannot remove a member. Undo the edit, start this member,"
                f" and run {command(config, f'member remove {sid} --file')}. If most members are lost for good,"
                f" {restore_advice(config)}"
            )
        elif sid not in listed and moving:
            # It would be dialed at its old address, where the original of a copy may run.
            problem = f"has new addresses, but lacks member {sid}. List it. {outdated}"
        else:
            continue
        raise ConfigError(f"kv.members {problem}", config.file)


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
