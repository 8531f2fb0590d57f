"""A kept folder of ``quorate up --compose``, whose file the operator edits between starts."""

import json
import os
import re
import shutil
from contextlib import closing
from pathlib import Path

from tests.support.processes import wait_until
from tests.support.random_operator.compose_stacks import Stack
from tests.support.random_operator.deployment import Deployment
from tests.support.random_operator.model import Step
from tests.support.random_operator.system import Process, System

from quorate.cluster import messages
from quorate.cluster.control_client import ControlClient

_USAGE_ERROR = 2
_MOST_SERVERS = 5


class ComposeFolder(Deployment):
    """Each change works, or is refused before a member starts. The operator then follows the advice, or undoes it.

    A step's node is a position in the file. Every server must serve every item, so a second cluster is noticed.

    Attributes:
        undone: The steps that were refused, and had to be undone.
    """

    def __init__(self, root: Path, system: System, stack: Stack, size: int = 3) -> None:
        super().__init__(root, system)
        self.undone: list[Step] = []
        self._stack = stack
        self._ids = {f"server{number}": number for number in range(1, size + 1)}
        self._data = root / "data"
        self._process: Process | None = None

    def found(self) -> None:
        refusal = self._start(self._ids)
        assert not refusal, refusal

    def _start(self, ids: dict[str, int]) -> str:
        """Start these servers, and return the refusal or ""."""
        file, log, logged = self.root / "compose.yml", self.root / "up.log", self._logged()
        file.write_text(json.dumps({"services": self._stack.services(ids)}, indent=2))
        log.unlink(missing_ok=True)
        command = ["quorate", "up", f"--data-dir={self._data}", f"--with-parent={os.getpid()}", f"--compose={file}"]
        process = self._process = self.system.spawn(command, log)
        wait_until(lambda: "\nready\n" in log.read_text() or process.poll() is not None, self.system.timeout_s, "ready")
        if process.poll() is None:
            self._ids = ids
            return ""
        assert (process.poll(), self._logged()) == (_USAGE_ERROR, logged), log.read_text()
        return log.read_text()

    def _logged(self) -> int:
        return sum(file.stat().st_size for file in self._data.glob("*/@*/log"))

    def _change(self, ids: dict[str, int], *deleted: str) -> None:
        self.close()
        aside = self.root / f"aside-{len(self.steps)}"
        aside.mkdir()
        moved: list[tuple[Path, Path]] = []
        moves = [(self._folder(name), aside / name) for name in deleted]
        while True:
            moved += [(source, source.rename(target)) for source, target in moves]
            if not (refusal := self._start(ids)):
                return
            if not (moves := _advised_moves(refusal, aside)):
                break
        for source, target in reversed(moved):
            target.rename(source)
        self.undone.append(self.steps[-1])
        self.found()

    def close(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(self.system.timeout_s)

    def possible(self) -> list[Step]:
        kinds = ["rename", "renumber"]
        if len(self._ids) > 2:
            kinds += ["remove", "wipe", "wipe_others", "lose"]
        steps = [Step(kind, node) for kind in kinds for node in range(1, len(self._ids) + 1)]
        additions = [Step("add", count) for count in range(1, _MOST_SERVERS - len(self._ids) + 1)]
        return [*steps, *additions, Step("restart"), Step("reverse")]

    def settled(self) -> bool:
        return self.system.run(["quorate", "status", f"--data-dir={self._data}"]).returncode == 0

    def put(self, item: str) -> bool:
        return self._stack.put([member.address for member in self._members()], item)

    def served(self) -> set[str]:
        return set.intersection(*(self._stack.served(member.address) for member in self._members()))

    def _members(self) -> list[messages.MemberStatus]:
        with closing(ControlClient(str(self._data))) as control:
            return control.members(self._stack.service)

    def _name(self, node: int) -> str:
        return list(self._ids)[node - 1]

    def _folder(self, name: str) -> Path:
        return self._data / self._stack.service / f"@{name}"

    def _new_id(self) -> int:
        return 10 * len(self.steps)

    # ---- Steps

    def restart(self) -> None:
        self._change(self._ids)

    def reverse(self) -> None:
        """Reverse the order of the file, in which the first server is the master or the founder."""
        self._change(dict(reversed(self._ids.items())))

    def add(self, count: int) -> None:
        """Put new servers at the top of the file."""
        first = self._new_id()
        self._change({f"server{number}": number for number in range(first, first + count)} | self._ids)

    def remove(self, node: int) -> None:
        self._change({name: number for name, number in self._ids.items() if name != self._name(node)})

    def rename(self, node: int) -> None:
        new = {self._name(node): f"renamed{self._new_id()}"}
        self._change({new.get(name, name): number for name, number in self._ids.items()})

    def renumber(self, node: int) -> None:
        self._change(self._ids | {self._name(node): self._new_id()})

    def wipe(self, node: int) -> None:
        self._change(self._ids, self._name(node))

    def wipe_others(self, node: int) -> None:
        self._change(self._ids, *self._ids.keys() - {self._name(node)})

    def lose(self, node: int) -> None:
        """Delete a server's folder while the others run, and let the supervisor start it again at once."""
        (member,) = [each.name for each in self._members() if each.container == self._name(node)]
        with closing(ControlClient(str(self._data))) as control:
            control.send(messages.Kill(member))
            shutil.rmtree(self._folder(self._name(node)))
            control.send(messages.Start(member))


def _advised_moves(refusal: str, aside: Path) -> list[tuple[Path, Path]]:
    """Return the moves of folders that a refusal advises, if they keep the data. Each server has all items."""
    if advice := re.search(r"rename (\S+) to (\S+),", refusal):
        return [(Path(advice[1]), Path(advice[2]))]
    if advice := re.search(r"These folders have data: (.*)\. Keep", refusal):
        return [(folder, aside / folder.name) for folder in map(Path, advice[1].split(", ")[1:])]
    return []
