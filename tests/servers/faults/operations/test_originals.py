"""The rows of the operator matrix in which Quorate stops or waits, on the originals.

With ``--log-cli-level=INFO``, each row shows what each member serves, and what its files have.
"""

import contextlib
import functools
import json
import logging
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.servers.faults.operations.matrix import CURRENT, FOREIGN, OLD
from tests.servers.faults.operations.test_kafka import put
from tests.support import consul, corruption, kafka, processes
from tests.support.limits import TIMEOUT_S
from tests.support.random_operator.consul import Consul
from tests.support.random_operator.kafka import Kafka, Quorum
from tests.support.random_operator.servers import Servers
from tests.support.random_operator.system import System
from tests.support.random_operator.volumes import Volumes
from tests.support.random_operator.zookeeper import ZooKeeper

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

log = logging.getLogger(__name__)

ALL = (1, 2, 3)
WATCH_S = {"kafka": 35.0, "zookeeper": 10.0, "consul": 12.0}
"""The time for which members that listen are watched. It is several times what an election takes."""


class HashiCorpConsul(Consul):
    def command(self, node: int) -> list[str]:
        return [consul.program(), "agent", f"-config-file={self.file(node)}", "-hcl=disable_update_check=true"]


DRIVERS: dict[str, Callable[[Path], Servers]] = {
    "kafka": lambda root: Kafka(root, System(), Quorum.IMAGE, apache=True),
    "zookeeper": lambda root: ZooKeeper(root, System(), apache=True),
    "consul": lambda root: HashiCorpConsul(root, System()),
}


class Original:
    """Three servers, and copies of their volumes. OLD has write 1, CURRENT also write 2, and FOREIGN only write 9."""

    def __init__(self, driver: Servers, watch_s: float) -> None:
        self.driver, self.volumes, self._watch_s = driver, Volumes(driver), watch_s
        self.acknowledged: set[str] = set()
        self._prepared: set[str] = set()
        self.cleanup = contextlib.ExitStack()
        """What to undo at the end of a row."""

    def prepare(self) -> None:
        for label, number in ((FOREIGN, 9), (OLD, 1)):
            self.acknowledged.clear()
            self.empty(*ALL)
            self.driver.found()
            self._save(label, number, leaving=3)
        self.start(*ALL)
        self._save(CURRENT, 2, leaving=1)
        self._prepared = set(self.acknowledged)

    def _save(self, label: str, number: int, leaving: int) -> None:
        """One member stops cleanly, as in Quorate's matrix, so that no partition waits for it as its last leader."""
        self.driver.must(lambda: self.write(number), "a write")
        self.driver.must(lambda: all(self.acknowledged <= self.volumes.mounted_items(n) for n in ALL), "all have it")
        self.driver.stop(leaving)
        self.kill(*ALL)
        for node in ALL:
            corruption.copy(self.driver.machine(node), self.driver.root / label / str(node))

    def reset(self) -> None:
        self.kill(*ALL)
        self.list_members(*ALL)
        self.mount(CURRENT, *ALL)
        self.acknowledged = set(self._prepared)

    def list_members(self, *nodes: int) -> None:
        self.driver.members = list(nodes)
        self.driver.configure()

    def mount(self, label: str, *nodes: int, of: int = 0) -> None:
        for node in nodes:
            corruption.swap_in(self.driver.root / label / str(of or node), self.driver.machine(node))

    def empty(self, *nodes: int) -> None:
        for node in nodes:
            self.volumes.wipe(node)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self.driver.launch(node)
        for node in nodes:
            self.driver.await_start(node)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.driver.kill(node)

    def write(self, number: int) -> bool:
        items = {item for item in self.driver.write(number) if not item.startswith("single")}
        self.acknowledged |= items
        return f"item-{number:04}" in items

    def write_meanwhile(self) -> None:
        """Try write 3. An empty Kafka cluster has no topic for a record, so there it is only a topic."""
        driver = self.driver
        if not isinstance(driver, Kafka) or "item-0001" in self.volumes.mounted_items(2):
            driver.wait(lambda: self.write(3), self._watch_s)
        else:
            driver.wait(lambda: driver.create_topic(3), self._watch_s)
            self.acknowledged |= driver.read(1, ["topic-0003"]).keys()

    def await_quorum(self) -> None:
        self.driver.wait(lambda: bool(self.driver.read(2, self.acknowledged)), self._watch_s)

    def complete(self) -> set[int]:
        """Return the members that serve every acknowledged write, once all running ones do or the time is over."""
        served: dict[int, dict[str, bool]] = {}
        everything = dict.fromkeys(self.acknowledged, True)

        def all_serve() -> bool:
            served.clear()
            served.update({n: self.driver.read(n, self.acknowledged) for n in filter(self.driver.running, ALL)})
            return all(found == everything for found in served.values())

        self.driver.wait(all_serve, self._watch_s)
        log.info("acknowledged: %s", sorted(everything))
        for node in ALL:
            stored = sorted(self.volumes.mounted_items(node) & self.acknowledged)
            log.info("member %d: %s; its files have %s", node, served.get(node, "is down"), stored)
        return {node for node, found in served.items() if found == everything}


