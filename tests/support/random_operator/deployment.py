"""The operator of a whole deployment, whose steps also concern names, clients and launchers. It uses real processes."""

from abc import ABC, abstractmethod
from pathlib import Path
from typing import Self

from tests.support.processes import wait_until
from tests.support.random_operator.model import Step, parse
from tests.support.random_operator.system import System


class Deployment(ABC):
    """Applies steps, from each of which the deployment must recover by itself.

    The status must then turn green, and new clients must write, and read all that was acknowledged.
    """

    def __init__(self, root: Path, system: System) -> None:
        self.root, self.system = root, system
        self.steps: list[Step] = []
        self.acknowledged: set[str] = set()
        """The items that must be served. A step removes those whose loss the operator accepts."""

    @abstractmethod
    def found(self) -> None:
        """Start the deployment for the first time."""

    @abstractmethod
    def close(self) -> None:
        """End all processes."""

    @abstractmethod
    def possible(self) -> list[Step]:
        """Return the steps that make sense now."""

    @abstractmethod
    def settled(self) -> bool:
        """Return whether ``quorate status`` is green, except for a problem that the operator has left on purpose."""

    @abstractmethod
    def put(self, item: str) -> bool:
        """Write an item with new clients, and return whether all writes were acknowledged."""

    @abstractmethod
    def served(self) -> set[str]:
        """Return the items that all new clients can read."""

    def __enter__(self) -> Self:
        try:
            self.found()
            self._check()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def apply(self, step: Step) -> None:
        assert step in self.possible(), f"`{step}` is not possible now"
        self.steps.append(step)
        try:
            getattr(self, step.kind)(*filter(None, step[1:]))
            self._check()
        except BaseException as error:
            error.add_note(f"after: {'; '.join(map(str, self.steps))}")
            raise

    def replay(self, sequence: str) -> None:
        for step in parse(sequence):
            self.apply(step)

    def _check(self) -> None:
        item, timeout_s = f"item-{len(self.steps):04}", self.system.timeout_s
        wait_until(self.settled, timeout_s, "the status is green")
        wait_until(lambda: self.put(item), timeout_s, "a new client writes, since the status is green")
        self.acknowledged.add(item)
        wait_until(lambda: self.served() >= self.acknowledged, timeout_s, "a new client reads all acknowledged items")
