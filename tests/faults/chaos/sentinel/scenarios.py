"""Faults under real Redis with sentinels of any kind, each with clients that write throughout, and the count of acknowledged writes that were lost.

Every server, every sentinel and the isolated client have a network namespace of their own. The sentinels are all of one kind; ``STRICT`` is ours with ``consistency strict``.
A case starts its own fleet, hurts it, heals it, waits until everybody follows one master, and looks for every acknowledged key there.
"""

import itertools
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.namespaces import Network
from tests.support.processes import ServerProcess, wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, TIMEOUT_S, VALKEY, DataServer, Fleet, client

STRICT = "strict"
KINDS = (STRICT, OURS, REDIS, VALKEY)
SERVERS, SENTINELS = 3, 3
DOWN_AFTER_MS = 1000
CUT_SECONDS = 8.0
"""As long as a switch of a network may need; a fault of the network, not a condition to wait for."""
LAG_SECONDS = 1.5
FLOWING = 300
"""Writes before anything is hurt."""
PREFERRED = 10
"""The priority of the replica that lags; the others have 100."""


class Writer:
    """One process of ``sentinel_writer``."""

    def __init__(
        self,
        folder: Path,
        name: str,
        wait: int,
        how: str,
        where: Sequence[tuple[str, int]],
        prefix: Sequence[str] = (),
        flowing: bool = True,
    ) -> None:
        """``flowing``: wait until its writes are acknowledged."""
        self.name = name
        self._out = folder / f"writer-{name}"
        addresses = ",".join(f"{host}:{port}" for host, port in where)
        command = [
            sys.executable,
            "-m",
            "tests.faults.chaos.sentinel.writer",
            str(self._out),
            name,
            str(wait),
            how,
            addresses,
        ]
        self.process = ServerProcess(command, folder / f"writer-{name}.output", list(prefix))
        self.process.start()
        if flowing:
            wait_until(lambda: len(self.acknowledged()) >= FLOWING, TIMEOUT_S, f"client {name} writes")

    def acknowledged(self) -> list[tuple[int, float]]:
        """Numbers and times."""
        if not self._out.exists():
            return []
        # the last line may be half written
        lines = self._out.read_text().split("\n")[:-1]
        return [(int(number), float(at)) for number, at in (line.split() for line in lines)]

    def _last(self) -> float:
        """When the last write was acknowledged."""
        if not self._out.exists():
            return 0.0
        with self._out.open("rb") as file:
            file.seek(max(0, self._out.stat().st_size - 200))
            lines = file.read().split(b"\n")[:-1]
        return float(lines[-1].split()[1]) if lines else 0.0

    def going(self, after: float = 0.0) -> None:
        """Wait for a write acknowledged later than ``after``."""

        def later() -> bool:
            assert self.process.alive, self.process.output()[-2000:]
            return self._last() > after

        wait_until(later, TIMEOUT_S, f"client {self.name} writes")

    def keys(self) -> list[str]:
        return [f"{self.name}{number}" for number, _ in self.acknowledged()]


@dataclass
class Result:
    case: str
    kind: str
    wait: int
    acknowledged: int = 0
    lost: int = 0
    stood_still: float = 0.0
    """The longest time without an acknowledged write, as the client sees it that uses the sentinels."""
    masters: int = 0
    """How often the sentinels switched, or the last epoch in which they did."""
    notes: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{self.case}, {self.kind}, WAIT {self.wait}: {self.lost} of {self.acknowledged} acknowledged writes lost, {self.masters} switches,"
            f" writes stood still for {self.stood_still:.2f} s{''.join(f'; {note}' for note in self.notes)}"
        )


class Scene:
    """What a case works with."""

    def __init__(self, folder: Path, network: Network, fleet: Fleet, result: Result) -> None:
        self.folder = folder
        self.network = network
        self.fleet = fleet
        self.result = result
        self.writers: list[Writer] = []

    def index(self, server: DataServer) -> int:
        return self.fleet.servers.index(server)

    def outside(self) -> Writer:
        """A client that uses the sentinels, and is cut off from nobody."""
        return self._add(Writer(self.folder, "outside:", self.result.wait, "sentinel", self.fleet.addresses))

    def beside(self, server: DataServer, flowing: bool = True) -> Writer:
        """A client in the namespace of ``server``, that knows only this one."""
        index = self.index(server)
        prefix = self.network.prefix(index)
        name = f"beside {index}:"
        return self._add(Writer(self.folder, name, self.result.wait, "direct", [server.address], prefix, flowing))

    def stop(self) -> None:
        for writer in self.writers:
            writer.process.stop()

    def _add(self, writer: Writer) -> Writer:
        self.writers.append(writer)
        return writer


def crash(scene: Scene) -> None:
    """kill -9 of the master, which comes back later."""
    master, writer = scene.fleet.ready(), scene.outside()
    master.kill()
    scene.fleet.switched(master)
    writer.going(time.monotonic())
    master.start()


def isolated_master(scene: Scene) -> None:
    """The master and one client are cut off from all others for some seconds. The client goes on writing there, also after the cut."""
    master, outside = scene.fleet.ready(), scene.outside()
    scene.beside(master)
    began = time.monotonic()
    scene.network.isolate(scene.index(master))
    scene.fleet.switched(master)
    outside.going(time.monotonic())
    time.sleep(max(0.0, began + CUT_SECONDS - time.monotonic()))
    scene.network.heal()


