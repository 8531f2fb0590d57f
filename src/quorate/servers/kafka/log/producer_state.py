"""The state of the producers of a partition: duplicates, sequence gaps, fenced epochs and open transactions.

A producer numbers its records. The log keeps each producer's last five batches, which is as many as it may have in
flight, and so recognizes a retry. The rules are those of Kafka's ``ProducerStateManager`` and ``ProducerAppendInfo``. A
``.snapshot`` file holds the state at the start of each segment.

A broker may know a million pairs of a producer and a partition. Each state is therefore one packed bytes object, which
takes a fifth of the memory of objects with attributes, and which the garbage collector does not visit.
"""

from collections.abc import Generator, Iterable, Iterator, Mapping
from heapq import heappop, heappush
from struct import Struct
from typing import Final, NamedTuple

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.log.schedule import DEFAULT_SCHEDULE
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CONTROL, HEADER_SIZE, TRANSACTIONAL, BatchHeader, records
from quorate.servers.kafka.protocol.checksum import crc32c
from quorate.servers.kafka.protocol.varints import Data

EXPIRATION: Final = DEFAULT_SCHEDULE.producer_expiration * MILLISECOND
"""The default of ``producer.id.expiration.ms``. A producer that is idle for this long expires."""
PRODUCERS_RETAINED: Final = 1000
"""The number of most recent producers that survive a restart, even if the clock says that they have expired.

Kafka expires all producers when a broker's clock is set a day ahead, and then accepts their batches twice.
"""
STEP_PRODUCERS: Final = 250
"""The number of producers that one step encodes or decodes. That takes about a millisecond."""

_BATCHES_RETAINED: Final = 5
_HALF_SEQUENCE_RANGE: Final = 1 << 30
"""Sequence numbers wrap around. One precedes another if it is less than this far behind."""
_HEAD: Final = Struct(">hIi")
"""Version, CRC of the following bytes, number of entries."""
_CRC_END: Final = 6
_ENTRY: Final = Struct(">qhiqiqiq")
"""Producer id, epoch, last sequence, last offset, offset delta, timestamp, coordinator epoch, transaction start."""
_MARKER: Final = Struct(">hh")
_COORDINATOR: Final = Struct(">hi")
_BATCH: Final = Struct("<iiQq")
"""A retained batch: first sequence number, offset delta, next offset, timestamp. An unused one is all zeros."""
_STATE: Final = Struct(f"<{_BATCHES_RETAINED * _BATCH.size}shiqqiqQ")
"""The fields of ``ProducerStateEntry``. The structs below are views of the same layout, for the frequent operations."""
_IDLE_AT: Final = _STATE.size - 8
_unpack_expected: Final = Struct(f"<{_BATCHES_RETAINED * _BATCH.size}xhiq8x12s8x").unpack
"""Return the epoch, the next sequence number, the transaction start, and two rarely changed fields as raw bytes."""
_pack_added: Final = Struct(f"{_BATCH.format}{(_BATCHES_RETAINED - 1) * _BATCH.size}shiqq12s8x").pack
"""Pack a state from the new batch, the four newest batches of the old state, and the other fields."""
_IDLE: Final = Struct("<Q")
_USUAL_MARKER: Final = Struct(">8sB3siB")
"""The record of a marker as brokers write it: ``_BEFORE_TYPE``, type, ``_BEFORE_EPOCH``, epoch, header count."""
_BEFORE_TYPE: Final = b"\x20\0\0\0\x08\0\0\0"
_BEFORE_EPOCH: Final = b"\x0c\0\0"
_USUAL_BATCH: Final = (HEADER_SIZE + _USUAL_MARKER.size, TRANSACTIONAL | CONTROL, 1, 0)
"""The size, attributes, record count and last offset delta of such a marker's batch."""
_ABORT: Final = 0
_COMMIT: Final = 1


BatchMetadata = tuple[int, int, int, int, int]
"""A producer's batch: first and last sequence number, first and last offset, and maximum timestamp (ms)."""


