"""Turns recorded requests into cases: each kind alone, and each pair that conflicts.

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
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import combinations, cycle, permutations, product, takewhile
from typing import Final, NamedTuple

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import Workload, effects_of
from quorate.explore.cases import sequences
from quorate.explore.cases.planner import Planner, workload_of
from quorate.explore.common.data import ChangeKind, DataEntry, EntryKind
from quorate.explore.common.language import tr
from quorate.explore.explain.findings import route_of, stable_resource
from quorate.explore.explain.ranking import is_only_a_time
from quorate.explore.judge.comparison import changes_between
from quorate.explore.judge.noise import Noise, is_named
from quorate.explore.learn import idle_work
from quorate.explore.learn.alone import Alone, Attempt
from quorate.explore.learn.survey import Survey
from quorate.explore.plan import order, reduction
from quorate.explore.plan.selection import Selection, case_id
from quorate.explore.requests import pairs
from quorate.explore.requests.kinds import Contender, RecordedTraffic, RequestKind, Sample, own_steps
from quorate.explore.requests.pairs import Login, Pair
from quorate.explore.run.case import Case, Profile
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner
from quorate.explore.scenario import Scenario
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
    alone: Alone
    workload: Workload
    altered: Set[str]
    """The tables and keys whose entries it updates, and the tables whose rows it deletes."""

    @classmethod
    def of(cls, kind: RequestKind, alone: Alone) -> _Replayed:
        changes = changes_between(alone.oracle.noise, *alone.second)
        deleted = [change.entry for change in changes if change.kind is ChangeKind.MISSING]
        tables = {entry.resource for entry in deleted if entry.kind is EntryKind.ROW}
        return cls(kind, alone, workload_of(alone), kind.updated | tables)

    @property
    def oracle(self) -> Oracle:
        return self.alone.oracle

    @property
    def has_written(self) -> bool:
        return bool(effects_of(self.workload.steps) or self.workload.irregular)

    def includes(self, other: _Replayed) -> bool:
        """Return whether this kind's races against other kinds probably cover those of ``other``.

        That is so if both have the same route, this kind sends all statements of ``other``, and ``other`` updates no
        existing entry.
        """
        points = {step.point for step in self.workload.steps}
        has_all = all(step.point in points or step.point.operation == "COMMIT" for step in other.workload.steps)
        return has_all and not other.kind.updated and route_of(self.kind.name) == route_of(other.kind.name)

    def tables_to_meet_in(self, other: _Replayed) -> Set[str]:
        """Return the tables that both alter, or else those of a write skew, in which each reads the other's write."""
        both = self.altered & other.altered
        own, others = self._writes_read_by(other), other._writes_read_by(self)
        is_altered = any(is_named(table, own | others) for table in self.altered | other.altered)
        return both or (own | others if own and others and is_altered else set())

    def _writes_read_by(self, other: _Replayed) -> set[str]:
        queries = [step for step in other.workload.steps if step.digest is not None and not step.footprint.writes]
        written = {name for _, name in self.workload.footprint.writes}
        return {name for step in queries for name in step.point.names} & written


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


class Replays:
    """The kinds of some recorded traffic that are to be replayed, with the most promising first."""

    def __init__(self, traffic: RecordedTraffic, scenario: Scenario, selection: Selection, profile: Profile) -> None:
        kinds = [kind for kind in traffic.kinds if not scenario.skips(route_of(kind.name))]
        self.kinds = [kind for kind in _most_promising_first(kinds) if selection.may_need(kind.name)]
        self.traffic = traffic
        self._scenario = scenario
        self._profile = profile

    async def prepare(self, runner: Runner) -> None:
        """Let a runner watch the idle apps on the recorded data, before it performs a run of these cases."""
        if self._profile.polled and self.kinds:
            snapshots = [sample.snapshot for kind in self.traffic.kinds for sample in kind.samples]
            fullest = max(snapshots, key=lambda snapshot: sum(map(len, snapshot.stores.values())))
            await runner.load(Case({}, self._profile, fullest))
            await idle_work.learn_polls(runner.deployment)

    def attempts(self) -> dict[str, Iterator[Attempt]]:
        return {kind.name: map(partial(self._attempt, kind), kind.samples[:_SAMPLES_TRIED]) for kind in self.kinds}

    def _attempt(self, kind: RequestKind, sample: Sample) -> Attempt:
        def require_success(_: Runner, replay: Recording) -> None:
            _require_success(sample, replay, must_write=kind.has_written)

        case = Case({kind.name: sample.request}, self._profile, sample.snapshot, case_id([kind.name]), kind.ambient)
        oracle = Oracle(case, Noise(self._scenario.ignore, self.traffic.bookkeeping))
        return Attempt(oracle, kind.name, require_success, sample.status == HTTPStatus.ACCEPTED)


