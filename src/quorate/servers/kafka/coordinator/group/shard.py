"""One partition of ``__consumer_offsets`` that this broker leads. Mirrors Kafka's ``GroupCoordinatorShard``.

Offsets and deletions take effect when their records are committed. The membership of a classic group changes
immediately, because members can always rejoin.
"""

from collections.abc import Callable
from functools import cache, partial
from logging import DEBUG, INFO, getLogger

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.coordinator.group import records
from quorate.servers.kafka.coordinator.group.classic.events import SendResponse, StoreGroup
from quorate.servers.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.servers.kafka.coordinator.group.classic.members import NEVER
from quorate.servers.kafka.coordinator.group.classic.rebalance import DEAD, EMPTY
from quorate.servers.kafka.coordinator.group.consumer import records as consumer_records
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, GroupChanges
from quorate.servers.kafka.coordinator.group.consumer.migration import downgrade, upgrade
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver
from quorate.servers.kafka.coordinator.group.offsets import CommittedOffset, Key, OffsetStore
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER
from quorate.servers.kafka.coordinator.loader import CoordinatorLoader
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.coordinator.writer import CoordinatorWriter, Records, ResultCallback
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message, unpack
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL, BatchHeader, Record
from quorate.servers.kafka.replication.replica import PartitionReplica

log = getLogger(__name__)

Group = ClassicGroup | ConsumerGroup

DOWNGRADED = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
"""The code that a waiting action gets if its consumer group has become a classic group. Clients retry after it."""


