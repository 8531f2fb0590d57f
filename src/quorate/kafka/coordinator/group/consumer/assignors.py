"""Who gets which partitions, decided by the coordinator (KIP-848). Pure functions.

``uniform`` gives every member as many partitions as any other, and lets it keep what it has. ``range`` gives each member neighbouring partitions, the same numbers of every topic, so that
topics that are partitioned alike can be joined.
"""

from collections.abc import Callable, Mapping

TopicIdPartition = tuple[bytes, int]
"""Topic id and partition."""
PartitionSet = frozenset[TopicIdPartition]
Subscriptions = Mapping[str, frozenset[bytes]]
"""Topic ids by member."""
Assignor = Callable[[Subscriptions, Mapping[bytes, int], Mapping[str, PartitionSet]], dict[str, PartitionSet]]
"""From the subscriptions, the number of partitions of each topic, and what each member was to have before."""


def uniform(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    if not subscriptions:
        return {}
    all_partitions = [(topic, number) for topic in sorted(topics) for number in range(topics[topic])]
    wanted = set(subscriptions.values())
    if len(wanted) == 1:
        (topic_ids,) = wanted
        return _assign_homogeneous(
            sorted(subscriptions),
            [topic_partition for topic_partition in all_partitions if topic_partition[0] in topic_ids],
            before,
        )
    return _assign_heterogeneous(subscriptions, all_partitions, before)


def _assign_homogeneous(
    members: list[str], all_partitions: list[TopicIdPartition], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """All members subscribe to the same topics: each has its quota."""
    least, extra = divmod(len(all_partitions), len(members))
    free = dict.fromkeys(all_partitions)
    found: dict[str, list[TopicIdPartition]] = {}
    # Those that had most keep the odd ones.
    for member in sorted(members, key=lambda member: -len(before.get(member, ()))):
        kept = [topic_partition for topic_partition in sorted(before.get(member, ())) if topic_partition in free][
            : least + (extra > 0)
        ]
        extra -= len(kept) > least
        for topic_partition in kept:
            del free[topic_partition]
        found[member] = kept
    left = list(reversed(free))
    for kept in found.values():
        while len(kept) < least:
            kept.append(left.pop())
    for kept in found.values():
        if left and len(kept) == least:
            kept.append(left.pop())
    return {member: frozenset(kept) for member, kept in found.items()}


def _assign_heterogeneous(
    subscriptions: Subscriptions, all_partitions: list[TopicIdPartition], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    """Whoever has least among those that subscribe gets the next one; then partitions move as long as that makes two members more equal."""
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
                least = min(candidates, key=lambda member: len(found[member]))
                present = owner[topic_partition]
                if len(found[least]) + 1 < len(found[present]):
                    found[present].discard(topic_partition)
                    found[least].add(topic_partition)
                    owner[topic_partition] = least
                    moved = True
    return {member: frozenset(partitions) for member, partitions in found.items()}


def by_range(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, PartitionSet]
) -> dict[str, PartitionSet]:
    found: dict[str, set[TopicIdPartition]] = {member: set() for member in subscriptions}
    for topic in sorted(topics):
        members = [member for member in sorted(subscriptions) if topic in subscriptions[member]]
        if members:
            least, extra = divmod(topics[topic], len(members))
            begin = 0
            for index, member in enumerate(members):
                end = begin + least + (index < extra)
                found[member].update((topic, number) for number in range(begin, end))
                begin = end
    return {member: frozenset(partitions) for member, partitions in found.items()}


ASSIGNORS: dict[str, Assignor] = {"uniform": uniform, "range": by_range}
"""By the names that consumers ask for; the first one is the default."""
