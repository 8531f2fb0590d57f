"""Defines an experiment, and the base class of its kinds. The kinds themselves are in the package ``experiments``."""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple

from quorate.explore.application.traffic import PAUSE, PAUSE_COMMIT, Injection, Target
from quorate.explore.application.workload import AppTraits, Later, Schedule, Step, Workload
from quorate.explore.common import waits
from quorate.explore.common.footprints import Footprint
from quorate.explore.explain.causes import Assumption
from quorate.explore.run.run import Run
from quorate.explore.scenario import Scenario

NEEDLESS: Final = "the application does not depend on the mechanism here"
"""The result of ``perform`` if the run has shown that the experiment does not apply. That leaves no gap."""


class Surroundings(NamedTuple):
    """The facts that a kind of experiment may consider, besides the workload for which it plans."""

    apps: Mapping[str, AppTraits]
    competitors: Sequence[Workload]
    """The workloads of the actions."""
    allows_races: bool
    scenario: Scenario | None = None
    has_live_clocks: bool = False
    """Whether time can pass while the apps keep running."""


@dataclass(frozen=True)
class ExperimentKind(ABC):
    """A way to disturb one step of a run. A subclass plans its experiments, and performs them."""

    key: str
    """The name from which the ids of its experiments are computed."""
    label: str
    """The name in reports."""
    rank: int
    """Kinds with a lower rank are tried first."""
    injection: Injection = PAUSE
    """The fault that the step gets. By default, its request is only paused."""
    at_response: bool = False
    """Whether the fault is injected after the server has executed the request."""
    equivalent_kill: ExperimentKind | None = None
    """The kill that leaves the same data, if this fault makes the application stop writing."""

    is_race: ClassVar[bool] = False
    """Whether the experiment only pauses a request, without making anything fail."""
    expires_session: ClassVar[bool] = False
    fails_over: ClassVar[bool] = False
    """Whether another server takes over, which the application must then find."""
    lets_time_pass: ClassVar[bool] = False
    """Whether it lasts for so long that the apps' timers may fire."""
    keeps_order: ClassVar[bool] = False
    """Whether the competitor follows the task, so that only this order gives the right result."""
    reorders: ClassVar[bool] = False
    """Whether ``perform`` starts the actions itself, and no fault is injected at the step."""
    comes_last: ClassVar[bool] = False
    """Whether its experiments wait until all others have begun, also those of other cases."""

    @classmethod
    @abstractmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        """Yield the experiments for the steps of one workload. This must do no I/O."""

    def shared_property(self, experiment: Experiment) -> Hashable | None:
        """Return the property of the application that the experiment tests, if others of this kind test it too.

        Once one of them has passed without a failed action, the others are skipped.
        """
        return None

    async def prepare(self, experiment: Experiment, run: Run) -> Target:
        """Act before the last task begins, and return the fault to inject into it."""
        return experiment.target

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        """Act once the fault is injected. If the run will prove nothing, return the reason."""
        return None

    async def wait_for_consequences(self, experiment: Experiment, run: Run, *, has_failed: bool) -> None:
        """Wait for the application's reaction after the actions have ended. ``has_failed`` says whether one failed."""
        await run.deployment.wait_until_idle(run.longest_sleep)


class Experiment(NamedTuple):
    """A schedule with one fault or one pause in its last task."""

    schedule: Schedule
    kind: ExperimentKind
    step: Step
    competitor: str = ""
    """The action that runs during the pause."""
    second_copies: tuple[str, ...] = ()
    """The apps whose second copies run during the pause."""
    contested: Footprint = Footprint()
    """The data at stake. A race counts as tested only if the competitor conflicts with it."""
    assumption: Assumption | None = None
    """The assumption that the experiment breaks, if a team may rely on it on purpose."""
    related: tuple[Step, ...] = ()
    """Further steps that the kind needs, such as those that have taken a lease."""

    @property
    def id(self) -> str:
        """The argument of ``--replay``."""
        tasks = Context().run(list, map(str, self.schedule))  # An empty context selects English.
        identity = [*tasks, self.kind.key, *self.step.point, self.step.occurrence, self.competitor]
        return hashlib.sha256(repr(identity).encode()).hexdigest()[:8]

    @property
    def has_race(self) -> bool:
        """Whether another action or a second worker runs while the request is paused."""
        return self.kind.is_race or bool(self.competitor)

    @property
    def target(self) -> Target:
        # Only the response of a poll shows whether it has found work, so a poll gets its fault there.
        is_after_poll = self.step.is_poll and self.kind.injection is not PAUSE_COMMIT
        return Target(self.step, self.kind.injection, self.kind.at_response or is_after_poll)

    @property
    def overdue_schedules(self) -> list[Schedule]:
        """For work at a stored time, the run in which it is overdue. A pause makes it late, so the app may drop it."""
        *earlier, task = self.schedule
        if isinstance(task, Later) and task.is_punctual:
            return [(*earlier, task._replace(seconds=task.seconds + waits.LEASE, is_punctual=False))]
        return []

    @property
    def serial_schedules(self) -> list[Schedule]:
        """The schedules of the fault-free runs with which the experiment is compared.

        They cover both orders of the last task and the competitor. Because an action may fail, they also cover the runs
        in which either action, or both, are left out.
        """
        *earlier, task = self.schedule
        endings: list[Schedule] = [(task,)]
        if self.competitor and self.kind.keeps_order:
            return [self.schedule, (*self.schedule, self.competitor)]
        if isinstance(task, str):
            endings.append(())
        if self.competitor:
            endings += [(*ending, self.competitor) for ending in endings] + [(self.competitor, task)]
        return list(dict.fromkeys((*earlier, *ending) for ending in endings))
