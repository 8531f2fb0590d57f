"""Deliberate bugs, patched into the production code at run time: each must be noticed by the simulation, or what it finds in good code means nothing.

A module has the bugs of one protocol. Each bug is a simulation of its own, which the command runs, shrinks and draws as any other:

    python -m quorate simulate tests.mutation.bugs.zab:trunc-skipped --seeds 1..60
"""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module
from typing import Any, NamedTuple

from quorate.simulation.engine.result import Result
from quorate.simulation.engine.run import ProtocolSimulation


class Patch(NamedTuple):
    """``attribute`` of ``owner``, a class or a module that has it itself, becomes ``replacement``."""

    owner: Any
    attribute: str
    replacement: Any


@contextmanager
def patched(*patches: Patch) -> Iterator[None]:
    """Patch the code of this process; it is as before when the block ends, however it ends."""
    originals = [(owner, name, vars(owner)[name]) for owner, name, _ in patches]
    try:
        for owner, name, replacement in patches:
            setattr(owner, name, replacement)
        yield
    finally:
        for owner, name, original in originals:
            setattr(owner, name, original)


class Bug:
    """``quorate.simulation.engine.result.Simulation`` of a protocol with one bug in it."""

    def __init__(
        self,
        simulation: ProtocolSimulation,
        name: str,
        what: str,
        *patches: Patch,
        issue: str = "",
        faults: tuple[str, ...] = (),
        without: tuple[str, ...] = (),
        options: Mapping[str, object] | None = None,
    ) -> None:
        """``issue``: the real bug, or the literature's, that it resembles. ``faults`` are switched on in every run
        beside those that the seed draws, and ``options`` replace what the seed draws: the bug shows only with them.
        ``without`` are switched off: they end most runs' processes before the bug shows."""
        self.simulation = simulation
        self.name = name
        self.what = what
        self.patches = patches
        self.issue = issue
        self.faults = simulation.faults
        self.smaller = simulation.smaller
        self._faults = faults
        self._without = without
        self._options = dict(options or {})

    def options(self, seed: int) -> dict[str, Any]:
        drawn = self.simulation.options(seed)
        drawn.update(self._options)
        enabled = [fault for fault in drawn["enabled"] if fault not in self._without]
        drawn["enabled"] = [*enabled, *[fault for fault in self._faults if fault not in enabled]]
        return drawn

    def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
        with self.applied():
            return self.simulation.run(seed, self.options(seed) if options is None else options, trace)

    def applied(self) -> AbstractContextManager[None]:
        return patched(*self.patches)


class Catalogue(dict[str, Bug]):
    """The bugs of one protocol by name."""

    def __init__(self, *bugs: Bug) -> None:
        super().__init__((bug.name, bug) for bug in bugs)
        assert len(self) == len(bugs), "two bugs have one name"

    def attribute(self, name: str) -> Bug:
        """For the module's ``__getattr__``, so that ``module:name`` finds a bug."""
        if name not in self:
            raise AttributeError(f"no deliberate bug {name!r}: expected one of {', '.join(self)}")
        return self[name]


def bugs(protocol: str) -> Catalogue:
    """Those of a protocol, by the name that the command line knows it by."""
    found: Catalogue = import_module(f"{__name__}.{protocol}").BUGS
    return found
