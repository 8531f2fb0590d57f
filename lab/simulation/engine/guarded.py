"""A wrapper that turns a crash of the simulator into a failed run, which can be reported, replayed and shrunk."""

import traceback
from collections.abc import Mapping

from lab.simulation.engine.batch import crash_summary
from lab.simulation.engine.result import Result, Simulation
from quorate.errors import UsageError


class GuardedSimulation:
    """A simulation whose exceptions become failed results without a trace. A UsageError is still raised.

    Attributes:
        crash: the traceback of the latest run, or "" if it did not crash.
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self.crash = ""

    def options(self, seed: int) -> dict[str, object]:
        return self._simulation.options(seed)

    def smaller(self, options: Mapping[str, object]) -> list[tuple[str, dict[str, object]]]:
        return self._simulation.smaller(options)

    def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
        self.crash = ""
        try:
            return self._simulation.run(seed, options, trace)
        except UsageError:
            raise
        except Exception:
            self.crash = traceback.format_exc()
            result = Result(seed, {**self._simulation.options(seed), **(options or {})})
            result.failure = crash_summary(self.crash)
            return result