def isolated_sentinel(scene: Scene) -> None:
    """One sentinel hears nobody for some seconds. Nothing may happen."""
    scene.fleet.ready()
    outside = scene.outside()
    scene.network.isolate(SERVERS)
    time.sleep(CUT_SECONDS / 2)
    scene.network.heal()
    outside.going(time.monotonic())


def hung_master(scene: Scene) -> None:
    """SIGSTOP: connections stay, answers stop. Later it goes on as if nothing had been."""
    master, outside = scene.fleet.ready(), scene.outside()
    scene.beside(master)
    master.pause()
    scene.fleet.switched(master)
    outside.going(time.monotonic())
    master.resume()


def lagging_replica(scene: Scene) -> None:
    """The replica with the best priority lags behind when the master is killed: only the other one has the last acknowledged writes."""
    master = scene.fleet.ready()
    preferred = next(server for server in scene.fleet.servers if server is not master)
    preferred.execute("CONFIG", "SET", "replica-priority", PREFERRED)
    for sentinel in scene.fleet.sentinels:
        wait_until(
            lambda one=sentinel: any(found["slave-priority"] == str(PREFERRED) for found in one.replicas()),  # type: ignore[misc]
            TIMEOUT_S,
            "the sentinel knows the new priority",
        )
    writer = scene.outside()
    scene.network.cut(scene.index(master), [scene.index(preferred)])
    time.sleep(LAG_SECONDS)
    master.kill()
    scene.network.heal()
    scene.fleet.switched(master)
    writer.going(time.monotonic())
    master.start()


def returning_replica(scene: Scene) -> None:
    """A replica is away. It comes back to the master when the two are cut off from all others, and acknowledges what a client writes there."""
    master, outside = scene.fleet.ready(), scene.outside()
    beside = scene.beside(master)
    replica = next(server for server in scene.fleet.servers if server is not master)
    replica.kill()
    for sentinel in scene.fleet.sentinels:
        wait_until(
            lambda one=sentinel: "connected_slaves:1" in str(one.execute("SENTINEL", "INFO-CACHE", MASTER_NAME)),  # type: ignore[misc]
            TIMEOUT_S,
            "the sentinel has seen the master without the replica",
        )
    pair = (scene.index(master), scene.index(replica))
    for index in pair:
        scene.network.cut(index, [other for other in range(SERVERS + SENTINELS) if other not in pair])
    began = time.monotonic()
    replica.start(wait=False)
    beside.going(began + CUT_SECONDS / 2)
    scene.network.heal()
    outside.going(time.monotonic())


def planned(scene: Scene) -> None:
    """SENTINEL FAILOVER on a healthy master."""
    master, writer = scene.fleet.ready(), scene.outside()
    assert scene.fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK"
    scene.fleet.switched(master)
    writer.going(time.monotonic())


def lines(kind: str) -> list[str]:
    """Of sentinel.conf, beyond those that all have."""
    return [f"sentinel consistency strict {MASTER_NAME}"] if kind == STRICT else []


Case = Callable[[Scene], None]
CASES: dict[str, Case] = {
    "master killed": crash,
    "master isolated": isolated_master,
    "one sentinel isolated": isolated_sentinel,
    "master stopped": hung_master,
    "preferred replica lags": lagging_replica,
    "replica returns to an isolated master": returning_replica,
    "planned switchover": planned,
}


def run(case: str, kind: str, wait: int, folder: Path, network: Network) -> Result:
    """``wait``: as for WAIT; 0 for plain writes. ``network`` has SERVERS + SENTINELS namespaces, and is whole."""
    result = Result(case, kind, wait)
    sentinels = [OURS if kind == STRICT else kind] * SENTINELS
    fleet = Fleet(
        folder,
        sentinels,
        replicas=SERVERS - 1,
        down_after_ms=DOWN_AFTER_MS,
        lines=lambda _: lines(kind),
        place=lambda index: (network.host(index), network.prefix(index)),
    )
    scene = Scene(folder, network, fleet, result)
    try:
        with fleet:
            first = fleet.sentinels[-1].events()
            try:
                CASES[case](scene)
                settle(scene)
                result.masters = len(first.find("+switch-master"))
            finally:
                scene.stop()
                first.close()
            count(scene)
    finally:
        scene.stop()
    return result


def settle(scene: Scene) -> None:
    """Wait until all servers follow one master, and every client has written there or been refused since."""
    master = scene.fleet.master()
    for server in scene.fleet.servers:
        if server is not master:
            wait_until(
                lambda one=server, to=master: one.follows(to.address),  # type: ignore[misc]
                TIMEOUT_S,
                f"{server.folder.name} follows the master",
            )
    for writer in scene.writers:
        if writer.name == "outside:":
            writer.going(time.monotonic())


def count(scene: Scene) -> None:
    result, master = scene.result, scene.fleet.master()
    with client(*master.address, socket_timeout=60.0) as connection:
        there: set[Any] = set(connection.scan_iter(count=10_000))
    for writer in scene.writers:
        keys = writer.keys()
        lost = sum(key not in there for key in keys)
        result.acknowledged += len(keys)
        result.lost += lost
        if len(scene.writers) > 1:
            result.notes.append(f"client {writer.name.rstrip(':')}: {lost} of {len(keys)}")
        if writer.name == "outside:":
            times = [at for _, at in writer.acknowledged()]
            result.stood_still = max((after - before for before, after in itertools.pairwise(times)), default=0)
