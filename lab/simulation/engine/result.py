"""The result of a run, and the interface that the batch runner, trace writers and shrinker need from a simulation."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from lab.simulation.engine.trace import Event


class InvariantError(AssertionError):
    """An invariant is violated. The message says which one, where and how."""


class Result:
    """The result of one run.

    Attributes:
        failure: the invariant violation, or "".
        virtual: the duration of the run, in virtual nanoseconds.
        recovery: the virtual nanoseconds from the end of the faults until the system worked again.
    """

    def __init__(self, seed: int, options: Mapping[str, object]) -> None:
        self.seed = seed
        self.options = options
        self.failure = ""
        self.events = 0
        """The number of calls that the scheduler made."""
        self.virtual = 0
        self.recovery = 0
        self.commits = 0
        self.operations = 0
        """The number of client operations, whatever their outcome."""
        self.digest = 0
        self.probes: Mapping[str, int] = {}
        """The number of hits of each coverage probe."""
        self.trace: Sequence[Event] | None = None
        self.lanes: Sequence[str] = ()
        """The machine names, in the order of their lanes in the trace diagram."""


class Simulation(Protocol):
    """The simulation of one protocol. ``python -m lab simulate MODULE:NAME`` runs any object with this interface."""

    def options(self, seed: int) -> dict[str, object]:
        """Return the faults and sizes that the seed draws.

        The values are plain (numbers, strings, booleans and lists of them), so that they can be printed, changed by the
        shrinker, and passed to ``run``.
        """

    def smaller(self, options: Mapping[str, object]) -> list[tuple[str, dict[str, object]]]:
        """Return reductions of the options as (description, new options), the most drastic first."""

    def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
        """Run one seed. A violation is reported in the result and is never raised.

        Args:
            seed: determines all random choices.
            options: the options to use, or None for those that the seed draws.
            trace: whether to keep the events in ``Result.trace``.
        """
