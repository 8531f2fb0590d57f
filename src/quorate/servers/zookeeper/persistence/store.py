"""The durable state of one member, in Apache ZooKeeper's directory layout (FileTxnSnapLog.java, QuorumPeer.java).

Under ``version-2/``, the log disk holds ``log.<zxid>``, and the data disk holds ``snapshot.<zxid>``, ``acceptedEpoch``
and ``currentEpoch``. Even for a single directory there are two Disk objects, so that a snapshot never delays the log's
fsyncs.

Guarantees:

- Appends, truncations, epochs, configurations and installed snapshots become durable in call order, so a crash leaves
  the result of a prefix of the calls. Every operation except an append therefore runs alone.
- Recovery finds the newest valid snapshot and every transaction after it, or raises. It drops only a torn tail, which
  was never reported as durable (see ``txn_log``).
- A snapshot file with its final name is complete. It gets that name only when the log that it covers is durable.
- The superblock, if there is one, records only history that is already durable. If the recovered history ends earlier
  than the superblock says, recovery reports the loss.
- If a part of the history is missing at startup, the loss is not recorded until a leader repairs it. So a restart with
  the right volumes makes the member complete again.
- If a truncation or an installed snapshot might drop acknowledged transactions, ``set_aside`` copies them first.
- After the first error, every later call fails with that error. The member must stop and recover.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from quorate.common.disk import Disk, Done, Operation, Remove, Rename, Sync, Write
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError, StorageError
from quorate.servers.consensus.zab.messages import LAST_COUNTER, ZabEntry, epoch_of
from quorate.servers.zookeeper.persistence import set_aside, volumes
from quorate.servers.zookeeper.persistence.compression import PLAIN, compress
from quorate.servers.zookeeper.persistence.recovery import (
    ACCEPTED_EPOCH,
    CURRENT_EPOCH,
    TEMPORARY_PREFIX,
    Recovery,
    epoch_operations,
    snapshot_paths,
)
from quorate.servers.zookeeper.persistence.snapshot import size_of, snapshot_file
from quorate.servers.zookeeper.persistence.snapshot_install import PREFIX, Installation, Step
from quorate.servers.zookeeper.persistence.snapshot_writer import TURN_BYTES, SnapshotWriter
from quorate.servers.zookeeper.persistence.superblock import HistorySuperblock
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, SNAPSHOT_PREFIX, TxnLog, cut_after, zxid_of
from quorate.servers.zookeeper.tree.data_tree import DataTree

_log = logging.getLogger(__name__)

_PAUSE_FACTOR: Final = 2
"""While the member serves, the snapshot writer pauses this many times as long as it works."""
SNAP_SIZE: Final = 4 << 30
"""ZooKeeper's default for ``snapSizeLimitInKb``, in bytes."""
_REPLAYED_BYTES: Final = 192 << 20
_REPLAYED_TREES: Final = 4
"""The default limit of log bytes between snapshots, as a multiple of the size of the tree.

The limit is at least ``_REPLAYED_BYTES`` and at most ``SNAP_SIZE``. A limit is needed because a restart reads the log
since the last snapshot into memory. It grows with the tree so that snapshots stay a small part of all writes.
"""


class StoreSettings:
    """The settings of a store. Sizes are in bytes.

    Attributes:
        preallocate: The step by which log files grow; 0 disables preallocation.
        snap_count: A snapshot is due after a random number of transactions between half of this and all of it.
        snap_size: The same, for bytes of log; 0 or less disables it. With None, it depends on the size of the tree.
        snapshot_turn: The bytes of a snapshot that are written in one slice.
        log_size: The size at which a new log file starts. With 0, only a snapshot starts one.
        trust_empty_snapshot: Whether a log without a snapshot is replayed. An upgrade from ZooKeeper 3.4 needs this.
        autocreate: db.autocreate: whether an empty directory is trusted without the file ``initialize``.
        separate: Whether the log has a directory of its own.
        compression: The compression of new snapshots, as a constant of ``compression.py``.
        log_folder: The prefix of log file names in messages.
        data_folder: The prefix of other file names in messages.
    """

    def __init__(
        self,
        *,
        preallocate: int = 64 << 20,
        snap_count: int = 100_000,
        snap_size: int | None = None,
        snapshot_turn: int = TURN_BYTES,
        log_size: int = 0,
        trust_empty_snapshot: bool = False,
        autocreate: bool = True,
        separate: bool = False,
        compression: str = PLAIN,
        log_folder: str = "",
        data_folder: str = "",
    ) -> None:
        self.preallocate = preallocate
        self.snap_count = max(snap_count, 2)
        self.snap_size = snap_size
        self.snapshot_turn = snapshot_turn
        self.log_size = log_size
        self.trust_empty_snapshot = trust_empty_snapshot
        self.autocreate = autocreate
        self.separate = separate
        self.compression = compression
        self.log_folder = log_folder and log_folder.rstrip("/") + "/"
        self.data_folder = data_folder and data_folder.rstrip("/") + "/"


