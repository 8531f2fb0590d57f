"""Replays each kind of recorded request, and gives its faults and its conflicting pairs to the scheduler.

Here, a case is a snapshot with one or two requests. The rest of the search treats these as a seed and its actions.

Each kind is first replayed on new processes. This detects a request that depends on the memory of the original process,
such as a generated secret. Such a request would be rejected in the experiments, so every race would pass. If a kind
cannot be replayed, the search is reported as incomplete.
"""

import base64
import json
import re
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from itertools import combinations, cycle, permutations, takewhile
from typing import Final, NamedTuple

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.idle import now
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import AppTraits, Workload, effects_of
from quorate.explore.common.data import DataEntry
from quorate.explore.common.language import tr
from quorate.explore.common.tasks import together
from quorate.explore.experiments.race import races_between
from quorate.explore.explain.findings import Result, route_of, stable_resource
from quorate.explore.explain.ranking import is_only_a_time
from quorate.explore.judge.comparison import changes_between
from quorate.explore.judge.noise import Noise, Writes, is_named
from quorate.explore.learn import idle_work, restarts, survey, timers
from quorate.explore.learn.survey import Survey
from quorate.explore.plan import order, reduction
from quorate.explore.plan.selection import Selection, case_id
from quorate.explore.requests import pairs
from quorate.explore.requests.kinds import Contender, RecordedTraffic, RequestKind, Sample, own_steps
from quorate.explore.requests.pairs import Login, Pair
from quorate.explore.run.case import Case, Profile
from quorate.explore.run.examination import RUN_ERRORS
from quorate.explore.run.experiment import Experiment
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner
from quorate.explore.scheduler import Batch, Source

_REFUSED_LOGIN: Final = (200, 302, 303, 401, 403, 419)
"""The statuses with which applications refuse a login. Some do that with an error in the body, or with a redirect."""
_CONTEST_LETTERS: Final = "defghijklmnopqrstuvwxyz"
_CONTENDERS_TRIED: Final = 8
_SAMPLES_TRIED: Final = 3
_JWT_CLAIMS: Final = re.compile(rb"eyJ[\w-]+\.(eyJ[\w-]+)\.")


class _Replayed(NamedTuple):
    """A kind of request that has been replayed successfully on its own."""

    kind: RequestKind
    oracle: Oracle
    workload: Workload
    writes: Writes
    step_count: int
    """The number of its steps, including the ambient ones."""

    @property
    def has_written(self) -> bool:
        return bool(effects_of(self.workload.steps) or self.workload.irregular)

    @property
    def background_work(self) -> set[order.Subject]:
        """The jobs that the request starts, and the timers that may act on its data."""
        jobs = {order.Subject("jobs", step.point.app) for step in self.workload.effects if not step.in_request}
        return jobs | {order.Subject("timers", app) for app in self.oracle.case.profile.recovering_apps}

    def includes(self, other: "_Replayed") -> bool:
        """Return whether this kind makes it unnecessary to race ``other`` against other kinds.

        That is so if both have the same route, this kind sends all statements of ``other``, and ``other`` updates no
        existing entry.
        """
        points = {step.point for step in self.workload.steps}
        has_all = all(step.point in points or step.point.operation == "COMMIT" for step in other.workload.steps)
        return has_all and not other.kind.updated and route_of(self.kind.name) == route_of(other.kind.name)


class _WorkingPair(NamedTuple):
    """A pair whose guest works on the host's data."""

    pair: Pair
    oracle: Oracle
    guest_first: Sequence[Recording]
    guest_changes_data: bool
    """False if the guest's update wrote only values that the row already had. Losing that update would be invisible."""
    host_first: Sequence[Recording]
    have_met: bool
    """Whether both requests change one row, or the result of a statement depends on the other request."""


