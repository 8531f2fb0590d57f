"""The server-side assignors of KIP-848, as pure functions.

``uniform`` gives all members the same number of partitions, and moves as few as it can. ``range`` gives each member
consecutive partitions, with the same numbers in every topic, so that co-partitioned topics can be joined.
"""

from collections.abc import Callable, Mapping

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
    all_partitions = [(topic, number) for topic in sorted(topics) for number in range(topics[topic])]
    distinct_subscriptions = set(subscriptions.values())
    if len(distinct_subscriptions) == 1:
        (topic_ids,) = distinct_subscriptions
        return _assign_homogeneous(
            sorted(subscriptions),
            [topic_partition for topic_partition in all_partitions if topic_partition[0] in topic_ids],
            before,
        )
    return _assign_heterogeneous(subscriptions, all_partitions, before)


def _assign_homogeneous(
    members: list[str], all_partitions: list[TopicIdPartition], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Assign for members that all subscribe to the same topics: each gets its quota."""
    quota, extra = divmod(len(all_partitions), len(members))
    free = dict.fromkeys(all_partitions)
    found: dict[str, list[TopicIdPartition]] = {}
    # The members that had the most partitions keep the remainder.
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


def _assign_heterogeneous(
    subscriptions: Subscriptions, all_partitions: list[TopicIdPartition], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Assign for members with different subscriptions.

    Each unowned partition goes to the subscriber with the fewest partitions. Then partitions move for as long as a move
    improves the balance between two members.
    """
    by_topic: dict[bytes, list[str]] = {}
    for member in sorted(subscriptions):
        for topic in subscriptions[member]:
            by_topic.setdefault(topic, []).append(member)
    found: dict[str, set[TopicIdPartition]] = {member: set() for member in subscriptions}
    owner = {
        topic_partition: member
        for member, partitions in before.items()
        if member in found
        for topic_partition in partitions
    }
    for topic_partition in all_partitions:
        candidates = by_topic.get(topic_partition[0])
        if candidates:
            known = owner.get(topic_partition)
            if known is None or topic_partition[0] not in subscriptions[known]:
                known = min(candidates, key=lambda member: len(found[member]))
            found[known].add(topic_partition)
            owner[topic_partition] = known
    moved = True
    while moved:
        moved = False
        for topic_partition in all_partitions:
            candidates = by_topic.get(topic_partition[0])
            if candidates:
                lightest = min(candidates, key=lambda member: len(found[member]))
                present = owner[topic_partition]
                if len(found[lightest]) + 1 < len(found[present]):
                    found[present].discard(topic_partition)
                    found[lightest].add(topic_partition)
                    owner[topic_partition] = lightest
                    moved = True
    return {member: frozenset(partitions) for member, partitions in found.items()}


def by_range(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Give each subscriber of a topic a consecutive range of its partitions (Kafka's ``RangeAssignor``)."""
    found: dict[str, set[TopicIdPartition]] = {member: set() for member in subscriptions}
    for topic in sorted(topics):
        members = [member for member in sorted(subscriptions) if topic in subscriptions[member]]
        if members:
            quota, extra = divmod(topics[topic], len(members))
            begin = 0
            for index, member in enumerate(members):
                end = begin + quota + (index < extra)
                found[member].update((topic, number) for number in range(begin, end))
                begin = end
    return {member: frozenset(partitions) for member, partitions in found.items()}


ASSIGNORS: dict[str, Assignor] = {"uniform": uniform, "range": by_range}
"""The assignors, by the name that consumers request."""
