"""The log directory of each replica: chosen at creation, reported to the controller, changed by AlterReplicaLogDirs.

The controller must know the directory (KIP-858). When a directory fails, it moves only the leaderships that were there.
For a new replica on a broker with one directory, the controller knows it without a report. A disk that was replaced has
a new directory id.

A replica moves between directories as it would between brokers (KIP-113). A second log in the target directory follows
the first, by offsets and leader epochs. When it has caught up, the partition is not served, and producers wait, until
the last writes are copied. Until then the copy is named ``TOPIC-N.ID-future``, as in Kafka. It gets the partition's own
name only once the source is durably deleted. So a move never leaves two logs with that name, and a broker that finds
two does not choose between them.
"""

from collections.abc import Callable, Sequence
from functools import partial
from logging import getLogger
from typing import Final, Protocol

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError, UsageError
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.file_names import METADATA
from quorate.servers.kafka.log.meta_properties import id_text
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.reader import FileSlice
from quorate.servers.kafka.log.volume import Steps, essential
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.metadata.partition_state import LOST, MIGRATING, UNASSIGNED, PartitionState
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.schema import ZERO_UUID
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.timings import CONTROLLER_TIMEOUT, ERROR_BACKOFF

log = getLogger(__name__)

Key = tuple[str, int]

_REPLACED: Final = "its log directory was replaced or removed"
_EPOCH_MARGIN: Final = 10_000
"""An allowance for leader epochs that have no records, but that clients and transaction markers may carry."""
_CHUNK_BYTES: Final = 1 << 20
_POLL_INTERVAL: Final = MILLISECOND
"""The interval at which a copy that has caught up polls for more, until the last writes are in the file."""


class ReplicaOwner(Protocol):
    """The part of the replica manager that the log directories use."""

    env: Environment
    broker: int
    image: MetadataImage
    broker_epoch: Callable[[], int]

    def detach(self, replica: PartitionReplica) -> None: ...

    def attach(self, name: str, number: int) -> None: ...

    def refresh(self, key: Key) -> None: ...


def _is_from_last_leadership(found: PartitionLog, state: PartitionState) -> bool:
    """Return whether a log has records of the last leader before the partition went offline.

    Such a log does not count as lost, even in a directory that the metadata lacks.
    """
    has_no_leader = state.leader < 0
    last_led = state.leader_epoch - (1 if has_no_leader else 2)
    return (has_no_leader or state.recovering) and not found.is_future and found.last_epoch >= max(last_led, 0)


def _precedence(found: PartitionLog) -> tuple[bool, bool, bool]:
    """Rank a partition's log above a move's copy, and above the empty log that replaced it while it was missing."""
    return not found.is_future, found.end_offset > 0, not found.lost