class TrafficCases:
    """The cases of some recorded traffic. Call ``replay``, and then give ``sources`` to the scheduler."""

    def __init__(
        self, traffic: RecordedTraffic, runners: Sequence[Runner], selection: Selection, result: Result
    ) -> None:
        self._scenario = runners[0].scenario
        self._profile = runners[0].profile
        self._traffic = traffic
        self._ambient = {point for kind in traffic.kinds for point in kind.ambient}
        self._runners = runners
        self._selection = selection
        self._result = result
        self._ignore = [*self._scenario.ignore, *traffic.bookkeeping]
        self._idle_noise = Noise(self._ignore)
        """The data that restarts and slow timers change by themselves."""
        self._start = Workload((), ())
        self._replayed: dict[str, _Replayed] = {}
        self._problems: dict[str, str] = {}
        """For each kind that cannot be replayed, the reason."""
        self._idle_routes: set[str] = set()
        self._uncombined: list[str] = []
        self._have_met: dict[str, bool] = {}
        """For each tried pair of routes that update one table, whether they have used the same row."""
        self.apps: dict[str, AppTraits] = {}

    @property
    def workloads(self) -> list[Workload]:
        return [replayed.workload for replayed in self._replayed.values()]

    def gaps(self) -> Iterator[str]:
        for routes, have_met in sorted(self._have_met.items()):
            line = f"gap | never_met | {routes}"
            if not have_met and line not in self._scenario.accept:
                yield tr(
                    "Races of {routes}, because they update one table but never met on a row. Add a test that sends "
                    "both for the same row. If they cannot share one, set accept = {lines}.",
                    routes=routes,
                    lines=json.dumps([line], ensure_ascii=False),
                )

    def limits(self) -> Iterator[str]:
        yield from self._traffic.limits
        yield tr("Races after the first round of a loop of three or more rounds.")
        if self._scenario.skip:
            yield tr("The requests that the scenario skips: {routes}.", routes=", ".join(self._scenario.skip))
        if self._idle_routes:
            routes = ", ".join(sorted(self._idle_routes))
            yield tr("Routes that wrote nothing, as after a refused login: {routes}.", routes=routes)
        if self._uncombined:
            names = ", ".join(sorted(self._uncombined))
            yield tr("Pairs for which no saved data let both requests succeed alone: {names}", names=names)

    # ---- Each kind alone

    async def replay(self, deadline: float) -> None:
        """Replay the kinds until the event loop's time reaches ``deadline``. Raises ApplicationError if none works."""
        kinds = [kind for kind in self._traffic.kinds if not self._scenario.skips(route_of(kind.name))]
        waiting = [kind for kind in reversed(_most_promising_first(kinds)) if self._selection.may_need(kind.name)]
        if self._selection.replay and not waiting:
            return
        for route, status in self._traffic.unreached.items():
            if not self._scenario.skips(route) and not self._selection.replay:
                self._problems[route] = (
                    f"no recorded request succeeded (status {status}). Check that the tests can log in, and that "
                    "their token has not expired."
                )
        await together(self._replay_share(runner, waiting, deadline) for runner in self._runners)
        if waiting:
            names = ", ".join(sorted(kind.name for kind in waiting))
            gap = tr("These requests, because the budget has left no time to replay them: {names}.", names=names)
            self._result.gaps.append(gap)
        for name, problem in sorted(self._problems.items()):
            self._result.gaps.append(f'{name}, because {problem}\nTo do without it, set skip = ["{route_of(name)}"].')
        self._idle_routes = set(map(route_of, self._replayed))
        self._replayed = {name: replayed for name, replayed in sorted(self._replayed.items()) if replayed.has_written}
        self._idle_routes -= set(map(route_of, self._replayed))
        if not self._replayed:
            reason = (
                "can be replayed"
                if self._problems.keys() - self._traffic.unreached.keys()
                else "has succeeded and has written any data"
            )
            raise ApplicationError(f"none of the {self._traffic.request_count} recorded requests {reason}")
        self.apps = survey.traits(self._runners[0])
        for first, second in permutations(self._replayed.values(), 2):
            first.oracle.noise.adopt_caches(second.oracle.noise)
        await self._learn_idle_noise()

    async def learn_polls(self, runner: Runner) -> None:
        """Let a runner watch the idle apps on the recorded data, before it performs a run of these cases."""
        if self._profile.polled:
            snapshots = [sample.snapshot for kind in self._traffic.kinds for sample in kind.samples]
            fullest = max(snapshots, key=lambda snapshot: sum(map(len, snapshot.stores.values())))
            await runner.load(Case({}, self._profile, fullest))
            await idle_work.learn_polls(runner.deployment)

    async def _replay_share(self, runner: Runner, waiting: list[RequestKind], deadline: float) -> None:
        """Replay kinds from the shared ``waiting`` list until it is empty, or the time is up.

        If the application has no workers, the runner saves time by waiting for background work only once, at the end.
        If it then sees any, it replays its kinds again with a wait after each.
        """
        if runner is self._runners[0] or self._scenario.setup:  # The other processes have seen no request yet.
            runner.replace_processes()
        has_workers = bool(self._profile.background_apps)
        if waiting:
            await self.learn_polls(runner)
        share = []
        while waiting and (now() < deadline or not self._replayed):
            share.append(waiting.pop())
            await self._replay_kind(runner, share[-1], waits_long=has_workers)
        if share and not has_workers and await self._has_late_work(runner, share):
            for kind in share:
                if now() < deadline or kind is share[0]:
                    await self._replay_kind(runner, kind, waits_long=True)
                elif self._replayed.pop(kind.name, None):
                    waiting.append(kind)

    async def _has_late_work(self, runner: Runner, kinds: Sequence[RequestKind]) -> bool:
        """Run each kind again and wait. Return whether the number of steps differs from that of the earlier replays."""
        expected = runner.deployment.traffic.step_count
        for replayed in [self._replayed[kind.name] for kind in kinds if kind.name in self._replayed]:
            await replayed.oracle.load(runner)
            await runner.record(replayed.workload.schedule)
            expected += replayed.step_count
        await runner.deployment.wait_at_most(runner.deployment.timer_wait)
        return runner.deployment.traffic.step_count != expected

    async def _replay_kind(self, runner: Runner, kind: RequestKind, *, waits_long: bool) -> None:
        self._replayed.pop(kind.name, None)
        for sample in kind.samples[:_SAMPLES_TRIED]:
            try:
                self._replayed[kind.name] = await self._replay_sample(runner, kind, sample, waits_long=waits_long)
            except RUN_ERRORS as error:
                self._problems[kind.name] = str(error)
            else:
                self._problems.pop(kind.name, None)
                return

    async def _replay_sample(self, runner: Runner, kind: RequestKind, sample: Sample, *, waits_long: bool) -> _Replayed:
        deletions = frozenset([kind.name] if kind.deletes_named_row else ())
        profile = replace(self._profile, effects={}, ambient=kind.ambient, deletions=deletions)
        case = Case({kind.name: sample.request}, profile, sample.snapshot, case_id([kind.name]))
        oracle = Oracle(case, Noise(self._ignore))
        await oracle.load(runner)
        require_success = partial(_require_success, sample, must_write=kind.has_written)
        repetition = await survey.record_twice(runner, kind.name, oracle, require_success, waits_long=waits_long)
        workload = survey.common_steps(repetition.first.workload, repetition.second.workload)
        step_count = len(workload.steps)
        survey.require_stable_data(repetition, oracle)
        steps = [*repetition.first.workload.steps, *repetition.second.workload.steps]
        wakes_worker = workload.footprint.conflicts_with(profile.polled)
        if all(step.in_request for step in steps) and not wakes_worker and sample.status != 202:
            case.profile = replace(case.profile, is_synchronous=True, synchronous_actions=frozenset([kind.name]))
        workload = workload._replace(steps=own_steps(workload.steps, kind.ambient))
        writes = Writes(runner.seed, repetition.second.observation.data)
        return _Replayed(kind, oracle, workload, writes, step_count)

    async def _learn_idle_noise(self) -> None:
        if not self._profile.recovering_apps:
            return
        replays = sorted(self._replayed.values(), key=lambda replayed: replayed.oracle.case.profile.is_synchronous)
        writes = [replayed.writes for replayed in replays]
        await together(map(replays[0].oracle.load, self._runners))
        at_restart: list[Writes] = []
        self._start = await survey.record_restarts(self._runners[0], at_restart)
        for restart in at_restart:
            self._idle_noise.learn_restart(*restart, writes)
        first = replays[0].oracle.case
        first.profile = replace(first.profile, spared_tables=frozenset(self._idle_noise.process_resources))
        learned = await restarts.learn(self._runners[0])
        first.profile = replace(first.profile, restarts=learned)
        await timers.learn_housekeeping(self._runners, self._idle_noise, Survey((), self.apps, writes, self._start))
        for replayed in self._replayed.values():
            replayed.oracle.noise.adopt(self._idle_noise)
            case = replayed.oracle.case
            case.profile = replace(case.profile, spared_tables=first.profile.spared_tables, restarts=learned)
            if case.profile.is_synchronous and not replayed.workload.footprint.conflicts_with(self._start.footprint):
                case.profile = replace(case.profile, recovering_apps=frozenset())

    # ---- The sources of experiments

    def sources(self) -> list[Source]:
        """Return the sources of experiments, most promising first. Pairs that update the same table lead the list."""
        ranked: list[tuple[int, Source]] = []
        replays = list(self._replayed.values())
        # Do not race a kind with other kinds if a larger kind of the same route covers it (``_Replayed.includes``).
        # This happens when a route sometimes adds or deletes more rows.
        largest: list[_Replayed] = []
        for replayed in sorted(replays, key=lambda replayed: -len(replayed.workload.steps)):
            if not any(other.includes(replayed) for other in largest):
                largest.append(replayed)
        for first, second in combinations(sorted(largest, key=lambda replayed: replayed.kind.name), 2):
            names = [first.kind.name, second.kind.name]
            if self._selection.has_case(names) and any(self._races(first.workload, second.workload)):
                source = self._pairs(pairs.of_two_kinds(first.kind, second.kind), names)
                ranked.append((0 if first.kind.updated & second.kind.updated else 3, source))
        for replayed in replays:
            name = replayed.kind.name
            has_races = any(self._races(replayed.workload, replayed.workload))
            if self._selection.has_case([name]):
                if has_races:
                    ranked.append(
                        (1, Source(f"{name}, sent twice", partial(self._repeat, replayed), order.routes([name])))
                    )
                faults = partial(self._faults, replayed)
                ranked.append((4, Source(f"Faults in {name}", faults, replayed.background_work, has_faults=True)))
            for login, letter in (Login.SAME, "b"), (Login.OWN, "c"):
                names = [name, _variant(name, letter)]
                candidates = list(pairs.of_one_kind(replayed.kind, login))
                if has_races and candidates and self._selection.has_case(names):
                    ranked.append((2, self._pairs(candidates, names)))
            ranked += [(1, source) for source in self._contests(replayed)]
        return [source for _, source in sorted(ranked, key=lambda entry: entry[0])]

    def _pairs(self, candidates: Iterable[Pair], names: Sequence[str]) -> Source:
        return Source(" and ".join(names), partial(self._combine, candidates, names), order.routes(names), is_pair=True)

    def _contests(self, host: _Replayed) -> Iterator[Source]:
        """Yield the races of a write with the requests that were rejected after it."""
        groups: dict[tuple[str, tuple[int, int]], list[Contender]] = defaultdict(list)
        for contender in host.kind.contenders:
            groups[contender.route, contender.rule].append(contender)
        for letter, ((route, _), contenders) in zip(cycle(_CONTEST_LETTERS), sorted(groups.items())):
            guests = [other for other in [host, *self._replayed.values()] if route_of(other.kind.name) == route]
            guest = next((other.kind for other in guests if any(self._races(host.workload, other.workload))), None)
            if guest is None:
                continue
            names, status = [host.kind.name, _variant(guest.name, letter)], guest.samples[0].status
            candidates = [Pair(host.kind, other.sample, guest, other.request, status) for other in contenders]
            if self._selection.has_case(names):
                yield self._pairs(candidates[:_CONTENDERS_TRIED], names)

    def _races(self, first: Workload, second: Workload) -> Iterator[Experiment]:
        """Yield the races lazily, because a large application has thousands of pairs with hundreds of steps each."""
        for race in races_between(first, second, self.apps) if self._scenario.races else ():
            paused, competitor = (first, second) if race.schedule == first.schedule else (second, first)
            is_in_login = all(
                step.point in self._ambient and step.occurrence == 1 and not step.footprint.writes
                for step in paused.steps[: paused.steps.index(race.step) + 1]
            )
            if not is_in_login and reduction.is_needed(race, paused.steps, competitor.footprint):
                yield race

    async def _repeat(self, replayed: _Replayed, runner: Runner) -> Batch:
        await replayed.oracle.load(runner)
        return Batch(replayed.oracle, list(self._races(replayed.workload, replayed.workload)))

    async def _faults(self, replayed: _Replayed, runner: Runner) -> Batch:
        oracle, workloads = replayed.oracle, [replayed.workload]
        await oracle.load(runner)
        experiments_of = partial(order.experiments, apps=self.apps, races=self._scenario.races)
        further = []
        if runner.can_pass_time and runner.profile.recovering_apps:
            probe = timers.TimerProbe(oracle, Survey(workloads, self.apps, [replayed.writes], self._start))
            overdue = await probe.probe_without_seed(runner, replayed.workload.schedule)
            workloads += [overdue] if overdue else []
            further = probe.stored_time_sources(replayed.workload.schedule, overdue, experiments_of)
        experiments = experiments_of(workloads)
        others = set(races_between(replayed.workload, replayed.workload, self.apps))
        if (
            not runner.profile.recovering_apps
            and runner.profile.is_synchronous
            and not self._scenario.retries(route_of(replayed.kind.name))
        ):
            others.update(reduction.needless_kills(experiments, replayed.workload))
        return Batch(
            oracle, [experiment for experiment in experiments if experiment not in others], workloads[1:], further
        )

    async def _combine(self, candidates: Iterable[Pair], names: Sequence[str], runner: Runner) -> Batch | None:
        """Return the races of the first pair whose requests both work alone, if possible on the same row."""
        if runner.has_had_fault:
            # Otherwise, an error left over from an earlier fault would be attributed to the pair.
            runner.replace_processes()
        first, second = (self._replayed[name].kind if name in self._replayed else None for name in names)
        routes = sorted(set(map(route_of, names)))
        must_meet = bool(len(routes) == 2 and first and second and first.updated & second.updated)
        found = []
        for pair in candidates:
            working = await self._try_pair(runner, pair, names)
            found += [working] if working else []
            if working and working.guest_changes_data and (working.have_met or not must_meet):
                break
        if must_meet:
            key = " and ".join(routes)
            self._have_met[key] = self._have_met.get(key, False) or any(working.have_met for working in found)
        if not found:
            self._uncombined.append(" and ".join(names))
            return None

        def promise(working: _WorkingPair) -> tuple[bool, bool, int]:
            # A guest that reads a row and saves it unchanged can still undo the host's update.
            return (
                must_meet and working.have_met,
                working.guest_changes_data,
                len(working.guest_first[0].workload.steps),
            )

        return await self._plan_pair(runner, max(found, key=promise))

    async def _try_pair(self, runner: Runner, pair: Pair, names: Sequence[str]) -> _WorkingPair | None:
        """Run the guest and then the host. Return None if the guest does not work on the host's data."""
        host, guest = self._replayed[pair.host.name], self._replayed[pair.guest.name]
        host_name, guest_name = names if pair.host.name == names[0] else reversed(names)
        requests = {host_name: pair.sample.request, guest_name: pair.request}
        profile = _joint_profile({host_name: host.oracle.case.profile, guest_name: guest.oracle.case.profile})
        oracle = Oracle(Case(requests, profile, pair.sample.snapshot, case_id(names)), Noise(self._ignore))
        oracle.noise.adopt(host.oracle.noise)
        oracle.noise.adopt(guest.oracle.noise)
        await oracle.load(runner)
        guest_first = await runner.record((guest_name, host_name))
        has_worked = _works(guest_first[0], pair.status, must_write=True)
        if not has_worked and await _replace_if_broken(runner, guest_first[0], guest):
            await oracle.load(runner)
            guest_first = await runner.record((guest_name, host_name))
        alone = guest_first[0].observation
        if not _works(guest_first[0], pair.status, must_write=True):
            # Check that the host still works. If all logins have expired, every pair would otherwise be skipped
            # silently.
            if alone.actions[0].status in _REFUSED_LOGIN:
                await oracle.load(runner)
                _require_success(pair.sample, (await runner.record((host_name,)))[0], must_write=True)
            return None
        has_changed = not all(map(is_only_a_time, changes_between(oracle.noise, runner.seed, alone.data)))
        host_first = await runner.record(tuple(oracle.case.actions))
        if not _works(host_first[0], pair.sample.status, must_write=True) and runner.replace_disturbed_processes():
            host_first = await runner.record(tuple(oracle.case.actions))
        _require_success(pair.sample, host_first[0], must_write=True)
        have_met = _have_met(pair.host.updated & pair.guest.updated, runner.seed, host_first, guest_first)
        return _WorkingPair(pair, oracle, guest_first, has_changed or not pair.guest.updated, host_first, have_met)

    async def _plan_pair(self, runner: Runner, working: _WorkingPair) -> Batch:
        pair, oracle, guest_first, _, host_first, _ = working
        await oracle.load(runner)
        for serial in [*guest_first, *host_first]:
            oracle.add(runner, serial)
        host = _serial_runs(host_first[0], guest_first[1], self._replayed[pair.host.name])
        guest = _serial_runs(guest_first[0], host_first[1], self._replayed[pair.guest.name])
        for name, runs in zip(oracle.case.actions, (host, guest), strict=True):
            oracle.case.profile = oracle.case.profile.with_effects(name, effects_of(runs.alone.steps))
        return Batch(oracle, list(self._races(*reduction.dependent_steps(host, guest))))