class AbortedTxn(NamedTuple):
    """An entry of the transaction index.

    ``last_offset`` is the offset of the abort marker, and ``last_stable_offset`` is the value at the time of the abort.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


class EndTxnMarker(NamedTuple):
    """The content of the control batch that ends a transaction."""

    abort: bool
    coordinator_epoch: int
    timestamp: int


def read_marker(data: Data, at: int, batch: BatchHeader) -> EndTxnMarker | None:
    """Return the marker in the control batch at ``at``, or None if it has another type or compaction emptied it."""
    if (batch.size, batch.attributes, batch.count, batch.last_offset_delta) == _USUAL_BATCH:
        start, code, middle, epoch, headers = _USUAL_MARKER.unpack_from(data, at + HEADER_SIZE)
        if start == _BEFORE_TYPE and code <= _COMMIT and middle == _BEFORE_EPOCH and not headers:
            return EndTxnMarker(code == _ABORT, epoch, batch.base_timestamp)
    record = next(records(data, at, batch, batch.size), None)
    if record is None or record.key is None or len(record.key) < _MARKER.size:
        return None
    kind: int = _MARKER.unpack_from(record.key)[1]
    if kind not in (_ABORT, _COMMIT) or record.value is None or len(record.value) < _COORDINATOR.size:
        return None
    return EndTxnMarker(kind == _ABORT, _COORDINATOR.unpack_from(record.value)[1], record.timestamp)


class ProducerStateEntry(NamedTuple):
    """The state of one producer at one moment. The defaults describe a producer that has written nothing."""

    packed_batches: bytes = b""
    """The retained batches, newest first."""
    epoch: int = 0
    next_sequence: int = 0
    """The sequence number that the next batch must have."""
    txn_first_offset: int = -1
    """The first offset of the open transaction, or -1."""
    timestamp: int = -1
    """The timestamp of the last batch or marker, from the client's or the coordinator's clock."""
    coordinator_epoch: int = -1
    last_marker_offset: int = -1
    """The offset of the producer's last marker, or -1 if this process has seen none."""
    idle_since: int = 0
    """The time (ms) of the first expiration check after the last write, plus 1. It is 0 before that check."""

    @property
    def batches(self) -> list[BatchMetadata]:
        """The retained batches, oldest first."""
        return [
            (first, (first + delta) & 0x7FFFFFFF, end - 1 - delta, end - 1, timestamp)
            for first, delta, end, timestamp in _BATCH.iter_unpack(self.packed_batches)
            if end
        ][::-1]

    @property
    def last_offset(self) -> int:
        """The last offset of the newest batch, or -1 if there is no batch."""
        return _last_offset(self.packed_batches)

    def may_be_outdated(self, gaps_end: int, expired_ms: int) -> bool:
        """Return whether compaction may have removed later batches of the producer, as it does after expiration.

        The log has no gaps from the offset ``gaps_end`` on. Timestamps up to ``expired_ms`` count as expired.
        """
        return self.last_offset < gaps_end and self.timestamp <= expired_ms and self.txn_first_offset < 0


_UNKNOWN: Final = _STATE.pack(*ProducerStateEntry())


def _unpack(state: bytes) -> ProducerStateEntry:
    return ProducerStateEntry._make(_STATE.unpack(state))


def _last_offset(state: bytes) -> int:
    end: int = _BATCH.unpack_from(state)[2]
    return end - 1


class _Entries(Mapping[int, ProducerStateEntry]):
    """A read-only view that unpacks states on access."""

    __slots__ = ("_packed",)

    def __init__(self, packed: dict[int, bytes]) -> None:
        self._packed = packed

    def __getitem__(self, producer_id: int) -> ProducerStateEntry:
        return _unpack(self._packed[producer_id])

    def __iter__(self) -> Iterator[int]:
        return iter(self._packed)

    def __len__(self) -> int:
        return len(self._packed)