class LogDirManager:
    """Opens, deletes and moves logs in the broker's log directories, and sends AssignReplicasToDirs."""

    def __init__(self, replicas: ReplicaOwner, all: Sequence[LogDirectory], controllers: ControllerClient) -> None:
        self._replicas = replicas
        self._controllers = controllers
        self.all = all
        self.moves: dict[Key, ReplicaMove] = {}
        self.promoting: set[Key] = set()
        """The partitions whose copy is becoming their log. Nothing else may touch their logs meanwhile."""
        self.preferred: dict[Key, LogDirectory] = {}
        """The directories for replicas that this broker does not have yet. A reassignment can name them in advance."""
        self.deleted_topics: set[bytes] = set()
        """The ids of topics whose deletion this process has seen in the metadata, until their logs are deleted."""
        self._unreported: dict[Key, bytes] = {}
        """The directory ids that the controller does not know yet, by partition."""
        self._reporting = False

    def of(self, found: PartitionLog) -> LogDirectory | None:
        """Return the directory that holds this log, or None."""
        return next((each for each in self.all if each.logs.get((found.topic, found.partition)) is found), None)

    def online(self) -> list[LogDirectory]:
        """Return the directories that have not failed."""
        return [each for each in self.all if not each.offline]

    def check_duplicates(self, paths: Sequence[str]) -> None:
        """Raise UsageError if two directories have records of one partition. ``paths`` are in the order of ``all``."""
        seen: dict[tuple[Key, bytes], str] = {}
        pairs: list[str] = []
        for directory, path in zip(self.all, paths, strict=True):
            for key, found in directory.logs.items():
                if found.is_future or not found.end_offset or directory.offline:
                    continue
                description = f"{path}/{found.folder} (offsets {found.start_offset} to {found.end_offset})"
                if (first := seen.setdefault((key, found.topic_id), description)) != description:
                    pairs.append(f"{first} and {description}")
        if pairs:
            raise UsageError(
                f"duplicate log directories, expected one for each partition: {'; '.join(pairs)}."
                " Of each pair, move the one whose records you give up out of log.dirs"
            )

    def min_leader_epoch(self) -> int:
        """Return a leader epoch above all that the history of the rejoined logs has used, or 0 if there are none."""
        logs = (found for each in self.online() for found in each.logs.values() if found.rejoined)
        return max((found.last_epoch + _EPOCH_MARGIN for found in logs), default=0)

    def topic_ids(self) -> set[bytes]:
        """Return the topic ids of the logs in the online directories."""
        return {found.topic_id for each in self.online() for found in each.logs.values()}

    def is_offline(self, state: PartitionState) -> bool:
        """Return whether the metadata places this broker's replica in a directory that may have failed.

        The id of a directory that failed before its ``meta.properties`` was read is unknown, so any unknown id counts.
        """
        return any(each.offline for each in self.all) and not self._is_ours(state.directory_of(self._replicas.broker))

    def _is_ours(self, directory: bytes) -> bool:
        """Return whether the id belongs to an online directory, or is one of the reserved ids."""
        return directory in (MIGRATING, UNASSIGNED, LOST, *(each.identity.directory_id for each in self.online()))

    def open(self, topic: str, partition: int, topic_id: bytes, state: PartitionState) -> PartitionLog:
        """Return the partition's log, or create it. Other logs of that name are deleted or set aside.

        Raises:
            KafkaError: KAFKA_STORAGE_ERROR if the replica is in a failed directory. An empty log must not replace it.
                REPLICA_NOT_AVAILABLE while an interrupted move is completed.
        """
        key = (topic, partition)
        if (move := self.moves.get(key)) is not None:
            move.end()  # Its source is no longer served, and its unfinished copy must not be taken for the log.
        self.discard(key, keep=topic_id)
        found = [each for each in self.online() if key in each.logs]
        failed = next((each for each in self.all if each.offline and key in each.logs), None)
        if failed is not None and not found:
            self._report(key, failed.identity.directory_id, state)
        if self.is_offline(state) or not self.online() or (failed is not None and not found):
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "its log directory has failed")
        lost = [each.missing[key] for each in self.all if each.is_missing(key, topic_id)]
        replaced = not self._is_ours(state.directory_of(self._replicas.broker))
        has_log = any(not each.logs[key].is_future for each in found)
        if (lost or found) and not has_log and any(each.offline for each in self.all):
            self._report(key, LOST, state)
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "it may have moved to a log directory that has failed")
        reached = max(lost, default=0)
        if found:
            was_moved = all(_is_from_last_leadership(each.logs[key], state) for each in found)
            return self._open_existing(key, found, reached, replaced and not was_moved)
        self._forget_loss(key)
        # In any other directory, a crash could leave the new log beside the removed one.
        directory = next((each for each in self.all if key in each.retiring), self.preferred.pop(key, None))
        if directory is None or directory.offline:
            directory = min(self.online(), key=lambda each: len(each.logs))
        created = directory.create(topic, partition, topic_id)
        if reached or replaced:
            # The controller may still count on the lost records. The other replicas must not truncate to this log.
            cause = "its folder is missing or was set aside" if reached else _REPLACED
            created.report_incomplete(cause, reached)
            created.health.lacks_records = not reached
            created.save_manifest()
        return created

    def _open_existing(self, key: Key, found: list[LogDirectory], reached: int, replaced: bool) -> PartitionLog:
        """Return the log in one of these directories. After ``check_duplicates``, the others are copies or empty.

        ``reached`` is the high watermark of the partition's logs that are gone. ``replaced`` says that the metadata
        names a directory that the broker does not have.
        """
        directory = max(found, key=lambda each: _precedence(each.logs[key]))
        kept = directory.logs[key]
        for each in found:
            if (other := each.logs[key]) is kept:
                continue
            if not other.is_future:
                reached = max(reached, other.expected_end)
            is_longer = other.end_offset > kept.end_offset
            if is_longer or (other.end_offset and kept.damaged):
                reason = "its move was interrupted, and the source may lack its records"
                each.set_aside(other, reason, expected=not (is_longer and kept.damaged))
            else:
                each.delete(other)
        directory.confirm_topic_id(kept)
        if replaced or kept.end_offset < reached:
            cause = _REPLACED if replaced else "its copy in another log directory had more records"
            kept.report_incomplete(cause, max(reached, kept.expected_end))
            kept.health.lacks_records |= replaced and kept.is_future
            kept.save_manifest()
        if kept.is_future:
            self.promoting.add(key)
            directory.promote(kept, partial(self._promoted, key))
            raise KafkaError(ErrorCode.REPLICA_NOT_AVAILABLE, "its interrupted move is being completed")
        return kept

    def _promoted(self, key: Key) -> None:
        self.promoting.remove(key)
        self._replicas.refresh(key)

    def _forget_loss(self, key: Key) -> None:
        for each in self.all:
            each.forget_missing(key)

    def discard(self, key: Key, keep: bytes | None = None) -> None:
        """Discard the logs of this name, except those whose topic id is ``keep``.

        A log is deleted only if this process saw the metadata delete its topic. Any other log is set aside, because the
        metadata itself may be wrong.
        """
        topic = self._replicas.image.topics.get(key[0])
        for each in self.all:
            found = each.logs.get(key)
            if found is None or found.topic_id == keep:
                continue
            expected = not found.rejoined  # Otherwise the metadata may be older than the log.
            if found.topic_id in self.deleted_topics:
                each.delete(found)
            elif found.topic_id == ZERO_UUID:
                each.set_aside(found, f"its {METADATA} is missing or damaged")
            elif topic is None:
                each.set_aside(found, "the cluster's metadata has no such topic", expected=expected)
            elif topic.id != found.topic_id:
                ids = f"{id_text(found.topic_id)}, expected {id_text(topic.id)}"
                each.set_aside(found, f"its {METADATA} has the topic id {ids}", expected=expected)
            else:
                each.set_aside(
                    found, "the cluster's metadata does not assign the partition to this broker", expected=expected
                )
        if keep is None:
            self._forget_loss(key)

    def delete(self, found: PartitionLog) -> None:
        """Delete a replica that this process served and the metadata has removed, and its copy if it is moving."""
        move = self.moves.get((found.topic, found.partition))
        if move is not None:
            move.end()
        directory = self.of(found)
        if directory is not None:
            directory.delete(found)

    # ---- AssignReplicasToDirs

    def placed(self, replica: PartitionReplica, state: PartitionState) -> None:
        """Report the replica's directory to the controller, unless the metadata already has it."""
        directory = self.of(replica.log)
        if directory is not None:
            key = (replica.log.topic, replica.log.partition)
            self._report(key, directory.identity.directory_id, state)
            if state.directory_of(self._replicas.broker) == directory.identity.directory_id:
                self._forget_loss(key)

    def _report(self, key: Key, directory: bytes, state: PartitionState) -> None:
        if state.directory_of(self._replicas.broker) != directory:
            self._unreported[key] = directory
            self._schedule_report()

    def _schedule_report(self) -> None:
        if not self._reporting:
            self._reporting = True
            self._replicas.env.call_soon(self._send_assignments)

    def _send_assignments(self) -> None:
        unreported, self._unreported = self._unreported, {}
        by_directory: dict[bytes, dict[bytes, list[Message]]] = {}
        for (topic, partition), directory in unreported.items():
            known = self._replicas.image.topics.get(topic)
            if known is not None:
                rows = by_directory.setdefault(directory, {}).setdefault(known.id, [])
                rows.append({"partition_index": partition})
        message: Message = {
            "broker_id": self._replicas.broker,
            "broker_epoch": self._replicas.broker_epoch(),
            "directories": [
                {
                    "id": directory,
                    "topics": [{"topic_id": topic, "partitions": rows} for topic, rows in topics.items()],
                }
                for directory, topics in by_directory.items()
            ],
        }

        def on_response(response: Message | KafkaError) -> None:
            self._reporting = False
            if isinstance(response, KafkaError) or response["error_code"]:
                self._unreported = {**unreported, **self._unreported}
                env = self._replicas.env
                env.call_at(env.now() + ERROR_BACKOFF, self._schedule_report)
            elif self._unreported:
                self._schedule_report()

        self._controllers.request(Api.ASSIGN_REPLICAS_TO_DIRS, message, on_response, CONTROLLER_TIMEOUT)

    # ---- moves

    def end_moves(self) -> None:
        """Cancel all moves, so that a clean shutdown leaves no partial copy."""
        for move in [*self.moves.values()]:
            move.end()

    def move(self, replica: PartitionReplica, target: LogDirectory) -> None:
        """Start to move a replica. A move to its current directory cancels a move in progress. Raises KafkaError."""
        key = (replica.log.topic, replica.log.partition)
        current = self.moves.get(key)
        if current is not None:
            if current.target is target:
                return
            current.end()
        if self.of(replica.log) is not target:
            if any(key in each.missing for each in self.all):
                # The metadata may still name the target, where a restart would mistake the unfinished copy for the log.
                raise KafkaError(ErrorCode.REPLICA_NOT_AVAILABLE, "the controller has not recorded its last move yet")
            self.moves[key] = ReplicaMove(self, replica, target, self._replicas)