def _have_met(
    tables: Collection[str], seed: Sequence[DataEntry], one: Sequence[Recording], other: Sequence[Recording]
) -> bool:
    """Return whether two requests use the same row of these tables, given the recordings of both serial orders."""
    rows = {entry for entry in seed if stable_resource(entry) in tables}
    if rows.difference(one[0].observation.data, other[0].observation.data):
        return True

    def view(run: Recording) -> object:
        # Later results may contain the request's own times and ids, which differ in every run.
        reads = takewhile(lambda step: not step.footprint.writes, run.workload.steps)
        digests = [step.digest for step in reads if any(is_named(table, step.point.names) for table in tables)]
        return run.observation.actions[-1].status, digests

    # A request may save a row unchanged, so also ask whether what it sees depends on the other request.
    return list(map(view, one)) != list(map(view, reversed(other)))


async def _replace_if_broken(runner: Runner, failed: Recording, control: _Replayed) -> bool:
    """Replace the processes if a later clock may have made a run fail. Return whether the run is worth repeating.

    Most requests fail because they do not fit the data. So this first tries a request that used to work, which loads
    another case.
    """
    if not runner.is_disturbed:
        return False
    status = failed.observation.actions[0].status
    if status == HTTPStatus.TOO_MANY_REQUESTS or status >= 500:  # These may affect only the failed request's user.
        return runner.replace_disturbed_processes()
    await control.oracle.load(runner)
    (recording,) = await runner.record(control.workload.schedule, learns_sleeps=False)
    if not _works(recording, control.kind.samples[0].status, must_write=True):
        return runner.replace_disturbed_processes()
    return not runner.deployment.has_been_ahead  # Restoring the control's seed may have needed new processes.