class TrafficCases:
    """The cases of the kinds that a survey has replayed."""

    def __init__(
        self, replays: Replays, surveyed: Survey, planner: Planner, scenario: Scenario, selection: Selection
    ) -> None:
        self._scenario = scenario
        self._traffic = replays.traffic
        self._planner = planner
        self._selection = selection
        kinds = {kind.name: kind for kind in sorted(replays.kinds, key=lambda kind: kind.name)}
        working = {name: surveyed.actions[name] for name in kinds if name in surveyed.actions}
        replayed = [_Replayed.of(kinds[name], alone) for name, alone in working.items()]
        self._replayed = {each.kind.name: each for each in replayed if each.has_written}
        self._problems = {name: str(error) for name, error in surveyed.problems.items() if name in kinds}
        self._unreplayed = sorted(kinds.keys() - working.keys() - self._problems.keys())
        self._idle_routes = set(map(route_of, working)) - set(map(route_of, self._replayed))
        self._uncombined: list[str] = []
        self._has_combined = False
        self._have_met: dict[str, bool] = {}
        """For each tried pair of routes that must meet in a table, whether they have used the same row."""
        for first, second in permutations(self._replayed.values(), 2):
            first.oracle.noise.adopt_caches(second.oracle.noise)

    def require_writes(self) -> None:
        """Raise ApplicationError if no kind can be searched."""
        if not self._replayed:
            reason = "can be replayed" if self._problems else "has succeeded and has written any data"
            raise ApplicationError(f"none of the {self._traffic.request_count} recorded requests {reason}")

    def replay_gaps(self) -> Iterator[str]:
        if self._unreplayed:
            names = ", ".join(self._unreplayed)
            yield tr("These requests, because the budget has left no time to replay them: {names}.", names=names)
        problems = dict(self._problems)
        for route, status in self._traffic.unreached.items():
            if not self._scenario.skips(route) and not self._selection.is_narrow:
                problems[route] = (
                    f"no recorded request succeeded (status {status}). Check that the tests can log in, and that "
                    "their token has not expired."
                )
        for name, problem in sorted(problems.items()):
            yield f'{name}, because {problem}\nTo do without it, set skip = ["{route_of(name)}"].'

    @property
    def workloads(self) -> list[Workload]:
        return [replayed.workload for replayed in self._replayed.values()]

    def gaps(self) -> Iterator[str]:
        focus = self._selection.focus
        if focus and focus.is_pair and self._uncombined and not self._has_combined:
            yield tr("The finding's two requests, because no saved data lets both succeed alone.")
        for routes, have_met in sorted(self._have_met.items()):
            line = f"gap | never_met | {routes}"
            if not have_met and line not in self._scenario.accept:
                yield tr(
                    "Races of {routes}, because they share a table but never met on a row. Add a test that sends "
                    "both for the same row. If they cannot share one, set accept = {lines}.",
                    routes=routes,
                    lines=json.dumps([line], ensure_ascii=False),
                )

    def limits(self) -> Iterator[str]:
        yield from self._traffic.limits
        if self._scenario.skip:
            yield tr("The requests that the scenario skips: {routes}.", routes=", ".join(self._scenario.skip))
        if self._idle_routes:
            routes = ", ".join(sorted(self._idle_routes))
            yield tr("Routes that wrote nothing, as after a refused login: {routes}.", routes=routes)
        if self._uncombined:
            names = ", ".join(sorted(self._uncombined))
            yield tr("Pairs for which no saved data let both requests succeed alone: {names}", names=names)

    # ---- The sources of experiments

    def sources(self) -> list[Source]:
        """Return the sources of experiments, most promising first. Pairs that update the same table lead the list."""
        ranked: list[tuple[int, Source]] = []
        replays = list(self._replayed.values())
        # A route that sometimes adds or deletes more rows has several kinds. The pairs of the smaller ones come last.
        largest: list[_Replayed] = []
        for replayed in sorted(replays, key=lambda replayed: -len(replayed.workload.steps)):
            if not any(other.includes(replayed) for other in largest):
                largest.append(replayed)
        leading = {replayed.kind.name for replayed in largest}
        for first, second in combinations(replays, 2):
            names = [first.kind.name, second.kind.name]
            if self._selection.has_case(names) and self._planner.has_experiments(first.workload, second.workload):
                source = self._pairs(pairs.of_two_kinds(first.kind, second.kind), names)
                rank = 0 if first.kind.updated & second.kind.updated else 3
                ranked.append((rank if leading.issuperset(names) else 6, source))
        for replayed in replays:
            name = replayed.kind.name
            has_races = any(self._planner.races(replayed.workload, replayed.workload))
            if self._selection.has_case([name]):
                subjects = order.subjects_of(replayed.workload)
                alone = Source(name, partial(self._alone, replayed), subjects, replayed.oracle.case.id)
                ranked.append((1 if has_races else 4, alone))
                ranked += [(5, probe) for probe in self._planner.probes([replayed.alone])]
            for login, letter in (Login.SAME, "b"), (Login.OWN, "c"):
                names = [name, _variant(name, letter)]
                candidates = list(pairs.of_one_kind(replayed.kind, login))
                if has_races and candidates and self._selection.has_case(names):
                    ranked.append((2, self._pairs(candidates, names)))
            ranked += [(1, source) for source in self._contests(replayed)]
        ranked += [(4, source) for source in self._sequences()]
        return [source for _, source in sorted(ranked, key=lambda entry: entry[0])]

    def _pairs(self, candidates: Iterable[Pair], names: Sequence[str]) -> Source:
        return Source(
            " and ".join(names),
            partial(self._combine, candidates, names),
            order.routes(names),
            case_id(names),
            is_pair=True,
        )

    def _contests(self, host: _Replayed) -> Iterator[Source]:
        """Yield the races of a write with the requests that were rejected after it."""
        groups: dict[tuple[str, tuple[int, int]], list[Contender]] = defaultdict(list)
        for contender in host.kind.contenders:
            groups[contender.route, contender.rule].append(contender)
        for letter, ((route, _), contenders) in zip(cycle(_CONTEST_LETTERS), sorted(groups.items())):
            guests = [other for other in [host, *self._replayed.values()] if route_of(other.kind.name) == route]
            guest = next(
                (other.kind for other in guests if any(self._planner.races(host.workload, other.workload))), None
            )
            if guest is None:
                continue
            names, status = [host.kind.name, _variant(guest.name, letter)], guest.samples[0].status
            candidates = [Pair(host.kind, other.sample, guest, other.request, status) for other in contenders]
            if self._selection.has_case(names):
                yield self._pairs(candidates[:_CONTENDERS_TRIED], names)

    async def _alone(self, replayed: _Replayed, _: Runner) -> Batch:
        return self._planner.batch([replayed.alone])

    async def _combine(self, candidates: Iterable[Pair], names: Sequence[str], runner: Runner) -> Batch | None:
        """Return the races of the first pair whose requests both work alone, if possible on the same row."""
        if runner.has_had_fault:
            # Otherwise, an error left over from an earlier fault would be attributed to the pair.
            runner.replace_processes()
        first, second = map(self._replayed.get, names)
        routes = sorted(set(map(route_of, names)))
        must_meet = bool(len(routes) == 2 and first and second and first.tables_to_meet_in(second))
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
        self._has_combined = True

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
        case = _joint_case(
            {host_name: host.alone, guest_name: guest.alone}, requests, pair.sample.snapshot, case_id(names)
        )
        oracle = Oracle(case, host.oracle.noise.blank())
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
        have_met = _have_met(host.tables_to_meet_in(guest), runner.seed, host_first, guest_first)
        return _WorkingPair(pair, oracle, guest_first, has_changed or not pair.guest.updated, host_first, have_met)

    async def _plan_pair(self, runner: Runner, working: _WorkingPair) -> Batch:
        pair, oracle, guest_first, _, host_first, _ = working
        await oracle.load(runner)
        for serial in [*guest_first, *host_first]:
            oracle.add(runner, serial)
        host = _serial_runs(host_first[0], guest_first[1], self._replayed[pair.host.name])
        guest = _serial_runs(guest_first[0], host_first[1], self._replayed[pair.guest.name])
        for name, runs in zip(oracle.case.actions, (host, guest), strict=True):
            oracle.case.habits[name] = oracle.case.habits[name]._replace(effects=effects_of(runs.alone.steps))
        faults = self._planner.faults_between(host.alone, guest.alone, is_recorded_order=False)
        return Batch(oracle, [*self._planner.races(*reduction.dependent_steps(host, guest)), *faults])

    def _sequences(self) -> Iterator[Source]:
        """Yield the sources that change the order of two requests which the traffic has sent one after the other."""
        for first, second in product(self._replayed.values(), repeat=2):
            if not sequences.may_be_reordered(first.workload, second.workload, self._scenario):
                continue
            names = [first.kind.name, _variant(second.kind.name, "z") if first is second else second.kind.name]
            samples = sequences.successive(first.kind.samples, second.kind.samples)
            if (
                samples
                and first.workload.footprint.conflicts_with(second.workload.footprint)
                and self._selection.has_case(names)
            ):
                prepare = partial(self._reorder, dict(zip(names, (first.alone, second.alone), strict=True)), samples)
                yield Source(", then ".join(names), prepare, set(), case_id(names))

    async def _reorder(
        self, actions: Mapping[str, Alone], samples: Iterable[tuple[Sample, Sample]], runner: Runner
    ) -> Batch | None:
        """Return the other orders of the first two samples that work without the requests between them, if any."""
        if runner.has_had_fault:
            runner.replace_processes()
        noises, have_worked = [action.oracle.noise for action in actions.values()], False
        for earlier, later in samples:
            requests = dict(zip(actions, (earlier.request, later.request), strict=True))
            oracle = Oracle(_joint_case(actions, requests, earlier.snapshot, case_id(list(actions))), noises[0].blank())
            for noise in noises:
                oracle.noise.adopt(noise)
            await oracle.load(runner)
            runs = await runner.record(tuple(actions))
            statuses = earlier.status, later.status
            if len(runs) < 2 or not all(map(partial(_works, must_write=True), runs, statuses, strict=False)):
                continue
            have_worked = True
            first, second = (run.workload._replace(schedule=run.workload.schedule[-1:]) for run in runs)
            if experiments := self._planner.faults_between(first, second, is_recorded_order=True):
                for run in runs:
                    oracle.add(runner, run)
                return Batch(oracle, experiments)
        self._uncombined += [] if have_worked else [", then ".join(actions)]
        return None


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


def _joint_case(actions: Mapping[str, Alone], requests: Mapping[str, WebRequest], seed: Snapshot, prefix: str) -> Case:
    """Return the case of a pair. The requests may have other effects on this seed, so these are learned again."""
    first, second = (action.oracle.case for action in actions.values())
    return Case(
        requests,
        first.profile if first.profile.recovering_apps else second.profile,
        seed,
        prefix,
        first.ambient & second.ambient,
        {name: action.habit._replace(effects=Counter()) for name, action in actions.items()},
        max(first.usual_sleep, second.usual_sleep),
        max(first.longest_sleep, second.longest_sleep),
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
