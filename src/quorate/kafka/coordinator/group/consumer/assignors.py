"""Who gets which partitions, decided by the coordinator (KIP-848). Pure functions.

``uniform`` gives every member as many partitions as any other, and lets it keep what it has. ``range`` gives each member neighbouring partitions, the same numbers of every topic, so that
topics that are partitioned alike can be joined.
"""

from collections.abc import Callable, Mapping

Place = tuple[bytes, int]
"""Topic id and partition."""
Places = frozenset[Place]
Subscriptions = Mapping[str, frozenset[bytes]]
"""Topic ids by member."""
Assignor = Callable[[Subscriptions, Mapping[bytes, int], Mapping[str, Places]], dict[str, Places]]
"""From the subscriptions, the number of partitions of each topic, and what each member was to have before."""


def uniform(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, Places]
) -> dict[str, Places]:
    if not subscriptions:
        return {}
    every = [(topic, number) for topic in sorted(topics) for number in range(topics[topic])]
    wanted = set(subscriptions.values())
    if len(wanted) == 1:
        (topic_ids,) = wanted
        return _alike(sorted(subscriptions), [place for place in every if place[0] in topic_ids], before)
    return _differing(subscriptions, every, before)


def _alike(members: list[str], every: list[Place], before: Mapping[str, Places]) -> dict[str, Places]:
    """All members subscribe to the same topics: each has its quota."""
    least, more = divmod(len(every), len(members))
    free = dict.fromkeys(every)
    found: dict[str, list[Place]] = {}
    # Those that had most keep the odd ones.
    for member in sorted(members, key=lambda member: -len(before.get(member, ()))):
        kept = [place for place in sorted(before.get(member, ())) if place in free][: least + (more > 0)]
        more -= len(kept) > least
        for place in kept:
            del free[place]
        found[member] = kept
    left = list(reversed(free))
    for kept in found.values():
        while len(kept) < least:
            kept.append(left.pop())
    for kept in found.values():
        if left and len(kept) == least:
            kept.append(left.pop())
    return {member: frozenset(kept) for member, kept in found.items()}


def _differing(subscriptions: Subscriptions, every: list[Place], before: Mapping[str, Places]) -> dict[str, Places]:
    """Whoever has least among those that subscribe gets the next one; then partitions move as long as that makes two members more equal."""
    by_topic: dict[bytes, list[str]] = {}
    for member in sorted(subscriptions):
        for topic in subscriptions[member]:
            by_topic.setdefault(topic, []).append(member)
    found: dict[str, set[Place]] = {member: set() for member in subscriptions}
    owner = {place: member for member, places in before.items() if member in found for place in places}
    for place in every:
        candidates = by_topic.get(place[0])
        if candidates:
            known = owner.get(place)
            if known is None or place[0] not in subscriptions[known]:
                known = min(candidates, key=lambda member: len(found[member]))
            found[known].add(place)
            owner[place] = known
    moved = True
    while moved:
        moved = False
        for place in every:
            candidates = by_topic.get(place[0])
            if candidates:
                least = min(candidates, key=lambda member: len(found[member]))
                present = owner[place]
                if len(found[least]) + 1 < len(found[present]):
                    found[present].discard(place)
                    found[least].add(place)
                    owner[place] = least
                    moved = True
    return {member: frozenset(places) for member, places in found.items()}


def by_range(
    subscriptions: Subscriptions, topics: Mapping[bytes, int], before: Mapping[str, Places]
) -> dict[str, Places]:
    found: dict[str, set[Place]] = {member: set() for member in subscriptions}
    for topic in sorted(topics):
        members = [member for member in sorted(subscriptions) if topic in subscriptions[member]]
        if members:
            least, more = divmod(topics[topic], len(members))
            begin = 0
            for place, member in enumerate(members):
                end = begin + least + (place < more)
                found[member].update((topic, number) for number in range(begin, end))
                begin = end
    return {member: frozenset(places) for member, places in found.items()}


ASSIGNORS: dict[str, Assignor] = {"uniform": uniform, "range": by_range}
"""By the names that consumers ask for; the first one is the default."""
