"""The base class of runs, and the adapter that makes a ``result.Simulation`` of a protocol's run and options."""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

from lab.simulation.engine.result import Result
from lab.simulation.engine.world import World


class Run[AnyWorld: World]:
    """One run of a world. A subclass implements its phases in ``execute``."""

    logged: Callable[[logging.LogRecord], None] | None = None
    """If set, this receives every error that the production code logs during the run."""

    def __init__(self, world: AnyWorld, options: dict[str, Any]) -> None:
        self.world = world
        self.options = options
        self.recovery = 0
        """The nanoseconds from the end of the faults until the system worked again."""

    def execute(self) -> Result:
        """Run all phases and return the result."""
        raise NotImplementedError

    def execute_checking_logs(self) -> Result:
        """Call ``execute``, and pass logged errors to ``logged`` meanwhile."""
        with _capture_errors(self.logged):
            return self.execute()

    def result(self, schedule: object, operations: int, lanes: Sequence[str]) -> Result:
        """Build the result of the run.

        Args:
            schedule: the injected faults.
            operations: the number of client operations.
            lanes: the machines to show in the trace diagram.
        """
        world = self.world
        result = Result(world.seed, {**self.options, "schedule": schedule})
        result.failure = world.failure
        result.events = world.scheduler.events
        result.virtual = world.scheduler.now
        result.recovery = self.recovery
        result.commits = world.commits
        result.operations = operations
        result.digest = world.trace.digest
        result.probes = world.probes
        result.trace = world.trace.events
        result.lanes = lanes
        return result

    def run_until(self, end: int, events: int = 1 << 62) -> None:
        """Run until exactly the time ``end``, until a failure, or for at most ``events`` more events."""
        world, scheduler = self.world, self.world.scheduler
        scheduler.at(end, _noop)
        events_max = scheduler.events + events
        step = scheduler.step
        while scheduler.now < end and scheduler.events < events_max and not world.failure:
            step()

    def wait_until(
        self, condition: Callable[[], bool], timeout: int, interval: int, describe: Callable[[], str]
    ) -> None:
        """Run until ``condition`` holds. After ``timeout``, report a liveness violation with the text of ``describe``.

        The condition is polled at fixed instants, every ``interval``, so that a replayed schedule gives the same run.
        """
        world, scheduler = self.world, self.world.scheduler
        limit = scheduler.now + timeout
        while not condition() and not world.failure:
            if scheduler.now > limit:
                world.report_violation(f"liveness: {describe()}")
                return
            poll_at = scheduler.now + interval
            scheduler.at(poll_at, _noop)
            while scheduler.now < poll_at:
                scheduler.step()


def _noop() -> None:
    """Mark an instant at which the run can stop."""


class OptionsModule(Protocol):
    """The interface of a protocol's module ``options``. ``swarm`` has the parts that these modules share."""

    @property
    def FAULTS(self) -> Sequence[str]: ...  # noqa: N802  # a module constant

    def draw(self, seed: int) -> dict[str, Any]: ...

    def complete(self, seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
        """Return the seed's options with ``changes`` applied. Raise UsageError for an unknown name or a bad value."""

    def smaller(self, options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
        """Return reductions of the options, the most drastic first."""


class ProtocolSimulation:
    """An implementation of ``result.Simulation``, made from a protocol's ``Run`` class and module ``options``."""

    def __init__(self, run: Callable[[int, dict[str, Any], bool], Run[Any]], swarm: OptionsModule) -> None:
        self._run = run
        self._complete = swarm.complete
        self.faults = swarm.FAULTS
        self.options = swarm.draw
        self.smaller = swarm.smaller

    def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
        return self._run(seed, self._complete(seed, options), trace).execute_checking_logs()


@contextmanager
def _capture_errors(logged: Callable[[logging.LogRecord], None] | None) -> Iterator[None]:
    if logged is None:
        yield
        return
    logger = logging.getLogger("quorate")
    level, propagate = logger.level, logger.propagate
    handler = _CallbackHandler(logged)
    logger.setLevel(logging.ERROR)
    logger.propagate = False
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagate


class _CallbackHandler(logging.Handler):
    def __init__(self, logged: Callable[[logging.LogRecord], None]) -> None:
        super().__init__(logging.ERROR)
        self._logged = logged

    def emit(self, record: logging.LogRecord) -> None:
        self._logged(record)
