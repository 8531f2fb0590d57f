"""Finds the recorded requests that have followed each other, and that could arrive in another order."""

from collections.abc import Sequence
from itertools import product
from typing import Final

from quorate.explore.application.workload import Workload
from quorate.explore.explain.findings import route_of
from quorate.explore.requests.kinds import Sample
from quorate.explore.requests.references import slots
from quorate.explore.scenario import Scenario

_TRIED: Final = 3


def may_be_reordered(first: Workload, second: Workload, scenario: Scenario) -> bool:
    """Return whether the first request, or a record that it sends, may arrive after the second one's."""
    is_unordered = [bool(scenario.sender_of(route_of(str(each.schedule[-1])))) for each in (first, second)]
    return (is_unordered[0] and (is_unordered[1] or bool(second.effects))) or all(map(_is_consumed, (first, second)))


def _is_consumed(workload: Workload) -> bool:
    return any(step.messages for step in workload.steps) and any(step.in_session for step in workload.steps)


def successive(first: Sequence[Sample], second: Sequence[Sample]) -> list[tuple[Sample, Sample]]:
    """Return a few pairs in their recorded order. Those that name the same row come first, and then the closest."""

    def distance(pair: tuple[Sample, Sample]) -> tuple[bool, int, int]:
        rows = [{(column, slot.value) for slot, column in sample.references} for sample in pair]
        values = [{slot.value for slot in slots(sample.request)} for sample in pair]
        return rows[0].isdisjoint(rows[1]), -len(values[0] & values[1]), pair[1].number - pair[0].number

    return sorted((pair for pair in product(first, second) if pair[0].number < pair[1].number), key=distance)[:_TRIED]