def _most_promising_first(kinds: Sequence[RequestKind]) -> list[RequestKind]:
    """Return one kind of each route before any second one. Among these, the kinds that update entries come first."""
    earlier: Counter[str] = Counter()
    ranks = {}
    for kind in sorted(kinds, key=lambda kind: not kind.updated):
        ranks[kind.name] = earlier[route_of(kind.name)], not kind.updated
        earlier[route_of(kind.name)] += 1
    return sorted(kinds, key=lambda kind: ranks[kind.name])


def _variant(name: str, letter: str) -> str:
    """Return the name for another request of a kind."""
    return f"{name}{letter}" if "#" in name else f"{name} #1{letter}"


def _joint_profile(profiles: dict[str, Profile]) -> Profile:
    first, second = profiles.values()
    return replace(
        first,
        is_synchronous=first.is_synchronous and second.is_synchronous,
        synchronous_actions=frozenset(name for name, profile in profiles.items() if profile.is_synchronous),
        cached_readers=tuple(name for name, profile in profiles.items() if profile.cached_readers),
        deletions=frozenset(name for name, profile in profiles.items() if profile.deletions),
        quiet=max(first.quiet, second.quiet),
        longest_sleep=max(first.longest_sleep, second.longest_sleep),
        recovering_apps=first.recovering_apps | second.recovering_apps,
        ambient=first.ambient & second.ambient,
        heartbeats=first.heartbeats | second.heartbeats,
        effects={},
    )


