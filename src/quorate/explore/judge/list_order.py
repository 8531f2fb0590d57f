"""Checks the order of lists, which the main comparison treats as sets of members.

That comparison can thereby name a lost or a doubled member, without also reporting each member that has moved for it.

If a fault-free action moves the members of a list, their order is data that the application maintains. The order of any
other list may just be that in which concurrent requests have pushed: see ``Tolerance.PUSH_ORDER``.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence

from quorate.explore.common.data import Change, ChangeKind, DataEntry, Observation
from quorate.explore.judge.noise import Noise

_Members = tuple[DataEntry, ...]


def wrong_orders(found: Sequence[DataEntry], expected: Sequence[DataEntry], noise: Noise) -> list[Change]:
    """Return a change for each list that has the same members as in the fault-free run, but in another order."""
    lists, expected_lists = _lists(found, noise), _lists(expected, noise)
    changes = []
    for members in lists - expected_lists:
        usual = next((other for other in expected_lists - lists if Counter(other) == Counter(members)), None)
        if usual:
            index = next(index for index, member in enumerate(members) if member != usual[index])
            changes.append(Change(ChangeKind.CHANGED, _at(index, members), _at(index, usual)))
    return changes


def is_rearranged(resource: str, serial_runs: Sequence[Observation], noise: Noise) -> bool:
    """Return whether the last action of some serial run has changed the order of a list's earlier members."""
    versions: dict[tuple[str, ...], list[_Members]] = defaultdict(list)
    for run in serial_runs:
        names = tuple(action.name for action in run.actions)
        versions[names] += [members for members in _lists(run.data, noise) if members[0].resource == resource]
    return any(
        _common(before, after) != _common(after, before)
        for names, lists in versions.items()
        if names
        for before in versions.get(names[:-1], ())
        for after in lists
    )


def _common(members: _Members, others: _Members) -> list[DataEntry]:
    """Return the members that occur just once in both lists."""
    counts, other_counts = Counter(members), Counter(others)
    return [member for member in members if counts[member] == other_counts[member] == 1]


def _lists(data: Sequence[DataEntry], noise: Noise) -> Counter[_Members]:
    lists = defaultdict(list)
    for entry in data:
        if entry.is_ordered and (masked := noise.mask(entry)):
            lists[entry.resource].append(masked)
    return Counter(map(tuple, lists.values()))


def _at(index: int, members: _Members) -> DataEntry:
    member = members[index]
    return DataEntry(member.kind, member.resource, {**member.fields, "index": str(index)}, ("index",))
