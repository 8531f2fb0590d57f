"""kazoo's recipes while the leader is killed or partitioned. They run concurrently on the pytest plugin's cluster.

The tests allow for the guarantees that kazoo itself loses when its connection breaks (see docs/fix/libraries.md):

- ``Counter`` repeats an increment whose response was lost.
- ``Queue.get`` loses an item if the response to its removal was lost. ``LockingQueue`` loses none.
- ``Barrier.wait`` and ``DoubleBarrier.enter`` lose their watch, and miss that the barrier was removed or is full.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NoNodeError, SessionExpiredError
from tests.support.limits import TIMEOUT_S

from quorate.testing.zookeeper import ZooKeeperService

pytestmark = pytest.mark.slow

SESSION_TIMEOUT = 15.0
"""A client leaves a silent server after two thirds of it. The rest is its time to reach another one."""
RETRY = {"max_tries": -1, "max_delay": 0.3}
ITEMS = 30


class Scenario:
    """The state that the recipes share. ``lost`` is set once the leader has failed and a new one is elected."""

    def __init__(self, hosts: str) -> None:
        self.lost = threading.Event()
        self.ready = threading.Semaphore(0)
        """Released once by each worker when it has started."""
        self.clients: list[KazooClient] = []
        self._hosts = hosts

    def client(self) -> KazooClient:
        client = KazooClient(self._hosts, timeout=SESSION_TIMEOUT, connection_retry=RETRY, command_retry=RETRY)
        self.clients.append(client)
        client.start(TIMEOUT_S)
        return client

    def repeat_across_failover(self, work: Callable[[], None]) -> None:
        """Repeat ``work`` until the failover, and three more times after it."""
        work()
        self.ready.release()
        while not self.lost.is_set():
            work()
        for _ in range(3):
            work()


def retry(work: Callable[[], object]) -> int:
    """Retry until a response arrives, as applications do. Return the number of attempts with an unknown outcome."""
    losses = 0
    while True:
        try:
            work()
            return losses
        except ConnectionLoss, SessionExpiredError:
            losses += 1
            time.sleep(0.02)


def lock(scenario: Scenario) -> None:
    """At most one client holds the lock at a time."""
    inside = threading.Lock()

    def contend(client: KazooClient) -> None:
        def hold() -> None:
            with client.Lock("/lock"):
                assert inside.acquire(blocking=False), "two clients hold the lock"
                inside.release()

        scenario.repeat_across_failover(hold)

    with ThreadPoolExecutor() as pool:
        list(pool.map(contend, [scenario.client() for _ in range(3)]))


def election(scenario: Scenario) -> None:
    """At most one client leads at a time, and every client leads again after the failover."""
    inside = threading.Lock()
    terms: Counter[int] = Counter()

    def run(number: int) -> None:
        def lead() -> None:
            assert inside.acquire(blocking=False), "two clients lead"
            terms[number] += scenario.lost.is_set()
            inside.release()

        client = scenario.client()
        scenario.repeat_across_failover(lambda: client.Election("/election", str(number)).run(lead))

    with ThreadPoolExecutor() as pool:
        list(pool.map(run, range(2)))
    assert all(terms[number] for number in range(2))


def party(scenario: Scenario) -> None:
    """Members that joined stay in the party."""
    members = [scenario.client().Party("/party", f"member-{number}") for number in range(3)]
    for member in members[:2]:
        member.join()
    scenario.ready.release()
    assert scenario.lost.wait(TIMEOUT_S)
    members[2].join()
    members[0].client.retry(members[0].client.sync, "/party")
    assert sorted(members[0]) == ["member-0", "member-1", "member-2"]


def counter(scenario: Scenario) -> None:
    """No increment is lost. Each connection loss may duplicate one."""
    client = scenario.client()
    lost: list[str] = []
    client.add_listener(lambda state: lost.append(state))
    done = 0
    value = client.Counter("/counter")

    def increment() -> None:
        nonlocal done, value
        value += 1
        done += 1

    scenario.repeat_across_failover(increment)
    found = client.retry(lambda: value.value)
    assert done <= found <= done + lost.count("SUSPENDED")


def queue(scenario: Scenario) -> None:
    """Each item is delivered at most once. Each connection loss may lose one."""
    client = scenario.client()
    items = client.Queue("/queue")
    lost: list[str] = []
    client.add_listener(lambda state: lost.append(state))
    for number in range(ITEMS):
        items.put(b"%d" % number)
    taken: list[bytes] = []

    def take() -> None:
        if (item := items.get()) is not None:
            taken.append(item)
        time.sleep(0.01)

    scenario.repeat_across_failover(take)
    while (item := items.get()) is not None:
        taken.append(item)
    assert len(set(taken)) == len(taken) >= ITEMS - lost.count("SUSPENDED")


def locking_queue(scenario: Scenario) -> None:
    """Every item is processed, if necessary after the end of a session that held a lock without knowing it."""
    put = scenario.client().LockingQueue("/locking")
    for number in range(ITEMS):
        put.put(b"%d" % number)
    client = scenario.client()
    done: set[bytes] = set()

    def work() -> None:
        items = client.LockingQueue("/locking")
        found: list[bytes | None] = []
        retry(lambda: found.append(items.get(timeout=1)))
        if found[0] is None:
            return
        done.add(found[0])
        try:
            retry(items.consume)
        except NoNodeError:
            """The item was consumed, and only the response was lost."""
        time.sleep(0.01)

    scenario.repeat_across_failover(work)
    client.stop()
    client = scenario.client()
    while len(done) < ITEMS:
        work()


def barrier(scenario: Scenario) -> None:
    """Repeated waits end once the barrier is removed."""
    owner, waiting = scenario.client().Barrier("/barrier"), scenario.client().Barrier("/barrier")
    owner.create()
    scenario.ready.release()
    assert scenario.lost.wait(TIMEOUT_S)
    assert owner.remove()
    over: list[bool] = []
    while not any(over):
        retry(lambda: over.append(waiting.wait(0.5)))


RECIPES = (lock, election, party, counter, queue, locking_queue, barrier)
WORKERS = 3 + 2 + 5
"""The total number of times that the recipes release ``ready``."""


@pytest.fixture
def scenario(zookeeper: ZooKeeperService) -> Iterator[Scenario]:
    scenario = Scenario(zookeeper.hosts)
    yield scenario
    for client in scenario.clients:
        client.stop()
        client.close()


@pytest.mark.parametrize("how", ["killed", "cut off"])
def test_recipes_outlive_the_leader(how: str, zookeeper: ZooKeeperService, scenario: Scenario) -> None:
    leader = zookeeper.leader
    with ThreadPoolExecutor(len(RECIPES)) as pool:
        running = {recipe.__name__: pool.submit(recipe, scenario) for recipe in RECIPES}
        try:
            for _ in range(WORKERS):
                assert scenario.ready.acquire(timeout=TIMEOUT_S)
            if how == "killed":
                leader.kill()
            else:
                zookeeper.cut(leader, clients=True)
            assert zookeeper.leader != leader
        finally:
            scenario.lost.set()
        failures = {name: future.exception(TIMEOUT_S) for name, future in running.items()}
    assert not {name: failure for name, failure in failures.items() if failure}
