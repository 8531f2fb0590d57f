"""kazoo's recipes while the ensemble loses its leader: killed, or cut off from everybody. All recipes go on at once over one cluster, that of the pytest plugin.

What kazoo itself does not keep when its connection breaks is counted here, and told in docs/testing.md:

- ``Counter``: an increment whose answer was lost is done again.
- ``Queue.get``: an item whose removal was not answered is lost. ``LockingQueue`` loses none.
- ``Barrier.wait`` and ``DoubleBarrier.enter`` forget their watch, and do not hear that the barrier is gone, or full.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NoNodeError, SessionExpiredError

from quorate.testing.zookeeper import ZooKeeper

PATIENCE = 60.0
RETRY = {"max_tries": -1, "max_delay": 0.3}
ITEMS = 30


class Scene:
    """``lost`` is set when the leader has been lost and another one leads."""

    def __init__(self, hosts: str) -> None:
        self.lost = threading.Event()
        self.ready = threading.Semaphore(0)
        """Released once by each recipe that is under way."""
        self.clients: list[KazooClient] = []
        self._hosts = hosts

    def client(self) -> KazooClient:
        client = KazooClient(self._hosts, timeout=6.0, connection_retry=RETRY, command_retry=RETRY)
        self.clients.append(client)
        client.start(PATIENCE)
        return client

    def until_after(self, work: Callable[[], None]) -> None:
        """Again and again until the loss, and some more times after it."""
        work()
        self.ready.release()
        while not self.lost.is_set():
            work()
        for _ in range(3):
            work()


def stubbornly(work: Callable[[], object]) -> int:
    """Call until it is answered, as programs do. How often it was not: what then was done is not known."""
    losses = 0
    while True:
        try:
            work()
            return losses
        except (ConnectionLoss, SessionExpiredError):
            losses += 1
            time.sleep(0.02)


def lock(scene: Scene) -> None:
    """No two hold it at a time."""
    inside = threading.Lock()

    def contend(client: KazooClient) -> None:
        def hold() -> None:
            with client.Lock("/lock"):
                assert inside.acquire(blocking=False), "two clients hold the lock"
                inside.release()

        scene.until_after(hold)

    with ThreadPoolExecutor() as pool:
        list(pool.map(contend, [scene.client() for _ in range(3)]))


def election(scene: Scene) -> None:
    """One leads at a time, and after the loss others get to lead, too."""
    inside = threading.Lock()
    terms: Counter[int] = Counter()

    def run(number: int) -> None:
        def lead() -> None:
            assert inside.acquire(blocking=False), "two clients lead"
            terms[number] += scene.lost.is_set()
            inside.release()

        client = scene.client()
        scene.until_after(lambda: client.Election("/election", str(number)).run(lead))

    with ThreadPoolExecutor() as pool:
        list(pool.map(run, range(2)))
    assert all(terms[number] for number in range(2))


def party(scene: Scene) -> None:
    """Who has joined stays."""
    members = [scene.client().Party("/party", f"member-{number}") for number in range(3)]
    for member in members[:2]:
        member.join()
    scene.ready.release()
    assert scene.lost.wait(PATIENCE)
    members[2].join()
    members[0].client.retry(members[0].client.sync, "/party")
    assert sorted(members[0]) == ["member-0", "member-1", "member-2"]


def counter(scene: Scene) -> None:
    """No increment is missing. Each loss of the connection may add one."""
    client = scene.client()
    lost: list[str] = []
    client.add_listener(lambda state: lost.append(state))
    done = 0
    value = client.Counter("/counter")

    def increment() -> None:
        nonlocal done, value
        value += 1
        done += 1

    scene.until_after(increment)
    found = client.retry(lambda: value.value)
    assert done <= found <= done + lost.count("SUSPENDED")


def queue(scene: Scene) -> None:
    """Each item comes out once at most, and each loss of the connection may lose one."""
    client = scene.client()
    line = client.Queue("/queue")
    lost: list[str] = []
    client.add_listener(lambda state: lost.append(state))
    for number in range(ITEMS):
        line.put(b"%d" % number)
    taken: list[bytes] = []

    def take() -> None:
        if (item := line.get()) is not None:
            taken.append(item)
        time.sleep(0.01)

    scene.until_after(take)
    while (item := line.get()) is not None:
        taken.append(item)
    assert len(set(taken)) == len(taken) >= ITEMS - lost.count("SUSPENDED")


def locking_queue(scene: Scene) -> None:
    """Every item is worked on, if need be once the session has ended that was not told of its lock."""
    put = scene.client().LockingQueue("/locking")
    for number in range(ITEMS):
        put.put(b"%d" % number)
    client = scene.client()
    done: set[bytes] = set()

    def work() -> None:
        line = client.LockingQueue("/locking")
        found: list[bytes | None] = []
        stubbornly(lambda: found.append(line.get(timeout=1)))
        if found[0] is None:
            return
        done.add(found[0])
        try:
            stubbornly(line.consume)
        except NoNodeError:
            """It was consumed, and only the answer was lost."""
        time.sleep(0.01)

    scene.until_after(work)
    client.stop()
    client = scene.client()
    while len(done) < ITEMS:
        work()


def barrier(scene: Scene) -> None:
    """Waiting in turns ends when the barrier is removed."""
    keeper, waiting = scene.client().Barrier("/barrier"), scene.client().Barrier("/barrier")
    keeper.create()
    scene.ready.release()
    assert scene.lost.wait(PATIENCE)
    assert keeper.remove()
    over: list[bool] = []
    while not any(over):
        stubbornly(lambda: over.append(waiting.wait(0.5)))


RECIPES = (lock, election, party, counter, queue, locking_queue, barrier)
UNDER_WAY = 3 + 2 + 5
"""How often ``ready`` is released by all of them."""


@pytest.fixture
def scene(zookeeper: ZooKeeper) -> Iterator[Scene]:
    scene = Scene(zookeeper.hosts)
    yield scene
    for client in scene.clients:
        client.stop()
        client.close()


@pytest.mark.parametrize("how", ["killed", "cut off"])
def test_recipes_outlive_the_leader(how: str, zookeeper: ZooKeeper, scene: Scene) -> None:
    leader = zookeeper.leader
    with ThreadPoolExecutor(len(RECIPES)) as pool:
        running = {recipe.__name__: pool.submit(recipe, scene) for recipe in RECIPES}
        try:
            for _ in range(UNDER_WAY):
                assert scene.ready.acquire(timeout=PATIENCE)
            if how == "killed":
                leader.kill()
            else:
                zookeeper.cut(leader, clients=True)
            assert zookeeper.leader != leader
        finally:
            scene.lost.set()
        failures = {name: future.exception(PATIENCE) for name, future in running.items()}
    assert not {name: failure for name, failure in failures.items() if failure}
