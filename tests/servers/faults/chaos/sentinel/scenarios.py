"""Fault scenarios for real Redis servers and any kind of sentinel, which count lost acknowledged writes.

Each server, each sentinel and the isolated client runs in a network namespace. All sentinels are of one kind. A
scenario starts its own fleet, injects a fault while clients write, and heals it. It then waits until all servers follow
one master, and looks up every acknowledged key there. The servers have no persistence, so they restart empty.
"""

import itertools
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network
from tests.support.processes import ServerProcess, wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, STRICT, VALKEY, DataServer, Fleet, client

KINDS = (STRICT, OURS, REDIS, VALKEY)
SERVERS, SENTINELS = 3, 3
DOWN_AFTER_MS = 1000
CUT_SECONDS = 8.0
"""The duration of a partition, about as long as a network switch may be down. No condition is awaited."""
LAG_SECONDS = 1.5
WARM_UP_WRITES = 300
"""The number of acknowledged writes before the first fault."""
PREFERRED = 10
"""The priority of the lagging replica. The others have 100."""


class Writer:
    """A process that runs the ``writer`` module."""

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
        """Start the process. If ``flowing`` is set, wait until its writes are acknowledged."""
        self.name = name
        self._out = folder / f"writer-{name}"
        addresses = ",".join(f"{host}:{port}" for host, port in where)
        command = [
            sys.executable,
            "-m",
            "tests.servers.faults.chaos.sentinel.writer",
            str(self._out),
            name,
            str(wait),
            how,
            addresses,
        ]
        self.process = ServerProcess(command, folder / f"writer-{name}.output", list(prefix))
        self.process.start()
        if flowing:
            wait_until(lambda: len(self.acknowledged()) >= WARM_UP_WRITES, TIMEOUT_S, f"client {name} writes")

    def acknowledged(self) -> list[tuple[int, float]]:
        """Return the number and the time of each acknowledged write."""
        if not self._out.exists():
            return []
        # The last line may be incomplete.
        lines = self._out.read_text().split("\n")[:-1]
        return [(int(number), float(at)) for number, at in (line.split() for line in lines)]

    def _last(self) -> float:
        """Return the time of the last acknowledged write."""
        if not self._out.exists():
            return 0.0
        with self._out.open("rb") as file:
            file.seek(max(0, self._out.stat().st_size - 200))
            lines = file.read().split(b"\n")[:-1]
        return float(lines[-1].split()[1]) if lines else 0.0

    def wait_for_write(self, after: float = 0.0) -> None:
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
    """The longest time without an acknowledged write, for the client that uses the sentinels."""
    masters: int = 0
    """The number of master switches, or the epoch of the last one."""
    notes: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{self.case}, {self.kind}, WAIT {self.wait}: {self.lost} of {self.acknowledged} acknowledged writes "
            f"lost, {self.masters} switches,"
            f" writes stood still for {self.stood_still:.2f} s{''.join(f'; {note}' for note in self.notes)}"
        )


class Scene:
    """The fleet, network and clients of one scenario."""

    def __init__(self, folder: Path, network: Network, fleet: Fleet, result: Result) -> None:
        self.folder = folder
        self.network = network
        self.fleet = fleet
        self.result = result
        self.writers: list[Writer] = []

    def index(self, server: DataServer) -> int:
        return self.fleet.servers.index(server)

    def outside(self) -> Writer:
        """Start a client that uses the sentinels and is never partitioned."""
        return self._add(Writer(self.folder, "outside:", self.result.wait, "sentinel", self.fleet.addresses))

    def beside(self, server: DataServer, flowing: bool = True) -> Writer:
        """Start a client in the namespace of ``server`` that connects only to that server."""
        index = self.index(server)
        prefix = self.network.prefix(index)
        name = f"beside {index}:"
        return self._add(Writer(self.folder, name, self.result.wait, "direct", [server.address], prefix, flowing))

    def remove(self, replica: DataServer) -> None:
        """Kill a replica, and wait until the sentinels have noticed. Strict sentinels remove it from their set."""
        with self.fleet.sentinels[0].events() as events:
            replica.kill()
            if self.fleet.strict:
                events.wait_for("-in-sync", f"{replica.host} {replica.port}")
        expected = f"connected_slaves:{len(self.fleet.servers) - 2}"
        for sentinel in () if self.fleet.strict else self.fleet.sentinels:
            wait_until(
                lambda one=sentinel: expected in str(one.execute("SENTINEL", "INFO-CACHE", MASTER_NAME)),  # type: ignore[misc]
                TIMEOUT_S,
                "the sentinel has seen the master without the replica",
            )

    def stop(self) -> None:
        for writer in self.writers:
            writer.process.stop()

    def _add(self, writer: Writer) -> Writer:
        self.writers.append(writer)
        return writer


