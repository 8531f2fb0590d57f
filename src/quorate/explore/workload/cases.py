"""Replays each kind of recorded request, and offers its faults and its conflicting pairs to the scheduler.

A case is a snapshot with one or two requests, which the rest of the search treats like a seed with its actions. Each
kind is replayed on processes that did not serve the traffic, because a secret in their memory would otherwise make
every race pass. A kind that does not work there makes the search incomplete.
"""

import base64
import json
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import combinations
from typing import Final, NamedTuple

from quorate.explore import plan, recording, timers
from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.web_client import WebRequest
from quorate.explore.baseline import Baseline
from quorate.explore.plan import AppTraits, Experiment, Kind, Workload
from quorate.explore.recording import Survey
from quorate.explore.runner import Case, Job, Profile, Recording, effects_of
from quorate.explore.scheduler import Batch, Source
from quorate.explore.selection import Selection, case_id
from quorate.explore.tasks import together
from quorate.explore.trials import RUN_ERRORS
from quorate.explore.verdict.findings import Result, route_of
from quorate.explore.verdict.noise import Noise, Writes
from quorate.explore.workload import pairs
from quorate.explore.workload.kinds import RecordedTraffic, RequestKind, Sample, own_steps
from quorate.explore.workload.pairs import Login, Pair

_SAMPLES_TRIED: Final = 3
_JWT_CLAIMS: Final = re.compile(rb"eyJ[\w-]+\.(eyJ[\w-]+)\.")


class _Replayed(NamedTuple):
    """A kind that works when it runs alone."""

    kind: RequestKind
    baseline: Baseline
    workload: Workload
    writes: Writes


