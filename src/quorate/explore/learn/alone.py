"""Records an action alone. That shows which requests it sends, how long the apps sleep, and which data is noise."""

import json
import re
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple
from urllib.parse import unquote

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.deployment import SecondCopyError
from quorate.explore.application.traffic import Signature, Trace
from quorate.explore.application.workload import Workload, effects_of
from quorate.explore.common import waits
from quorate.explore.common.data import EntryKind
from quorate.explore.judge.noise import Writes
from quorate.explore.learn import caches, heartbeats
from quorate.explore.run.case import Habit
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner


class Attempt(NamedTuple):
    """A seed on which an action should work."""

    oracle: Oracle
    action: str
    require_success: Callable[[Runner, Recording], None]
    """Raises ApplicationError if the action has failed in a recording."""
    announces_later_work: bool = False


class Alone(NamedTuple):
    """An action that has worked twice. Its habit is in the case of its oracle."""

    oracle: Oracle
    action: str
    workload: Workload
    """The steps that both runs have had, including the ambient ones."""
    first: Writes
    second: Writes

    @property
    def habit(self) -> Habit:
        return self.oracle.case.habits[self.action]


async def record(runner: Runner, attempt: Attempt, *, waits_long: bool) -> Alone:
    """Record an action twice, and once on the second copies. Raises ApplicationError if it does not always work."""
    oracle, action = attempt.oracle, attempt.action
    await oracle.load(runner)
    first_silence = (runner.scenario.quiet or waits.TIMER_WAIT) if waits_long else 0.0
    first, second, silence = await _record_without_heartbeats(runner, attempt, first_silence)
    oracle.add(runner, first)
    oracle.add(runner, second)
    if runner.standing_copies:
        # Check that the action works on the second copy. If it did nothing there, for example because its login is
        # rejected, every race would pass.
        (other,) = await runner.record((action,), first_entrance=1, silence=silence)
        missing = oracle.case.effects(action).keys() - effects_of(other.workload.steps).keys()
        if other.failure or missing:
            problem = other.failure or f"{action} does not cause this write there ({min(missing)})"
            raise SecondCopyError(runner.standing_copies[0], f"does not work like the first: {problem}")
        oracle.add(runner, other)
    reads_cache = await caches.learn(runner, oracle, second)

    workload = common_steps(first.workload, second.workload)
    may_work_later = attempt.announces_later_work or workload.footprint.conflicts_with(runner.profile.polled)
    is_synchronous = not may_work_later and all(
        step.in_request for run in (first, second) for step in run.workload.steps
    )
    writes = Writes(runner.seed, second.observation.data)
    deletes = deletes_named_row(
        second.observation.actions[0].deletion, writes, runner.deployment.traffic.catalog.unique
    )
    oracle.case.habits[action] = oracle.case.habits[action]._replace(
        is_synchronous=is_synchronous, reads_cache=reads_cache, deletes_named_row=deletes
    )
    return Alone(oracle, action, workload, Writes(runner.seed, first.observation.data), writes)


async def _record_without_heartbeats(
    runner: Runner, attempt: Attempt, first_silence: float
) -> tuple[Recording, Recording, float]:
    """Return two recordings, and the silence that has ended the second. The case learns their effects and sleeps."""
    action, noise, case, clock = attempt.action, attempt.oracle.noise, runner.case, runner.deployment.clock

    async def run(silence: float) -> tuple[Recording, Trace]:
        (recording,) = await runner.record((action,), silence=silence, learns_sleeps=False)
        attempt.require_success(runner, recording)
        if failure := await runner.check():
            raise ApplicationError(f"after {action}, without any fault, {failure}")
        return recording, runner.latest_run.trace

    known: frozenset[Signature] = frozenset()
    while True:
        started_at = clock.now
        case.habits[action] = Habit(Counter(), known)
        first, first_trace = await run(first_silence)
        case.habits[action] = Habit(effects_of(first.workload.steps), known)
        longest = runner.deployment.silence_after(max(case.longest_sleep, runner.sleeps(action, first_trace)[1]))
        # A longer silence than the first might never come, because a heartbeat could interrupt it every time.
        silence = min(longest, first_silence or longest)
        second, second_trace = await run(silence)
        traces = [first_trace, second_trace]
        if noise.apply(first.observation.data).total() != noise.apply(second.observation.data).total():
            first, first_trace = await run(first_silence)  # A process's first job is often slower or different.
            traces.append(first_trace)
        found = await heartbeats.find(runner, first_trace, second_trace, clock.now - started_at)
        if not found:
            break
        # A heartbeat may register its process in the restored seed. Whether a run has that entry depends on chance.
        control = (await runner.observe(())).data
        writes = [Writes(control, recording.observation.data) for recording in (first, second)]
        noise.learn_restart(runner.seed, control, writes)
        changed = heartbeats.changed_by_action(noise.blank(), control, [each.after for each in writes])
        case.ambiguous_writes |= heartbeats.ambiguous(found, first_trace, second_trace, changed)
        known |= found
    # Learn the sleeps only now, so that no runner takes the interval of a heartbeat for a sleep.
    case.habits[action] = Habit(effects_of(first.workload.steps) & effects_of(second.workload.steps), known)
    for trace in traces:
        runner.learn_sleeps(action, trace, is_first_use=trace is traces[0])
    return first, second, silence


def deletes_named_row(target: bytes, writes: Writes, unique: Collection[tuple[str, str]]) -> bool:
    """Return whether the path of a DELETE request ends with a value that names an entry which it has changed."""
    segment = unquote(target.partition(b"?")[0].rstrip(b"/").rpartition(b"/")[2])
    for entry in set(writes.before).difference(writes.after) if segment else ():
        table = entry.resource.rpartition(".")[2].lower()
        keys = [name for name in entry.fields if name in entry.identity or (table, name.lower()) in unique]
        names = map(entry.fields.get, keys) if entry.kind is EntryKind.ROW else re.split(r"[:/]", entry.resource)[1:]
        if {segment, segment.removesuffix(".json"), segment.removesuffix(".xml")}.intersection(names):
            return True
    return False


def common_steps(first: Workload, second: Workload) -> Workload:
    """Return the steps that both recordings have. The others come from timers or from one-time initialization."""
    repeated = {(step.point, step.occurrence, step.is_effect): step for step in second.steps}
    steps = []
    for step in first.steps:
        # Kafka consumers commit offsets on a timer, and only the first recording waits long enough to see that.
        is_first_offset_commit = step.point.commits_offsets and step.occurrence == 1
        again = repeated.get((step.point, step.occurrence, step.is_effect), step if is_first_offset_commit else None)
        if again:
            steps.append(again._replace(in_request=step.in_request and again.in_request))
    irregular = effects_of([*first.steps, *second.steps]).keys() - effects_of(steps).keys()
    return second._replace(steps=steps, irregular=frozenset(irregular))


def require_stable_data(alone: Alone, ignore: Sequence[str]) -> None:
    """Raise ApplicationError if the two runs have left different numbers of entries."""
    lasting = [[entry for entry in writes.after if entry.ttl is None] for writes in (alone.first, alone.second)]
    uneven = alone.oracle.noise.uneven(*lasting)
    if uneven:
        lines = [
            f"the data differs between two fault-free runs of {alone.action}; expected the same number of entries:"
        ]
        lines += [f"  {resource}: {first}, and then {second}" for resource, (first, second) in uneven.items()]
        lines.append("If the application was still working, raise `quiet`. If this data is only bookkeeping, set:")
        lines.append(f"  ignore = {json.dumps([*ignore, *uneven], ensure_ascii=False)}")
        raise ApplicationError("\n".join(lines))
