"""The state that every simulated world has: virtual time, the trace, coverage probes and the first violation."""

from collections import Counter
from typing import Any

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import Scheduler
from lab.simulation.engine.trace import Trace


class World:
    """The base class of simulated worlds.

    Attributes:
        failure: the first invariant violation, which ends the run; "" until then.
        error: the exception behind the failure, if any.
        probes: the number of hits of each coverage probe.
        commits: the number of applied entries.
    """

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        self.seed = seed
        self.options = options
        self.scheduler = Scheduler()
        self.trace = Trace(keep_trace)
        self.failure = ""
        self.error: BaseException | None = None
        self.probes: Counter[str] = Counter()
        self.commits = 0

    def report_violation(self, text: str) -> None:
        """Record an invariant violation. Only the first one is kept."""
        if not self.failure:
            self.failure = text
            self.trace.note(self.scheduler.now, kinds.FAILURE, "", text=text)

    def probe(self, name: str) -> None:
        """Count a hit of the coverage probe ``name``."""
        self.probes[name] += 1
