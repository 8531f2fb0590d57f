"""The procedure for one cell of the corruption matrix, for any replicated service.

Each service prepares the folders of three stopped replicas once. The last acknowledged writes are only on ``DAMAGED``
and ``ABSENT``, because ``LAGGING`` was stopped before them. A cell damages a copy of the first folder and starts that
replica first. Then it starts the lagging replica, so that the two could form a quorum, and the third one last.

Every replica must then have every acknowledged write. A damaged replica either refuses to start, is repaired by the
leader, or is not affected. For damage that cannot be detected (docs/internals/storage.md#what-cannot-be-detected), the
third replica starts before the lagging one.
"""

import contextlib
import enum
import re
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Self

import pytest
from tests.support import corruption
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, WaitTimeoutError, wait_until

DAMAGED, LAGGING, ABSENT = REPLICAS = 1, 2, 3
_ELECTION_WINDOW = 1.5
"""Seconds that two replicas get to form a quorum that they must not form. A slow machine cannot fail the test."""


class Outcome(enum.Enum):
    REFUSES = "the replica does not start, and names the damaged file or folder"
    ABSTAINS = "the replica forms no quorum with the lagging one, and the leader repairs it"
    SERVES = "the replica still has all data, and forms a quorum with the lagging one"
    UNDETECTED = "the replica cannot know of the loss; the data are safe only if the third replica starts next"


Damage = Callable[["Service", Path], None]
Matrix = Mapping[tuple[str, str], tuple[Damage, Outcome, str]]
"""By file and name of the damage: the arguments of :meth:`Service.run`."""


def parameters(matrix: Matrix, in_make_test: Collection[str]) -> list[object]:
    """Return the cells' keys as test parameters. Those that are not named ``in_make_test`` are marked ``soak``."""
    keys = {f"{file}: {damage}": (file, damage) for file, damage in matrix}
    assert keys.keys() >= set(in_make_test), f"no such cells: {set(in_make_test) - keys.keys()}"
    return [
        pytest.param(*key, id=name, marks=() if name in in_make_test else pytest.mark.soak)
        for name, key in keys.items()
    ]