def empty_and_behind_then_the_third(original: Original) -> None:
    original.empty(1)
    original.mount(OLD, 2)
    original.start(1, 2)
    original.write_meanwhile()
    original.start(3)


def empty_on_two_while_one_runs(original: Original) -> None:
    original.empty(1, 2)
    original.start(3)
    original.start(1, 2)


def empty_on_two_then_the_third(original: Original) -> None:
    original.empty(1, 2)
    original.start(1, 2)
    original.write_meanwhile()
    original.start(3)


def empty_on_all_then_one_mounted(original: Original) -> None:
    original.empty(*ALL)
    original.start(*ALL)
    original.write_meanwhile()
    original.kill(1)
    original.mount(CURRENT, 1)
    original.start(1)


def old_on_two_then_the_third(original: Original) -> None:
    original.mount(OLD, 1, 2)
    original.start(1, 2)
    original.write_meanwhile()
    original.start(3)


def old_on_two_without_a_write(original: Original) -> None:
    original.mount(OLD, 1, 2)
    original.start(1, 2)
    original.await_quorum()
    original.start(3)


def old_and_behind_then_the_third(original: Original, *, misses_a_write: bool = True) -> None:
    original.start(1, 3)
    original.driver.must(lambda: bool(original.driver.read(3, original.acknowledged)), "members 1 and 3 serve")
    if misses_a_write:
        original.driver.must(lambda: original.write(3), "a write")
    original.kill(1, 3)
    original.mount(OLD, 1)
    original.start(1, 2)
    original.await_quorum()
    original.start(3)


def old_and_behind_by_an_election(original: Original) -> None:
    old_and_behind_then_the_third(original, misses_a_write=False)


def swapped(original: Original) -> None:
    original.mount(CURRENT, 1, of=2)
    original.mount(CURRENT, 2, of=1)
    original.start(*ALL)


def from_another_cluster(original: Original) -> None:
    original.start(2, 3)
    original.await_quorum()
    original.mount(FOREIGN, 1)
    original.start(1)


def only_one_voter_is_listed(original: Original) -> None:
    original.list_members(2)
    original.start(2)


def empty_log_directories(original: Original) -> None:
    for node in (1, 2):
        original.volumes.wipe(node, "log")
    original.start(1, 2)


def standalone_joins_new_nodes(original: Original) -> None:
    original.empty(*ALL)
    original.acknowledged.clear()
    original.list_members(1)
    original.start(1)
    original.write_meanwhile()
    original.kill(1)
    original.list_members(*ALL)
    original.start(2, 3)
    original.await_quorum()
    original.start(1)


def old_member_after_a_restore(original: Original) -> None:
    original.mount(CURRENT, 1, 2, of=3)
    original.start(1, 2)
    original.write_meanwhile()
    original.start(3)


def old_servers_after_peers_json(original: Original) -> None:
    data = original.driver.volume(3, "data")
    peer = {"id": (data / "node-id").read_text(), "address": original.driver.address(3, "server")}
    (data / "raft/peers.json").write_text(json.dumps([peer]))
    original.start(3)
    original.write_meanwhile()
    original.start(1, 2)


def deleted_log(original: Original) -> None:
    corruption.delete(original.driver.volume(1, "data") / "raft/raft.db")
    original.start(*ALL)


def cold_copy(original: Original) -> None:
    original.start(*ALL)
    original.await_quorum()
    root = original.driver.root
    corruption.copy(root / OLD, root / "copy")
    drill = original.cleanup.enter_context(contextlib.closing(original.driver.copy(root / "copy")))
    for node in ALL:
        drill.start(node)
    drill.wait(lambda: bool(drill.write(4)), WATCH_S["consul"])
    original.write_meanwhile()


