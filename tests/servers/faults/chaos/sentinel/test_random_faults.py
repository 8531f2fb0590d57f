"""With ``consistency strict``, every write that WAIT 1 confirmed survives random faults.

One client finds the master through the sentinels. Another client runs beside each server and writes to it whenever it
accepts writes, also during partitions. The servers use an append-only file, which half of the killed ones lose. A
server is killed only when all are attached, because two lost servers can need SENTINEL RECOVER. The seed is reported;
it repeats the faults, but not their timing.

QUORATE_TEST_SENTINEL=redis runs the original instead, which can lose these writes.
"""

import os
import random
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.servers.faults.chaos.sentinel.scenarios import (
    PREFERRED,
    SENTINELS,
    SERVERS,
    Result,
    Scene,
    count,
    settle,
)
from tests.support import soaking
from tests.support.namespaces import network_or_skip
from tests.support.redis import MASTER_NAME, REDIS, STRICT, Fleet, Node, why_no

SECONDS = float(os.environ.get("QUORATE_CHAOS_SECONDS", "25"))
SEED = soaking.seed("QUORATE_CHAOS_SEED")
KIND = os.environ.get("QUORATE_TEST_SENTINEL", STRICT)
DURABLE = {"appendonly": "yes", "appendfsync": "no"}

Undo = Callable[[], None]


class Faults:
    """The fault injector. Each fault returns a function that heals it."""

    def __init__(self, scene: Scene, chance: random.Random) -> None:
        self._scene = scene
        self._chance = chance
        self.history: list[str] = []

    def round(self) -> list[Undo]:
        """Inject one or two faults. Only the first can kill a server."""
        often = (self._isolate, self._split)
        others = [*often, *often, self._freeze, self._cut, self._request_failover, self._sentinel]
        first = self._chance.choice([self._kill, self._kill, self._kill, *others])
        return [first(), *[self._chance.choice(others)() for _ in range(self._chance.choice((0, 0, 1)))]]

    def _server(self) -> Node:
        """Choose a server: a master with probability 0.5, and otherwise any server."""
        servers = self._scene.fleet.servers
        masters = [server for server in servers if server.info().get("role") == "master"]
        return self._chance.choice(masters if masters and self._chance.random() < 0.5 else servers)

    def _note(self, what: str, node: Node | None = None) -> None:
        self.history.append(f"{time.strftime('%H:%M:%S')} {what} {node.folder.name if node else ''}")

    def _kill(self) -> Undo:
        self._scene.fleet.ready()
        server, wipe = self._server(), self._chance.random() < 0.5
        self._note("kill and wipe" if wipe else "kill", server)
        server.kill()
        if wipe:
            shutil.rmtree(server.folder / "appendonlydir")
        return lambda: None if server.process.alive else server.start(wait=False)

    def _freeze(self) -> Undo:
        server = self._server()
        self._note("freeze", server)
        server.pause()
        return server.resume

    def _isolate(self) -> Undo:
        nodes = [*self._scene.fleet.servers, *self._scene.fleet.sentinels]
        node = self._server() if self._chance.random() < 0.7 else self._chance.choice(nodes)
        self._note("isolate", node)
        self._scene.network.isolate(nodes.index(node))
        return self._scene.network.heal

    def _cut(self) -> Undo:
        """Partition one server from one to three other processes."""
        one = self._chance.randrange(SERVERS)
        others = [index for index in range(SERVERS + SENTINELS) if index != one]
        chosen = self._chance.sample(others, self._chance.randint(1, 3))
        self._note(f"cut {one} from {chosen}")
        self._scene.network.cut(one, chosen)
        return self._scene.network.heal

    def _split(self) -> Undo:
        """Split the network in two. The smaller side has a server, and may have both a master and a replica."""
        everybody = list(range(SERVERS + SENTINELS))
        side = {self._chance.randrange(SERVERS), *self._chance.sample(everybody, self._chance.randint(1, 2))}
        self._note(f"cut {sorted(side)} from all others")
        for index in side:
            self._scene.network.cut(index, [other for other in everybody if other not in side])
        return self._scene.network.heal

    def _request_failover(self) -> Undo:
        sentinel = self._chance.choice(self._scene.fleet.sentinels)
        if sentinel.responds():
            self._note("request a failover at", sentinel)
            sentinel.try_execute("SENTINEL", "FAILOVER", MASTER_NAME)
        return lambda: None

    def _sentinel(self) -> Undo:
        sentinel = self._chance.choice(self._scene.fleet.sentinels)
        self._note("kill", sentinel)
        sentinel.kill()
        return lambda: None if sentinel.process.alive else sentinel.start(wait=False)


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(SECONDS + 300)
def test_random_faults_lose_no_confirmed_write(tmp_path: Path, report: list[str]) -> None:
    if reason := why_no(REDIS):
        pytest.skip(reason)
    chance = random.Random(SEED)
    result = Result(f"random faults, seed {SEED}", KIND, 1)
    with network_or_skip(SERVERS + SENTINELS) as network:
        fleet = Fleet(
            tmp_path / "fleet",
            [KIND] * SENTINELS,
            replicas=SERVERS - 1,
            settings=DURABLE,
            down_after_ms=700,
            place=lambda index: (network.host(index), network.prefix(index)),
        )
        # Prefer one replica, so that the selection order does not correlate with the amount of data.
        with fleet.servers[-1].config.open("a") as config:
            config.write(f"replica-priority {PREFERRED}\n")
        scene = Scene(tmp_path / "fleet", network, fleet, result)
        faults = Faults(scene, chance)
        try:
            with fleet:
                fleet.ready()
                scene.outside()
                for server in fleet.servers:
                    scene.beside(server, flowing=False)
                end = time.monotonic() + soaking.seconds(SECONDS)
                while time.monotonic() < end:
                    undo = faults.round()
                    time.sleep(chance.uniform(0.2, 4))
                    for each in undo:
                        each()
                    time.sleep(chance.uniform(0, 3))
                settle(scene)
                # Each switch has its own epoch, but some epochs have no switch.
                result.masters = int(fleet.sentinels[0].master()["config-epoch"])
                scene.stop()
                count(scene)
        except AssertionError as error:
            error.add_note("\n".join(faults.history))
            raise
        finally:
            scene.stop()
    report.append(str(result))
    assert result.acknowledged
    assert result.lost == 0, f"{result}\n" + "\n".join(faults.history)
