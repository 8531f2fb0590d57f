"""The operator matrix: mistakes with the volumes of three real replicas.

In every row, the cluster serves all acknowledged writes, or it refuses with a message and a documented command recovers
them. Which of the two happens can depend on the order in which the processes get to run, so most rows accept both.
"""

import contextlib
import re
import subprocess
import sys
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Self

import pytest
from tests.servers.faults.corruption.matrix import REPLICAS, Service
from tests.support import corruption
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

CONFLICT = r"two histories.*quorate rejoin"
OLD, CURRENT, FOREIGN = "old", "prepared", "foreign"
"""The copies of each volume: before the last writes, after them, and of another cluster with the same settings."""


class OperatedService(Service):
    """A service whose volumes an operator handles. ``folder`` is the volume."""

    waiting: str
    """A pattern in the log of a replica that forms no quorum with an empty one."""
    swapped: str
    """A pattern in the log of a replica that has the volume of another."""

    conflict = CONFLICT
    """A pattern in the log of a replica that stops because of another history."""

    _written = 0

    def rejoin_arguments(self, replica: int) -> list[str]:
        """Return the arguments of ``quorate rejoin``."""
        raise NotImplementedError

    def give_up(self, *replicas: int) -> None:
        """Give up the history of stopped replicas, as the runbook describes."""
        for replica in replicas:
            command = [sys.executable, "-m", "quorate", "rejoin", *self.rejoin_arguments(replica)]
            subprocess.run(command, check=True, timeout=TIMEOUT_S)

    def empty(self, *replicas: int) -> None:
        """Leave the replicas with a mount point that has no volume."""
        for replica in replicas:
            corruption.delete(self.folder(replica))
            self.folder(replica).mkdir()

    def prepare(self) -> None:
        for label in (FOREIGN, OLD):
            self.start(*REPLICAS)
            self.write(1, 5)
            self.check(*REPLICAS)
            self.stop(*REPLICAS)
            for replica in REPLICAS:
                corruption.copy(self.folder(replica), self.copy_of(label, replica))
            if label == FOREIGN:
                self.empty(*REPLICAS)
                self.acknowledged.clear()
        self.start(*REPLICAS)
        self.write(1, 5)
        self.check(*REPLICAS)
        self.save()

    def write(self, replica: int, count: int) -> None:
        """Write items with names that no history has used, so that none can stand in for a lost one."""
        names = [f"item-{self._written + number}" for number in range(count)]
        self._written += count
        self.put(replica, names)
        self.acknowledged.update(names)

    def copy_of(self, label: str, replica: int) -> Path:
        return self.root / f"{label}-{replica}"

    def mount(self, label: str, *replicas: int) -> None:
        for replica in replicas:
            corruption.swap_in(self.copy_of(label, replica), self.folder(replica))

    def stop(self, *replicas: int) -> None:
        for replica in replicas:
            self.process(replica).kill()

    def logged(self, replica: int, pattern: str) -> bool:
        return re.search(pattern, self.process(replica).output()) is not None

    @contextlib.contextmanager
    def given_up(self) -> Iterator[None]:
        """Enclose the writes to a history that the operator gives up later."""
        acknowledged, self.acknowledged = self.acknowledged, set()
        yield
        self.acknowledged = acknowledged

    def refusing(self) -> list[int]:
        """Start all replicas, and return those that stop because of a conflict. If none does, all of them serve."""
        for replica in REPLICAS:
            if not self.process(replica).alive:
                self.launch(replica)

        def stopped() -> list[int]:
            return [replica for replica in REPLICAS if not self.process(replica).alive]

        wait_until(lambda: bool(stopped()) or all(map(self.serves, REPLICAS)), TIMEOUT_S, "all serve, or one refuses")
        for replica in (found := stopped()):
            assert self.logged(replica, self.conflict), self.process(replica).output()
        return found

    def recover(self, *mistaken: int) -> None:
        """Check that all writes are served, at the latest after the runbook was followed for the ``mistaken`` ones."""
        if self.refusing():
            self.stop(*mistaken)
            self.give_up(*mistaken)
            assert not self.refusing()
        self.check(*REPLICAS)

    def run_row(self, row: str) -> None:
        self.run_steps(ROWS[row])

    def run_steps(self, steps: Callable[[Self], None]) -> None:
        self.restore(*REPLICAS)
        try:
            steps(self)
            for replica in REPLICAS:
                assert not self.logged(replica, "Traceback"), self.process(replica).output()
        finally:
            self.kill_all()