class ProducerStateManager:
    """The states of all producers of a log. ``states`` is keyed by producer id."""

    __slots__ = ("_completed", "_open", "_packed", "forgotten", "last_marker", "rejected", "states")

    def __init__(self) -> None:
        self.forgotten = False
        """Whether producers may be missing, because they expired here or the leader compacted their batches away."""
        self.last_marker = -1
        """No transaction marker comes after this offset. It is -1 if no marker is known."""
        self._packed: dict[int, bytes] = {}
        self.states: Mapping[int, ProducerStateEntry] = _Entries(self._packed)
        self.rejected: dict[int, tuple[int, int, int]] = {}
        """The producers that have no batch in this log yet, and got a retriable error from this broker.

        Each entry has the producer's epoch, and the sequence numbers of the first and the last batch in its latest
        round of attempts.
        """
        self._open: dict[int, int] = {}
        """The producer of each open transaction, keyed and ordered by the transaction's first offset."""
        self._completed: dict[int, int] = {}
        """The marker offset of each transaction whose marker may be above the high watermark, by first offset."""

    # ---- appending

    def expects(self, producer_id: int, epoch: int, first: int, transactional: bool) -> bool:
        """Return whether a batch with the sequence number ``first`` simply continues its producer's batches.

        Such a batch needs no ``check``, and does not conflict with an open transaction.
        """
        known_epoch, expected, txn_first, _ = _unpack_expected(self._packed.get(producer_id, _UNKNOWN))
        return first == expected and epoch == known_epoch and (transactional or txn_first < 0)

    def check(
        self, producer_id: int, epoch: int, first: int, last: int, log_start: int, *, outdated: bool = False
    ) -> BatchMetadata | None:
        """Check a client's batch with the sequence numbers ``first`` to ``last``.

        See ``_check_first_batch`` for an unknown producer. A known producer may skip sequence numbers only if its state
        may be ``outdated``.

        A batch that is older than the retained ones is out of order. It never gets DUPLICATE_SEQUENCE_NUMBER: clients
        treat that as success, and nothing shows that the log has this batch.

        Returns:
            The batch in the log that has the same sequence numbers, or None if this one is new.

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH, OUT_OF_ORDER_SEQUENCE_NUMBER, or NOT_ENOUGH_REPLICAS if the producer has
                to retry. The caller records that with ``reject``.
        """
        state = self.states.get(producer_id)
        if state is None:
            self._check_first_batch(producer_id, epoch, first, bool(log_start) or self.forgotten)
            return None
        if epoch == state.epoch and state.last_offset >= 0:
            for batch in state.batches:
                if batch[0] == first and batch[1] == last:
                    return batch
            skipped = (first - state.next_sequence) & 0x7FFFFFFF
            if skipped and not (outdated and skipped < _HALF_SEQUENCE_RANGE):
                raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        elif epoch < state.epoch:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)
        elif epoch == state.epoch:
            # The log has only a marker of this producer, as when the topic was created again during a transaction.
            self._check_first_batch(producer_id, epoch, first, outdated)
        elif first != 0 and not outdated:
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        return None

    def check_as_kafka(
        self, producer_id: int, epoch: int, first: int, last: int, transactional: bool
    ) -> BatchMetadata | None:
        """Check a batch like ``check``, but without the safeguards that Kafka 4.4 lacks.

        An unknown producer may begin at any sequence number. The only restriction is that a transactional batch must
        not overtake a batch that this leader has rejected, as with Kafka's ``VerificationStateEntry``.
        """
        state = self.states.get(producer_id)
        if state is None:
            known = self.rejected.get(producer_id)
            if transactional and known is not None and known[0] == epoch and first > known[1]:
                raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
            return None
        if first and epoch == state.epoch and state.last_offset < 0:
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        return self.check(producer_id, epoch, first, last, 0)

    def _check_first_batch(self, producer_id: int, epoch: int, first: int, forgotten: bool) -> None:
        """Check the first batch of a producer in this log. Raises KafkaError if the producer has to retry.

        A sequence number other than 0 has two possible causes. Either the earlier batches are gone: deleted, expired,
        or in an earlier topic of this name. Or one of them was rejected, and the producer will retry it. Kafka 4.4
        accepts the batch in both cases, and then never accepts the rejected one (KAFKA-15591).

        A producer retries its batches in order. So if it retries a rejected batch without first sending an earlier one,
        that batch is its oldest, and is accepted. If the log may have ``forgotten`` the producer, the first attempt is
        accepted, unless this leader has rejected an earlier batch. Any other batch gets NOT_ENOUGH_REPLICAS, because
        every client retries after that error.
        """
        known = self.rejected.get(producer_id)
        if not first or (known[1] == first if known is not None and known[0] == epoch else forgotten):
            return
        raise KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"Producer {producer_id} begins at sequence {first}; its earlier batches, if any, must be retried first.",
        )

    def reject(self, producer_id: int, epoch: int, first: int) -> None:
        """Record that the batch with the sequence number ``first`` got a retriable error.

        A batch that does not follow the last rejected one begins a new round of attempts. The producer may have given
        up on the batches before it, so the leader must not wait for them.
        """
        state, known = self.states.get(producer_id), self.rejected.get(producer_id)
        if producer_id < 0 or (state is not None and state.last_offset >= 0):
            return
        if known is None or epoch > known[0]:
            self.rejected[producer_id] = (epoch, first, first)
        elif epoch == known[0]:
            new_round = (known[2] - first) & 0x7FFFFFFF < _HALF_SEQUENCE_RANGE
            self.rejected[producer_id] = (epoch, first if new_round else known[1], first)

    def add(
        self,
        producer_id: int,
        epoch: int,
        first_sequence: int,
        first_offset: int,
        last_offset: int,
        timestamp: int,
        transactional: bool,
    ) -> None:
        """Record that a data batch was appended."""
        packed = self._packed
        state = packed.get(producer_id, _UNKNOWN)
        known_epoch, _, txn_first, rest = _unpack_expected(state)
        if epoch != known_epoch:
            state = b""
        if self.rejected:
            self.rejected.pop(producer_id, None)
        if transactional and txn_first < 0:
            txn_first = first_offset
            self._open[first_offset] = producer_id
        delta = last_offset - first_offset
        expected = (first_sequence + delta + 1) & 0x7FFFFFFF
        packed[producer_id] = _pack_added(
            first_sequence, delta, last_offset + 1, timestamp, state, epoch, expected, txn_first, timestamp, rest
        )

    def add_batch(self, data: Data, at: int, batch: BatchHeader) -> AbortedTxn | None:
        """Record a batch that is read from the log. Return the transaction that it aborts, if any."""
        if batch.producer_id < 0:
            return None
        if batch.control:
            marker = read_marker(data, at, batch)
            return marker and self.add_marker(batch.producer_id, batch.producer_epoch, batch.last_offset, marker)
        self.add(
            batch.producer_id,
            batch.producer_epoch,
            batch.base_sequence,
            batch.base_offset,
            batch.last_offset,
            batch.max_timestamp,
            batch.transactional,
        )
        return None

    def add_marker(self, producer_id: int, epoch: int, offset: int, marker: EndTxnMarker) -> AbortedTxn | None:
        """Record that a marker was appended. Return the transaction that it aborts, if any."""
        batches, known_epoch, expected, first, *_ = _STATE.unpack(self._packed.get(producer_id, _UNKNOWN))
        if epoch != known_epoch:
            batches, expected = b"", 0
        self._packed[producer_id] = _STATE.pack(
            batches, epoch, expected, -1, marker.timestamp, marker.coordinator_epoch, offset, 0
        )
        self.last_marker = offset
        if first < 0:
            return None
        self._open.pop(first, None)
        self._completed[first] = offset
        return AbortedTxn(producer_id, first, offset, self.first_open(offset + 1)) if marker.abort else None

    # ---- transactions

    def first_open(self, end: int) -> int:
        """Return the first offset of the oldest open transaction, or ``end`` if none is open."""
        return next(iter(self._open), end)

    def last_stable_offset(self, high_watermark: int) -> int:
        """Return the offset up to which read_committed consumers may read.

        It is the start of the first transaction that is open, or whose marker is not below the high watermark.
        """
        if not self._open and not self._completed:
            return high_watermark
        for first in [first for first, marker in self._completed.items() if marker < high_watermark]:
            del self._completed[first]
        return min(self.first_open(high_watermark), min(self._completed, default=high_watermark), high_watermark)

    # ---- truncation and expiration

    def close_before(self, offset: int) -> None:
        """Drop the open transactions whose batches are all before ``offset``, because their markers will never come."""
        for first, producer_id in [*self._open.items()]:
            state = self.states[producer_id]
            if first < offset and state.last_offset < offset:
                del self._open[first]
                self._packed[producer_id] = _STATE.pack(*state._replace(txn_first_offset=-1))

    def can_truncate(self, end: int) -> bool:
        """Return whether the state at the offset ``end`` can be derived in memory, without reading the files."""
        return self.last_marker < end and all(
            _last_offset(state) < end or _unpack(state).batches[0][3] < end for state in self._packed.values()
        )

    def truncate_from_end(self, end: int) -> None:
        """Roll the state back to the offset ``end``. ``can_truncate`` must have returned True."""
        for producer_id, packed in self._packed.items():
            if _last_offset(packed) >= end:
                state = _unpack(packed)
                batches = state.batches
                kept = [batch for batch in batches if batch[3] < end]
                _, last, _, _, timestamp = kept[-1]
                state = state._replace(
                    packed_batches=state.packed_batches[(len(batches) - len(kept)) * _BATCH.size :],
                    next_sequence=(last + 1) & 0x7FFFFFFF,
                    timestamp=timestamp,
                )
                if state.txn_first_offset >= end:
                    del self._open[state.txn_first_offset]
                    state = state._replace(txn_first_offset=-1)
                self._packed[producer_id] = _STATE.pack(*state)

    def expire(self, producer_ids: Iterable[int], now_ms: int, expiration_ms: int = EXPIRATION // MILLISECOND) -> None:
        """Remove those of ``producer_ids`` that have been idle for too long. Unknown ones are ignored.

        Call it periodically for every producer, with a monotonic ``now_ms``.
        """
        idle = []
        packed, now = self._packed, _IDLE.pack(max(now_ms + 1, 0))
        for producer_id in producer_ids:
            if (state := packed.get(producer_id)) is None:
                continue
            (idle_since,) = _IDLE.unpack_from(state, _IDLE_AT)
            if not idle_since:
                packed[producer_id] = state[:_IDLE_AT] + now
            elif idle_since - 1 <= now_ms - expiration_ms and _unpack(state).txn_first_offset < 0:
                idle.append(producer_id)
        self._forget(idle)

    def _expire_restored(self, expired_ms: int, retained: int) -> Iterator[None]:
        """Remove the producers that expired before a restart, except for the ``retained`` most recent."""
        if len(self._packed) <= retained:
            return
        recent: list[tuple[int, int]] = []
        for number, producer_id in enumerate([*self._packed]):
            if not number % STEP_PRODUCERS:
                yield
            heappush(recent, (_last_offset(self._packed[producer_id]), producer_id))
            if len(recent) > retained:
                _, older = heappop(recent)
                state = _unpack(self._packed[older])
                if state.timestamp <= expired_ms and state.txn_first_offset < 0:
                    self._forget([older])

    def _forget(self, idle: list[int]) -> None:
        for producer_id in idle:
            del self._packed[producer_id]
            self.forgotten = True

    # ---- snapshots

    def _restore(self, entries: bytes, snapshot_offset: int, older_batches: bool) -> None:
        for producer_id, epoch, sequence, offset, delta, time, coordinator, transaction in _ENTRY.iter_unpack(entries):
            if producer_id < 0:
                self.forgotten = True
                continue
            batches, _, expected, *_ = _STATE.unpack(self._packed.get(producer_id, _UNKNOWN))
            if offset >= 0:
                older = batches if older_batches else b""
                batches = _BATCH.pack((sequence - delta) & 0x7FFFFFFF, delta, offset + 1, time) + older
                expected = (sequence + 1) & 0x7FFFFFFF
            self._packed[producer_id] = _STATE.pack(batches, epoch, expected, transaction, time, coordinator, -1, 0)
            if transaction >= 0:
                self._open[transaction] = producer_id
            if coordinator >= 0 or offset < 0:
                self.last_marker = snapshot_offset - 1  # The snapshot does not say where the markers are.

    def pack(self) -> Generator[None, None, list[bytes]]:
        """Encode a ``.snapshot`` file in steps, and return its pieces. The file has the state as of the first step.

        An entry of Kafka's format has only one batch, but after a restart the producer may retry any of five. So the
        older batches are written first, as extra entries. Kafka keeps only the last entry of each producer. No extra
        entry has a later timestamp than the last entry, because Kafka could otherwise keep the extra entry after the
        last one has expired. An entry with the producer id -1 represents ``forgotten``.
        """
        # A state is replaced and never changed, so it is enough to copy the references.
        producer_ids, states = [*self._packed], [*self._packed.values()]
        pieces = [_ENTRY.pack(-1, -1, -1, -1, 0, -1, -1, -1)] if self.forgotten else []
        for first in range(0, len(states), STEP_PRODUCERS):
            if first:
                yield
            end = first + STEP_PRODUCERS
            pieces.append(_pack_entries(producer_ids[first:end], states[first:end]))
        count = sum(map(len, pieces)) // _ENTRY.size
        crc = crc32c(_HEAD.pack(1, 0, count)[_CRC_END:])
        for piece in pieces:
            crc = crc32c(piece, crc)
        return [_HEAD.pack(1, crc, count), *pieces]


def _pack_entries(producer_ids: list[int], states: list[bytes]) -> bytes:
    entries = []
    for producer_id, state in zip(producer_ids, states, strict=True):
        batches, epoch, _, txn_first, timestamp, coordinator, _, _ = _STATE.unpack(state)
        retained: list[tuple[int, ...]] = list(_BATCH.iter_unpack(batches))
        first, delta, end, _ = retained[0]
        for its_first, its_delta, its_end, its_time in reversed(retained[1:]):
            if its_end:
                last, time = (its_first + its_delta) & 0x7FFFFFFF, min(its_time, timestamp)
                entries.append(_ENTRY.pack(producer_id, epoch, last, its_end - 1, its_delta, time, -1, -1))
        last = (first + delta) & 0x7FFFFFFF if end else -1
        entries.append(_ENTRY.pack(producer_id, epoch, last, end - 1, delta, timestamp, coordinator, txn_first))
    return b"".join(entries)


def unpack_producers(
    content: bytes, offset: int, now_ms: int, expiration_ms: int = EXPIRATION // MILLISECOND, safeguards: bool = True
) -> Generator[None, None, ProducerStateManager | None]:
    """Decode the ``.snapshot`` file for ``offset`` in steps. Return None if the file is damaged.

    An expired producer is dropped, unless it is among the log's ``PRODUCERS_RETAINED`` most recent producers. Without
    ``safeguards``, the result has only what Kafka would read: no expired producer at all, and only the last batch of
    each other producer.
    """
    if len(content) < _HEAD.size:
        return None
    version, crc, count = _HEAD.unpack_from(content)
    view = memoryview(content)
    if version != 1 or crc != crc32c(view[_CRC_END:]) or len(content) != _HEAD.size + count * _ENTRY.size:
        return None
    found, step = ProducerStateManager(), STEP_PRODUCERS * _ENTRY.size
    for at in range(_HEAD.size, len(content), step):
        if at > _HEAD.size:
            yield
        found._restore(content[at : at + step], offset, safeguards)
    found._open = dict(sorted(found._open.items()))
    yield from found._expire_restored(now_ms - expiration_ms, PRODUCERS_RETAINED if safeguards else 0)
    return found