class TrafficCases:
    """The cases of some recorded traffic. Call ``replay``, and then give ``sources`` to the scheduler."""

    def __init__(self, traffic: RecordedTraffic, jobs: Sequence[Job], selection: Selection, result: Result) -> None:
        self._scenario = jobs[0].scenario
        self._profile = jobs[0].profile
        self._traffic = traffic
        self._jobs = jobs
        self._selection = selection
        self._result = result
        self._ignore = [*self._scenario.ignore, *traffic.bookkeeping]
        self._idle_noise = Noise(self._ignore)
        """What restarts and slow timers change by themselves."""
        self._start = Workload((), ())
        self._replayed: dict[str, _Replayed] = {}
        self._uncombined: list[str] = []
        self.apps: dict[str, AppTraits] = {}

    @property
    def workloads(self) -> list[Workload]:
        return [replayed.workload for replayed in self._replayed.values()]

    def limits(self) -> Iterator[str]:
        yield from self._traffic.limits
        if self._scenario.skip:
            yield f"The requests that the scenario skips: {', '.join(self._scenario.skip)}."
        if self._uncombined:
            names = "; ".join(sorted(self._uncombined))
            yield f"Pairs for which no saved data let both requests succeed alone: {names}."

    # ---- Each kind alone

    async def replay(self) -> None:
        """Replay each kind. Raises ApplicationError if none works."""
        kinds = [kind for kind in self._traffic.kinds if not self._scenario.skips(route_of(kind.name))]
        waiting = [kind for kind in reversed(kinds) if self._selection.may_need(kind.name)]
        if self._selection.replay and not waiting:
            return
        problems: list[str] = []

        async def serve(job: Job) -> None:
            job.replace_processes()
            while waiting:
                kind = waiting.pop()
                try:
                    await self._replay_kind(job, kind)
                except RUN_ERRORS as error:
                    problems.append(
                        f'{kind.name}, because {error}\nTo do without it, set skip = ["{route_of(kind.name)}"].'
                    )

        await together(map(serve, self._jobs))
        self._result.gaps += problems
        if not self._replayed:
            reason = "can be replayed" if problems else "has succeeded and has written any data"
            raise ApplicationError(f"none of the {self._traffic.request_count} recorded requests {reason}")
        self._replayed = dict(sorted(self._replayed.items()))
        self.apps = recording.traits(self._jobs[0])
        await self._learn_idle_noise()

    async def _replay_kind(self, job: Job, kind: RequestKind) -> None:
        *first_samples, last_sample = kind.samples[:_SAMPLES_TRIED]
        for sample in first_samples:
            with suppress(ApplicationError):
                return await self._replay_sample(job, kind, sample)
        return await self._replay_sample(job, kind, last_sample)

    async def _replay_sample(self, job: Job, kind: RequestKind, sample: Sample) -> None:
        profile = replace(self._profile, effects={}, ambient=kind.ambient)
        case = Case({kind.name: sample.request}, profile, sample.snapshot, case_id([kind.name]))
        baseline = Baseline(case, Noise(self._ignore))
        await baseline.load(job)

        def require_success(replay: Recording) -> None:
            if not _works(replay, sample.status, must_write=kind.has_written):
                raise ApplicationError(_explain_failure(replay, sample))

        repetition = await recording.record_twice(job, kind.name, baseline, require_success)
        workload = recording.common_steps(repetition.first.workload, repetition.second.workload)
        if not effects_of(workload.steps) and not workload.irregular:
            return
        recording.require_stable_data(repetition, baseline)
        steps = [*repetition.first.workload.steps, *repetition.second.workload.steps]
        wakes_worker = workload.footprint.conflicts_with(profile.polled)
        if all(step.in_request for step in steps) and not wakes_worker and sample.status != 202:
            profile.is_synchronous, profile.synchronous_actions = True, frozenset([kind.name])
        workload = workload._replace(steps=own_steps(workload.steps, kind.ambient))
        if profile.is_synchronous and not workload.footprint.conflicts_with(profile.read_at_start):
            profile.recovering_apps = set()
        writes = Writes(job.seed, repetition.second.observation.data)
        self._replayed[kind.name] = _Replayed(kind, baseline, workload, writes)

    async def _learn_idle_noise(self) -> None:
        recovering = [
            replayed for replayed in self._replayed.values() if replayed.baseline.case.profile.recovering_apps
        ]
        if not recovering:
            return
        writes = [replayed.writes for replayed in [*recovering, *self._replayed.values()]]
        for job in self._jobs:
            await recovering[0].baseline.load(job)
        restarts: list[Writes] = []
        self._start = await recording.record_restarts(self._jobs[0], restarts)
        for restart in restarts:
            self._idle_noise.learn_restart(*restart, writes)
        await timers.learn_housekeeping(self._jobs, self._idle_noise, Survey((), self.apps, writes, self._start))
        for replayed in self._replayed.values():
            replayed.baseline.noise.adopt(self._idle_noise)
            replayed.baseline.case.profile.spared_tables = self._idle_noise.process_resources

    # ---- The sources of experiments

    def sources(self) -> list[Source]:
        """Return the cases in the order in which races are most likely: updates of one table come first."""
        ranked: list[tuple[int, Source]] = []
        replays = list(self._replayed.values())
        for first, second in combinations(replays, 2):
            names = [first.kind.name, second.kind.name]
            if self._selection.has_case(names) and self._races(first.workload, second.workload):
                prepare = partial(self._combine, pairs.of_two_kinds(first.kind, second.kind), names)
                ranked.append(
                    (0 if first.kind.updated & second.kind.updated else 3, Source(" and ".join(names), prepare))
                )
        for replayed in replays:
            name = replayed.kind.name
            has_races = bool(self._races(replayed.workload, replayed.workload))
            if self._selection.has_case([name]):
                if has_races:
                    ranked.append((1, Source(f"{name}, sent twice", partial(self._repeat, replayed))))
                ranked.append((4, Source(f"Faults in {name}", partial(self._faults, replayed))))
            for login, letter in (Login.SAME, "b"), (Login.OWN, "c"):
                names = [name, f"{name}{letter}" if "#" in name else f"{name} #1{letter}"]
                candidates = list(pairs.of_one_kind(replayed.kind, login))
                if has_races and candidates and self._selection.has_case(names):
                    ranked.append((2, Source(" and ".join(names), partial(self._combine, candidates, names))))
        return [source for _, source in sorted(ranked, key=lambda entry: entry[0])]

    def _races(self, first: Workload, second: Workload) -> list[Experiment]:
        if not self._scenario.races:
            return []
        return [race for race in plan.races_between(first, second, self.apps) if _is_needed(race)]

    async def _repeat(self, replayed: _Replayed, job: Job) -> Batch:
        await replayed.baseline.load(job)
        return Batch(replayed.baseline, self._races(replayed.workload, replayed.workload))

    async def _faults(self, replayed: _Replayed, job: Job) -> Batch:
        baseline, workloads = replayed.baseline, [replayed.workload]
        await baseline.load(job)
        if job.can_pass_time and job.profile.recovering_apps & job.profile.background_apps:
            probe = timers.TimerProbe(baseline, Survey(workloads, self.apps, [replayed.writes], self._start))
            workloads += filter(None, [await probe.probe_without_seed(job, replayed.workload.schedule)])
        experiments = plan.experiments(workloads, self.apps, races=self._scenario.races)
        others = set(plan.races_between(replayed.workload, replayed.workload, self.apps))
        return Batch(baseline, [experiment for experiment in experiments if experiment not in others], workloads[1:])

    async def _combine(self, candidates: Iterable[Pair], names: Sequence[str], job: Job) -> Batch | None:
        """Return the races of the first pair whose requests both work alone."""
        for pair in candidates:
            host, guest = self._replayed[pair.host.name], self._replayed[pair.guest.name]
            host_name, guest_name = names if pair.host.name == names[0] else reversed(names)
            requests = {host_name: pair.sample.request, guest_name: pair.request}
            profile = _joint_profile({host_name: host.baseline.case.profile, guest_name: guest.baseline.case.profile})
            baseline = Baseline(Case(requests, profile, pair.sample.snapshot, case_id(names)), Noise(self._ignore))
            baseline.noise.adopt(host.baseline.noise)
            baseline.noise.adopt(guest.baseline.noise)
            await baseline.load(job)
            guest_first = await job.record((guest_name, host_name))
            if not _works(guest_first[0], pair.status, must_write=True):
                # The guest has done nothing, so the host must work. Otherwise every pair would be skipped in silence.
                if not effects_of(guest_first[0].workload.steps) and not _works(guest_first[1], pair.sample.status):
                    raise ApplicationError(_explain_failure(guest_first[1], pair.sample))
                continue
            host_first = await job.record((host_name, guest_name))
            if not _works(host_first[0], pair.sample.status, must_write=True):
                raise ApplicationError(_explain_failure(host_first[0], pair.sample))
            for serial in [*guest_first, *host_first]:
                baseline.add(job, serial)
            workloads = [_regular_steps(host_first[0].workload, host), _regular_steps(guest_first[0].workload, guest)]
            for workload in workloads:
                profile.effects[str(workload.schedule[0])] = effects_of(workload.steps)
            return Batch(baseline, self._races(*workloads))
        self._uncombined.append(" and ".join(names))
        return None


