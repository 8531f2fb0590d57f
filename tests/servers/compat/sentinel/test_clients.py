"""Unmodified clients find their master through Quorate sentinels across a planned switchover and a crash.

The clients are redis-py (blocking and asyncio), go-redis, ioredis and Jedis. Each is a separate process that writes
every millisecond (see clients/). They share one fleet and its two failovers. QUORATE_TEST_SENTINEL=redis shows how many
writes they lose with redis-sentinel.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from tests.servers.compat.sentinel.clients.building import MAVEN, NPM, build
from tests.support.go import build_go_program
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, ServerProcess, wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, DataServer, Fleet, client, why_no

KIND = os.environ.get("QUORATE_TEST_SENTINEL", OURS)
WRITES = 200
"""The number of writes that each client makes before, between and after the failovers."""


def go_redis() -> list[str]:
    return [build_go_program("sentinelgo", ["go", "install", "."], Path(__file__).with_name("clients") / "go")]


def ioredis() -> list[str]:
    return ["node", str(build("node", NPM) / "writer.mjs")]


def jedis() -> list[str]:
    target = build("java", MAVEN)
    return ["java", "-Xmx128m", *QUICK_JAVA, "-cp", f"{target}/jars/*", str(target / "Writer.java")]


def python(module: str) -> Callable[[], list[str]]:
    return lambda: [sys.executable, "-m", f"tests.servers.compat.sentinel.clients.{module}"]


CLIENTS: dict[str, Callable[[], list[str]]] = {
    "redis-py": python("blocking"),
    "redis-py-asyncio": python("asynchronous"),
    "go-redis": go_redis,
    "ioredis": ioredis,
    "jedis": jedis,
}


class RunningClient:
    """A running client process."""

    def __init__(self, name: str, command: list[str], folder: Path, addresses: str) -> None:
        self.name = name
        self.out = folder / name
        self.process = ServerProcess([*command, str(self.out), f"{name}:", addresses], folder / f"{name}.output")
        self.lost_when_planned: list[str] = []
        self.longest_stall: dict[str, float] = {}

    def lines(self) -> list[tuple[int, float]]:
        if not self.out.exists():
            return []
        rows = [line.split() for line in self.out.read_text().split("\n")[:-1]]
        return [(int(number), float(at)) for number, at in rows]

    def wait_for_writes(self, more_than: int) -> None:
        def enough() -> bool:
            assert self.process.alive, f"{self.name} exited: {self.process.output()[-2000:]}"
            return len(self.lines()) >= more_than + WRITES

        wait_until(enough, TIMEOUT_S, f"{self.name} writes")


Clients = dict[str, RunningClient | str]
"""The clients by name. A string is the reason why that client cannot run."""


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clients]:
    """Yield all clients after both failovers."""
    if reason := why_no(REDIS):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("sentinel-clients")

    def command(make: Callable[[], list[str]]) -> list[str] | str:
        try:
            return make()
        except pytest.skip.Exception as why:
            return str(why)

    with ThreadPoolExecutor() as threads:
        commands = dict(zip(CLIENTS, threads.map(command, CLIENTS.values()), strict=True))
    found: Clients = {}
    running: list[RunningClient] = []
    try:
        with Fleet(folder / "fleet", [KIND] * 3, down_after_ms=1000) as fleet:
            first = fleet.ready()
            addresses = ",".join(f"{host}:{port}" for host, port in fleet.addresses)
            for name, made in commands.items():
                if isinstance(made, str):
                    found[name] = made
                    continue
                one = found[name] = RunningClient(name, made, folder, addresses)
                running.append(one)
                one.process.start()
            for one in running:
                one.wait_for_writes(0)
            assert fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK"
            second = await_failover(fleet, first, running, "planned")
            record_lost_writes(second, running)
            fleet.ready()
            second.kill()
            await_failover(fleet, second, running, "crash")
            yield found
    finally:
        for one in running:
            one.process.kill()


def await_failover(fleet: Fleet, old: DataServer, running: list[RunningClient], what: str) -> DataServer:
    """Wait until every client writes again after the failover, and return the new master."""
    began = time.time()
    new = fleet.switched(old)
    # redis-sentinel demotes the old master only after 11 s, and clients write to it until then.
    wait_until(lambda: not old.process.alive or old.follows(new.address), TIMEOUT_S, "the old master is demoted")
    for one in running:
        one.wait_for_writes(len(one.lines()))
        times = [at for _, at in one.lines() if at > began - 1]
        one.longest_stall[what] = max(after - before for before, after in pairwise(times))
    return new


def record_lost_writes(master: DataServer, running: list[RunningClient]) -> None:
    acknowledged = {one.name: [f"{one.name}:{number}" for number, _ in one.lines()] for one in running}
    with client(*master.address, socket_timeout=60.0) as connection:
        present: set[Any] = set(connection.scan_iter(count=10_000))
    for one in running:
        one.lost_when_planned = [key for key in acknowledged[one.name] if key not in present]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", CLIENTS)
def test_client_survives_both_failovers(clients: Clients, name: str, capsys: pytest.CaptureFixture[str]) -> None:
    """The client recovered from both failovers, and the planned one lost none of its acknowledged writes."""
    one = clients[name]
    if isinstance(one, str):
        pytest.skip(one)
    assert set(one.longest_stall) == {"planned", "crash"}
    with capsys.disabled():
        if os.environ.get("QUORATE_TEST_SENTINEL"):
            print(f"\n{KIND}, {name}: {len(one.lost_when_planned)} lost, longest stall {one.longest_stall}")  # noqa: T201
    if KIND == OURS:
        assert not one.lost_when_planned, f"{len(one.lost_when_planned)} lost: {one.lost_when_planned[:5]}"
