"""Reads a group's state from the data directory of a stopped member, or a copy of it, for exports and restores."""

from struct import Struct
from typing import Final

from quorate import formats
from quorate.common.disk import Disk
from quorate.errors import CorruptionError
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import journal, snapshots
from quorate.servers.consensus.paxos.journal import GroupLog
from quorate.servers.consensus.paxos.log import Log
from quorate.servers.consensus.paxos.members import Members
from quorate.servers.consensus.paxos.messages import Kind
from quorate.servers.consensus.state_machine import Restorer
from quorate.servers.consensus.terms import TermHistory, Terms

_MAGIC_AND_VERSION: Final = Struct(">8sI")
"""The start of every journal segment and snapshot."""


def check_formats(disk: Disk, folder: str) -> None:
    """Raise NewerFormatError if a later Quorate has written one of the files. Also raises StorageError."""
    superblock.read(disk, 0, folder)
    for kind in (journal, snapshots):
        for name in disk.list(kind.FOLDER) if disk.exists(kind.FOLDER) else ():
            head = disk.read(f"{kind.FOLDER}/{name}", 0, _MAGIC_AND_VERSION.size)
            if len(head) == _MAGIC_AND_VERSION.size and head.startswith(kind.MAGIC):
                formats.check_version(f"{folder}{kind.FOLDER}/{name}", _MAGIC_AND_VERSION.unpack(head)[1], kind.VERSION)


def read(disk: Disk, found: GroupLog, restorer: Restorer, folder: str) -> tuple[TermHistory, Members, list[bytes]]:
    """Feed the newest snapshot, if there is one, to ``restorer``.

    Return the history up to the last entry, the members after it, and the commands logged after the snapshot.
    ``folder`` is the prefix of file names in messages. Raises CorruptionError, StorageError or UsageError.
    """
    available = snapshots.indices(disk)
    index = 0
    members: Members = ()
    terms: Terms = ()
    if available:
        reader = snapshots.Reader(disk, snapshots.path_of(available[-1]), folder)
        for _ in reader.feed(restorer):
            """Load it without yielding, because nothing else runs."""
        index, members, terms = reader.index, reader.members, reader.terms
    if index < found.base:
        raise CorruptionError(
            folder + snapshots.FOLDER, 0, f"no snapshot covers the trimmed entries up to {found.base}"
        )
    log = Log(found.entries[index - found.start :], base=index, base_members=members, base_terms=terms)
    commands = [entry.payload for entry in log.after(index) if entry.kind == Kind.COMMAND]
    return TermHistory(log.terms, log.last), log.members, commands
