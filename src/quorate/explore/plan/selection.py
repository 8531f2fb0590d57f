"""Chooses the part of a search to run: one experiment for ``--replay``, or one share for ``--shard``.

Each shard records the traffic separately, so the routes are the only names that all shards have in common. A case is
therefore assigned to a shard by a hash of its routes. This works only if every random part of a route is recognized as
an id.
"""

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.explore.explain.findings import route_of

_DIGITS: Final = 4


def case_id(names: Sequence[str]) -> str:
    """Return the prefix for the ids of a case's experiments. It tells ``--replay`` which routes are needed."""
    return "".join(f"{_hash(route_of(name))[:_DIGITS]}-" for name in names)


class Selection(NamedTuple):
    """The options that select experiments."""

    replay: str = ""
    shard: int = 1
    shard_count: int = 1

    def may_need(self, name: str) -> bool:
        """Return whether the selected experiments may need this kind of recorded request."""
        return not self.replay or case_id([name]) in self.replay

    def has_case(self, names: Sequence[str]) -> bool:
        if self.replay:
            return self.replay.rpartition("-")[0] + "-" == case_id(names)
        return self._is_own(" ".join(sorted(map(route_of, names))))

    def has_experiment(self, experiment_id: str, *, is_recorded: bool) -> bool:
        if self.replay:
            return experiment_id == self.replay
        return is_recorded or self._is_own(experiment_id)

    def _is_own(self, name: str) -> bool:
        return int(_hash(name), 16) % self.shard_count == self.shard - 1


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()
