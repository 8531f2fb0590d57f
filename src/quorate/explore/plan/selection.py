"""Chooses the part of a search to run: one experiment for ``--replay``, some routes for ``--test``, or a ``--shard``.

Each shard records the traffic separately, so the routes are the only names that all shards have in common. A case is
therefore assigned to a shard by a hash of its routes. This works only if every random part of a route is recognized as
an id.
"""

import hashlib
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from quorate.explore.application.workload import Later
from quorate.explore.explain.findings import route_of
from quorate.explore.run.experiment import Experiment

_DIGITS: Final = 4


def case_id(names: Sequence[str]) -> str:
    """Return the prefix for the ids of a case's experiments. It tells ``--replay`` which routes are needed."""
    return "".join(f"{_hash(route_of(name))[:_DIGITS]}-" for name in names)


def routes_of(experiment: Experiment) -> list[str]:
    return [route_of(task) for task in [*experiment.schedule, experiment.competitor] if task and isinstance(task, str)]


class Focus(NamedTuple):
    """The part of a search in which a finding was made."""

    routes: frozenset[str]
    is_race: bool
    is_timer: bool
    is_pair: bool
    """Whether the finding needed two recorded requests that work on the same data."""
    worker: str
    """The app whose background work got the fault, if any."""
    needs: Collection[str] = ()
    """The ``Scenario.settings_in_use`` of the finding's search, and "clocks" if a lease has ended."""

    def has(self, experiment: Experiment) -> bool:
        kind = experiment.has_race, isinstance(experiment.schedule[-1], Later)
        return set(routes_of(experiment)) == self.routes and kind == (self.is_race, self.is_timer)


class Selection(NamedTuple):
    """The options that select experiments."""

    replay: str = ""
    shard: int = 1
    shard_count: int = 1
    focus: Focus | None = None

    @property
    def is_narrow(self) -> bool:
        """Whether only the routes of one finding are searched."""
        return bool(self.replay or self.focus)

    def may_need(self, name: str) -> bool:
        """Return whether the selected experiments may need this kind of recorded request."""
        if self.focus:
            return route_of(name) in self.focus.routes
        return not self.replay or case_id([name]) in self.replay

    def has_case(self, names: Sequence[str]) -> bool:
        if self.replay:
            return self.replay.rpartition("-")[0] + "-" == case_id(names)
        if self.focus:
            return set(map(route_of, names)) == self.focus.routes and (
                self.focus.is_race or self.focus.is_pair or len(names) == 1
            )
        return self._is_own(" ".join(sorted(map(route_of, names))))

    def has_experiment(self, experiment: Experiment, experiment_id: str, *, is_recorded: bool) -> bool:
        if self.focus:
            return self.focus.has(experiment)
        if self.replay:
            return experiment_id == self.replay
        return is_recorded or self._is_own(experiment_id)

    def _is_own(self, name: str) -> bool:
        return int(_hash(name), 16) % self.shard_count == self.shard - 1


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()
