"""The operator matrix for the key-value store."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from tests.servers.faults.corruption.matrix import REPLICAS
from tests.servers.faults.corruption.test_kv import VALUE, Store
from tests.servers.faults.operations.matrix import CURRENT, OLD, ROWS, OperatedService, rows
from tests.support.clock import time_option
from tests.support.kv_cluster import KvCluster, format_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

IN_CI = ("empty on two while one runs", "from another cluster")


class OperatedStore(OperatedService, Store):
    waiting = "waiting for member 3"
    swapped = "belongs to member"

    def rejoin_arguments(self, replica: int) -> list[str]:
        return ["kv", str(self.root / f"{replica}.toml")]

    def empty(self, *replicas: int) -> None:
        """Also format the directories as founders, as a careless script would."""
        self.unmount(*replicas)
        for replica in replicas:
            format_store(self.root / f"{replica}.toml")

    def give_up(self, *replicas: int) -> None:
        super().give_up(*replicas)
        kept = [replica for replica in REPLICAS if replica not in replicas]
        if len(kept) == 1:
            self.stop(*kept)
            self.restore_from(kept[0], time_option(), *replicas, *kept)

    def restore_from(self, survivor: int, when: str, *replicas: int) -> None:
        """Restore members with the option ``when``, which is the ``--time`` that all of them need."""
        for replica in replicas:
            arguments = ["restore", "kv", f"{self.root}/{replica}.toml", f"{self.folder(survivor)}/data", when]
            subprocess.run([sys.executable, "-m", "quorate", *arguments], check=True, timeout=TIMEOUT_S)

    def unmount(self, *replicas: int) -> None:
        super().empty(*replicas)

    def follow(self, replica: int, command: str) -> None:
        """Run the last command in the member's log that matches the pattern ``command``."""
        *_, found = re.findall(f"`(quorate {command})`", self.process(replica).output())
        subprocess.run([sys.executable, "-m", *shlex.split(found)], check=True, timeout=TIMEOUT_S)

    def replace_disks(self, *replicas: int) -> None:
        for replica in replicas:
            self.unmount(replica)
            assert not self.starts(replica)
            assert not list(self.folder(replica).iterdir()), "a refusal writes nothing"
            self.follow(replica, "format [^`]* --join")

    def health(self, replica: int) -> int:
        with closing(HTTPConnection(self.cluster.http(replica), timeout=TIMEOUT_S)) as connection:
            connection.request("GET", "/health")
            return connection.getresponse().status


def empty_on_one(store: OperatedStore) -> None:
    store.replace_disks(1)
    store.recover()
    wait_until(lambda: store.health(1) == 200, TIMEOUT_S, "the member is healthy")
    store.stop(1)
    store.mount(CURRENT, 1)
    store.recover()


def empty_on_one_while_one_is_down(store: OperatedStore) -> None:
    store.replace_disks(1)
    store.mount(OLD, 2)
    assert store.starts(1)
    assert store.starts(2)
    wait_until(lambda: store.logged(2, store.waiting), TIMEOUT_S, "the member says what it waits for")
    assert not store.serves(2)
    store.recover()


def empty_on_two_while_one_runs(store: OperatedStore) -> None:
    store.replace_disks(1, 2)
    assert all(map(store.starts, REPLICAS))
    wait_until(lambda: store.logged(3, "quorate restore"), TIMEOUT_S, "the survivor names the remedy")
    assert [*map(store.health, REPLICAS)] == [503] * 3
    status = [sys.executable, "-m", "quorate", "status", store.cluster.client_address(3)]
    table = subprocess.run(status, capture_output=True, text=True, timeout=TIMEOUT_S).stdout
    assert re.search(r"not serving +[1-9]", table), "the runbook chooses the survivor by this number"
    store.kill_all()
    *_, when = re.findall(r"--time (\d+)`", store.process(3).output())
    store.restore_from(3, f"--time={when}", 1, 2)
    store.follow(3, "restore [^`]*")
    assert list(store.folder(3).glob("data/set-aside-1/journal/*"))
    store.recover()


OWN_ROWS: dict[str, Callable[[OperatedStore], None]] = {
    row.__name__.replace("_", " "): row
    for row in (empty_on_one, empty_on_one_while_one_is_down, empty_on_two_while_one_runs)
}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OperatedStore]:
    with OperatedStore(tmp_path_factory.mktemp("kv")).prepared() as service:
        yield service