def _joint_profile(profiles: dict[str, Profile]) -> Profile:
    first, second = profiles.values()
    return replace(
        first,
        is_synchronous=first.is_synchronous and second.is_synchronous,
        synchronous_actions=frozenset(name for name, profile in profiles.items() if profile.is_synchronous),
        quiet=max(first.quiet, second.quiet),
        longest_sleep=max(first.longest_sleep, second.longest_sleep),
        recovering_apps=first.recovering_apps | second.recovering_apps,
        ambient=first.ambient & second.ambient,
        effects={},
    )


def _regular_steps(workload: Workload, usual: _Replayed) -> Workload:
    """Drop the steps that the kind's own replays lacked, as for a cold cache, but keep the request's writes."""
    known = {step.point for step in usual.workload.steps}
    steps = own_steps(workload.steps, usual.kind.ambient)
    return workload._replace(
        steps=[step for step in steps if step.point in known or (step.in_request and step.footprint.writes)]
    )


def _is_needed(race: Experiment) -> bool:
    """Return whether a race can end differently from the others of its pair.

    A pause before the commit of a statement that reads nothing is like a pause of the competitor before its own write.
    """
    step = race.step
    is_blind_write = step.point.operation != "SELECT" and "select" not in step.point.variant.split()
    return not (race.kind is Kind.PAUSE_COMMIT and is_blind_write and step.footprint.is_exact)


def _works(replay: Recording, status: int, *, must_write: bool = False) -> bool:
    """Return whether the last request of a run has succeeded. A redirect to the login page writes nothing."""
    action = replay.observation.actions[-1]
    return action.status // 100 == status // 100 and (action.has_written or not must_write)


def _explain_failure(replay: Recording, sample: Sample) -> str:
    action = replay.observation.actions[-1]
    result = f"got status {action.status}, expected {sample.status}"
    if action.status == sample.status:
        result = f"got status {action.status}, but wrote nothing"
    if _has_expired_token(sample.request):
        cause = "Its token has expired. Let tokens last for a day under [env], and record again"
    else:
        cause = (
            "If its login was refused, its token has expired, or the application generates a secret at each start, "
            "or keeps its sessions in memory: set a fixed secret and a long lifetime under [env]. Otherwise it may "
            "depend on a file, or on a cache in the process"
        )
    return f"the replay of request {sample.number} on its saved data {result}. {cause}."


def _has_expired_token(request: WebRequest) -> bool:
    for claims in _JWT_CLAIMS.findall(b" ".join(value for _, value in request.headers)):
        with suppress(ValueError, KeyError, TypeError):
            if json.loads(base64.urlsafe_b64decode(claims + b"=="))["exp"] < time.time():
                return True
    return False
