"""Checks the order of lists, which the main comparison treats as sets of members.

That comparison can thereby name a lost or a doubled member, without also reporting each member that has moved for it.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence

from quorate.explore.common.data import Change, ChangeKind, DataEntry
from quorate.explore.judge.noise import Noise

_Members = tuple[DataEntry, ...]


def wrong_orders(found: Sequence[DataEntry], expected: Sequence[DataEntry], noise: Noise) -> list[Change]:
    """Return a change for each list that has the same members as in the fault-free run, but in another order."""
    names = {entry.resource for data in (found, expected) for entry in data if entry.is_ordered}
    if not names:
        return []
    lists, expected_lists = _lists(found, names, noise), _lists(expected, names, noise)
    changes = []
    for members in lists - expected_lists:
        usual = next((other for other in expected_lists - lists if Counter(other) == Counter(members)), None)
        if usual:
            index = next(index for index, member in enumerate(members) if member != usual[index])
            changes.append(Change(ChangeKind.CHANGED, _at(index, members), _at(index, usual)))
    return changes


def _lists(data: Sequence[DataEntry], names: Collection[str], noise: Noise) -> Counter[_Members]:
    lists = defaultdict(list)
    for entry in data:
        if entry.resource in names and (masked := noise.mask(entry)):
            lists[entry.resource].append(masked)
    return Counter(map(tuple, lists.values()))


def _at(index: int, members: _Members) -> DataEntry:
    member = members[index]
    return DataEntry(member.kind, member.resource, {**member.fields, "index": str(index)}, ("index",))