def crash(scene: Scene) -> None:
    """Kill the master with SIGKILL, and restart it after the failover."""
    master, writer = scene.fleet.ready(), scene.outside()
    master.kill()
    scene.fleet.switched(master)
    writer.wait_for_write(time.monotonic())
    master.start()


def isolated_master(scene: Scene) -> None:
    """Isolate the master and one client for some seconds. The client keeps writing there, also after healing."""
    master, outside = scene.fleet.ready(), scene.outside()
    scene.beside(master)
    began = time.monotonic()
    scene.network.isolate(scene.index(master))
    scene.fleet.switched(master)
    outside.wait_for_write(time.monotonic())
    time.sleep(max(0.0, began + CUT_SECONDS - time.monotonic()))
    scene.network.heal()


def isolated_sentinel(scene: Scene) -> None:
    """Isolate one sentinel for some seconds. This must not cause a failover."""
    scene.fleet.ready()
    outside = scene.outside()
    scene.network.isolate(SERVERS)
    time.sleep(CUT_SECONDS / 2)
    scene.network.heal()
    outside.wait_for_write(time.monotonic())


def hung_master(scene: Scene) -> None:
    """Pause the master with SIGSTOP, which keeps its connections open, and resume it after the failover."""
    master, outside = scene.fleet.ready(), scene.outside()
    scene.beside(master)
    master.pause()
    scene.fleet.switched(master)
    outside.wait_for_write(time.monotonic())
    master.resume()


def lagging_replica(scene: Scene) -> None:
    """Kill the master while the preferred replica lags. Only the other replica has the last acknowledged writes."""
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
    writer.wait_for_write(time.monotonic())
    master.start()


def returning_replica(scene: Scene) -> None:
    """Restart a replica while it is isolated with the master. If it can attach, it acknowledges the writes there."""
    master, outside = scene.fleet.ready(), scene.outside()
    beside = scene.beside(master)
    replica = next(server for server in scene.fleet.servers if server is not master)
    scene.remove(replica)
    pair = (scene.index(master), scene.index(replica))
    for index in pair:
        scene.network.cut(index, [other for other in range(SERVERS + SENTINELS) if other not in pair])
    began = time.monotonic()
    replica.start(wait=False)
    if scene.fleet.strict:
        scene.fleet.switched(master)
        time.sleep(max(0.0, began + CUT_SECONDS / 2 - time.monotonic()))
    else:
        beside.wait_for_write(began + CUT_SECONDS / 2)
    scene.network.heal()
    outside.wait_for_write(time.monotonic())


def quick_restart(scene: Scene) -> None:
    """Kill the master, and restart it without its data before it is marked down."""
    master, writer = scene.fleet.ready(), scene.outside()
    master.kill()
    master.start()
    if scene.fleet.strict:
        scene.fleet.switched(master)
    writer.wait_for_write(time.monotonic())


def absent_replica(scene: Scene) -> None:
    """Kill one of three replicas, and later the master. Both restart only after the failover."""
    master, writer = scene.fleet.ready(), scene.outside()
    replica = next(server for server in scene.fleet.servers if server is not master)
    scene.remove(replica)
    writer.wait_for_write(time.monotonic() + DOWN_AFTER_MS / 1000)
    master.kill()
    scene.fleet.switched(master)
    writer.wait_for_write(time.monotonic())
    master.start()
    replica.start()


def planned(scene: Scene) -> None:
    """Run SENTINEL FAILOVER on a healthy master."""
    master, writer = scene.fleet.ready(), scene.outside()
    assert scene.fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK"
    scene.fleet.switched(master)
    writer.wait_for_write(time.monotonic())


Case = Callable[[Scene], None]
CASES: dict[str, Case] = {
    "master killed": crash,
    "master isolated": isolated_master,
    "one sentinel isolated": isolated_sentinel,
    "master stopped": hung_master,
    "preferred replica lags": lagging_replica,
    "replica returns to an isolated master": returning_replica,
    "master restarts empty at once": quick_restart,
    "one of three replicas long gone": absent_replica,
    "planned switchover": planned,
}


def processes(case: str) -> int:
    """Return the number of servers and sentinels in a scenario."""
    return SERVERS + SENTINELS + (CASES[case] is absent_replica)


def run(case: str, kind: str, wait: int, folder: Path, network: Network, servers: str = REDIS) -> Result:
    """Run one scenario.

    ``wait`` is the replica count for WAIT, or 0 for plain writes. ``network`` must have ``processes(case)``
    namespaces and no partition. ``servers`` is the kind of the data servers.
    """
    result = Result(case, kind, wait)
    fleet = Fleet(
        folder,
        [kind] * SENTINELS,
        replicas=processes(case) - SENTINELS - 1,
        servers=servers,
        down_after_ms=DOWN_AFTER_MS,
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
    """Wait until all servers follow one master, and the client that uses the sentinels has written there."""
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
            writer.wait_for_write(time.monotonic())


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
