"""Shrinks a failing run to a smaller one that still fails: shorter, with fewer faults, members and clients.

First the options are reduced for as long as the run fails in the same way. Then the injected faults become a fixed
schedule, and parts of it are removed, halves first (delta debugging: Zeller and Hildebrandt, "Simplifying and Isolating
Failure-Inducing Input", 2002). Two failures are the same if their texts are equal up to the first colon.
"""

import json
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from lab.simulation.engine.result import Result, Simulation

RUNS_MAX: Final = 2000
PINS_MAX: Final = 20


def failure_kind(failure: str) -> str:
    return failure.partition(":")[0]


def shrink(
    simulation: Simulation,
    result: Result,
    options: Mapping[str, object] | None,
    *,
    time_budget: float = 0.0,
    runs_max: int = RUNS_MAX,
    progress: Callable[[str], None] = lambda text: None,
) -> tuple[Result, dict[str, object]]:
    """Search for the smallest run that fails in the same way as ``result``.

    Args:
        simulation: the simulation to run.
        result: the failed run.
        options: the options of that run, or None for the seed's own.
        time_budget: the time limit in seconds; 0 for none.
        runs_max: the maximum number of runs to try.
        progress: called with a line of text after each successful reduction.

    Returns:
        The smallest failing run found, which may be ``result`` itself, and the options that reproduce it.
    """
    return _Shrinker(simulation, result, options, time_budget, runs_max, progress).smallest()


def differences(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return one line for each option that changed, and one with the numbers of faults in the two schedules."""
    lines: list[str] = []
    for name, old in before.items():
        new = after.get(name)
        if name == "schedule":
            lines.append(f"injected faults: {len(old or ())} -> {len(new or ())}")
        elif new != old:
            lines.append(f"{name}: {json.dumps(old)} -> {json.dumps(new)}")
    return lines


class _Shrinker:
    def __init__(
        self,
        simulation: Simulation,
        result: Result,
        options: Mapping[str, object] | None,
        time_budget: float,
        runs_max: int,
        progress: Callable[[str], None],
    ) -> None:
        self._simulation = simulation
        self._seed = result.seed
        self._kind = failure_kind(result.failure)
        self._options: dict[str, Any] = dict(simulation.options(result.seed) if options is None else options)
        """The options that reproduce the smallest run exactly."""
        self._failing: list[tuple[Result, dict[str, Any]]] = [(result, self._options)]
        """The failing runs with their options. The last one is the smallest."""
        self._runs_left = runs_max
        self._deadline = time.monotonic() + time_budget if time_budget else float("inf")
        self._progress = progress

    def smallest(self) -> tuple[Result, dict[str, Any]]:
        self._shrink_options()
        if self._options.get("schedule") is None:
            self._pin_schedule()
        schedule = self._options.get("schedule")
        if isinstance(schedule, list):
            self._shrink_schedule(schedule)
            while self._shrink_options():
                self._shrink_schedule(self._options["schedule"])
        return self._failing[-1]

    def _pin_schedule(self) -> None:
        """Replace the drawn faults by a fixed schedule.

        Replayed faults may be ordered differently among the events of one instant. If the smallest run then passes, the
        earlier failing runs are tried.
        """
        for result, options in reversed(self._failing[-PINS_MAX:]):
            injected = result.options.get("schedule")
            if isinstance(injected, list) and self._fails({**options, "schedule": injected}):
                self._progress(f"still fails: these {len(injected)} faults")
                return

    @property
    def _exhausted(self) -> bool:
        return self._runs_left <= 0 or time.monotonic() >= self._deadline

    def _fails(self, options: Mapping[str, object]) -> bool:
        if self._exhausted:
            return False
        self._runs_left -= 1
        result = self._simulation.run(self._seed, options)
        if not result.failure or failure_kind(result.failure) != self._kind:
            return False
        self._options = dict(options)
        self._failing.append((result, self._options))
        return True

    def _shrink_options(self) -> bool:
        """Repeatedly take the first reduction that still fails. Return False if there was none."""
        improved, any_improved = True, False
        while improved:
            improved = False
            for change, options in self._simulation.smaller(self._options):
                if self._fails(options):
                    self._progress(f"still fails: {change}")
                    improved = any_improved = True
                    break
        return any_improved

    def _shrink_schedule(self, faults: list[Any]) -> None:
        size = len(faults)
        while size:
            index, before = 0, len(faults)
            while index < len(faults):
                fewer = faults[:index] + faults[index + size :]
                if self._fails({**self._options, "schedule": fewer}):
                    faults = fewer
                    self._progress(f"still fails: {len(fewer)} faults")
                else:
                    index += size
            # Repeat the last pass: a removal may have made an earlier fault unnecessary.
            if size > 1 or len(faults) == before:
                size //= 2
