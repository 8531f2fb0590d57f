"""ZooKeeper's superblock: a small file that records which history a member must find at its next start.

Apache's formats cannot reveal three kinds of loss: the end of the log, the end of an epoch in the middle of the log
(the next file starts a later epoch), and a change in an epoch file, which has no checksum. The superblock reveals them.
``consensus.superblock`` defines the file, and this module defines its body:

    u64 accepted epoch, u64 current epoch, u8 incomplete, u64 zxid of the newest snapshot received from a leader,
    then u64 for each of the newest epochs: its last logged zxid,
    then, in read-only mode or under an Apache leader, u64 with the highest bit set: a zxid that is known to be
    committed

The file is in ``dataDir``, outside ``version-2``, so it also reveals that ``version-2`` was emptied or replaced.

A member whose history ends before the recorded position abstains from elections until a leader has repaired it. Once it
has the votes of all other voters, it votes for the candidate with the most recent history. But if the abstaining
members form a quorum, they may have had the only copies of a write. The candidate's log must then reach the recorded
position. A member skips that check if its ``version-2`` was emptied, so that an operator can empty all of them. A
member with a gap in the middle of its history refuses to start.
"""

import logging
from collections.abc import Iterable, Sequence
from struct import Struct
from typing import Final

from quorate.common.disk import Done
from quorate.errors import CorruptionError
from quorate.servers.consensus.superblock import FILE, Superblock
from quorate.servers.consensus.zab.messages import LAST_COUNTER, ZabEntry, epoch_of
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.txn_log import FOLDER

log = logging.getLogger(__name__)

_HEADER: Final = Struct(">QQ?Q")
_ZXID: Final = Struct(">Q")
_EPOCHS: Final = 56
"""The number of epochs whose last zxids fit in the file."""
_COMMITTED: Final = 1 << 63
EVERYTHING: Final = (1 << 63) - 1
"""The value of ``lost`` for a member that cannot know what it has lost."""


def _zxids(body: bytes) -> tuple[list[int], int]:
    """Return the last zxid of each epoch, and the committed zxid or 0."""
    zxids = [zxid for (zxid,) in _ZXID.iter_unpack(body[_HEADER.size :])]
    committed = zxids.pop() - _COMMITTED if zxids and zxids[-1] >= _COMMITTED else 0
    return zxids, committed


def check_copy(body: bytes, found: Recovery, folder: str) -> None:
    """Raise CorruptionError if a copy of a member's directory lacks a transaction that its superblock names."""
    if not body or found.current_epoch > _HEADER.unpack_from(body)[1]:
        return
    claimed = {_HEADER.unpack_from(body)[3], *_zxids(body)[0]}
    missing = {zxid for zxid in claimed if zxid > max(found.snapshot_zxid, 0)} - {entry.zxid for entry in found.tail}
    if missing:
        raise CorruptionError(
            folder + FOLDER,
            0,
            f"transaction {min(missing):#x} is in no log and no snapshot, but {folder}{FILE} shows that it was durable;"
            " remove that file to restore what is left",
        )


