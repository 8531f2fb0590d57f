"""One partition's log: appends by the leader and by followers, reads and truncation (Kafka's ``UnifiedLog``).

An append updates all in-memory state at once, and queues its bytes for the disk. This module treats batches as opaque:
it reads the header, checks the CRC, and sets the base offset and leader epoch.
"""

from collections.abc import Callable
from logging import getLogger
from struct import Struct
from typing import Final

from quorate.common.disk import Allocate, Remove, Sync
from quorate.errors import StorageError, TooManyOpenFilesError
from quorate.servers.kafka.log import truncation
from quorate.servers.kafka.log.checkpoints import AWAIT_SYNCS
from quorate.servers.kafka.log.damage import Damage, DamageError
from quorate.servers.kafka.log.file_names import FUTURE, REJOINED
from quorate.servers.kafka.log.files.log_files import LoadedLog, LogFiles
from quorate.servers.kafka.log.producer_state import EndTxnMarker, read_marker
from quorate.servers.kafka.log.reader import EMPTY_SLICE, FileSlice, find, missing, read_stored_batch
from quorate.servers.kafka.log.scanner import read_set_aside
from quorate.servers.kafka.log.segment import RECENT, RELATIVE_OFFSET_MAX
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.timestamp_search import TimestampAndOffset, first_since, highest, search
from quorate.servers.kafka.log.transaction_index import pack_aborted
from quorate.servers.kafka.log.validation import DECOMPRESSED_MAX, ClientBatch
from quorate.servers.kafka.log.volume import Steps, Volume
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    CRC_FROM,
    HEADER_SIZE,
    LENGTH_END,
    LOG_FIELDS,
    TRANSACTIONAL,
    batches,
    build,
    check_crc,
    read_batch,
    records,
    set_log_fields,
)
from quorate.servers.kafka.protocol.bounds import BASE_BOUND, check_offset
from quorate.servers.kafka.protocol.checksum import crc32c
from quorate.servers.kafka.protocol.varints import Data

logger = getLogger(__name__)

_COORDINATOR_TOPICS: Final = ("__consumer_offsets", "__transaction_state")
_LOG_FIELDS_SIZE: Final = LOG_FIELDS.size
_unpack_header: Final = Struct(">qiibIhi8xqqhi").unpack_from
"""Return the fields of a batch header, except for the base timestamp and the record count."""
_pack_log_fields: Final = LOG_FIELDS.pack

_Batch = tuple[int, int, int, int, int, int, int, int, int, EndTxnMarker | None]
"""A checked batch.

The fields are the first and last offset, size, leader epoch, maximum timestamp, attributes, producer id, producer
epoch, first sequence number, and the batch's transaction marker, if any.
"""


class LogAppendInfo:
    """The result of an append.

    ``log_append_time`` is in milliseconds, or -1 if the topic keeps the clients' timestamps. ``duplicate`` means that
    a batch with these sequence numbers was appended earlier. The offsets and ``log_append_time`` are then that batch's
    offsets and maximum timestamp. Call ``confirm_duplicate`` before acknowledging a duplicate.
    """

    __slots__ = ("duplicate", "first_offset", "last_offset", "log_append_time", "log_start_offset")

    def __init__(
        self, first_offset: int, last_offset: int, log_append_time: int, log_start_offset: int, duplicate: bool = False
    ) -> None:
        self.first_offset = first_offset
        self.last_offset = last_offset
        self.log_append_time = log_append_time
        self.log_start_offset = log_start_offset
        self.duplicate = duplicate