class Recovered:
    """The recovered state.

    Attributes:
        tail: The transactions logged after ``snapshot_zxid``. They are not applied, and may not be committed.
        incomplete: True if the disk has lost history or epochs that were durable (see ``superblock``).
        lost: The last zxid that was durable but is missing, or 0.
        unpaired: True if ``lost`` is missing from a separate dataLogDir.
        committed: The last zxid in ``tail`` that is known to be committed (see ``Store.record_committed``), or 0.
    """

    __slots__ = (
        "accepted_epoch",
        "committed",
        "current_epoch",
        "incomplete",
        "lost",
        "snapshot_zxid",
        "tail",
        "tree",
        "unpaired",
    )

    def __init__(
        self, tree: DataTree, snapshot_zxid: int, tail: list[ZabEntry], accepted_epoch: int, current_epoch: int
    ) -> None:
        self.tree = tree
        self.snapshot_zxid = snapshot_zxid
        self.tail = tail
        self.accepted_epoch = accepted_epoch
        self.current_epoch = current_epoch
        self.incomplete = False
        self.lost = 0
        self.unpaired = False
        self.committed = 0


class _Job:
    """A queued operation. An ``exclusive`` one blocks later operations until it is done."""

    __slots__ = ("done", "exclusive", "start")

    def __init__(self, start: Callable[[Done], None], done: Done, exclusive: bool) -> None:
        self.start = start
        self.done = done
        self.exclusive = exclusive


