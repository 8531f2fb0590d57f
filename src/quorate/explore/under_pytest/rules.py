"""Turns the plan for a pytest test into fault rules.

The fixtures' clusters have no proxy, so each experiment is an ordinary rule. The rule that a finding prints is the one
that ran, and makes a regression test.
"""

import glob
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.explore import plan
from quorate.explore.plan import Experiment, Kind, Point, Step
from quorate.explore.under_pytest.endings import Ending
from quorate.faults import protocols
from quorate.faults.request_log import NO_RESPONSE, LoggedRequest

RuleFields = Mapping[str, object]
"""The fields of the control request ``add_rule``."""

_TEST: Final = "test"
_CHILD: Final = "child process"
_LATE: Final = 8 * SECOND
"""The longest delay of a response. It exceeds the common timeouts of 1 to 5 s."""


class PytestRun(NamedTuple):
    """One run of a test, from empty clusters."""

    ending: Ending
    failure: str = ""
    requests: Sequence[LoggedRequest] = ()
    fired: bool = False
    """Whether the rule fired."""
    duration: float = 0.0
    pid: int = 0
    """The process of the test itself, which is never killed."""

    def sender(self, request: LoggedRequest) -> str:
        return _TEST if request.pid in (0, self.pid) else _CHILD


def rules(first: PytestRun, second: PytestRun) -> dict[Experiment, RuleFields]:
    """Return the experiments for the effects that two runs without a fault share, each with its rule."""
    positions, repeated = dict(_steps(first)), dict(_steps(second))
    common = [step for step in positions if step in repeated]
    planned: dict[Experiment, RuleFields] = {}
    for experiment in _experiments(common):
        if (action := _action(experiment)) is None:
            continue
        position = positions[experiment.step]
        request = first.requests[position]
        patterns = _patterns(request)
        # A rule counts all the requests that it can hit, also those without an effect.
        exposed = _exposed(first, experiment.kind)
        if position not in exposed:
            continue
        earlier = [one for one in exposed if one < position and _matches(first.requests[one], request, patterns)]
        selection = {"service": request.service, "operation": request.operation, **patterns, "skip": len(earlier)}
        planned[experiment] = {**selection, **action, "application": True}
    return planned


def _experiments(steps: Sequence[Step]) -> list[Experiment]:
    """Return the plan. A test has no rivals for a hold, so it gets the two other consequences of a long pause."""
    expiries = [Experiment(_TEST, Kind.EXPIRY, step) for step in steps if step.occurrence <= plan.OCCURRENCES]
    delays = [Experiment(_TEST, Kind.LATE_RESPONSE, step) for step in steps if step.occurrence == 1]
    return plan.experiments({_TEST: steps}, rivals=(), workers=()) + expiries + delays


def _exposed(run: PytestRun, kind: Kind) -> list[int]:
    """Return the positions of the requests that a fault can hit: a kill needs a child, and an expiry a session."""
    positions = []
    session_holders = set()
    for position, request in enumerate(run.requests):
        sender = (request.service, request.pid, *request.names.get("group", ()))
        if _shows_session(request):
            session_holders.add(sender)
        if kind.kills and run.sender(request) == _TEST:
            continue
        if kind is not Kind.EXPIRY or sender in session_holders:
            positions.append(position)
    return positions


def _shows_session(request: LoggedRequest) -> bool:
    if request.service == "consul":
        renews = any(path.startswith("/v1/session/renew/") for path in request.names.get("path", ()))
        return renews or not {"acquire", "release"}.isdisjoint(request.names.get("query", ()))
    return request.service == "zookeeper" or request.operation in ("JoinGroup", "ConsumerGroupHeartbeat")


def _steps(run: PytestRun) -> Iterator[tuple[Step, int]]:
    """Yield each effect, with the position of its request."""
    occurrences: Counter[Point] = Counter()
    for position, request in enumerate(run.requests):
        if request.write and not request.ineffective and request.outcome in ("", NO_RESPONSE):
            point = Point.of(run.sender(request), request.service, request.operation, request.names)
            occurrences[point] += 1
            yield Step(point, occurrences[point], is_effect=True, is_poll=False), position


def _patterns(request: LoggedRequest) -> dict[str, str]:
    """Return the selectors that match this request in every run."""
    patterns = {}
    for selector in protocols.load(request.service).selectors_of(request.operation):
        names = [glob.escape(name) for name in request.names.get(selector, ())[:1]]
        if pattern := Point.of("", request.service, request.operation, {selector: names}).resources:
            # The user must be able to paste it.
            patterns[selector] = "".join(each if each.isprintable() else "?" for each in pattern)
    return patterns


def _matches(request: LoggedRequest, model: LoggedRequest, patterns: Mapping[str, str]) -> bool:
    for selector, pattern in patterns.items():
        if not any(fnmatchcase(name, pattern) for name in request.names.get(selector, ())):
            return False
    return (request.service, request.operation) == (model.service, model.operation)


def _action(experiment: Experiment) -> RuleFields | None:
    """Return the rule's action with its arguments, or None if a test cannot have this fault."""
    point = experiment.step.point
    match experiment.kind:
        case Kind.LOST_RESPONSE:
            return {"action": "drop_response"}
        case Kind.ERROR:
            error = protocols.load(point.service).refusals.get(point.operation)
            return {"action": "error", "error": error} if error else {"action": "drop_request"}
        case Kind.KILL_BEFORE | Kind.KILL_AFTER:
            return {"action": "kill_client", "after_commit": experiment.at_response}
        case Kind.EXPIRY if point.operation in protocols.load(point.service).expirable:
            return {"action": "expire"}
        case Kind.LATE_RESPONSE:
            return {"action": "delay_response", "ms": _LATE // MILLISECOND}
    return None
