"""The server-side assignors of KIP-848, as pure functions.

``uniform`` gives all members the same number of partitions, and moves as few as it can. ``range`` gives each member
consecutive partitions, with the same numbers in every topic, so that co-partitioned topics can be joined.
"""

from collections.abc import Callable, Mapping
from heapq import heapify, heappop, heapreplace

TopicIdPartition = tuple[bytes, int]
"""A topic id and a partition index."""
PartitionSet = frozenset[TopicIdPartition]
Subscriptions = Mapping[str, frozenset[bytes]]
"""The subscribed topic ids, by member id."""
Assignor = Callable[[Subscriptions, Mapping[bytes, int], Mapping[str, PartitionSet]], dict[str, PartitionSet]]
"""Computes the target assignment from the subscriptions, the partition counts and the previous target assignment."""


def uniform(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Spread the partitions evenly, and keep them with their owners where possible (Kafka's ``UniformAssignor``)."""
    if not subscriptions:
        return {}
    distinct_subscriptions = set(subscriptions.values())
    if len(distinct_subscriptions) > 1:
        return _assign_heterogeneous(subscriptions, topics, before)
    (topic_ids,) = distinct_subscriptions
    all_partitions = [(topic, number) for topic in sorted(topic_ids) for number in range(topics[topic])]
    return _assign_homogeneous(sorted(subscriptions), all_partitions, before)


def _assign_homogeneous(
    members: list[str], all_partitions: list[TopicIdPartition], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Assign partitions to members that all subscribe to the same topics. Each member gets an equal share."""
    quota, extra = divmod(len(all_partitions), len(members))
    free = dict.fromkeys(all_partitions)
    found: dict[str, list[TopicIdPartition]] = {}
    # If the partitions do not divide evenly, the members that had the most may each keep one extra.
    for member in sorted(members, key=lambda member: -len(before.get(member, ()))):
        kept = [topic_partition for topic_partition in sorted(before.get(member, ())) if topic_partition in free][
            : quota + (extra > 0)
        ]
        extra -= len(kept) > quota
        for topic_partition in kept:
            del free[topic_partition]
        found[member] = kept
    left = list(reversed(free))
    for kept in found.values():
        while len(kept) < quota:
            kept.append(left.pop())
    for kept in found.values():
        if left and len(kept) == quota:
            kept.append(left.pop())
    return {member: frozenset(kept) for member, kept in found.items()}


def _topics_by_subscribers(subscriptions: Subscriptions) -> list[tuple[list[str], list[bytes]]]:
    """Group the topics that have the same subscribers. Return the sorted subscribers and topics of each group.

    Most members share their subscription with others, so each distinct subscription is visited once.
    """
    by_subscription: dict[frozenset[bytes], list[str]] = {}
    for member in sorted(subscriptions):
        by_subscription.setdefault(subscriptions[member], []).append(member)
    members = list(by_subscription.values())
    by_topic: dict[bytes, list[int]] = {}
    for index, subscription in enumerate(by_subscription):
        for topic in subscription:
            by_topic.setdefault(topic, []).append(index)
    groups: dict[tuple[int, ...], list[bytes]] = {}
    for topic in sorted(by_topic):
        groups.setdefault(tuple(by_topic[topic]), []).append(topic)
    return [
        (sorted(member for index in indexes for member in members[index]), topics) for indexes, topics in groups.items()
    ]


class _Pool:
    """The partitions of the topics that have the same subscribers. Any of these members can take any of them.

    ``loads`` has the number of partitions of each member, in all pools together.
    """

    def __init__(
        self,
        subscribers: list[str],
        partitions: list[TopicIdPartition],
        owners: dict[TopicIdPartition, str],
        loads: dict[str, int],
    ) -> None:
        """Leave each partition with its previous owner, if that member still subscribes to it."""
        self._subscribers = subscribers
        self._loads = loads
        self._free: list[TopicIdPartition] = []
        self.owned: dict[str, list[TopicIdPartition]] = {}
        eligible = set(subscribers)
        for topic_partition in partitions:
            owner = owners.get(topic_partition)
            if owner is not None and owner in eligible:
                self._give(owner, topic_partition)
            else:
                self._free.append(topic_partition)

    def _give(self, member: str, topic_partition: TopicIdPartition) -> None:
        self.owned.setdefault(member, []).append(topic_partition)
        self._loads[member] += 1

    def _lightest_first(self) -> list[tuple[int, str]]:
        heap = [(self._loads[member], member) for member in self._subscribers]
        heapify(heap)
        return heap

    def assign_free(self) -> None:
        """Give each partition without an owner to the subscriber with the fewest partitions."""
        receivers = self._lightest_first() if self._free else []
        for topic_partition in self._free:
            load, member = receivers[0]
            self._give(member, topic_partition)
            heapreplace(receivers, (load + 1, member))

    def balance(self) -> bool:
        """Move partitions from the owners that have the most to the subscribers that have the fewest.

        Return whether any has moved.

        No member both gives and receives in one call, so a move updates only one entry of each heap.
        """
        loads = self._loads
        givers = [(-loads[member], member) for member, partitions in self.owned.items() if partitions]
        heapify(givers)
        receivers = self._lightest_first()
        moved = False
        while givers and -givers[0][0] > receivers[0][0] + 1:
            giver, receiver = givers[0][1], receivers[0][1]
            self._give(receiver, self.owned[giver].pop())
            loads[giver] -= 1
            heapreplace(receivers, (loads[receiver], receiver))
            if self.owned[giver]:
                heapreplace(givers, (-loads[giver], giver))
            else:
                heappop(givers)
            moved = True
        return moved


def _assign_heterogeneous(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Assign partitions to members with different subscriptions.

    Each unowned partition goes to the subscriber with the fewest partitions. Then partitions move for as long as a move
    improves the balance between two members.
    """
    owners = {topic_partition: member for member in subscriptions for topic_partition in before.get(member, ())}
    loads = dict.fromkeys(subscriptions, 0)
    # Topics with few subscribers come first, because they leave the least choice.
    pools = [
        _Pool(subscribers, [(topic, number) for topic in ids for number in range(topics[topic])], owners, loads)
        for subscribers, ids in sorted(_topics_by_subscribers(subscriptions), key=lambda group: len(group[0]))
    ]
    for pool in pools:
        pool.assign_free()
    moved = True
    while moved:
        moved = False
        for pool in pools:
            moved |= pool.balance()
    found: dict[str, list[TopicIdPartition]] = {member: [] for member in subscriptions}
    for pool in pools:
        for member, partitions in pool.owned.items():
            found[member] += partitions
    return {member: frozenset(partitions) for member, partitions in found.items()}


def by_range(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Give each subscriber of a topic a consecutive range of its partitions (Kafka's ``RangeAssignor``)."""
    found: dict[str, list[TopicIdPartition]] = {member: [] for member in subscriptions}
    for subscribers, ids in _topics_by_subscribers(subscriptions):
        for topic in ids:
            quota, extra = divmod(topics[topic], len(subscribers))
            begin = 0
            for index, member in enumerate(subscribers[: topics[topic]]):
                end = begin + quota + (index < extra)
                found[member] += [(topic, number) for number in range(begin, end)]
                begin = end
    return {member: frozenset(partitions) for member, partitions in found.items()}


ASSIGNORS: dict[str, Assignor] = {"uniform": uniform, "range": by_range}
"""The assignors, by the name that consumers request."""
