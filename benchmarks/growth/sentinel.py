"""One sentinel. Each master is an idle Redis server of its own, without replicas."""

import time
from pathlib import Path

from tests.support.processes import wait_until
from tests.support.redis import OURS, SentinelNode, pairs

from benchmarks.growth.measurement import TIMEOUT_S
from benchmarks.growth.service import Data, Service
from benchmarks.sentinel.footprint import Masters

_POLL_S = 0.1


class Sentinel(Service):
    def start(self, folder: Path) -> None:
        self._masters = self.enter_context(Masters(folder, self.size))
        self._node = SentinelNode(folder / "sentinel", OURS)
        self.launch(self._node.process)
        self._node.serving()
        self._execute = self.enter_context(self._node.client(socket_timeout=TIMEOUT_S)).execute_command
        self._execute("SENTINEL", "DEBUG", "DEFAULT-DOWN-AFTER", 3000)

    def write(self) -> None:
        self._execute("SENTINEL", "SET", "m1", "parallel-syncs", 1 + next(self.numbers) % 2)

    def requests(self, number: int) -> None:
        address = (self._masters.hosts[-1], self._masters.port)
        for command, *arguments in (
            ("PING",),
            ("INFO",),
            ("SENTINEL MONITOR", "new", *address, 1),
            ("SENTINEL GET-MASTER-ADDR-BY-NAME", "new"),
            ("SENTINEL IS-MASTER-DOWN-BY-ADDR", *address, 0, "*"),
            ("SENTINEL MASTER", "new"),
            ("SENTINEL REPLICAS", "new"),
            ("SENTINEL SENTINELS", "new"),
            ("SENTINEL CKQUORUM", "new"),
            ("SENTINEL MASTERS",),
            ("SENTINEL SET", "new", "quorum", 2),
            ("SENTINEL REMOVE", "new"),
        ):
            self.cost(command, self._execute, *command.split(), *arguments)

    def _wait_for_all(self, flag: str, present: bool) -> None:
        def reached() -> bool:
            time.sleep(_POLL_S)
            flags = [pairs(master)["flags"] for master in self._node.execute("SENTINEL", "MASTERS")]
            return all((flag in one) == present for one in flags)

        wait_until(reached, TIMEOUT_S, f"the flag {flag} of all masters")

    def masters(self) -> None:
        for number, host in enumerate(self._masters.hosts):
            self._execute("SENTINEL", "MONITOR", f"m{number}", host, self._masters.port, 1)
        self._wait_for_all("disconnected", False)

    def events(self) -> None:
        with self.measurement.restarting(self._node.process):
            self._node.serving()
            self._wait_for_all("disconnected", False)
        with self.measurement.phase("resetting all"):
            self._execute("SENTINEL", "RESET", "*")
            self._wait_for_all("disconnected", False)
        with self.measurement.phase("all masters fail"):
            self._masters.__exit__()
            self._wait_for_all("o_down", True)
        with self.measurement.phase("removing all"):
            for number in range(self.size):
                self._execute("SENTINEL", "REMOVE", f"m{number}")


DATA = {"masters": Data(1_000, Sentinel.masters, Sentinel.events)}