def _is_retry(sent: Data, stored: bytes, max_timestamp: int) -> bool:
    """Return whether the batch ``sent`` has the keys and values of ``stored``. Raises KafkaError if one is corrupt.

    The bytes may differ: some clients encode a retry again with the current time, and the broker may have stamped,
    recompressed or compacted the batch. If no record of the stored batch is left, only its ``max_timestamp`` is
    compared.
    """
    if stored[CRC_FROM:] == bytes(sent[CRC_FROM:]):
        return True
    header = read_batch(sent)
    if not stored or not (old := read_batch(stored)).count:
        return header.max_timestamp == max_timestamp
    new = {each.offset: (each.key, each.value) for each in records(sent, 0, header, DECOMPRESSED_MAX)}
    for each in records(stored, 0, old, DECOMPRESSED_MAX):
        if new.get(each.offset - old.base_offset) != (each.key, each.value):
            return False
    return True


class PartitionLog(LogFiles):
    """The log of one partition, which :class:`LogDirectory` creates.

    Changes take effect at once for the caller: ``end_offset``, ``epochs`` and ``producers`` include an append when it
    returns. The file is written later, and ``written_offset`` and ``durable_offset`` show the progress. ``settings``
    can be replaced while the log is open.

    After the directory has failed, every method that can raise KafkaError raises KAFKA_STORAGE_ERROR.
    """

    __slots__ = ("_refilled_at", "moving", "partition", "topic", "topic_id", "uncleanable")

    def __init__(
        self, volume: Volume, topic: str, partition: int, topic_id: bytes, settings: LogConfig, loaded: LoadedLog
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.topic_id = topic_id
        """The topic id, 16 bytes."""
        self._refilled_at = -1
        self.uncleanable = False
        """Whether the cleaner has found a batch that it cannot read."""
        self.moving = False
        """Whether the log is being copied to another directory.

        Compaction waits meanwhile, because the copy could otherwise miss tombstones and markers.
        """
        super().__init__(volume, loaded.segments[0].folder, settings, loaded)

    @property
    def is_future(self) -> bool:
        """Whether this is the copy that a move between log directories writes."""
        return self.folder.endswith(FUTURE)

    @property
    def written_offset(self) -> int:
        """See ``LogFlusher.written_offset``. Hot paths read that field, which saves this call."""
        return self.flusher.written_offset

    @property
    def durable_offset(self) -> int:
        """See ``LogFlusher.durable_offset``."""
        return self.flusher.durable_offset

    @property
    def incomplete(self) -> bool:
        """Whether records were lost from the end of the log, or may have been lost (see ``LogHealth.rejoined``)."""
        return self.health.expected_end >= 0 or self.health.rejoined

    @property
    def rejoined(self) -> bool:
        """See ``LogHealth.rejoined``."""
        return self.health.rejoined

    @property
    def last_epoch(self) -> int:
        """The newest leader epoch that is not corrupt, or -1 if there is none."""
        health = self.health
        return self.epochs.latest if health.credible_epoch is None or health.damage is None else health.credible_epoch

    @property
    def truncating(self) -> bool:
        """Whether a truncation or repair is reading the files. Nothing may be appended meanwhile."""
        return self.tasks.truncation is not None

    @property
    def last_stable_offset(self) -> int:
        """The offset up to which read_committed consumers may read. As in Kafka, it is never below the log start."""
        return max(self.start_offset, self.producers.last_stable_offset(self.high_watermark))

    # ---- appending

    def append_as_leader(
        self, data: Data | ClientBatch, leader_epoch: int, now_ms: int, *, client: bool = True
    ) -> LogAppendInfo:
        """Validate batches, assign their offsets and append them.

        Args:
            data: The encoded batches, or a producer's batch as a ``ClientBatch``.
            leader_epoch: The leader epoch to write into the batches.
            now_ms: The wall-clock time, in milliseconds.
            client: True for a producer's single batch, which is validated as in Kafka. False for the broker's own
                batches, which may be control batches and only get their offsets.

        Raises:
            KafkaError: Nothing was appended. If Kafka would list the invalid records, the error is a
                ``RecordValidationError``.
        """
        if self.volume.error is not None:
            raise self.volume.failure()
        if not client:
            assert not isinstance(data, ClientBatch)
            return self._append_internal(data, leader_epoch)
        batch = data if isinstance(data, ClientBatch) else ClientBatch(data, self._settings, self.folder, now_ms)
        view = batch.result(now_ms)
        size = len(view)
        _, length, _, _, _, attributes, delta, time, producer, producer_epoch, sequence = _unpack_header(view)
        transactional = attributes & TRANSACTIONAL != 0
        if producer >= 0 and not self.producers.expects(producer, producer_epoch, sequence, transactional):
            state = self.producers.states.get(producer)
            if state is None or state.next_sequence != sequence or state.epoch != producer_epoch:
                last_sequence = (sequence + delta) & 0x7FFFFFFF
                if self.volume.schedule.safeguards:
                    outdated = state is not None and state.may_be_outdated(
                        max(self.evidence.gaps_end, self.evidence.cleaned_offset),
                        now_ms - self.volume.schedule.producer_expiration,
                    )
                    known = self.producers.check(
                        producer, producer_epoch, sequence, last_sequence, self.start_offset, outdated=outdated
                    )
                else:
                    known = self.producers.check_as_kafka(
                        producer, producer_epoch, sequence, last_sequence, transactional
                    )
                if known is not None:
                    return LogAppendInfo(known[2], known[3], known[4], self.start_offset, True)
            if state is not None and state.txn_first_offset >= 0 and not transactional:
                raise KafkaError(ErrorCode.INVALID_TXN_STATE)
        first = self.end_offset
        last = first + delta
        segment = self.segments.active
        if (
            time > segment.roll_time
            or segment.size + size > self.segment_bytes
            or last - segment.base_offset > RELATIVE_OFFSET_MAX
        ):
            segment = self.maybe_roll(first, last, size, time)
        if leader_epoch != self.epochs.latest:
            self.epochs.assign(leader_epoch, first)
        segment.add(last, size, time)
        self.end_offset = end = last + 1
        self.writer.write(segment, size, end, (_pack_log_fields(first, length, leader_epoch), view[_LOG_FIELDS_SIZE:]))
        if producer >= 0:
            self.producers.add(producer, producer_epoch, sequence, first, last, time, transactional)
        if len(segment.last_offsets) > RECENT:
            self.index_recent()
        return LogAppendInfo(first, last, now_ms if self._settings.log_append_time else -1, self.start_offset)

    def confirm_duplicate(
        self, sent: Data, known: LogAppendInfo, done: Callable[[LogAppendInfo | KafkaError], None]
    ) -> None:
        """Check that ``sent`` has the same records as the stored batch ``known``, and then pass ``known`` to ``done``.

        The stored batch must already be in the file. Sequence numbers alone prove nothing if two producers use one id.
        If the records differ, ``done`` gets OUT_OF_ORDER_SEQUENCE_NUMBER. Clients then report an error, or write the
        records with a new epoch.
        """
        self.volume.run(self._confirm_duplicate(sent, known, done))

    def _confirm_duplicate(
        self, sent: Data, known: LogAppendInfo, done: Callable[[LogAppendInfo | KafkaError], None]
    ) -> Steps:
        result: LogAppendInfo | KafkaError = known
        try:
            cached = self.read_tail(known.first_offset, known.last_offset + 1, self.segment_bytes)
            if cached is not None:
                stored = cached[0]
            else:
                stored = yield from read_stored_batch(self, known.first_offset)
            if not _is_retry(sent, stored, known.log_append_time):
                result = KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        except DamageError:
            result = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR)  # The client retries, and a healthy replica takes over.
        except KafkaError as error:
            result = error
        done(result)

    def _append_internal(self, data: Data, leader_epoch: int) -> LogAppendInfo:
        copy = bytearray(data)
        first = following = self.end_offset
        found: list[_Batch] = []
        for at, batch in batches(copy):
            set_log_fields(copy, at, following, leader_epoch)
            last = following + batch.last_offset_delta
            marker = read_marker(copy, at, batch) if batch.control and batch.producer_id >= 0 else None
            producer = batch.producer_id, batch.producer_epoch, batch.base_sequence
            found.append(
                (following, last, batch.size, leader_epoch, batch.max_timestamp, batch.attributes, *producer, marker)
            )
            following = last + 1
        if not found:
            raise KafkaError(ErrorCode.INVALID_RECORD, "there is no batch to append")
        self._store(memoryview(copy), found)
        return LogAppendInfo(first, following - 1, -1, self.start_offset)

    def append_as_follower(self, data: Data, leader_epoch: int) -> None:
        """Append the leader's batches, which already have offsets. Offsets that compaction removed may be missing.

        ``leader_epoch`` is that of the fetch request. Batches with a later epoch are dropped, because the leader was
        deposed while it sent the response (KAFKA-18723). A truncated batch at the end of ``data`` is also dropped.

        Raises:
            KafkaError: A batch is corrupt, or its offsets are invalid or already in the log. Nothing was appended.
        """
        if self.volume.error is not None:
            raise self.volume.failure()
        view = memoryview(data)
        following = self.end_offset
        found: list[_Batch] = []
        at, available = 0, len(view)
        # This loop runs for every replicated batch, so the checks are inline. The functions that raise the errors are
        # called only for a suspicious batch.
        while available - at >= HEADER_SIZE:
            first, size, epoch, magic, crc, attributes, delta, time, producer, producer_epoch, sequence = (
                _unpack_header(view, at)
            )
            size += LENGTH_END
            stop, last = at + size, first + delta
            if stop > available:
                break
            if magic != 2 or size < HEADER_SIZE:
                read_batch(view, at)
            if epoch > leader_epoch:
                break
            if crc32c(view[at + CRC_FROM : stop]) != crc:
                check_crc(view, at, read_batch(view, at))
            if delta < 0 or last > BASE_BOUND:
                check_offset("last offset of a batch", last, first, self.volume.env.wall_ms)
            marker = read_marker(view, at, read_batch(view, at)) if attributes & CONTROL else None
            if first < following and (found or first < 0 or self.start_offset < following or last < following):
                raise KafkaError(
                    ErrorCode.INVALID_RECORD,
                    f"{self.folder}: the leader sent offset {first}, expected {following} or later",
                )
            found.append((first, last, size, epoch, time, attributes, producer, producer_epoch, sequence, marker))
            at, following = stop, last + 1
        if not found:
            return
        if found[0][0] < self.end_offset:
            # DeleteRecords moved the leader's start offset into the middle of a batch, and this empty log starts there.
            start = self.start_offset
            truncation.truncate_fully(self, found[0][0])
            self.increment_start_offset(start)
        self._store(view, found)

    def _store(self, view: memoryview, found: list[_Batch]) -> None:
        """Append the batches at the start of ``view``, which already have offsets."""
        segment, epochs, producers = self.segments.active, self.epochs, self.producers
        begin = end = 0
        for first, last, size, epoch, time, attributes, producer, producer_epoch, sequence, marker in found:
            if (
                time > segment.roll_time
                or segment.size + size > self.segment_bytes
                or last - segment.base_offset > RELATIVE_OFFSET_MAX
            ):
                if begin < end:
                    # A roll syncs the segment, so all of its writes must be submitted first.
                    self.writer.write(segment, end - begin, self.end_offset, (view[begin:end],))
                    begin = end
                segment = self.maybe_roll(first, last, size, time)
            if first > self.end_offset:
                producers.forgotten = True  # the gap may have held the last batch of an expired producer
                if first > self.evidence.gaps_end:
                    self.evidence.allow_batch_gaps(found[-1][0])  # once for all of these batches
                    self.writer.write_evidence(self.end_offset)
            if epoch != epochs.latest and epoch >= 0:
                # The leader's log, and with it its first epoch, may start in a gap.
                epochs.assign(epoch, first if epochs.latest >= 0 else self.end_offset)
            if producer >= 0:
                if not attributes & CONTROL:
                    transactional = attributes & TRANSACTIONAL != 0
                    producers.add(producer, producer_epoch, sequence, first, last, time, transactional)
                elif marker and (aborted := producers.add_marker(producer, producer_epoch, last, marker)):
                    self.volume.enqueue([segment.add_aborted(pack_aborted([aborted]))], self.volume.check)
            segment.add(last, size, time)
            self.end_offset = last + 1
            end += size
        self.writer.write(segment, end - begin, self.end_offset, (view[begin:end],))
        if len(segment.last_offsets) > RECENT:
            self.index_recent()

    # ---- reading

    def read(
        self,
        offset: int,
        max_bytes: int,
        below: int,
        done: Callable[[FileSlice | KafkaError], None],
        *,
        at_least_one: bool = True,
    ) -> None:
        """Locate complete batches, starting with the one that contains ``offset``.

        Args:
            offset: The first offset that the caller needs.
            max_bytes: The maximum total size.
            below: Only batches before this offset are returned.
            done: Called once with the result, immediately if no disk read is needed. It gets OFFSET_OUT_OF_RANGE for
                an offset before the log start offset or after the log end offset.
            at_least_one: Whether the first batch is returned even if it exceeds ``max_bytes``.
        """
        if self.volume.error is not None:
            done(self.volume.failure())
            return
        if self.deleted:
            done(KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
            return
        if not self.start_offset <= offset <= self.end_offset:
            done(KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE))
            return
        below = min(below, self.flusher.written_offset)
        if offset >= below:
            done(EMPTY_SLICE)
            return
        segment = self.segments.active
        if offset < segment.recent_from:
            self.volume.run(find(self, offset, max_bytes, below, done, at_least_one))
            return
        position, stop, end = segment.find_range(offset, below, max_bytes, at_least_one)
        if stop <= position:
            done(EMPTY_SLICE)
            return
        try:
            file = self.volume.disk.file(segment.path)
        except TooManyOpenFilesError:
            # ``find`` waits until a file descriptor is free.
            self.volume.run(find(self, offset, max_bytes, below, done, at_least_one))
        except StorageError as error:
            self.volume.fail(error)
            done(self.volume.failure())
        else:
            done(FileSlice(file, position, stop - position, end))

    def read_tail(self, offset: int, below: int, max_bytes: int) -> tuple[bytes, int] | None:
        """Return the batches that ``read`` would locate and the offset after them, if they are in memory.

        The result has at least one batch and at most ``max_bytes``. If that is not possible, or if there is an error,
        the result is None, and the caller uses ``read``. Readers whose range is exactly one cached write all get the
        same bytes object.
        """
        segment = self.segments.active
        if below > self.flusher.written_offset:
            below = self.flusher.written_offset
        if not segment.recent_from <= offset < below or offset < self.start_offset or self.volume.error is not None:
            return None
        position, stop, end = segment.find_range(offset, below, max_bytes, False)
        data = self.writer.tail.read(position, stop) if position < stop else None
        return None if data is None else (data, end)

    def offset_for_time(self, timestamp: int, done: Callable[[TimestampAndOffset | KafkaError], None]) -> None:
        """Find the first record whose timestamp is at least ``timestamp``."""
        self.volume.run(search(self, lambda: first_since(self, timestamp, self.start_offset), done))

    def max_timestamp(self, done: Callable[[TimestampAndOffset | KafkaError], None]) -> None:
        """Find the record with the highest timestamp."""
        self.volume.run(search(self, lambda: highest(self), done))

    # ---- truncation and repair

    def truncate(self, offset: int) -> None:
        """Remove all records from ``offset`` on, including the whole batch that contains it. Raises KafkaError.

        If ``truncating`` is true afterwards, the log is still unchanged, and ``tasks.on_change`` is called at the end.
        """
        if self.volume.error is not None:
            raise self.volume.failure()
        self.tasks.cancel_truncation()
        if offset >= self.end_offset:
            self.epochs.truncate_from_end(self.end_offset)  # drop an epoch that this replica led without any record
        elif offset < self.segments.all[0].base_offset:
            self.truncate_fully(offset)
        else:
            truncation.truncate(self, offset)

    def set_aside(self, offset: int, *, tail: bool = False) -> None:
        """Truncate as ``truncate`` does, but keep the removed records in ``*.damaged`` files.

        With ``tail``, the files get the suffix ``TAIL`` instead.
        """
        if self.volume.error is not None:
            raise self.volume.failure()
        self.tasks.cancel_truncation()
        truncation.set_aside(self, offset, tail=tail)

    def repair(self) -> None:
        """Truncate a damaged log to ``repair_offset`` or earlier, as ``truncate`` does, and set the rest aside."""
        if self.volume.error is not None:
            raise self.volume.failure()
        self._refilled_at = -1
        truncation.repair(self)

    def check_epochs(self, current: int, *, replicated: bool) -> None:
        """Report batches whose leader epoch is above ``current`` or contradicts the recorded one. Call it at start-up.

        Recovery takes epochs from the batches, where a flipped bit can hide that a log has diverged. A log without
        other replicas is served as it is, because the cluster may be running on older metadata.
        """
        written_epoch = self.evidence.written_epoch
        highest = current if written_epoch < 0 else min(current, written_epoch)
        first = max(self.evidence.written_epoch_start, self.start_offset)
        epoch, offset = next((entry for entry in self.epochs.entries() if entry[0] > highest), (-1, self.end_offset))
        credible = self.epochs.epoch_of(offset - 1)
        # In earlier segments, compaction may have removed the batch that started the epoch.
        if (
            self.segments.active.base_offset <= first < offset
            and self.epochs.epoch_of(first) < written_epoch <= current
        ):
            epoch, offset, credible = self.epochs.epoch_of(first), first, written_epoch
        if offset >= self.end_offset:
            return
        if replicated:
            self.health.distrust_epochs_after(credible)
            reason = f"a batch has leader epoch {epoch}, which contradicts the last epoch written, {highest}"
            self.report(Damage(self.segments.containing(offset).path, 0, offset, self.end_offset, reason))
        else:
            self.evidence.allow_any_epochs(self.end_offset)
            self.save_manifest()

    def refill(self, leader_epoch: int) -> None:
        """Append the next batches from the files that ``repair`` set aside, because the leader's copy is damaged.

        ``truncating`` is true meanwhile. The epoch of the next fetch shows whether the leader has the same history.
        """
        if self.health.set_aside and not self.truncating and self._refilled_at != self.end_offset:
            self.tasks.begin_truncation(self._refill(leader_epoch))

    def _refill(self, leader_epoch: int) -> Steps:
        yield self.volume.submit()  # wait for the renames that set the files aside
        offset, data = self.end_offset, b""
        try:
            for each in self.health.set_aside:
                data = data or (yield from read_set_aside(self.volume, each, offset))
            if data and read_batch(data).leader_epoch >= self.epochs.latest and not self.damaged:
                self.append_as_follower(data, leader_epoch)
        except (KafkaError, StorageError) as error:
            logger.warning("%s: offset %d cannot be restored from the files set aside: %s", self.folder, offset, error)
        self.tasks.end_truncation()
        self._refilled_at = offset
        self.tasks.on_change()

    def discard_set_aside(self) -> None:
        """Delete the files that ``repair`` set aside if the log has their records.

        Call this method after the replica has returned to the ISR.
        """
        for each in self.health.take_set_aside():
            paths, last = [segment.path for segment in each.segments], each.end - 1
            epoch = each.epochs.epoch_of(last)
            if last < self.start_offset or (last < self.end_offset and self.epochs.epoch_of(last) == epoch):
                logger.info("%s is repaired; %d files that were set aside are deleted", self.folder, len(paths))
                self.tasks.run(self._discard_once_synced(paths))
            else:
                logger.warning(
                    "%s is repaired; %s may have records that the leader lacks", self.folder, ", ".join(paths)
                )

    def _discard_once_synced(self, paths: list[str]) -> Steps:
        """Sync this log, and then delete the set-aside files. Until the sync, they may be the only durable copy."""
        yield from self.flush_all()
        yield from self.volume.discard_later(paths, 0)

    def skip_lost(self, leader_epoch: int) -> None:
        """As the leader, append an empty batch at each end of the lost offset range, so that readers skip the range.

        The range reaches from the log end offset up to ``expected_end``.
        """
        end, expected = self.end_offset, self.expected_end
        if end >= expected or self.volume.error is not None:
            return
        for offset in sorted({end, expected - 1}):
            empty = build([], base_offset=offset, last_offset=offset, leader_epoch=leader_epoch)
            self.append_as_follower(empty, leader_epoch)
        if (first := self.producers.first_open(end)) < end:
            self.report_unresolved(first, expected)

    def accept_loss(self) -> None:
        """Continue without the records that this incomplete log has lost, because no replica has them.

        If their offsets are known, they stay unused, so that consumers get an error there instead of other records.
        """
        if self.health.rejoined:
            self.health.rejoined = False
            self.volume.enqueue(
                [Remove(f"{self.folder}/{REJOINED}"), Sync(self.folder), AWAIT_SYNCS], self.volume.check
            )
            if not (self.incomplete or self.lost):
                return
        end, expected = self.end_offset, max(self.health.accept_loss(), self.end_offset)
        logger.error("%s: no replica has the lost records; the log continues at offset %d", self.folder, expected)
        if expected > end:
            short = self.segments.active
            self.end_offset = expected
            self.flusher.skip_to(expected)
            self.roll(expected)
            self.report(missing(short, end, expected))
            if (first := self.producers.first_open(end)) < end:
                self.report_unresolved(first, expected)
        self.save_manifest()

    def missing_head_end(self) -> int:
        """If the log's first damage is that its oldest segments are missing, return the offset at which it resumes.

        That is the base offset of the oldest segment that still exists. Operators delete old segments to free disk
        space.

        The result is -1 for any other damage. It is also -1 if the only cleanup policy is compaction, because the
        oldest segments then hold current values. As in Kafka, a coordinator's log may resume even though it is
        compacted. Otherwise none of its groups or transactions could be served.
        """
        damage = self.health.damage
        may_skip = self._settings.delete or self.topic in _COORDINATOR_TOPICS
        if damage is None or not may_skip or self.incomplete or self.compacting:
            return -1
        for segment in self.segments.starting_with(self.start_offset):
            if (segment.size or segment is self.segments.active) and self.volume.disk.exists(segment.path):
                return segment.base_offset if damage.end <= segment.base_offset else -1
        return -1

    def skip_missing_head(self, offset: int) -> None:
        """Start the log at ``offset``, because no replica serves the earlier records.

        ``offset`` must not exceed ``missing_head_end``.
        """
        logger.warning(
            "%s: no replica has the segments before offset %d; the log now starts there", self.folder, offset
        )
        # Set aside an empty file in place of the lost segments, so that the operator sees the loss.
        note = self.volume.aside_path(self.segments.containing(self.start_offset).path)
        self.volume.enqueue([Allocate(note, 0)], self.volume.check)
        # After a crash, the checkpointed high watermark may be below ``offset``.
        self.high_watermark = max(self.high_watermark, offset)
        self.increment_start_offset(offset)

    def truncate_fully(self, start: int) -> None:
        """Remove all records, and continue the log at ``start``. Raises KafkaError."""
        if self.volume.error is not None:
            raise self.volume.failure()
        truncation.truncate_fully(self, start)

    def delete_before(self, offset: int) -> None:
        """Raise the log start offset, for DeleteRecords or for a follower that learns its leader's start offset.

        An offset before the current start changes nothing.

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE if ``offset`` is above the high watermark.
        """
        if self.volume.error is not None:
            raise self.volume.failure()
        if offset > self.high_watermark:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        self.increment_start_offset(offset)
