"""The corruption matrix for the key-value store: three real members, and the store's client."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.servers.faults.corruption import paxos
from tests.servers.faults.corruption.damage import remove
from tests.servers.faults.corruption.matrix import ABSENT, DAMAGED, LAGGING, REPLICAS, Outcome, parameters
from tests.servers.faults.corruption.paxos import SHORT, PaxosService
from tests.support.corruption import swap_in
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess

from quorate.clients.kv.sync import Client

MATRIX = {**paxos.MATRIX, (".", "delete"): (remove, Outcome.REFUSES, "is not formatted")}
NEW = 4
VALUE = b"v" * 200
IN_MAKE_TEST = (
    "newest segment: flip body of the last record",
    "newest segment: truncate at a record",
    "newest segment: delete",
    "middle segment: truncate the last record",
    "snapshot: flip piece",
    "quorate.superblock: flip",
)


class Store(PaxosService):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.cluster = KvCluster(root, spare=1, settings="snapshot_mib = 1\njournal_segment_mib = 1", started=False)
        self._processes = {
            sid: ServerProcess(self.cluster.command(sid, join=sid == NEW), root / f"{sid}.log")
            for sid in (*REPLICAS, NEW)
        }

    def folder(self, replica: int) -> Path:
        return self.root / "kv" / str(replica)

    def paxos_folder(self) -> Path:
        return self.folder(DAMAGED) / "data"

    def process(self, replica: int) -> ServerProcess:
        return self._processes[replica]

    def listens(self, replica: int) -> bool:
        return self.cluster.status(replica) is not None

    def serves(self, replica: int) -> bool:
        status = self.cluster.status(replica)
        return status is not None and not status["health"]["problem"] and self.process(status["leader"]).alive

    def _client(self, replica: int) -> Client:
        return Client([self.cluster.client_address(replica)], timeout=TIMEOUT_S)

    def put(self, replica: int, names: list[str]) -> None:
        with self._client(replica) as client:
            for name in names:
                client.put(name, VALUE)

    def fill(self) -> None:
        with self._client(DAMAGED) as client:
            client.put("filler", b"f" * (256 << 10))

    def names(self, replica: int) -> set[str]:
        with self._client(replica) as client:
            # The connected member serves a stale read from its own state.
            items = client.list("item-", staleness=TIMEOUT_S)
        return {item.key for item in items if item.value == VALUE}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    with Store(tmp_path_factory.mktemp("kv")).prepared() as service:
        yield service


@pytest.mark.parametrize(("file", "damage"), parameters(MATRIX, IN_MAKE_TEST))
def test_no_acknowledged_write_is_lost(store: Store, file: str, damage: str) -> None:
    store.run(file, *MATRIX[file, damage])


def test_data_folder_of_another_member_is_rejected(store: Store) -> None:
    other = store.root / f"prepared-{LAGGING}" / "data"
    store.run(".", lambda _, path: swap_in(other, path), Outcome.REFUSES, "belongs to member 2")


def test_damaged_member_can_rejoin(store: Store) -> None:
    store.run("journal", remove, Outcome.REFUSES, SHORT)
    store.restore(LAGGING, ABSENT)
    rejoin = [sys.executable, "-m", "quorate", "rejoin", "kv", str(store.root / f"{DAMAGED}.toml")]
    subprocess.run(rejoin, check=True, timeout=TIMEOUT_S)
    try:
        store.start(*REPLICAS)
        store.check(*REPLICAS)
    finally:
        store.kill_all()


@pytest.mark.soak
def test_damaged_member_can_be_replaced(store: Store) -> None:
    store.run("journal", remove, Outcome.REFUSES, SHORT)
    store.restore(LAGGING, ABSENT)
    try:
        store.start(LAGGING, ABSENT)
        store.launch(NEW)
        replace = ["member", "replace", str(DAMAGED), str(NEW), *store.cluster.options(NEW)]
        command = [sys.executable, "-m", "quorate", *replace, "--file", str(store.root / f"{ABSENT}.toml")]
        subprocess.run(command, check=True, timeout=TIMEOUT_S)
        store.process(ABSENT).kill()
        store.wait_serving(LAGGING, NEW)
        store.check(NEW, LAGGING)
    finally:
        store.process(NEW).kill()
        store.kill_all()
