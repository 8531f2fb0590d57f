"""Planted bugs, which are patched into the production code at run time to show that the simulations detect them.

Each module has the bugs of one protocol. Each bug is a simulation that the command can run, shrink and draw::

    python -m lab simulate tests.servers.mutation.bugs.zab:trunc-skipped --seeds 1..60
"""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module
from typing import Any, NamedTuple

from lab.simulation.engine.result import Result
from lab.simulation.engine.run import ProtocolSimulation


class Patch(NamedTuple):
    """A replacement for ``attribute``, which the class or module ``owner`` must define itself."""

    owner: Any
    attribute: str
    replacement: Any


@contextmanager
def patched(*patches: Patch) -> Iterator[None]:
    """Apply the patches in this process, and revert them when the block exits."""
    originals = [(owner, name, vars(owner)[name]) for owner, name, _ in patches]
    try:
        for owner, name, replacement in patches:
            setattr(owner, name, replacement)
        yield
    finally:
        for owner, name, original in originals:
            setattr(owner, name, original)


class Bug:
    """A ``lab.simulation.engine.result.Simulation`` of a protocol with one planted bug."""

    def __init__(
        self,
        simulation: ProtocolSimulation,
        name: str,
        description: str,
        *patches: Patch,
        issue: str = "",
        faults: tuple[str, ...] = (),
        without: tuple[str, ...] = (),
        options: Mapping[str, object] | None = None,
    ) -> None:
        """Define a bug.

        Args:
            issue: The real or published bug that this one resembles.
            faults: Faults that the bug needs. They are enabled in addition to those that the seed selects.
            without: Faults to disable, because they would stop most runs' processes before the bug shows.
            options: Options that the bug needs. They override those that the seed selects.
        """
        self.simulation = simulation
        self.name = name
        self.description = description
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


class Catalog(dict[str, Bug]):
    """The bugs of one protocol by name."""

    def __init__(self, *bugs: Bug) -> None:
        super().__init__((bug.name, bug) for bug in bugs)
        assert len(self) == len(bugs), "two bugs have the same name"

    def attribute(self, name: str) -> Bug:
        """Look up a bug for a module's ``__getattr__``, so that ``module:name`` resolves."""
        if name not in self:
            raise AttributeError(f"no deliberate bug {name!r}: expected one of {', '.join(self)}")
        return self[name]


def bugs(protocol: str) -> Catalog:
    """Return the bugs of a protocol, given by its command-line name."""
    found: Catalog = import_module(f"{__name__}.{protocol}").BUGS
    return found
