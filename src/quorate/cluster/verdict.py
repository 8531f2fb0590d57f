"""Decides from the members' health reports whether a cluster is healthy. It does no I/O."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from quorate.common.health import CLUSTER, LOG, MODE, Health

SERVING, NOT_SERVING, UNREACHABLE, DISAGREES = "serving", "not serving", "unreachable", "disagrees"

_IDENTITY = (CLUSTER, MODE, LOG)
_TWO_CLUSTERS = (
    "Check the addresses. If they are right, stop the members of the wrong cluster, and mount their volumes or correct"
    " their configuration"
)
_UNSETTLED = "If that lasts, compare their configuration, and check the network between them"


class Verdict(NamedTuple):
    """The state of one service's cluster."""

    states: Mapping[str, str]
    """For each member: SERVING, NOT_SERVING, UNREACHABLE, DISAGREES, or a text that begins with "failing"."""
    problems: Mapping[str, Sequence[str]]
    """Maps the text of each problem, which includes its remedy, to the members that have or report it."""
    green: bool
    """True if a write through each member would succeed, and the members agree on the membership and the leader."""

    def with_problem(self, member: str, text: str) -> Verdict:
        """Return a copy of this verdict with one more problem, and with ``green`` set to False."""
        return Verdict(self.states, {**self.problems, text: [*self.problems.get(text, ()), member]}, False)

    def label(self, member: str, role: str) -> str:
        """Return a member's role, with its state unless it is serving. ``role`` is empty if it has none."""
        state = self.states[member]
        return role if state == SERVING else f"{role} ({state})" if role else state


def verdict_of(members: Mapping[str, Health | None], *, members_only: bool = False) -> Verdict:
    """Return the verdict. A server that is not in ``members`` counts only if the others report on it.

    Args:
        members: The health of members of one service, by address. It is None for one that did not respond.
        members_only: If True, ``Health.cluster_problems`` are still listed, but do not affect ``Verdict.green``.
    """
    states = dict.fromkeys(members, SERVING)
    problems: dict[str, list[str]] = {}
    for name, health in members.items():
        if health is None:
            states[name], text = UNREACHABLE, "it gives no status. Start it, or read its log and check the network"
        elif health.problem:
            states[name], text = NOT_SERVING, health.problem
        elif health.internal_errors:
            states[name] = f"failing: {health.internal_errors} recent internal errors"
            text = "it has repeated internal errors. Its log has the tracebacks; please report them"
        else:
            continue
        problems[f"{name}: {text}"] = [name]
    # Compare only the members that are serving, because a member without a quorum may have outdated information.
    confirmed = {name: health for name, health in members.items() if health is not None and not health.problem}
    if disagreement := _disagreement(confirmed):
        text, dissenters = disagreement
        problems[text] = dissenters
        states |= dict.fromkeys(dissenters, DISAGREES)
        # What a dissenter says about the cluster counts only if there is no majority.
        confirmed = {name: health for name, health in confirmed.items() if name not in dissenters} or confirmed
    green = not problems
    for name, health in confirmed.items():
        for text in health.cluster_problems:
            problems.setdefault(text, []).append(name)
    return Verdict(states, problems, green if members_only else not problems)


def _disagreement(members: Mapping[str, Health]) -> tuple[str, list[str]] | None:
    """Return a description of the first disagreement and the members outside the majority, or None if all agree."""
    keys = [key for health in members.values() for key in health.view]
    for key in dict.fromkeys((*_IDENTITY, *keys)):
        sides: dict[str, list[str]] = {}
        for name, health in members.items():
            if key in health.view:
                sides.setdefault(health.view[key], []).append(name)
        if len(sides) > 1:
            found = "; ".join(f"{value} on {', '.join(names)}" for value, names in sides.items())
            total = sum(map(len, sides.values()))
            dissenters = [name for names in sides.values() if 2 * len(names) <= total for name in names]
            if key in _IDENTITY:
                return f"these are different clusters: the {key} is {found}. {_TWO_CLUSTERS}", dissenters
            return f"the members disagree on the {key}: {found}. {_UNSETTLED}", dissenters
    leaders = [name for name, health in members.items() if health.leads]
    return (f"each of {', '.join(leaders)} acts as the leader. {_UNSETTLED}", leaders) if len(leaders) > 1 else None