def _serial_runs(alone: Recording, following: Recording, usual: _Replayed) -> reduction.SerialRuns:
    """Return a request's steps in both serial orders, without one-off steps such as filling a cold cache.

    Writes during the request are always kept.
    """
    known = {step.point for step in [*usual.workload.steps, *following.workload.steps]}
    steps = own_steps(alone.workload.steps, usual.kind.ambient)
    regular = [step for step in steps if step.point in known or (step.in_request and step.footprint.writes)]
    return reduction.SerialRuns(alone.workload._replace(steps=regular), following.workload.steps)


def _works(replay: Recording, status: int, *, must_write: bool) -> bool:
    """Return whether the last request of a run has succeeded.

    The status alone is not enough, because a redirect may lead to the login page. ``must_write`` detects that case.
    """
    action = replay.observation.actions[-1]
    return action.status // 100 == status // 100 and (action.has_written or not must_write)


def _require_success(sample: Sample, replay: Recording, *, must_write: bool) -> None:
    if _works(replay, sample.status, must_write=must_write):
        return
    action = replay.observation.actions[-1]
    result = f"got status {action.status}, expected {sample.status}"
    if action.status == sample.status:
        result = f"got status {action.status}, but wrote nothing"
    if _has_expired_token(sample.request):
        cause = "Its token has expired. Let tokens last for a day under [env], and record again"
    else:
        cause = (
            "If its login was refused, set a fixed secret and a long token lifetime under [env]. Perhaps the token has "
            "expired, or the application generates a secret at each start or keeps its sessions in memory. If the "
            "login worked, the request may depend on a file, on a cache in the process, or on tables that "
            "schema does not create"
        )
    raise ApplicationError(f"the replay of request {sample.number} on its saved data {result}. {cause}.")


def _has_expired_token(request: WebRequest) -> bool:
    for claims in _JWT_CLAIMS.findall(b" ".join(value for _, value in request.headers)):
        with suppress(ValueError, KeyError, TypeError):
            if json.loads(base64.urlsafe_b64decode(claims + b"=="))["exp"] < time.time():
                return True
    return False