class ReplicaMove:
    """The move of a replica between log directories. ``source`` is its log, and ``copy`` is Kafka's *future* log."""

    def __init__(
        self, manager: LogDirManager, replica: PartitionReplica, target: LogDirectory, replicas: ReplicaOwner
    ) -> None:
        """Create the copy and start the move. Raises KafkaError if the copy cannot be created."""
        self.target = target
        self._manager = manager
        self._replicas = replicas
        self._replica = replica
        source = self.source = replica.log
        self._key = (source.topic, source.partition)
        self.copy = target.create(source.topic, source.partition, source.topic_id, future=True)
        source.moving = self.copy.moving = True
        self._detached = False
        self._finished = False
        self._steps = iter((self._sync_copy, self._detach, self._sync_copy, self._switch))
        """The remaining steps. The next one runs each time the copy has caught up."""
        self._target_offset: int | None = None
        """The source's end at the last read. Producers may never pause, so reaching it counts as catching up."""
        self._later(self._continue, 0)

    def end(self) -> None:
        """Cancel the move, and delete the copy."""
        self._finish()
        self.target.delete(self.copy)
        if self._detached:
            self._replicas.attach(*self._key)

    def _finish(self) -> None:
        self._finished = True
        self.source.moving = False
        del self._manager.moves[self._key]

    def _later(self, work: Callable[[], None], delay: int) -> None:
        env = self._replicas.env
        env.call_at(env.now() + delay, work)

    def _continue(self) -> None:
        if self._finished:
            return
        source, copy = self.source, self.copy
        if source.deleted or copy.deleted or (self._replica.gone and not self._detached):
            self.end()
            return
        try:
            for each in (source, copy):
                if each.volume.error is not None:
                    raise each.volume.failure()
            self._truncate_diverged()
            if copy.end_offset < source.start_offset:
                copy.truncate_fully(source.start_offset)  # Retention or DeleteRecords has passed the copy.
        except KafkaError as error:
            self._failed(error)
            return
        if source.damaged:
            self._failed(KafkaError(ErrorCode.CORRUPT_MESSAGE, "its log is damaged"))
        elif copy.truncating:
            self._later(self._continue, _POLL_INTERVAL)
        elif self._target_offset is not None and self._target_offset <= copy.end_offset and not self._detached:
            self._step()
        elif copy.end_offset < source.written_offset:
            self._target_offset = source.written_offset
            source.read(copy.end_offset, _CHUNK_BYTES, source.written_offset, self._found)
        elif copy.written_offset < (source.end_offset if self._detached else source.written_offset):
            self._later(self._continue, _POLL_INTERVAL)
        else:
            self._step()

    def _step(self) -> None:
        self._target_offset = None
        next(self._steps)()

    def _sync_copy(self) -> None:
        """Sync the copy. Records that were safe from a power failure must be so again before the source is deleted."""

        def work() -> Steps:
            try:
                yield from essential(self.copy.flush_all())
            except StorageError as error:
                self._failed(KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)))
                raise
            self._continue()

        self.copy.tasks.run(work())

    def _detach(self) -> None:
        """Stop serving the replica, so that nothing more is appended to the source."""
        self._detached = True
        self._replicas.detach(self._replica)
        self._continue()

    def _switch(self) -> None:
        source, copy = self.source, self.copy
        copy.high_watermark = source.high_watermark
        try:
            copy.delete_before(source.start_offset)
        except KafkaError as error:
            self._failed(error)
            return
        copy.health.lacks_records = source.lost
        self._finish()
        directory = self._manager.of(source)
        assert directory is not None
        directory.delete(source)
        # Until the metadata names the target, nothing else shows that there was a log if the target is lost.
        directory.missing[self._key] = source.high_watermark
        directory.when_removed(partial(self._promote, directory))

    def _promote(self, origin: LogDirectory) -> None:
        attach = partial(self._replicas.attach, *self._key)
        if origin.offline:
            attach()  # The source may still have its name.
        else:
            log.info("%s-%d has moved to another log directory", *self._key)
            self.target.promote(self.copy, attach)

    def _truncate_diverged(self) -> None:
        """Truncate the copy if the source was truncated, as on a follower, and has diverged. Raises KafkaError."""
        source, copy = self.source, self.copy
        latest = copy.epochs.latest
        if latest < 0 or copy.truncating:
            return
        epoch, end = source.epochs.end_of(latest, source.end_offset)
        if epoch != latest:
            end = min(end, copy.epochs.end_of(epoch, copy.end_offset)[1])
        if end < copy.end_offset:
            copy.truncate(max(end, copy.start_offset))

    def _found(self, found: FileSlice | KafkaError) -> None:
        if isinstance(found, KafkaError) and found.code != ErrorCode.OFFSET_OUT_OF_RANGE:
            self._failed(found)
        elif isinstance(found, KafkaError) or not found.length:
            self._later(self._continue, _POLL_INTERVAL)
        else:
            found.file.read(found.position, found.length, self._read)

    def _read(self, data: bytes | StorageError) -> None:
        if self._finished:
            return
        try:
            if isinstance(data, StorageError):
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(data))
            self.copy.append_as_follower(data, self.source.epochs.latest)
        except KafkaError as error:
            self._failed(error)
            return
        self._continue()

    def _failed(self, error: KafkaError) -> None:
        if not self._finished:
            log.error("%s-%d cannot move to another log directory: %s", *self._key, error)
            self.end()