def full_disk(original: Original) -> None:
    if os.geteuid() != 0:
        pytest.skip("mounting a tmpfs needs root")
    folder = original.driver.machine(1)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", folder], check=True)
    original.cleanup.callback(subprocess.check_call, ["umount", "--lazy", str(folder)])
    for name in original.driver.volumes:
        corruption.copy(original.driver.root / CURRENT / "1" / name, folder / name)
    with pytest.raises(OSError, match="No space"):
        (folder / "filler").write_bytes(bytes(4 << 20))
    original.start(*ALL)
    original.write_meanwhile()
    # These writes use up the space that the files have reserved.
    for number in range(100, 400):
        if not original.write(number):
            break


Row = Callable[[Original], None]
SERVES_EVERYTHING: dict[Row, dict[str, bool | None]] = {
    empty_and_behind_then_the_third: {"zookeeper": False, "consul": None},
    empty_on_two_while_one_runs: {"consul": True},
    empty_on_two_then_the_third: {"kafka": False, "zookeeper": False, "consul": True},
    empty_on_all_then_one_mounted: {"zookeeper": False, "consul": False},
    old_on_two_then_the_third: {"kafka": False, "zookeeper": False, "consul": False},
    old_on_two_without_a_write: {"zookeeper": False, "consul": None},
    old_and_behind_then_the_third: {"zookeeper": False, "consul": None},
    old_and_behind_by_an_election: {"zookeeper": True, "consul": True},
    empty_log_directories: {"zookeeper": False},
    standalone_joins_new_nodes: {"zookeeper": False},
    only_one_voter_is_listed: {"kafka": None},
    old_member_after_a_restore: {"zookeeper": True},
    old_servers_after_peers_json: {"consul": True},
    swapped: {"kafka": False, "zookeeper": True},
    from_another_cluster: {"zookeeper": True, "consul": True},
    cold_copy: {"consul": None},
    deleted_log: {"consul": True},
    full_disk: {"zookeeper": True, "consul": True},
}
"""Whether a majority ends up serving every acknowledged write. With None, that depends on who wins an election."""


@pytest.fixture(scope="module")
def originals(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Original]]:
    """A function that returns a service's stopped cluster, and prepares it on its first use."""
    if reason := kafka.why_no_apache() or processes.why_no_apache() or consul.why_no_consul():
        pytest.skip(reason)

    @functools.cache
    def prepared(service: str) -> Original:
        driver = DRIVERS[service](tmp_path_factory.mktemp(service))
        stack.callback(driver.close)
        original = Original(driver, WATCH_S[service])
        original.prepare()
        return original

    with contextlib.ExitStack() as stack:
        yield prepared


@pytest.mark.parametrize(
    ("service", "row"), [(service, row) for row, services in SERVES_EVERYTHING.items() for service in services]
)
def test_row(originals: Callable[[str], Original], service: str, row: Row) -> None:
    original = originals(service)
    original.reset()
    with original.cleanup:
        original.cleanup.callback(original.kill, *ALL)
        row(original)
        serves_everything = 2 * len(original.complete()) > len(original.driver.members)
    if (expected := SERVES_EVERYTHING[row][service]) is None:
        pytest.xfail(f"only a measurement; a majority serves everything: {serves_everything}")
    assert serves_everything == expected


@pytest.mark.parametrize("mistake", ["old", "empty"])
def test_kafka_with_the_wrong_volume_on_a_dedicated_controller(tmp_path: Path, mistake: str) -> None:
    if reason := kafka.why_no_apache():
        pytest.skip(reason)
    with kafka.Cluster(kafka.APACHE, tmp_path, controllers=1) as cluster:
        [controller], [broker] = cluster.controllers, cluster.nodes
        (tmp_path / "empty").mkdir()
        controller.pause()
        corruption.copy(controller.folder, tmp_path / "old")
        controller.resume()
        put(cluster, broker, "later")
        broker.stop()
        controller.kill()
        corruption.swap_in(tmp_path / mistake, controller.folder)
        cluster.start()
        processes.wait_until(lambda: any(broker.folder.glob("data/later-0.*-stray")), TIMEOUT_S, "the topic is dropped")