class Service(ABC):
    """Three replicas as real processes, and a real client. ``acknowledged`` has the names of all writes so far."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.acknowledged: set[str] = set()
        self._prepared: set[str] = set()

    @abstractmethod
    def folder(self, replica: int) -> Path:
        """Return the folder with all of the replica's files."""

    @abstractmethod
    def process(self, replica: int) -> ServerProcess:
        """Return the replica's process."""

    @abstractmethod
    def listens(self, replica: int) -> bool:
        """Return whether the replica has read its files and takes part in elections."""

    @abstractmethod
    def serves(self, replica: int) -> bool:
        """Return whether the replica is part of a quorum with a leader."""

    @abstractmethod
    def put(self, replica: int, names: list[str]) -> None:
        """Write one item for each name through the replica, and wait for the acknowledgements."""

    @abstractmethod
    def names(self, replica: int) -> set[str]:
        """Return the names of the items in the replica's own state."""

    @abstractmethod
    def file(self, name: str) -> Path:
        """Return the file or folder of ``DAMAGED`` that the matrix calls ``name``."""

    @abstractmethod
    def records(self, log: Path) -> list[int]:
        """Return the offsets of a log file's records, and the offset behind the last one."""

    @abstractmethod
    def prepare(self) -> None:
        """Write the replicas' histories, and end with :meth:`save`."""

    @contextlib.contextmanager
    def prepared(self) -> Iterator[Self]:
        """Prepare the folders. Kill the replicas at the end, also if the preparation fails."""
        try:
            self.prepare()
            yield self
        finally:
            self.kill_all()

    # ---- Steps

    def launch(self, replica: int) -> None:
        """Start the replica's process."""
        self.process(replica).start()

    def start(self, *replicas: int) -> None:
        """Start the replicas, and wait until they serve."""
        for replica in replicas:
            self.launch(replica)
        self.wait_serving(*replicas)

    def wait_serving(self, *replicas: int) -> None:
        def serving() -> bool:
            for replica in replicas:
                process = self.process(replica)
                assert process.alive, f"replica {replica} ended:\n{process.output()[-2000:]}"
            return all(self.serves(replica) for replica in replicas)

        wait_until(serving, TIMEOUT_S, f"replicas {replicas} serve")

    def write(self, replica: int, count: int) -> None:
        names = [f"item-{len(self.acknowledged) + number}" for number in range(count)]
        self.put(replica, names)
        self.acknowledged.update(names)

    def check(self, *replicas: int) -> None:
        """Assert that each replica has every acknowledged write. One more write shows when it has caught up."""
        before = set(self.acknowledged)
        self.write(replicas[0], 1)
        marker = self.acknowledged - before
        for replica in replicas:
            self._wait_for(replica, marker)
            lost = before - self.names(replica)
            assert not lost, f"replica {replica} lost {len(lost)} of {len(before)} acknowledged writes: {sorted(lost)}"

    def _wait_for(self, replica: int, names: set[str]) -> None:
        wait_until(lambda: names <= self.names(replica), TIMEOUT_S, f"replica {replica} catches up")

    def kill_all(self) -> None:
        for replica in REPLICAS:
            self.process(replica).kill()

    # ---- Copies of the folders

    def keep(self, label: str) -> None:
        """Keep a copy of the folder of ``DAMAGED`` as it is now, for :meth:`old`."""
        self.process(DAMAGED).signal(signal.SIGSTOP)
        corruption.copy(self.folder(DAMAGED), self.root / label)
        self.process(DAMAGED).signal(signal.SIGCONT)

    def old(self, label: str, path: Path) -> Path:
        """Return the copy that :meth:`keep` made of ``path``, which is in the folder of ``DAMAGED``."""
        return self.root / label / path.relative_to(self.folder(DAMAGED))

    def save(self) -> None:
        """End the preparation: every cell starts from the folders as they are now."""
        self.kill_all()
        self._prepared = set(self.acknowledged)
        for replica in REPLICAS:
            corruption.copy(self.folder(replica), self.root / f"prepared-{replica}")

    def restore(self, *replicas: int) -> None:
        self.acknowledged = set(self._prepared)
        for replica in replicas:
            self.folder(replica).mkdir(exist_ok=True)
            corruption.swap_in(self.root / f"prepared-{replica}", self.folder(replica))
            self.process(replica).log.unlink(missing_ok=True)

    # ---- One cell

    def starts(self, replica: int) -> bool:
        """Start the replica alone, and return whether it accepts its files."""
        self.launch(replica)
        process = self.process(replica)
        wait_until(lambda: not process.alive or self.listens(replica), TIMEOUT_S, f"replica {replica} starts or ends")
        return process.alive

    def run(self, file: str, damage: Damage, outcome: Outcome, logged: str) -> None:
        """Run one cell. ``logged`` is a pattern that the damaged replica's log must contain."""
        self.restore(DAMAGED)
        damage(self, self.file(file))
        try:
            if self.starts(DAMAGED):
                self._join(outcome)
                assert outcome != Outcome.REFUSES, "the replica started, although it has all data in the end"
            else:
                assert outcome == Outcome.REFUSES, self.process(DAMAGED).output()
                assert not self.starts(DAMAGED), "the first start removed the evidence of the damage"
            output = self.process(DAMAGED).output()
            assert re.search(logged, output), output
            assert "Traceback" not in output, output
        finally:
            self.kill_all()

    def _join(self, outcome: Outcome) -> None:
        self.restore(LAGGING, ABSENT)
        second, third = (ABSENT, LAGGING) if outcome == Outcome.UNDETECTED else (LAGGING, ABSENT)
        assert self.starts(second), self.process(second).output()
        if outcome == Outcome.ABSTAINS:
            with contextlib.suppress(WaitTimeoutError):
                wait_until(lambda: self.serves(second), _ELECTION_WINDOW, "a quorum")
            assert not self.serves(second), "the damaged replica formed a quorum with the lagging one"
        else:
            self.wait_serving(DAMAGED, second)
            self.check(DAMAGED, second)
        self.launch(third)
        self.wait_serving(*REPLICAS)
        self.check(*REPLICAS)