class HistorySuperblock:
    """Tracks what the store has made durable, and checks a recovered history against it.

    ``incomplete`` becomes true when a loss is found at startup, and stays true until the member has adopted a leader's
    history. A server that is not a ``voter`` continues with the epochs in its files: a standalone server has no leader
    to repair it, and no quorum relies on an observer.
    """

    def __init__(self, file: Superblock, voter: bool) -> None:
        self.accepted_epoch = 0
        self.incomplete = False
        self.committed = 0
        self.lost = 0
        """The last zxid that was durable, if it is missing at startup.

        It is 0 if ``version-2`` was emptied on purpose.
        """
        self._unsure = 0
        """The last recovered zxid, if the file does not show which part of the log is committed."""
        self._file = file
        self._voter = voter
        self._current_epoch = 0
        self._installed = 0
        self._ends: list[int] = []

    def recover(self, found: Recovery, log_folder: str, log_missing: bool = False) -> None:
        """Compare the recovered history with the file. ``log_missing`` comes from ``volumes.Pairing``.

        Raises:
            CorruptionError: The history has a gap, or the directory belongs to another member.
        """
        body = self._file.read()
        if body:
            self.accepted_epoch, self._current_epoch, self.incomplete, self._installed = _HEADER.unpack_from(body)
            self._ends, committed = _zxids(body)
            # The log may end before the committed zxid. Trust only entries of the same epoch, because a later leader
            # may have discarded the tail of an older epoch.
            known = [entry.zxid for entry in found.tail if committed & ~LAST_COUNTER <= entry.zxid <= committed]
            self.committed = max(known, default=0)
        outdated = found.current_epoch > self._current_epoch
        if outdated:
            # The file is outdated: a crash came before its update, or an Apache server has used the directory since.
            self.incomplete, self._installed, self._ends = False, 0, []
        self._check_gaps(found, log_folder)
        self._check_end(found, log_folder)
        if body and log_missing:
            # Assume a loss. The superblock is written after the log with a delay, so it may not list the missing zxids.
            self.incomplete, self.lost = True, max(self.lost, found.last_zxid + 1)
        if found.creation:
            self.incomplete, self.lost = True, EVERYTHING
        if outdated or self.incomplete or not body:
            self._unsure = found.last_zxid
        if not self._voter:
            self.incomplete, self.accepted_epoch, self._current_epoch = False, 0, 0
        self.accepted_epoch = max(self.accepted_epoch, found.accepted_epoch)
        self._current_epoch = max(self._current_epoch, found.current_epoch)
        self._drop_after(found.last_zxid)
        self._ends = [zxid for zxid in self._ends if zxid <= found.snapshot_zxid]
        self._advance_to([found.snapshot_zxid, *[entry.zxid for entry in found.tail]])

    def _check_gaps(self, found: Recovery, log_folder: str) -> None:
        base = max(found.snapshot_zxid, 0)
        missing = {zxid for zxid in (self._installed, *self._ends) if base < zxid <= found.last_zxid}
        missing.difference_update(entry.zxid for entry in found.tail)
        if missing:
            raise CorruptionError(
                log_folder + FOLDER,
                0,
                f"transaction {min(missing):#x} is in no log and no snapshot, but {self._file.shown} shows that it was"
                f" durable: a file was deleted, truncated or replaced. If {FOLDER} is a healthy member's copy,"
                f" remove {self._file.shown}",
            )

    def _check_end(self, found: Recovery, log_folder: str) -> None:
        last = max([self._installed, *self._ends])
        if found.last_zxid < last or found.current_epoch < self._current_epoch:
            self.incomplete = True
            self.lost = last if found.last_zxid < last and not found.empty else 0
            log.error(
                "%s%s: the history ends at zxid %#x in epoch %d, but %s shows that zxid %#x in epoch %d was durable:"
                " a file was deleted, truncated, replaced or damaged",
                log_folder,
                FOLDER,
                found.last_zxid,
                found.current_epoch,
                self._file.shown,
                last,
                self._current_epoch,
            )

    @property
    def acknowledged(self) -> int:
        """The last zxid that is known to be committed, or is treated as committed because the file cannot tell."""
        # Include the end of the previous epoch. A transaction proves that its epoch was established, and establishing
        # an epoch commits the history before it.
        return max(self.committed, self._unsure, *self._ends[-2:-1])

    # ---- delayed updates; ``done`` receives the result of the delayed write

    def logged(self, entries: Sequence[ZabEntry], done: Done) -> None:
        """Record that ``entries`` are durable."""
        if entries:
            one_epoch = epoch_of(entries[0].zxid) == epoch_of(entries[-1].zxid)
            self._advance_to([entries[-1].zxid] if one_epoch else [entry.zxid for entry in entries])
        self._file.advance(self._body, done)

    def installed(self, zxid: int, entries: Sequence[ZabEntry], done: Done) -> None:
        """Record that a leader's snapshot, which the log does not cover, and the ``entries`` after it are durable."""
        self._installed = zxid
        self.logged(entries, done)

    def applied(self, zxid: int, done: Done) -> None:
        """Record that the history up to ``zxid`` is committed."""
        if zxid > self.committed:
            self.committed = zxid
            self._file.advance(self._body, done)

    def truncated(self, zxid: int, done: Done) -> None:
        """Record that the log now ends at ``zxid``."""
        self._advance_to([zxid])
        self._file.advance(self._body, done)

    def accepted(self, epoch: int, done: Done) -> None:
        """Record that the accepted epoch is durable."""
        self.accepted_epoch = epoch
        self._file.advance(self._body, done)

    # ---- durable writes, without delay

    def entered(self, epoch: int, done: Done) -> None:
        """Record that the current epoch is durable, and with it the whole history of that epoch's leader."""
        self._current_epoch = epoch
        self.incomplete, self._unsure = False, 0
        self.store(done)

    def lower(self, zxid: int, done: Done) -> None:
        """Durably lower the recorded end to ``zxid``. The history may be truncated there after ``done``."""
        self._drop_after(zxid)
        self.committed, self._unsure = min(self.committed, zxid), min(self._unsure, zxid)
        self.store(done)

    def store(self, done: Done) -> None:
        """Write the current state durably."""
        self._file.store(self._body(), done)

    def flush(self) -> None:
        """Submit the delayed write now, before the process ends."""
        self._file.flush()

    def _drop_after(self, zxid: int) -> None:
        self._ends = [end for end in self._ends if end <= zxid]
        if self._installed > zxid:
            self._installed = 0

    def _advance_to(self, zxids: Iterable[int]) -> None:
        ends = self._ends
        for zxid in zxids:
            if zxid <= 0 or not zxid & LAST_COUNTER:
                continue  # a snapshot can have this zxid, but no transaction can
            if ends and epoch_of(ends[-1]) == epoch_of(zxid):
                ends[-1] = zxid
            else:
                ends.append(zxid)
        del ends[:-_EPOCHS]

    def _body(self) -> bytes:
        header = _HEADER.pack(self.accepted_epoch, self._current_epoch, self.incomplete, self._installed)
        zxids = [*self._ends, _COMMITTED + self.committed] if self.committed else self._ends
        return header + b"".join([_ZXID.pack(zxid) for zxid in zxids])
