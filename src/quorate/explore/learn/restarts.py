"""Finds out what a restart does that a running process does not, so that needless restarts can be left out.

The same action is followed three times by a later clock: on running processes, on restarted ones, and on running ones
whose clock has gone back. The runs are compared statement by statement, with their values, because a query that
recovers jobs at startup may differ from a poll in only one value.

Only apps that do nothing but poll may keep running. A slower job usually remembers the time of its next run, and falls
silent once the clock has gone back.

Apps are also restarted for a later clock if they have sessions, or register themselves in the data. If only a startup
sends some statement, the runs that write its data use real restarts. A second copy is killed instead of frozen if it
has a session, a named SQL lock, a subscription or a long poll.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.traffic import Call
from quorate.explore.application.workload import Later, Point, effects_of
from quorate.explore.common import payloads
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.judge.noise import times_in, without_ids_and_times
from quorate.explore.run.case import Restarts
from quorate.explore.run.run import Run
from quorate.explore.run.runner import Runner

_TIMER_STEP: Final = 15.0
"""Large steps are enough for a comparison. They stay below the 30 s after which gunicorn replaces a silent worker."""
_TIME_TOLERANCE: Final = 2.0
"""The seconds by which the times in two statements may differ, because some are rounded to whole seconds."""
_RESP_LENGTH: Final = re.compile(rb"\$\d+\r\n")
"""The length of an argument in Redis's protocol. It varies with the digits of a time."""


class _Statement(NamedTuple):
    """A request that an app has sent by itself."""

    point: Point
    text: str
    """Its text and values, without generated ids and times."""
    delays: tuple[float, ...]
    """Its times, in seconds from the moment at which it was sent."""
    footprint: Footprint
    tolerance: float
    """The seconds by which its delays may be wrong."""

    def resembles(self, other: _Statement) -> bool:
        if (self.point, self.text, len(self.delays)) != (other.point, other.text, len(other.delays)):
            return False
        tolerance = max(self.tolerance, other.tolerance)
        return all(abs(own - theirs) <= tolerance for own, theirs in zip(self.delays, other.delays, strict=True))


class _Reaction(NamedTuple):
    """A run of an action, and the reaction of the apps to a later clock."""

    has_worked: bool
    """Whether the action had its usual effects."""
    prompt: Sequence[_Statement]
    slow: Sequence[_Statement]
    """The requests of the following minutes."""
    has_written: bool


async def learn(runner: Runner) -> Restarts:
    """Compare a restart with running processes, after the first action of the runner's case."""
    deployment, profile = runner.deployment, runner.profile
    can_keep_running = deployment.moves_running_clocks and not profile.spared_tables and not deployment.has_sessions
    if can_keep_running and runner.can_pass_time and profile.recovering_apps:
        with suppress(ApplicationError):  # Some programs do not run with a later clock. The probes report that.
            return await _compare(runner)
        runner.replace_processes()
    return Restarts()


async def _compare(runner: Runner) -> Restarts:
    deployment, apps = runner.deployment, runner.profile.recovering_apps
    clocks = deployment.application.clocks
    assert clocks is not None
    never = Restarts(dict.fromkeys(apps, Footprint()), allow_clock_to_go_back=True)
    first = await _react(runner, await runner.begin(), never)
    restarted = await _react(runner, await runner.begin(), Restarts())

    deployment.needs_new_processes = False
    run = await runner.begin()
    with deployment.traffic.watching(clocks.unix_time) as calls:
        await deployment.wait_at_most(deployment.timer_wait)
    polls = _statements(calls)
    again = await _react(runner, run, never)

    only_polls = not _beyond([*first.slow, *restarted.slow, *again.slow], polls)
    is_repeatable = restarted.has_worked and again.has_worked and not _beyond(first.prompt, again.prompt)
    if not (only_polls and is_repeatable):
        runner.replace_processes()
    at_startup = [*_beyond(restarted.prompt, first.prompt), *_beyond(restarted.prompt, again.prompt)]
    return Restarts(
        {app: union(statement.footprint for statement in at_startup if statement.point.app == app) for app in apps},
        allow_clock_to_go_back=only_polls and is_repeatable,
        may_write_later=not only_polls or any(reaction.has_written for reaction in (first, restarted, again)),
    )


async def _react(runner: Runner, run: Run, assumed: Restarts) -> _Reaction:
    case, clocks = runner.case, runner.deployment.application.clocks
    assert clocks is not None
    run.restarts = assumed
    action = next(iter(case.actions))
    caller = await run.act(action)
    await run.wait_for_usual_effects(action)
    has_worked = not caller.failure and effects_of(run.trace.steps) >= case.effects(action)
    with run.traffic.watching(clocks.unix_time) as prompt:
        await run.pass_time(Later(runner.scenario.later, wait=runner.polling_wait))
    with run.traffic.watching(clocks.unix_time) as slow:
        await run.wait_for_fast_timers(_TIMER_STEP)
    run.traffic.unprompted.clear()
    # The clock may have taken a step after an app had read it, but before the statement reached the proxy.
    slow_statements = _statements(slow, _TIME_TOLERANCE + _TIMER_STEP)
    has_heartbeat = any(poll.outcome.effect for poll in run.traffic.background)
    has_written = has_heartbeat or bool(effects_of(run.trace.steps))
    return _Reaction(has_worked, _statements(prompt), slow_statements, has_written)


def _beyond(statements: Iterable[_Statement], known: Sequence[_Statement]) -> list[_Statement]:
    return [statement for statement in statements if not any(map(statement.resembles, known))]


def _statements(calls: Iterable[tuple[Call, float]], tolerance: float = _TIME_TOLERANCE) -> list[_Statement]:
    distinct: list[_Statement] = []
    for call, sent_at in calls:
        text = _text(call)
        delays = tuple(time - sent_at for time in times_in(text))
        statement = _Statement(call.point, without_ids_and_times(text), delays, call.footprint, tolerance)
        distinct += _beyond([statement], distinct) if call.footprint else []
    return distinct


def _text(call: Call) -> str:
    capture = call.request.capture
    if capture is None:
        return call.request.text
    parts: list[str | bytes] = [_RESP_LENGTH.sub(b"", capture.sent)]
    for execution in capture.executions:
        parts += [execution.statement.sql, *call.point.traits.parameters(execution)]
    return " ".join(part if isinstance(part, str) else payloads.text(part) for part in parts)