def empty_on_one(service: OperatedService) -> None:
    service.empty(1)
    service.start(*REPLICAS)
    service.check(*REPLICAS)
    service.stop(1)
    service.mount(CURRENT, 1)
    service.start(1)
    service.check(*REPLICAS)


def empty_on_one_while_one_is_down(service: OperatedService) -> None:
    service.empty(1)
    service.mount(OLD, 2)
    service.launch(1)
    service.launch(2)
    wait_until(lambda: service.logged(2, service.waiting), TIMEOUT_S, "the replica says what it waits for")
    assert not service.serves(2)
    service.recover()


def empty_on_two_while_one_runs(service: OperatedService) -> None:
    service.empty(1, 2)
    assert service.starts(3)
    service.recover(1, 2)
    service.stop(1, 2)
    service.mount(CURRENT, 1, 2)
    service.recover(1, 2)


def empty_on_two_while_one_is_down(service: OperatedService) -> None:
    service.empty(1, 2)
    with service.given_up():
        service.start(1, 2)
        service.write(1, 20)
    assert service.refusing() == [3]
    service.stop(1, 2)
    service.mount(CURRENT, 1, 2)
    service.recover()


def empty_on_all(service: OperatedService) -> None:
    service.empty(*REPLICAS)
    with service.given_up():
        service.start(*REPLICAS)
        service.write(1, 20)
    service.stop(1)
    service.mount(CURRENT, 1)
    assert service.refusing() == [1]
    service.stop(2, 3)
    service.mount(CURRENT, 2, 3)
    service.recover()


def old_on_two_while_one_is_down(service: OperatedService) -> None:
    service.mount(OLD, 1, 2)
    with service.given_up():
        service.start(1, 2)
        service.write(1, 20)
    assert service.refusing() == [3]
    service.recover(1, 2)


def swapped(service: OperatedService) -> None:
    for replica, other in ((1, 2), (2, 1)):
        corruption.swap_in(service.copy_of(CURRENT, other), service.folder(replica))
        assert not service.starts(replica)
        assert service.logged(replica, service.swapped), service.process(replica).output()
    parked = service.root / "parked"
    service.folder(1).rename(parked)
    service.folder(2).rename(service.folder(1))
    parked.rename(service.folder(2))
    service.recover()


def from_another_cluster(service: OperatedService) -> None:
    service.start(2, 3)
    service.mount(FOREIGN, 1)
    assert service.refusing() == [1]
    service.check(2, 3)
    service.recover(1)


ROWS: dict[str, Callable[[OperatedService], None]] = {
    row.__name__.replace("_", " "): row
    for row in (
        empty_on_one,
        empty_on_one_while_one_is_down,
        empty_on_two_while_one_runs,
        empty_on_two_while_one_is_down,
        empty_on_all,
        old_on_two_while_one_is_down,
        swapped,
        from_another_cluster,
    )
}


def rows(in_ci: Collection[str]) -> list[object]:
    """Return the rows as test parameters. Those that are not ``in_ci`` are marked ``soak``."""
    assert ROWS.keys() >= set(in_ci), f"no such rows: {set(in_ci) - ROWS.keys()}"
    return [pytest.param(row, marks=() if row in in_ci else pytest.mark.soak) for row in ROWS]
