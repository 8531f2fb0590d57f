"""Collects the metadata records of one request, like Kafka's ``ControllerResult``. The image is not changed."""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from quorate.servers.kafka.controller.partition_change import ChangeRules, Election, change
from quorate.servers.kafka.metadata.image import BROKER, NO_LEADER, TOPIC, BrokerRegistration, MetadataImage, TopicImage
from quorate.servers.kafka.metadata.partition_state import MIGRATING, UNASSIGNED, PartitionState
from quorate.servers.kafka.metadata.replay import MetadataRecord, change_record, partition_record
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

MIN_ISR = "min.insync.replicas"
UNCLEAN = "unclean.leader.election.enable"
ELR_FEATURE = "eligible.leader.replicas.version"

NO_BROKER = NO_LEADER
SWEEP_MAX = 500
"""The default number of partitions that a sweep handles in one turn of the event loop. That takes about 25 ms."""


class SweepIncompleteError(Exception):
    """A handler has handled ``sweep_max`` partitions, and there are more.

    The controller commits the records so far, and runs the handler again with a builder that starts at ``position``. No
    other request runs in between. The controller may fail in between, so the records so far must be valid on their own.
    """

    def __init__(self, position: int) -> None:
        self.position = position


class ResultBuilder:
    """The records of one request, and the image and configs from which they are computed.

    ``get`` is ``ServerConfig.get`` of the active controller. ``has_session`` returns whether a broker's process is
    known to be alive. ``ignores_case`` is True if the file system ignores the case of names. ``position`` is the
    number of partitions that earlier runs of the request's handler have swept, and ``sweep_max`` is the maximum that
    this run handles. ``wall_ms`` is the wall-clock time in milliseconds.
    """

    def __init__(
        self,
        image: MetadataImage,
        random: Random,
        get: Callable[[str], Any],
        has_session: Callable[[int], bool],
        ignores_case: bool = False,
        position: int = 0,
        sweep_max: int = SWEEP_MAX,
        wall_ms: int = 0,
    ) -> None:
        self.image = image
        self.random = random
        self.get = get
        self.has_session = has_session
        self.ignores_case = ignores_case
        self.position = position
        self.sweep_max = sweep_max
        self.wall_ms = wall_ms
        self.records: list[MetadataRecord] = []

    def add(self, name: str, message: Message) -> None:
        self.records.append((name, message))

    @property
    def next_offset(self) -> int:
        """The offset of the next record that is added."""
        return self.image.offset + len(self.records) + 1

    # ---- settings

    def topic_value(self, topic: str, name: str) -> str:
        """Return a topic config that has the same name as its broker config, as text.

        The topic's value comes first, then the cluster default, then this controller's configuration file.
        """
        for type_, resource in ((TOPIC, topic), (BROKER, "")):
            found = self.image.config(type_, resource).get(name)
            if found is not None:
                return found
        return str(self.get(name))

    def min_isr(self, topic: TopicImage, state: PartitionState) -> int:
        """Return the effective ``min.insync.replicas``, which is at most the partition's number of replicas.

        Kafka's controller counts the replicas of the topic's first partition, although its leaders count their own.
        Where these numbers differ, replicas that have all committed records would lose their eligibility.
        """
        return min(int(self.topic_value(topic.name, MIN_ISR)), len(state.replicas))

    def unclean(self, topic: TopicImage) -> bool:
        """Return whether the topic allows unclean leader elections."""
        return self.topic_value(topic.name, UNCLEAN).lower() == "true"

    # ---- brokers

    def broker(self, id_: int, epoch: int) -> BrokerRegistration:
        """Return the broker's registration. Raises KafkaError (STALE_BROKER_EPOCH) unless it has this epoch."""
        found = self.image.brokers.get(id_)
        if found is None:
            raise KafkaError(ErrorCode.STALE_BROKER_EPOCH, f"No broker registration found for broker id {id_}")
        if found.epoch != epoch:
            raise KafkaError(ErrorCode.STALE_BROKER_EPOCH, f"Expected broker epoch {found.epoch}, but got {epoch}")
        return found

    def is_active(self, broker: int) -> bool:
        found = self.image.brokers.get(broker)
        return found is not None and found.active

    def default_directory(self, broker: int) -> bytes:
        """Return the directory in which the broker will put a new replica, or a reserved id if that is not certain."""
        found = self.image.brokers.get(broker)
        if found is None or not found.directories:
            return MIGRATING
        return found.directories[0] if len(found.directories) == 1 else UNASSIGNED

    # ---- partitions

    def partitions(self, where: Callable[[PartitionState], bool]) -> Iterator[tuple[TopicImage, int, PartitionState]]:
        for topic in self.image.topics.values():
            for number, state in enumerate(topic.partitions):
                if where(state):
                    yield topic, number, state

    def sweep(self, where: Callable[[PartitionState], bool]) -> Iterator[tuple[TopicImage, int, PartitionState]]:
        """Yield the next ``sweep_max`` partitions that ``where`` selects. A handler may run only one sweep.

        Raises:
            SweepIncompleteError: There are more.
        """
        left, first = self.sweep_max, 0
        for topic in self.image.topics.values():
            states = topic.partitions
            for number in range(max(self.position - first, 0), len(states)):
                if where(states[number]):
                    if not left:
                        raise SweepIncompleteError(first + number)
                    left -= 1
                    yield topic, number, states[number]
            first += len(states)

    def rules(
        self,
        topic: TopicImage,
        state: PartitionState,
        election: Election | None = None,
        active: Callable[[int], bool] | None = None,
    ) -> ChangeRules:
        """Return the rules for a change of this partition. ``election`` defaults to what the topic's configs allow."""
        active = active or self.is_active

        def acceptable(broker: int) -> bool:
            return active(broker) and self.image.brokers[broker].is_online(state)

        if election is None:
            election = Election.UNCLEAN if self.unclean(topic) else Election.ONLINE
        return ChangeRules(
            acceptable,
            self.min_isr(topic, state),
            self.default_directory,
            # If the feature was disabled while the ISR was empty, only the ELR rules can still find the next leader.
            elr=self.image.features.get(ELR_FEATURE, 0) > 0 or not state.isr,
            election=election,
        )

    def change(
        self, topic: TopicImage, number: int, state: PartitionState, rules: ChangeRules, **target: Any
    ) -> PartitionState | None:
        """Add the record for ``partition_change.change``. Return the new state, or None if nothing changes."""
        new = change(state, rules, **target)
        if new is not None:
            self.records.append(change_record(topic.id, number, state, new))
        return new

    def update_leaders_and_isr(
        self,
        where: Callable[[PartitionState], bool],
        *,
        gone: int = NO_BROKER,
        back: int = NO_BROKER,
        crashed: int = NO_BROKER,
        min_epoch: int = 0,
    ) -> None:
        """Recompute the leader and the ISR of the partitions that ``where`` selects. This is a ``sweep``.

        ``gone`` is a broker that stops serving, ``back`` one that serves again, and ``crashed`` one that may have lost
        records. A leader epoch below ``min_epoch`` is raised to it.
        """
        out = (gone, crashed)

        def active(broker: int) -> bool:
            return broker not in out and (broker == back or self.is_active(broker))

        for topic, number, state in self.sweep(where):
            isr = tuple(replica for replica in state.isr if replica not in out)
            rules = self.rules(topic, state, active=active)
            lossy = () if crashed == NO_BROKER else (crashed,)
            new = self.change(topic, number, state, rules, isr=isr, crashed=lossy) or state
            if new.leader_epoch < min_epoch:
                new = replace(new, leader_epoch=min_epoch, partition_epoch=new.partition_epoch + 1)
                self.records.append(partition_record(topic.id, number, new))


def result(error: KafkaError | None = None) -> Message:
    """Return the ``error_code`` and ``error_message`` fields for a response or one of its items."""
    if error is None:
        return {"error_code": ErrorCode.NONE, "error_message": None}
    return {"error_code": error.code, "error_message": error.message}


def duplicates(names: Sequence[Any]) -> Collection[Any]:
    """Return the names that occur more than once."""
    seen: set[Any] = set()
    return {name for name in names if name in seen or seen.add(name)}  # type: ignore[func-returns-value]