@pytest.mark.parametrize("row", rows(IN_CI))
def test_no_acknowledged_write_is_lost(store: OperatedStore, row: str) -> None:
    store.run_steps(OWN_ROWS.get(row, ROWS[row]))


def test_copy_on_other_ports_refuses_until_it_was_moved(store: OperatedStore, tmp_path: Path) -> None:
    store.restore(*REPLICAS)
    with KvCluster(tmp_path, started=False) as copy:
        for replica in REPLICAS:
            shutil.copytree(
                store.copy_of(CURRENT, replica), tmp_path / f"kv/{replica}", ignore=lambda *_: ["admin.sock"]
            )
        try:
            store.start(*REPLICAS)
            refusal = subprocess.run(copy.command(1), capture_output=True, text=True, timeout=TIMEOUT_S)
            assert refusal.returncode == 2
            assert f"`quorate member move {tmp_path}/1.toml`" in refusal.stderr
            for replica in REPLICAS:
                move = [sys.executable, "-m", "quorate", "member", "move", copy.command(replica)[-1]]
                subprocess.run(move, check=True, timeout=TIMEOUT_S)
                copy.start(replica)
            with copy.client() as client:
                assert {item.key for item in client.list("item-")} == store.acknowledged
                client.put("item-of the copy", VALUE)
            store.check(*REPLICAS)
            assert store.names(1) == store.acknowledged
            assert not any(store.logged(replica, "two histories|also claims") for replica in REPLICAS)
        finally:
            store.kill_all()


def test_member_from_before_a_restore_is_left_out(store: OperatedStore) -> None:
    store.restore(*REPLICAS)
    store.empty(2, 3)
    when = time_option()
    for replica in (2, 3):
        arguments = ["restore", "kv", f"{store.root}/{replica}.toml", f"{store.copy_of(CURRENT, 3)}/data", when]
        subprocess.run([sys.executable, "-m", "quorate", *arguments], check=True, timeout=TIMEOUT_S)
    try:
        assert store.refusing() == [1]
        store.recover(1)
    finally:
        store.kill_all()


@pytest.mark.soak
def test_history_that_was_given_up_can_be_restored(store: OperatedStore) -> None:
    store.restore(*REPLICAS)
    quorate = [sys.executable, "-m", "quorate"]
    subprocess.run([*quorate, "rejoin", *store.rejoin_arguments(1)], check=True, timeout=TIMEOUT_S)
    backup = (store.folder(1) / "data/set-aside-1").rename(store.root / "given-up")
    store.empty(*REPLICAS)
    when = time_option()
    for replica in REPLICAS:
        subprocess.run(
            [*quorate, "restore", "kv", store.root / f"{replica}.toml", backup, when], check=True, timeout=TIMEOUT_S
        )
    try:
        store.recover()
    finally:
        store.kill_all()


@pytest.mark.soak
@pytest.mark.parametrize("days", [8, -8])
def test_wrong_clock_changes_nothing(store: OperatedStore, days: int, monkeypatch: pytest.MonkeyPatch) -> None:
    program = f"""if True:
        import runpy, time
        now = time.time_ns
        time.time_ns = lambda: now() + {days} * 86_400 * 10**9
        runpy.run_module("quorate", run_name="__main__")"""
    process = store.process(1)
    monkeypatch.setattr(process, "command", [sys.executable, "-c", program, *process.command[3:]])
    store.restore(*REPLICAS)
    try:
        for up in ((1, 2), (2, 3), (1, 3)):
            store.start(*up)
            store.check(*up)
            store.kill_all()
    finally:
        store.kill_all()


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")
def test_member_with_a_full_disk_stops_and_returns(store: OperatedStore) -> None:
    store.restore(*REPLICAS)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", store.folder(3)], check=True)
    try:
        assert not store.starts(3)
        store.follow(3, "format [^`]* --join")
        store.start(*REPLICAS)

        def has_stopped() -> bool:
            store.fill()
            return not store.process(3).alive

        wait_until(has_stopped, TIMEOUT_S, "the disk is full")
        assert store.logged(3, "(?i)no space left")
        store.check(1, 2)
        subprocess.run(["mount", "-o", "remount,size=32m", store.folder(3)], check=True)
        store.recover()
    finally:
        store.kill_all()
        subprocess.run(["umount", "--lazy", store.folder(3)], check=True)
