"""The fault-free runs with which the experiments are compared. Each is recorded only when an experiment needs it.

An experiment is compared only with fault-free runs from the same runner, because the seed of each runner has its own
salts and ids. The knowledge of which fields are noise is shared between all runners.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime, timedelta

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.workload import Later, Point, Schedule, Step, Task, effects_of
from quorate.explore.common.data import ActionResult, DataEntry, EntryKind, LiveData, Observation
from quorate.explore.common.footprints import union
from quorate.explore.explain.graph import FaultFree
from quorate.explore.judge.comparison import Checker, changes_between
from quorate.explore.judge.noise import Noise, is_named
from quorate.explore.run.case import Case
from quorate.explore.run.experiment import Experiment
from quorate.explore.run.repetitions import has_unstable_query
from quorate.explore.run.runner import Recording, Runner


class Oracle:
    """The recordings of one case, from all runners."""

    def __init__(self, case: Case, noise: Noise) -> None:
        self.case = case
        self.noise = noise
        self._seeds: dict[Runner, Sequence[DataEntry]] = {}
        self.malfunctions: Counter[Runner] = Counter()
        """For each runner, how many times its processes were replaced because a fault-free run failed."""
        self._recordings: dict[tuple[Runner, Schedule], list[Recording]] = defaultdict(list)
        self._backlogs: dict[tuple[Runner, Schedule], list[Observation]] = {}
        self._begun: set[Schedule] = set()
        self._repeated: set[Schedule] = set()
        """The schedules that some runner has recorded twice, so that their noise is known."""

    async def load(self, runner: Runner) -> None:
        """Prepare a runner for the runs of this case."""
        if runner.case is not self.case or runner not in self._seeds:
            await runner.load(self.case)
            self._seeds[runner] = runner.seed
            self.noise.learn_seed(runner.seed)
            self.noise.learn((runner, (), ()), runner.seed)

    def add(self, runner: Runner, recording: Recording) -> None:
        schedule, (actions, data, *_) = recording.workload.schedule, recording.observation
        self._recordings[runner, schedule].append(recording)
        if len(self._recordings[runner, schedule]) > 1:
            self._repeated.add(schedule)
            first = self._recordings[runner, schedule][0]
            seed, is_unstable = self._seeds.get(runner, runner.seed), has_unstable_query(first, recording, self.noise)
            runner.servers.compare_repetitions(seed, first.observation.data, data, is_unstable=is_unstable)
        # Only runs whose actions ended in the same way are compared for noise. Other runs differ for a real reason.
        endings = tuple((action.succeeded, action.status) for action in actions)
        self.noise.learn(
            (runner, schedule, endings), [*data, *(action.response for action in actions if action.response)]
        )

    def has(self, runner: Runner, schedule: Schedule) -> bool:
        return bool(self._recordings[runner, schedule])

    def has_changed_rows(self, prefix: str) -> bool:
        """Return whether some fault-free run has changed a row of the SQL store with this prefix."""

        def rows(data: Iterable[DataEntry]) -> Counter[DataEntry]:
            return Counter(entry for entry in data if entry.kind is EntryKind.ROW and entry.prefix == prefix)

        return any(
            rows(data) != rows(self._seeds.get(runner, runner.seed))
            for (runner, _), recordings in self._recordings.items()
            for _, data, *_ in (recording.observation for recording in recordings)
        )

    def knows_noise(self, experiment: Experiment) -> bool:
        return self._repeated.issuperset(filter(None, experiment.serial_schedules))

    def has_background_work(self, runner: Runner, experiment: Experiment) -> bool:
        """Return whether any serial run of an experiment has had a step outside a request."""
        runs = [run for schedule in experiment.serial_schedules for run in self._recordings[runner, schedule]]
        return not all(step.in_request for run in runs for step in run.workload.steps)

    def is_irregular(self, runner: Runner, experiment: Experiment) -> bool:
        """Return whether some fault-free runs lack the targeted read of background work, or of a repeated action."""
        step, (*earlier, task) = experiment.step, experiment.schedule
        runs = [recording.workload.steps for recording in self._recordings[runner, experiment.schedule]]
        is_always_sent = all(sum(other.point == step.point for other in steps) >= step.occurrence for steps in runs)
        return not (step.is_effect or (step.in_request and task not in earlier) or is_always_sent)

    def cost(self, runner: Runner, experiment: Experiment) -> tuple[int, int]:
        """Estimate how much the runner must record before it can run the experiment.

        Return the number of serial runs that the runner lacks, and how many of these another runner has begun to
        record.
        """
        missing = [schedule for schedule in experiment.serial_schedules if schedule and not self.has(runner, schedule)]
        return len(missing), sum(schedule in self._begun for schedule in missing)

    def checker(
        self, runner: Runner, experiment: Experiment, recovery: Sequence[Later] = (), clock_shift: int = 0
    ) -> Checker:
        """Return the checker for a run of an experiment. ``recovery`` lists the restarts that followed the run."""
        if isinstance(self._seeds[runner], LiveData):  # It may show further rows by now.
            self.noise.learn_seed(self._seeds[runner])
        runs: list[Observation] = []
        for schedule in experiment.serial_schedules:
            first = len(runs)
            if not schedule:
                runs.append(Observation((), self._seeds[runner]))
            # A race is compared only with runs in which no time has passed for recovery. Otherwise a change that time
            # causes in every run could hide the race's damage.
            for length in range(1 if experiment.has_race else len(recovery) + 1):
                runs += [
                    recording.observation for recording in self._recordings[runner, (*schedule, *recovery[:length])]
                ]
            runs += self._backlogs.get((runner, schedule), [])
            runs[first:] = [run._replace(later_reads=self._later_reads(runner, schedule)) for run in runs[first:]]
        return Checker(
            self.noise,
            self._seeds[runner],
            runs,
            is_race=experiment.kind.is_race,
            has_workers=bool(runner.profile.background_apps),
            clock_shift=clock_shift,
            true_dates=_true_dates(experiment, clock_shift),
            also_allowed=[
                run.observation for late in experiment.overdue_schedules for run in self._recordings[runner, late]
            ],
            deletions=[action for action, habit in self.case.habits.items() if habit.deletes_named_row],
            unix_time=runner.deployment.application.real_time(),
        )

    def queues(self, runner: Runner, experiment: Experiment, data: Sequence[DataEntry] = ()) -> frozenset[str]:
        """Return the resources that idle workers poll, and the tables whose foreign keys lead there.

        There are none unless the background work also changes other data, because a worker may poll the user's own
        table. A wrong run's ``data`` shows the keys that are empty, and so absent, after a fault-free run.
        """
        runs = self._recordings[runner, experiment.schedule][-1:]
        if not runs or not self.case.profile.background_apps:
            return frozenset()
        traffic, run = runner.deployment.traffic, runs[0]
        polls = [poll for app in self.case.profile.background_apps for poll in traffic.polls(app)]
        # A Kafka topic often has the name of a table, which is no queue for that reason.
        polled = {name for poll in polls if not poll.traits.record_fetches for name in poll.names}
        polled |= {key.child for key in traffic.catalog.foreign_keys if key.parent in polled}
        entries = list(self.noise.apply([*self._seeds[runner], *run.observation.data, *data]))
        queues = {entry.resource for entry in entries if is_named(entry.resource, polled) and not entry.kind.is_message}
        changed = {
            change.entry.resource for change in changes_between(self.noise, self._seeds[runner], run.observation.data)
        }
        worked_on = {name for step in run.workload.effects if not step.in_request for name in step.point.names}
        has_other_work = any(is_named(resource, worked_on) for resource in changed - queues)
        return frozenset(queues if has_other_work else ())

    async def changed_by_time(self, runner: Runner, experiment: Experiment, later: Later) -> set[str]:
        """Return the resources that change when some time passes after the experiment's actions have run in order."""
        changed: set[str] = set()
        length = max(map(len, experiment.serial_schedules))
        for schedule in [schedule for schedule in experiment.serial_schedules if len(schedule) == length]:
            await self.prepare(runner, [(*schedule, later)], twice=False)
            before, after = (self._recordings[runner, each][-1].observation for each in (schedule, (*schedule, later)))
            changed |= {change.entry.resource for change in changes_between(self.noise, before.data, after.data)}
        return changed

    def _later_reads(self, runner: Runner, schedule: Schedule) -> Sequence[ActionResult]:
        readers = self.case.cached_readers
        recordings = self._recordings[runner, (*schedule, *readers)] if readers else []
        return recordings[-1].observation.actions[-len(readers) :] if recordings else ()

    def schedules(self, experiment: Experiment) -> list[Schedule]:
        """Return the schedules to record for an experiment. Their prefixes are its serial runs."""
        return [(*schedule, *self.case.cached_readers) for schedule in experiment.serial_schedules]

    def fault_free(self, runner: Runner, experiment: Experiment) -> FaultFree:
        """Return the steps of the fault-free runs, with which a wrong outcome is explained."""

        def steps(*schedule: Task) -> list[Step]:
            runs = self._recordings[runner, schedule]
            return list(runs[-1].workload.steps) if runs else []

        schedule, competitor = experiment.schedule, experiment.competitor
        *earlier, task = schedule
        second_runs = {competitor: steps(*schedule, competitor), str(task): steps(*earlier, competitor, task)}
        all_steps = [step for end in range(len(schedule)) for step in steps(*schedule[: end + 1])]
        actions = [action for run in self._recordings[runner, schedule] for action in run.observation.actions[-1:]]
        has_body = all(action.response and len(action.response.fields) > 1 for action in actions)
        seed = set(self._seeds[runner])
        changes = [seed.symmetric_difference(run.observation.data) for run in self._recordings[runner, schedule][-1:]]
        return FaultFree(all_steps, second_runs, has_body, {entry.resource for some in changes for entry in some})

    async def prepare(self, runner: Runner, schedules: Sequence[Schedule], *, twice: bool = True) -> None:
        """Record the schedules that the runner has not recorded yet.

        The longest schedules come first, because recording a schedule also records all of its prefixes.
        """
        self._begun.update(schedules)
        for schedule in sorted(filter(None, schedules), key=len, reverse=True):
            while not self.has(runner, schedule) or (twice and schedule not in self._repeated):
                await self.record(runner, schedule, first_entrance=int(self.has(runner, schedule)))

    async def repeat(self, runner: Runner, experiment: Experiment, second_copies: Collection[str] = ()) -> None:
        """Record an experiment's serial runs once more, on the present processes and these further second copies."""
        schedules = self.schedules(experiment)
        for schedule in schedules:
            if not schedule or not any(other[:-1] == schedule for other in schedules):
                await self.record(runner, schedule, second_copies=second_copies)

    async def record(
        self, runner: Runner, schedule: Schedule, *, first_entrance: int = 0, second_copies: Collection[str] = ()
    ) -> Recording:
        """Record a schedule. Raises ApplicationError if its first action does not work even on new processes."""
        recordings = await runner.record(schedule, first_entrance=first_entrance, second_copies=second_copies)
        has_server_error = any(action.status >= 500 for action in recordings[-1].observation.actions)
        is_usual = any(
            _statuses(earlier) == _statuses(recordings[-1]) for earlier in self._recordings[runner, schedule]
        )
        if (has_server_error and not is_usual) or _malfunction(runner, recordings[0]):
            self.malfunctions[runner] += 1
            # An earlier fault may have killed a thread. Record again on new processes, so that a run without that
            # thread's work is not accepted as correct.
            runner.replace_processes()
            recordings = await runner.record(schedule, first_entrance=first_entrance, second_copies=second_copies)
        problem = _malfunction(runner, recordings[0]) or await runner.check()
        if problem:
            raise ApplicationError(f"in the fault-free run of {', '.join(map(str, schedule)) or 'the seed'}, {problem}")
        for recording in recordings:
            self.add(runner, recording)
        return recordings[-1]

    async def record_backlogs(self, runner: Runner, experiment: Experiment) -> None:
        """Record both orders of two actions, with the workers paused until both actions have ended.

        A correct application may merge or skip background jobs that pile up in its queue. The result is therefore only
        a doubt, unless the run seems to contain a race itself: see ``Tolerance.MERGED_JOBS``.
        """
        for schedule in experiment.serial_schedules:
            actions = [task for task in schedule if isinstance(task, str)]
            if len(actions) == len(schedule) == 2 and (runner, schedule) not in self._backlogs:
                backlog = await runner.record_backlog(actions)
                # An action that keeps its place in the order may never have run alone.
                runs = [self._recordings[runner, (action,)] or self._recordings[runner, schedule] for action in actions]
                alone = [some[-1].workload.steps for some in runs]
                serial = [*alone[0], *self._recordings[runner, schedule][-1].workload.steps]
                steps = backlog.workload.steps
                has_race = _has_interleaved(steps, alone) or _has_acted_on_stale_data(steps, serial)
                self._backlogs[runner, schedule] = [] if has_race else [backlog.observation._replace(is_backlog=True)]