class Store:
    """A member's log, snapshots and epochs. Call ``recover`` first. The module docstring lists the guarantees."""

    def __init__(
        self,
        log_disk: Disk,
        data_disk: Disk,
        env: Environment,
        settings: StoreSettings,
        superblock: HistorySuperblock | None = None,
    ) -> None:
        """Create the store. Without a ``superblock`` it uses only Apache's files, and cannot detect a truncated log."""
        self._superblock = superblock
        self._log_disk = log_disk
        self._data_disk = data_disk
        self._set_aside_folders: list[str] = []
        self._damaged_snapshots: list[str] = []
        self._env = env
        self._settings = settings
        self._txn_log = TxnLog(log_disk, 0)
        self._jobs: deque[_Job] = deque()
        self._exclusive = False
        self._stopped = False
        self._error: StorageError | None = None
        self._writer: SnapshotWriter | None = None
        self._postponed: list[Step] | None = None
        """The recovery steps that are postponed until a leader repairs the history.

        The superblock is written then too.
        """
        self.snapshot_zxid = -1
        """The zxid of the newest durable snapshot."""
        self.snapshots_taken = 0
        self.snapshot_ms = 0.0
        """The duration of the last snapshot."""
        self._txns_at = 0
        self._bytes_at = 0
        self._txns_due = 0
        self._bytes_due = 0

    def recover(self, check: Callable[[Recovery, Recovered], None] | None = None) -> Recovered:
        """Read the stored state, and queue the repairs ahead of all later writes.

        ``check`` sees that state before any file is changed. Both ``check`` and this method may raise CorruptionError,
        UsageError or StorageError; the member must then not start.
        """
        settings = self._settings
        self._set_aside_folders = set_aside.folders(self._data_disk)
        pairing = volumes.Pairing(self._log_disk, self._data_disk, self._env) if settings.separate else None
        if pairing is not None and pairing.foreign:
            raise StorageError(
                f"{settings.log_folder}{FOLDER} (dataLogDir) was not written together with"
                f" {settings.data_folder}{FOLDER} (dataDir): the two have different ids in {volumes.PATH}"
            )
        found = Recovery(
            self._log_disk,
            self._data_disk,
            settings.log_folder,
            settings.data_folder,
            settings.trust_empty_snapshot,
            settings.autocreate,
        )
        zxid = max(found.snapshot_zxid, 0)
        recovered = Recovered(found.tree, zxid, found.tail, found.accepted_epoch, found.current_epoch)
        superblock = self._superblock
        if superblock is not None:
            missing = pairing is not None and (pairing.other_log if found.tail else pairing.log_missing)
            superblock.recover(found, settings.log_folder, missing)
            recovered.lost = superblock.lost
            recovered.unpaired = superblock.lost > 0 and pairing is not None and pairing.known
            recovered.incomplete = superblock.incomplete
            recovered.committed = superblock.committed
            if superblock.accepted_epoch > found.accepted_epoch:
                recovered.accepted_epoch = superblock.accepted_epoch
                repair = epoch_operations(ACCEPTED_EPOCH, superblock.accepted_epoch)
                found.steps.append((self._data_disk, [*repair, Sync(FOLDER)]))
        if check is not None:
            check(found, recovered)
        self.snapshot_zxid = found.snapshot_zxid
        self._damaged_snapshots = found.damaged_snapshots
        self._txn_log = TxnLog(self._log_disk, found.last_zxid, settings.preallocate, settings.log_size)
        self._reset_due(size_of(found.tree))
        self._txns_at -= len(found.tail)
        self._bytes_at -= sum([len(entry.payload) for entry in found.tail])
        if found.snapshot_zxid < 0:
            self.make_snapshot_due()  # a log without a snapshot is trusted only once
        later = [*found.creation, *([] if pairing is None else pairing.steps)]
        if recovered.lost and recovered.incomplete:
            self._postponed = later
        else:
            found.steps += later
        self._run(lambda finished: self._steps(found.steps, finished), self._repaired)
        if superblock is not None and self._postponed is None:
            self._run(superblock.store, self._superblock_written)  # only now is the recovered history durable
        return recovered

    def _begin_repair(self) -> None:
        """Queue what ``recover`` has postponed. Call it before the history or the current epoch changes."""
        steps, superblock = self._postponed, self._superblock
        if steps is not None and superblock is not None:
            self._postponed = None
            self._run(superblock.store, self._superblock_written)
            self._run(partial(self._steps, steps), self._repaired)

    def settle(self, done: Done) -> None:
        """Call ``done`` when the recovered state and its repairs are durable."""
        self._run(lambda finished: finished(None), done)

    def _repaired(self, error: StorageError | None) -> None:
        if error is not None and not self._stopped:
            _log.error("the data folder could not be repaired: %s", error)

    def stop(self) -> None:
        """Cancel any snapshot in progress. Operations that were already submitted still complete."""
        self._stopped = True
        self._cancel_snapshot()
        if self._superblock is not None:
            self._superblock.flush()

    def cover_log(self, tree: DataTree, serves_alone: bool, deadline: int, done: Done) -> None:
        """After ``stop``, write a snapshot of ``tree``, so that the next start does not need a separate dataLogDir.

        The snapshot is cancelled at ``deadline``. ``serves_alone`` is true for a standalone server that was serving.
        Only such a server may leave out transactions that are logged but not applied: it has replayed its log, so it
        knows that they were never acknowledged.
        """
        zxid = tree.last_zxid
        marking: list[Step] = [(self._data_disk, [Write(volumes.COVERED, 0, [b""]), Sync(FOLDER)])]

        def written(error: StorageError | None) -> None:
            if error is None and self.snapshot_zxid == zxid and (serves_alone or zxid >= self._txn_log.last_zxid):
                self._lower_durable_end(zxid, partial(self._steps, marking, done), done)
            else:
                done(error)

        if not self._settings.separate or self._postponed is not None:
            done(None)
            return
        self._env.call_at(deadline, self._cancel_snapshot)
        # Wait for both disks first, because a cancelled snapshot may still be using the same file name.
        begin = _continuation(partial(self.take_snapshot, tree, written), done)
        self._data_disk.submit([], _continuation(partial(self._run, self._txn_log.flush, begin, False), done))

    # ---- the superblock

    def record_committed(self, zxid: int) -> None:
        """Record, with a delay and without an fsync, that the history up to ``zxid`` is committed."""
        if self._superblock is not None:
            self._superblock.applied(zxid, self._superblock_written)

    def _recording(self, record: Callable[[HistorySuperblock], None], done: Done) -> Done:
        """Return a callback that updates the superblock after a successful write, and then calls ``done``."""
        superblock = self._superblock
        if superblock is None:
            return done

        def written(error: StorageError | None) -> None:
            if error is None:
                record(superblock)
            done(error)

        return written

    def _lower_durable_end(self, zxid: int, then: Callable[[], None], finished: Done) -> None:
        """Call ``then`` when all appends are durable and the superblock claims nothing after ``zxid``."""
        superblock = self._superblock
        if superblock is None:
            self._after_flush(then, finished)
        else:
            self._after_flush(lambda: superblock.lower(zxid, _continuation(then, finished)), finished)

    def _superblock_written(self, error: StorageError | None) -> None:
        if self._error is None:
            self._error = error

    # ---- the log and the epochs

    def append(self, entries: list[ZabEntry], done: Done) -> None:
        """Log ``entries``, which must follow all earlier ones."""
        if self._postponed is not None:
            self._begin_repair()
        done = self._recording(lambda superblock: superblock.logged(entries, self._superblock_written), done)
        if self._exclusive or self._jobs or self._error is not None:
            self._run(lambda finished: self._txn_log.append(entries, finished), done, exclusive=False)
        else:
            self._txn_log.append(entries, done)

    def truncate(self, zxid: int, done: Done) -> None:
        """Remove all transactions after ``zxid``.

        Fails with StorageError if the log lacks ``zxid`` or a snapshot is newer.
        """

        def start(finished: Done) -> None:
            self._cancel_snapshot()
            if zxid < self.snapshot_zxid:
                raise StorageError(
                    f"{self._settings.log_folder}{FOLDER}: the log cannot be truncated to {zxid:#x}, because"
                    f" {SNAPSHOT_PREFIX}.{self.snapshot_zxid:x} already holds later transactions; empty the data "
                    "folder to"
                    " have the member rebuilt from its peers"
                )
            self._lower_durable_end(zxid, lambda: self._truncate_log(zxid, finished), finished)

        self._run(partial(self._keep_unless_contained, zxid, None), self._superblock_written)
        self._run(start, self._recording(lambda superblock: superblock.truncated(zxid, self._superblock_written), done))

    def _truncate_log(self, zxid: int, finished: Done) -> None:
        """Truncate the log after ``zxid``, which it must contain."""
        groups, last = cut_after(self._log_disk, zxid, self.snapshot_zxid)
        last = max(last, self.snapshot_zxid, 0)  # every log contains zxid 0, the state before the first transaction
        if last != zxid:
            raise StorageError(
                f"{self._settings.log_folder}{FOLDER}: the log cannot be truncated after {zxid:#x}, which it does "
                "not hold; before"
                f" that it has {last:#x}"
            )
        self._txn_log.restart(zxid)
        self.make_snapshot_due()
        self._steps([(self._log_disk, group) for group in groups], finished)

    def _keep_unless_contained(self, zxid: int, entries: list[ZabEntry] | None, finished: Done) -> None:
        """Set the history aside if the next operation may lose a write.

        If ``entries`` is None, that operation truncates the log after ``zxid``. Otherwise it installs a snapshot at
        ``zxid``, followed by ``entries``.
        """
        if self._superblock is None:
            finished(None)
            return
        last = self._txn_log.last_zxid
        known = [at for at in (self._superblock.acknowledged, self.snapshot_zxid) if at > zxid and at & LAST_COUNTER]
        # Only a standalone server writes in epoch 0. It commits everything that it logs, and its zxids do not show
        # whether another member has the same transactions.
        standalone = last > 0 and not epoch_of(last) and (entries is not None or last > zxid)
        if standalone or (known and set(known) - {entry.zxid for entry in entries or ()}):
            self._set_aside(False, finished)
        else:
            finished(None)

    def unreviewed(self) -> list[str]:
        """Return the names of the ``set_aside`` folders that no operator has reviewed yet."""
        return [name for name in self._set_aside_folders if self._data_disk.exists(f"{name}/{set_aside.MARKER}")]

    def damaged_snapshots(self) -> list[str]:
        """Return the paths of the snapshots that recovery has skipped as corrupt, and that still exist."""
        return [path for path in self._damaged_snapshots if self._data_disk.exists(path)]

    def _set_aside(self, restores: bool, finished: Done) -> None:
        self._cancel_snapshot()
        folder = set_aside.unused_folder(self._data_disk, self._txn_log.last_zxid)
        self._set_aside_folders.append(folder)
        shown = self._settings.data_folder + folder
        _log.warning("the new history may lack acknowledged transactions, so the present one is kept in %s", shown)

        def copied(error: StorageError | None) -> None:
            remedy = f"The history is unchanged; make room for its copy in {shown}, and start the member again"
            finished(None if error is None else StorageError(f"{error}. {remedy}"))

        steps = set_aside.copy_history(self._log_disk, self._data_disk, self.snapshot_zxid, folder, restores)
        self._after_flush(partial(self._copy, steps, copied), finished)

    def _copy(self, steps: Iterator[Step], finished: Done) -> None:
        step = next(steps, None)
        if step is None:
            finished(None)
        else:
            step[0].submit(step[1], _continuation(partial(self._copy, steps, finished), finished))

    def store_accepted_epoch(self, epoch: int, done: Done) -> None:
        done = self._recording(lambda superblock: superblock.accepted(epoch, self._superblock_written), done)
        self._store_epoch(ACCEPTED_EPOCH, epoch, done)

    def store_current_epoch(self, epoch: int, done: Done) -> None:
        self._begin_repair()
        superblock = self._superblock
        if superblock is None:
            self._store_epoch(CURRENT_EPOCH, epoch, done)
        else:
            self._store_epoch(CURRENT_EPOCH, epoch, _continuation(lambda: superblock.entered(epoch, done), done))

    def _store_epoch(self, name: str, epoch: int, done: Done) -> None:
        operations = [*epoch_operations(name, epoch), Sync(FOLDER)]
        self.in_order(lambda finished: self._data_disk.submit(operations, finished), done)

    def in_order(self, write: Callable[[Done], None], done: Done) -> None:
        """Start ``write`` when all earlier calls are durable, and hold later ones until it calls its callback."""
        self._run(lambda finished: self._after_flush(lambda: write(finished), finished), done)

    def install(self, tree: DataTree, zxid: int, entries: list[ZabEntry], done: Done, restores: bool = False) -> None:
        """Atomically replace the history with ``tree`` and the ``entries`` after it.

        ``tree`` is the leader's state as of ``zxid``, or a backup if ``restores`` is true. See snapshot_install.py.
        """
        self._begin_repair()
        keep = partial(self._set_aside, True) if restores else partial(self._keep_unless_contained, zxid, entries)
        self._run(keep, self._superblock_written)
        done = self._recording(lambda superblock: superblock.installed(zxid, entries, self._superblock_written), done)
        self._run(partial(self._install, tree, zxid, entries), done)

    def _install(self, tree: DataTree, zxid: int, entries: list[ZabEntry], finished: Done) -> None:
        """Run the job of ``install``.

        The nested functions must not use ``tree``. When compiled, they form a reference cycle, which would keep the
        tree in memory.
        """
        last = entries[-1].zxid if entries else zxid
        compression = self._settings.compression
        installation = Installation(zxid, entries[0].zxid if entries else 0, compression)
        self._cancel_snapshot()
        started_at, tree_size = self._env.now(), size_of(tree)
        temporary, _ = snapshot_paths(zxid, PREFIX, compression)

        def written(error: StorageError | None) -> None:
            if error is None and entries:
                TxnLog(self._log_disk, zxid, 0, 0, PREFIX).append(entries, logged)
            else:
                logged(error)

        def logged(error: StorageError | None) -> None:
            if error is None:
                # No write to the old log may reach the disk after the commit point.
                commit = installation.commit(self._data_disk, temporary)
                self._lower_durable_end(zxid, lambda: self._steps([commit], committed), finished)
            else:
                finished(error)

        def committed(error: StorageError | None) -> None:
            if error is not None:
                finished(error)
                return
            self._txn_log.restart(last)
            try:
                steps = installation.steps(self._log_disk, self._data_disk)
            except QuorateError as problem:
                finished(_as_storage_error(problem))
            else:
                self._steps(steps, installed)

        def installed(error: StorageError | None) -> None:
            if error is None:
                self._snapshot_done(zxid, started_at)
                self._reset_due(tree_size)
            finished(error)

        self._writer_of(tree, temporary, 0, written).start()

    # ---- snapshots of the live tree

    def should_snapshot(self, zxid: int) -> bool:
        """Return whether a snapshot of the tree at ``zxid`` is due. It is never due while one is being written."""
        if zxid <= self.snapshot_zxid:
            return False
        log = self._txn_log
        size = self._settings.snap_size
        if log.appended_txns - self._txns_at <= self._txns_due and (
            (size is not None and size <= 0) or log.appended_bytes - self._bytes_at <= self._bytes_due
        ):
            return False
        return self._writer is None and not self._exclusive and self._error is None

    def make_snapshot_due(self) -> None:
        """Request a snapshot as soon as possible, unless the newest one is up to date."""
        if self._txn_log.last_zxid > self.snapshot_zxid:
            self._txns_due = -1

    @property
    def snapshotting(self) -> bool:
        return self._writer is not None

    def check_room(self, tree: DataTree) -> None:
        """Raise StorageError unless the disk has room for two snapshots of ``tree``."""
        size, room = size_of(tree), self._data_disk.free_bytes()
        if room < 2 * size:
            raise StorageError(
                f"{self._settings.data_folder}{FOLDER}: no snapshot is written: it takes {size} bytes, and the disk "
                f"has {room} left, expected {2 * size}"
            )

    def take_snapshot(self, tree: DataTree, done: Done) -> None:
        """Write a snapshot of ``tree`` in small slices, while the tree keeps changing.

        Only one snapshot is written at a time. ``done(None)`` is also called if there was nothing to do, or the
        snapshot was cancelled. If the disk has no room for two snapshots, nothing is written and ``done`` gets an
        error, because filling the disk would stop the member.
        """
        zxid = tree.last_zxid
        if self._writer is not None or self._exclusive or self._error is not None or zxid <= self.snapshot_zxid:
            self._end_later(done, self._error)
            return
        self._reset_due(size_of(tree))
        try:
            self.check_room(tree)
        except StorageError as error:
            self._end_later(done, error)
            return
        self._txn_log.roll()
        started_at = self._env.now()
        temporary, final = snapshot_paths(zxid, "", self._settings.compression)

        def written(error: StorageError | None) -> None:
            if error is not None or writer.cancelled:
                ended(error)
            else:
                self._run(self._txn_log.flush, covered, exclusive=False)

        def covered(error: StorageError | None) -> None:
            if error is not None or writer.cancelled:
                ended(error)
            else:
                # From here on, the snapshot cannot be cancelled: later operations queue behind it on the data disk.
                self._data_disk.submit([Rename(temporary, final), Sync(FOLDER)], visible)

        def visible(error: StorageError | None) -> None:
            if error is None:
                self._snapshot_done(zxid, started_at)
            if self._writer is writer:
                self._writer = None
            self._error = self._error or error
            done(error)

        def ended(error: StorageError | None) -> None:
            if self._writer is writer:
                self._writer = None

            def removed(failure: StorageError | None) -> None:
                # A failed write disables the data disk, so fail the whole store. Without snapshots, the log would grow
                # until its own disk is full.
                self._error = self._error or failure
                done(error)

            self._data_disk.submit([Remove(temporary)], removed)

        writer = self._writer = self._writer_of(tree, temporary, 0 if self._stopped else _PAUSE_FACTOR, written)
        writer.start()

    def _writer_of(self, tree: DataTree, path: str, pause: int, done: Done) -> SnapshotWriter:
        turn = self._settings.snapshot_turn
        pieces = compress(snapshot_file(tree, turn // 4), self._settings.compression)
        return SnapshotWriter(self._data_disk, self._env, path, pieces, turn, pause, done)

    def _snapshot_done(self, zxid: int, started_at: int) -> None:
        self.snapshot_zxid = zxid
        _, replaced = snapshot_paths(zxid, "", self._settings.compression)
        self._damaged_snapshots = [path for path in self._damaged_snapshots if path != replaced]
        self.snapshots_taken += 1
        self.snapshot_ms = (self._env.now() - started_at) / MILLISECOND
        _log.info("snapshot %#x is on disk, after %.0f ms", zxid, self.snapshot_ms)

    def _cancel_snapshot(self) -> None:
        if self._writer is not None:
            self._writer.cancel()
            self._writer = None

    def _reset_due(self, tree_size: int) -> None:
        log = self._txn_log
        half = self._settings.snap_count // 2
        self._txns_at = log.appended_txns
        self._bytes_at = log.appended_bytes
        # The thresholds are random, so that the members of an ensemble do not take snapshots at the same time.
        self._txns_due = half + self._env.random.randrange(half)
        limit = self._settings.snap_size
        if limit is None:
            limit = min(SNAP_SIZE, max(_REPLAYED_BYTES, _REPLAYED_TREES * tree_size))
        self._bytes_due = limit * self._env.random.randrange(SNAP_SIZE // 2, SNAP_SIZE) // SNAP_SIZE

    # ---- sizes, for monitoring

    @property
    def last_zxid(self) -> int:
        """The newest zxid that was appended, recovered or installed."""
        return self._txn_log.last_zxid

    def log_size(self) -> int:
        """Return the bytes in the log directory, including preallocated space."""
        return _folder_size(self._log_disk)

    def snapshot_size(self) -> int:
        """Return the bytes of the newest snapshot."""
        disk = self._data_disk
        names = [name for name in disk.list(FOLDER) if zxid_of(name, SNAPSHOT_PREFIX) == self.snapshot_zxid]
        return max([disk.size(f"{FOLDER}/{name}") for name in names], default=0)

    def data_size(self) -> int:
        """Return the bytes in the data directory, which may be the same as the log directory."""
        return _folder_size(self._data_disk)

    # ---- the job queue

    def _run(self, start: Callable[[Done], None], done: Done, exclusive: bool = True) -> None:
        self._jobs.append(_Job(start, done, exclusive))
        self._next_jobs()

    def _next_jobs(self) -> None:
        while self._jobs and not self._exclusive:
            job = self._jobs.popleft()
            if self._error is not None:
                self._end_later(job.done, self._error)
            else:
                self._begin(job)

    def _begin(self, job: _Job) -> None:
        exclusive = self._exclusive = job.exclusive
        done = job.done  # ``finished`` must not keep the job, whose ``start`` may hold a tree.

        def finished(error: StorageError | None) -> None:
            if error is not None and self._error is None:
                self._error = error
            try:
                done(error)
            finally:
                if exclusive:
                    self._exclusive = False
                    self._next_jobs()

        try:
            job.start(finished)
        except QuorateError as problem:
            self._end_later(finished, _as_storage_error(problem))

    def _end_later(self, done: Done, error: StorageError | None) -> None:
        self._env.call_soon(lambda: done(error))

    def _after_flush(self, then: Callable[[], None], finished: Done) -> None:
        """Call ``then`` when all appends are durable and visible to reads."""
        self._txn_log.flush(_continuation(then, finished))

    def _steps(self, steps: Sequence[tuple[Disk, list[Operation]]], finished: Done, at: int = 0) -> None:
        """Execute the steps in order, making each one durable before the next starts."""
        if at == len(steps):
            finished(None)
            return
        disk, operations = steps[at]

        def stepped(error: StorageError | None) -> None:
            if error is None:
                self._steps(steps, finished, at + 1)
            else:
                finished(error)

        disk.submit(operations, stepped)


def _continuation(then: Callable[[], None], finished: Done) -> Done:
    """Return a callback that calls ``then`` after a successful write, and passes any error to ``finished``."""

    def written(error: StorageError | None) -> None:
        if error is None:
            try:
                then()
            except QuorateError as problem:
                finished(_as_storage_error(problem))
        else:
            finished(error)

    return written


def _folder_size(disk: Disk) -> int:
    """Return the bytes in ``FOLDER``, without temporary files, which the disk's thread may rename at any moment."""
    return sum(disk.size(f"{FOLDER}/{name}") for name in disk.list(FOLDER) if not name.startswith(TEMPORARY_PREFIX))


def _as_storage_error(problem: QuorateError) -> StorageError:
    return problem if isinstance(problem, StorageError) else StorageError(str(problem))
