"""Unmodified clients that find their master through our sentinels, over a planned switchover and over a crash: redis-py (both kinds), go-redis, ioredis, Jedis.

Each is a process of its own that writes throughout (clients/). They share one fleet and its two failovers. QUORATE_TEST_SENTINEL=redis shows what they lose with the original.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from tests.support.processes import QUICK_JAVA, ROOT, ServerProcess, wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, TIMEOUT_S, DataServer, Fleet, client, why_no

PROGRAMS = Path(__file__).with_name("clients")
BUILD = ROOT / "build"
KIND = os.environ.get("QUORATE_TEST_SENTINEL", OURS)
WRITES = 200
"""Before, between and after the failovers, by each client."""


def build(folder: str, command: list[str]) -> Path:
    """Run ``command`` in a copy of that folder of programs; skips the test where it fails."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed")
    target = BUILD / f"sentinel-{folder}"
    shutil.copytree(PROGRAMS / folder, target, dirs_exist_ok=True)
    ended = subprocess.run(
        command, cwd=target, env={**os.environ, "GOBIN": str(target)}, capture_output=True, text=True, check=False
    )
    if ended.returncode:
        pytest.skip(f"the {folder} client cannot be built here: {(ended.stderr or ended.stdout).strip()[-300:]}")
    return target


def go_redis() -> list[str]:
    return [str(build("go", ["go", "install", "."]) / "sentinelgo")]


def ioredis() -> list[str]:
    return ["node", str(build("node", ["npm", "ci", "--no-audit", "--no-fund"]) / "writer.mjs")]


def jedis() -> list[str]:
    target = build("java", ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars"])
    return ["java", "-Xmx128m", *QUICK_JAVA, "-cp", f"{target}/jars/*", str(target / "Writer.java")]


def python(module: str) -> Callable[[], list[str]]:
    return lambda: [sys.executable, "-m", f"tests.integration.sentinel.clients.{module}"]


CLIENTS: dict[str, Callable[[], list[str]]] = {
    "redis-py": python("blocking"),
    "redis-py-asyncio": python("asynchronous"),
    "go-redis": go_redis,
    "ioredis": ioredis,
    "jedis": jedis,
}


class Running:
    """One client at work."""

    def __init__(self, name: str, command: list[str], folder: Path, addresses: str) -> None:
        self.name = name
        self.out = folder / name
        self.process = ServerProcess([*command, str(self.out), f"{name}:", addresses], folder / f"{name}.output")
        self.lost_when_planned: list[str] = []
        self.stood_still: dict[str, float] = {}

    def lines(self) -> list[tuple[int, float]]:
        if not self.out.exists():
            return []
        rows = [line.split() for line in self.out.read_text().split("\n")[:-1]]
        return [(int(number), float(at)) for number, at in rows]

    def writes(self, more_than: int) -> None:
        def enough() -> bool:
            assert self.process.alive, f"{self.name} ended: {self.process.output()[-2000:]}"
            return len(self.lines()) >= more_than + WRITES

        wait_until(enough, TIMEOUT_S, f"{self.name} writes")


Clients = dict[str, Running | str]
"""By name; a text says why one cannot run."""


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clients]:
    """All clients after both failovers."""
    if reason := why_no(REDIS):
        pytest.skip(reason)
    BUILD.mkdir(exist_ok=True)
    folder = tmp_path_factory.mktemp("sentinel-clients")

    def command(make: Callable[[], list[str]]) -> list[str] | str:
        try:
            return make()
        except pytest.skip.Exception as why:
            return str(why)

    with ThreadPoolExecutor() as threads:
        commands = dict(zip(CLIENTS, threads.map(command, CLIENTS.values()), strict=True))
    found: Clients = {}
    running: list[Running] = []
    try:
        with Fleet(folder / "fleet", [KIND] * 3, down_after_ms=1000) as fleet:
            first = fleet.ready()
            addresses = ",".join(f"{host}:{port}" for host, port in fleet.addresses)
            for name, made in commands.items():
                if isinstance(made, str):
                    found[name] = made
                    continue
                one = found[name] = Running(name, made, folder, addresses)
                running.append(one)
                one.process.start()
            for one in running:
                one.writes(0)
            assert fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK"
            second = over(fleet, first, running, "planned")
            compare(second, running)
            fleet.ready()
            second.kill()
            over(fleet, second, running, "crash")
            yield found
    finally:
        for one in running:
            one.process.kill()


def over(fleet: Fleet, old: DataServer, running: list[Running], what: str) -> DataServer:
    """Every client writes on after the switch; the new master."""
    began = time.time()
    new = fleet.switched(old)
    # the original demotes the old master only 11 s later, and clients write there until then
    wait_until(lambda: not old.process.alive or old.follows(new.address), TIMEOUT_S, "the old master is demoted")
    for one in running:
        one.writes(len(one.lines()))
        times = [at for _, at in one.lines() if at > began - 1]
        one.stood_still[what] = max(after - before for before, after in pairwise(times))
    return new


def compare(master: DataServer, running: list[Running]) -> None:
    acknowledged = {one.name: [f"{one.name}:{number}" for number, _ in one.lines()] for one in running}
    with client(*master.address, socket_timeout=60.0) as connection:
        there: set[Any] = set(connection.scan_iter(count=10_000))
    for one in running:
        one.lost_when_planned = [key for key in acknowledged[one.name] if key not in there]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", CLIENTS)
def test_client(clients: Clients, name: str, capsys: pytest.CaptureFixture[str]) -> None:
    """It went on by itself both times, and the planned switchover lost none of its acknowledged writes."""
    one = clients[name]
    if isinstance(one, str):
        pytest.skip(one)
    assert set(one.stood_still) == {"planned", "crash"}
    with capsys.disabled():
        if os.environ.get("QUORATE_TEST_SENTINEL"):
            print(f"\n{KIND}, {name}: {len(one.lost_when_planned)} lost, stood still {one.stood_still}")  # noqa: T201
    if KIND == OURS:
        assert not one.lost_when_planned, f"{len(one.lost_when_planned)} lost: {one.lost_when_planned[:5]}"