def _statuses(recording: Recording) -> list[int]:
    return [action.status for action in recording.observation.actions]


def _malfunction(runner: Runner, first: Recording) -> str | None:
    schedule = first.workload.schedule
    usual = runner.case.effects(schedule[0]) if schedule and isinstance(schedule[0], str) else ()
    missing = set(usual) - set(effects_of(first.workload.steps))
    if first.failure is None and missing:
        return f"the application did not repeat a write that it had sent before ({min(missing)})"
    return first.failure


def _has_acted_on_stale_data(backlog: Sequence[Step], serial: Sequence[Step]) -> bool:
    """Return whether a request may have checked data that a queued background job was about to change.

    Such a run contains a race, so it cannot serve as a correct result. The exception is a run that only does less work
    than the serial run, for example because two background jobs were merged.
    """
    # Polls are not counted. One poll may fetch several background jobs, so fewer polls do not mean less work.
    effects, serial_effects = (effects_of(step for step in steps if not step.is_poll) for steps in (backlog, serial))
    if effects != serial_effects:
        return not effects < serial_effects
    checks = union(step.footprint for step in backlog if step.in_request and not step.footprint.writes)
    return any(step.is_effect and not step.in_request and step.footprint.conflicts_with(checks) for step in backlog)


def _has_interleaved(backlog: Sequence[Step], alone: Sequence[Sequence[Step]]) -> bool:
    """Return whether the workers ran two background jobs at once, so that the run may contain a race.

    This is detected by counting how often the data of each write was read before that write. The jobs overlapped if the
    count is higher in ``backlog`` than in the runs of each action alone.
    """
    usual: Counter[Point] = Counter()
    for steps in alone:
        usual |= _reads_before_writes(steps)
    return any(count > usual[point] > 0 for point, count in _reads_before_writes(backlog).items())


def _reads_before_writes(steps: Sequence[Step]) -> Counter[Point]:
    """Count the conflicting requests that precede each effect of background work.

    Each request is counted for only the first effect that it conflicts with. If an effect occurs several times, the
    result has its highest count.
    """
    most: Counter[Point] = Counter()
    earlier: list[Step] = []
    for step in steps:
        if step.in_request or step.is_poll:
            continue
        if step.is_effect:
            unrelated = [other for other in earlier if not other.footprint.conflicts_with(step.footprint)]
            most[step.point] = max(most[step.point], len(earlier) - len(unrelated))
            earlier = unrelated
        else:
            earlier.append(step)
    return most


def _true_dates(experiment: Experiment, clock_shift: int) -> dict[str, str]:
    """Map the date on the shifted clock to the date that a fault-free run sees, both in UTC and in local time."""
    usual = timedelta(seconds=sum(task.seconds for task in experiment.schedule if isinstance(task, Later)))
    shift = timedelta(seconds=clock_shift)
    return {str((now + shift).date()): str((now + usual).date()) for now in (datetime.now(UTC), datetime.now())}