class GroupShard:
    """The groups and offsets of one partition, with their timers and their writes to the log.

    The shard starts to load when it is created, and then calls ``ready``. It must not be used until it is ``loaded``.
    """

    def __init__(
        self,
        env: Environment,
        turns: TurnQueue,
        settings: GroupSettings,
        topics: TopicResolver,
        replica: PartitionReplica,
        ready: Callable[[GroupShard], None],
        rejoin: Callable[[Request, str], None],
        batcher: WriteBatcher,
        *,
        cluster_time: Callable[[], int],
    ) -> None:
        """Start to load. When a group is upgraded, ``rejoin`` gets each pending JoinGroup and its member id.

        ``cluster_time`` returns the current time for expiring offsets, in milliseconds, or -1 if no offset may expire.
        """
        self.replica = replica
        self.leader_epoch = replica.partition.leader_epoch
        self.loaded = False
        self.groups: dict[str, Group] = {}
        self.offsets = OffsetStore()
        self.writer = CoordinatorWriter(env, batcher, replica, settings.commit_timeout, settings.codec)
        self._env = env
        self._cluster_time = cluster_time
        self._turns = turns
        self._closed = False
        self._deletions: list[Callable[[str], bool]] = []
        """The predicates that ``topics_deleted`` has queued. They match topics whose offsets must still be deleted."""
        self._settings = settings
        self._topics = topics
        self._ready = ready
        self._rejoin = rejoin
        self._timers: dict[str, tuple[int, Timer]] = {}
        self._expiry: Timer | None = None
        self.loader = CoordinatorLoader(
            env, turns, replica, settings.load_buffer, self._begin, self._replay, self._load
        )

    def close(self) -> None:
        """Stop, because this broker no longer leads the partition. Pending requests get NOT_COORDINATOR."""
        self._closed = True
        self._deletions.clear()
        self.loader.stop()
        if self._expiry is not None:
            self._expiry.cancel()
        # Close the groups before the writer, so that they ignore the results of their pending writes.
        for group in self.groups.values():
            group.close(ErrorCode.NOT_COORDINATOR)
            self.process_events(group)
        self.writer.close()
        for _, timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    # ---- loading

    def _begin(self) -> None:
        self.groups.clear()
        self.offsets = OffsetStore()

    def _replay(self, batch: BatchHeader, record: Record) -> None:
        """Apply one record of the log. Raises RemoteProtocolError if it is malformed."""
        key, value = record.key, record.value
        if batch.control:
            self.offsets.end(batch.producer_id, commit=key is not None and key[:4] == _COMMIT)
            return
        if key is None:
            return
        version = records.key_version(key)
        if version in records.OFFSETS:
            offset_key = records.read_offset_key(key)
            if value is None:
                self.offsets.remove(offset_key)
                return
            offset = records.read_offset_value(value)
            offset.record = record.offset
            if batch.transactional:
                self.offsets.put_pending(batch.producer_id, offset_key, offset)
            else:
                self.offsets.put(offset_key, offset)
        elif version == records.GROUP:
            group = records.read_group_key(key)
            if value is not None:
                self._restore(group, unpack(("GroupMetadataValue",), value)[2])
            elif isinstance(self.groups.get(group), ClassicGroup):
                del self.groups[group]
        elif version in consumer_records.KINDS:
            self._replay_consumers(version, key, value)

    def _restore(self, group: str, value: Message) -> None:
        now = self._env.now()
        restored = ClassicGroup(group, self._settings, self._env.random, now)
        since = value["current_state_timestamp"]
        age = 0 if since < 0 else max(self._env.wall_ms() - since, 0) * MILLISECOND
        restored.restore(now, value, age)
        self.groups[group] = restored

    def _replay_consumers(self, kind: int, key: bytes, value: bytes | None) -> None:
        """Apply one record of a consumer group. Raises RemoteProtocolError if it is malformed."""
        name, member = consumer_records.group_of(kind, key)
        group = self.groups.get(name)
        if not isinstance(group, ConsumerGroup):
            if value is None:
                return
            group = self.groups[name] = self._new_consumer_group(name)
        if kind == consumer_records.EPOCH and value is None:
            del self.groups[name]
        else:
            consumer_records.replay(group, self._env.now(), kind, member, value)

    def _load(self) -> None:
        now = self._env.now()
        for name in self.offsets.groups():
            self.group(name)
        self.loaded = True
        for group in list(self.groups.values()):
            if isinstance(group, ClassicGroup):
                group.start_sessions(now)
            else:
                session = self._settings.of_group(self._topics.image, group.id, "consumer.session.timeout.ms")
                group.start_sessions(now, session)
            self.process_events(group)
        self._expire_later()
        self._ready(self)
        log.log(
            INFO if self.groups else DEBUG,
            "loaded %d groups from %s-%d",
            len(self.groups),
            self.replica.log.topic,
            self.replica.log.partition,
        )

    # ---- groups

    def group(self, name: str) -> Group:
        """Return the group, or create an empty classic group if there is none."""
        group = self.groups.get(name)
        if group is None:
            group = self.groups[name] = ClassicGroup(name, self._settings, self._env.random, self._env.now())
        return group

    def group_for_classic_join(self, name: str) -> Group:
        """Return the group for a JoinGroup. An empty consumer group is replaced by a classic group."""
        group = self.group(name)
        if isinstance(group, ConsumerGroup) and group.idle:
            self._replace(group)
            group = self.groups[name] = ClassicGroup(name, self._settings, self._env.random, self._env.now())
        return group

    def consumer_group(self, name: str) -> ConsumerGroup:
        """Return the group for a member that joins with the consumer protocol. A classic group is upgraded.

        Raises:
            KafkaError: GROUP_ID_NOT_FOUND if the group cannot be upgraded, COORDINATOR_NOT_AVAILABLE if it is dead.
        """
        group = self.groups.get(name)
        if isinstance(group, ConsumerGroup):
            return group
        if group is not None and group.state == DEAD:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        changes = None if group is None or group.state == EMPTY else self._upgrade(group)
        new = self.groups[name] = self._new_consumer_group(name)
        if group is None:
            return new
        self._replace(group)
        waiting = group.release() if self._settings.safeguards else []
        group.close(ErrorCode.REBALANCE_IN_PROGRESS)
        self.process_events(group)
        if changes is not None:
            self.change(new, changes, _ignore, immediately=True)
        for member_id, request in waiting:
            assert isinstance(request, Request)
            self._rejoin(request, member_id)
        return new

    def _upgrade(self, group: ClassicGroup) -> GroupChanges:
        """Return the changes that upgrade the group. Raises KafkaError if that is not allowed or not possible."""
        allowed = self._settings.migration in ("bidirectional", "upgrade") and group.protocol_type == CONSUMER
        try:
            if allowed and len(group.members) <= self._settings.max_consumers:
                return upgrade(group, self._topics)
        except RemoteProtocolError as error:
            log.info("cannot upgrade group %s to a consumer group: %s", group.id, error)
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group.id} is not a consumer group.")

    def _downgrade(self, group: ConsumerGroup) -> None:
        """Convert a consumer group that has only classic members left into a classic group."""
        now = self._env.now()
        value = downgrade(group, self._topics)
        value["current_state_timestamp"] = self._env.wall_ms()
        self._replace(group, (records.group_key(group.id), records.group_value(value)))
        classic = ClassicGroup(group.id, self._settings, self._env.random, now)
        classic.restore(now, value, 0)
        for member in group.members.values():
            assert member.classic is not None
            classic.members.set_protocols(classic.members.by_id[member.id], member.classic.protocols)
        self.groups[group.id] = classic
        classic.start_sessions(now)
        classic.rebalance(now)
        self.process_events(classic)
        group.close(DOWNGRADED)

    def _replace(self, group: Group, *new: tuple[bytes, bytes | None]) -> None:
        """Write the group's tombstones, followed by the ``new`` records. Its offsets stay."""
        self._cancel_timer(group.id)
        self.writer.write([*_tombstones(group), *new], lambda offset: None, _ignore)

    def when_not_busy(self, group: ConsumerGroup, action: Callable[[ErrorCode], None]) -> None:
        """Run ``action`` when no change of the group is in flight. It gets an error code if the group is closed."""
        if group.dead:
            action(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        elif group.busy:
            group.waiting.append(action)
        else:
            action(ErrorCode.NONE)

    def change(
        self, group: ConsumerGroup, changes: GroupChanges, callback: ResultCallback, *, immediately: bool = False
    ) -> None:
        """Store changes of a group that is not busy. They take effect when they are committed.

        With ``immediately`` the changes take effect now. An upgrade uses this, because its members are already known.
        If the changes then cannot be stored, the members have to rejoin.
        """
        found = consumer_records.pack_changes(group, changes, self._env.wall_ms())
        group.busy = True
        if immediately:
            group.apply(self._env.now(), changes)
        may_downgrade = group.has_new_protocol_member and self._settings.migration in ("bidirectional", "downgrade")

        def finished(first: int | None = None) -> None:
            if first is None and immediately:
                group.apply(self._env.now(), group.without(list(group.members)))
            elif first is not None and not immediately:
                group.apply(self._env.now(), changes)
            group.busy = False
            if may_downgrade and group.members and not group.has_new_protocol_member:
                self._downgrade(group)
                return
            while group.waiting and not group.busy:
                group.waiting.popleft()(ErrorCode.NONE)
            self.process_events(group)

        self.writer.write(found, finished, callback, dropped=finished)

    def process_events(self, group: Group) -> None:
        """Process the group's events and set its timer. Call this after every operation on the group."""
        while isinstance(group, ClassicGroup) and (events := group.drain()):
            for event in events:
                if isinstance(event, SendResponse):
                    _respond(event)
                else:
                    self._store(group, event)
        timer = self._timers.get(group.id)
        if group.deadline < (NEVER if timer is None else timer[0]):
            self._set_timer(group)

    def _store(self, group: ClassicGroup, store: StoreGroup) -> None:
        value = store.value
        value["current_state_timestamp"] = self._env.wall_ms()

        def stored(code: ErrorCode) -> None:
            store.done(self._env.now(), code)
            self.process_events(group)

        self.writer.write([(records.group_key(group.id), records.group_value(value))], lambda offset: None, stored)

    def _cancel_timer(self, name: str) -> None:
        present = self._timers.pop(name, None)
        if present is not None:
            present[1].cancel()

    def _set_timer(self, group: Group) -> None:
        self._cancel_timer(group.id)
        at = group.deadline
        self._timers[group.id] = (at, self._env.call_at(at, partial(self._tick, group)))

    def _tick(self, group: Group) -> None:
        del self._timers[group.id]
        if isinstance(group, ClassicGroup):
            group.tick(self._env.now())
            self.process_events(group)
        else:
            self.when_not_busy(group, partial(self._expire_members, group))

    def _new_consumer_group(self, name: str) -> ConsumerGroup:
        settings = self._settings
        return ConsumerGroup(name, self._env.random, self._env.now(), settings.assignors, settings.safeguards)

    def _expire_members(self, group: ConsumerGroup, code: ErrorCode) -> None:
        if not code:
            changes = group.expired(self._env.now())
            if changes is not None:
                self.change(group, changes, _ignore)
            self.process_events(group)

    # ---- offsets

    def _prepare_commit(self, offsets: list[tuple[Key, CommittedOffset]]) -> None:
        """Make sure that no tombstone for an older offset removes the offsets that are about to be committed."""
        if self._deletions and any(deleted(key[1]) for deleted in self._deletions for key, _ in offsets):
            self._delete_offsets_of_deleted_topics()  # A new topic has the name of a deleted one.
        self._postpone_expiry(offsets)

    def _postpone_expiry(self, offsets: list[tuple[Key, CommittedOffset]]) -> None:
        """Postpone the expiry of the offsets being replaced, because their tombstones would remove the new ones too."""
        for key, offset in offsets:
            present = self.offsets.get(key)
            if present is not None:
                present.commit_time, present.expiry_time = offset.commit_time, offset.expiry_time

    def commit(self, offsets: list[tuple[Key, CommittedOffset]], callback: ResultCallback) -> None:
        """Store offsets that the caller has validated."""
        self._prepare_commit(offsets)

        def committed(first: int) -> None:
            for record, (key, offset) in enumerate(offsets, first):
                offset.record = record
                self.offsets.put(key, offset)

        self.writer.write(
            [(records.offset_key(key), records.offset_value(offset)) for key, offset in offsets], committed, callback
        )

    def commit_in_transaction(
        self, producer_id: int, epoch: int, offsets: list[tuple[Key, CommittedOffset]], callback: ResultCallback
    ) -> None:
        """Store offsets that take effect when the transaction commits."""
        self._prepare_commit(offsets)

        def committed(first: int) -> None:
            for record, (key, offset) in enumerate(offsets, first):
                offset.record = record
                self.offsets.put_pending(producer_id, key, offset)

        self.writer.write_own_batch(
            [(records.offset_key(key), records.offset_value(offset)) for key, offset in offsets],
            committed,
            callback,
            attributes=TRANSACTIONAL,
            producer_id=producer_id,
            producer_epoch=epoch,
        )

    def end_transaction(
        self,
        producer_id: int,
        commit: bool,
        marker: tuple[bytes, bytes],
        header: dict[str, int],
        callback: ResultCallback,
    ) -> None:
        """Write the transaction ``marker`` in a batch with ``header``, then commit or drop the pending offsets."""
        self.writer.write_own_batch([marker], lambda first: self.offsets.end(producer_id, commit), callback, **header)

    def delete_offsets(self, keys: list[Key], callback: ResultCallback) -> None:
        """Delete offsets. Many keys take several writes, because the deletions need not be atomic."""
        if not keys:
            callback(ErrorCode.NONE)
        for start in range(0, len(keys), _DELETE_BATCH_SIZE):
            chunk = keys[start : start + _DELETE_BATCH_SIZE]
            last = start + _DELETE_BATCH_SIZE >= len(keys)
            self.writer.write(
                [(records.offset_key(key), None) for key in chunk],
                partial(self._deleted, chunk),
                callback if last else _ignore,
            )

    def _deleted(self, keys: list[Key], first: int) -> None:
        for key in keys:
            self.offsets.remove(key)

    def delete_group(self, name: str, callback: ResultCallback) -> None:
        """Delete an empty group and its offsets. Raises KafkaError: GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP."""
        group = self.groups.get(name)
        if group is None or group.state == DEAD:
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
        if group.state != EMPTY or (isinstance(group, ConsumerGroup) and not group.idle):
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP)
        self._delete_with_offsets(group, callback)

    def _delete_with_offsets(self, group: Group, callback: ResultCallback) -> None:
        """Delete the group. While the deletion is in flight, the group rejects joins and commits."""
        name = group.id
        group.close(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        keys = {(name, topic, number) for topic, numbers in self.offsets.of_group(name).items() for number in numbers}
        self.delete_offsets(sorted(keys | self.offsets.pending_of(name)), _ignore)

        def committed(first: int) -> None:
            del self.groups[name]
            self._cancel_timer(name)
            if self.offsets.of_group(name):
                # Create the group again, because an offset commit was already in flight when the group was closed.
                self.group(name)

        # After a timeout the deletion may still be committed, so the group stays closed.
        self.writer.write(_tombstones(group), committed, callback, group.reopen)

    # ---- expiry

    def _expire_later(self) -> None:
        at = self._env.now() + self._settings.expiry_interval * MILLISECOND
        self._expiry = self._env.call_at(at, self._expire)

    def _expire(self) -> None:
        """Delete offsets that were unused for the retention time, and empty groups without offsets."""
        self._turns.add(partial(self._expire_some, list(self.groups), 0))

    def _expire_some(self, names: list[str], first: int) -> None:
        if self._closed:
            return
        end = first + GROUPS_PER_TURN
        for name in names[first:end]:
            group = self.groups.get(name)
            if group is not None and group.state != DEAD:
                self._expire_group(group)
        if end < len(names):
            self._turns.add(partial(self._expire_some, names, end))
        else:
            self._expire_later()

    def _expire_group(self, group: Group) -> None:
        if not group.expires:
            return
        now, wall = self._env.now(), self._cluster_time()
        # If the group had members, the retention time starts when the last one left.
        since = wall - (now - group.since) // MILLISECOND if group.protocol_type and group.state == EMPTY else 0
        expired: list[Key] = []
        left = False
        for topic, partitions in self.offsets.of_group(group.id).items():
            used = group.consumes(topic)
            for number, offset in partitions.items():
                key = (group.id, topic, number)
                if offset.expiry_time >= 0:
                    finished = wall >= offset.expiry_time
                else:
                    finished = wall - self._retained_from(group, since, offset) >= self._settings.retention
                if finished and not used and not self.offsets.unstable(key):
                    expired.append(key)
                else:
                    left = True
        if left or group.state != EMPTY or group.pending or self.offsets.in_transaction(group.id):
            self.delete_offsets(expired, _ignore)
        else:
            self._delete_with_offsets(group, _ignore)

    def _retained_from(self, group: Group, emptied_ms: int, offset: CommittedOffset) -> int:
        """Return the time at which an offset's retention starts.

        With ``quorate.safeguards``, this is the later of the commit time and the time at which the group became empty.
        Kafka considers only one of the two, depending on the group's type.
        """
        if self._settings.safeguards:
            return max(emptied_ms, offset.commit_time)
        return emptied_ms if emptied_ms and not isinstance(group, ConsumerGroup) else offset.commit_time

    def topics_deleted(self, deleted: Callable[[str], bool]) -> None:
        """Delete the offsets of each topic for which ``deleted(name)`` is true.

        The deletion is queued, but it runs before the next commit for these topics.
        """
        if not self._deletions:
            self._turns.add(self._delete_offsets_of_deleted_topics)
        self._deletions.append(deleted)

    def _delete_offsets_of_deleted_topics(self) -> None:
        deletions, self._deletions = self._deletions, []
        if deletions:
            is_deleted = cache(lambda name: any(deleted(name) for deleted in deletions))
            self.delete_offsets_if(lambda key, offset: is_deleted(key[1]))

    def delete_offsets_if(self, gone: Callable[[Key, CommittedOffset], bool]) -> None:
        """Delete the offsets that ``gone`` selects: those of deleted topics."""
        keys = [
            (group, topic, number)
            for group in self.offsets.groups()
            for topic, numbers in self.offsets.of_group(group).items()
            for number, offset in numbers.items()
            if gone((group, topic, number), offset)
        ]
        self.delete_offsets(keys, _ignore)


GROUPS_PER_TURN = 250
"""The number of groups to check for expired offsets in one turn of the event loop."""
_DELETE_BATCH_SIZE = 1_000
_COMMIT = b"\0\0\0\1"
"""The key of a COMMIT marker: version 0, type 1."""


def _tombstones(group: Group) -> Records:
    """Return the tombstones that delete a group."""
    if isinstance(group, ConsumerGroup):
        return consumer_records.tombstones(group)
    return [(records.group_key(group.id), None)]


def _respond(event: SendResponse) -> None:
    assert isinstance(event.request, Request)
    event.request.respond(event.message)


def _ignore(code: ErrorCode) -> None:
    """Ignore the result of a write that no client waits for. A periodic check repeats it if needed."""
