"""The operator matrix for the key-value store."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest
from tests.faults.corruption.matrix import REPLICAS, TIMEOUT
from tests.faults.corruption.test_kv import Store
from tests.faults.operations.matrix import CURRENT, OperatedService, rows
from tests.support.kv_cluster import format_store
from tests.support.processes import wait_until

IN_CI = ("empty on one while one is down", "from another cluster")


class OperatedStore(OperatedService, Store):
    waiting = "waiting for member 3"
    swapped = "belongs to member"

    def empty(self, *replicas: int) -> None:
        """Also format the directories as founders, as a careless script would."""
        super().empty(*replicas)
        for replica in replicas:
            format_store(self.root / f"{replica}.toml")

    def rejoin_arguments(self, replica: int) -> list[str]:
        return ["kv", str(self.root / f"{replica}.toml")]


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OperatedStore]:
    with OperatedStore(tmp_path_factory.mktemp("kv")).prepared() as service:
        yield service


@pytest.mark.parametrize("row", rows(IN_CI))
def test_no_acknowledged_write_is_lost(store: OperatedStore, row: str) -> None:
    store.run_row(row)


def test_member_from_before_a_restore_is_left_out(store: OperatedStore) -> None:
    store.restore(*REPLICAS)
    store.empty(2, 3)
    for replica in (2, 3):
        arguments = ["restore", "kv", f"{store.root}/{replica}.toml", f"{store.copy_of(CURRENT, 3)}/data"]
        subprocess.run([sys.executable, "-m", "quorate", *arguments], check=True, timeout=TIMEOUT)
    try:
        assert store.refusing() == [1]
        store.recover(1)
    finally:
        store.kill_all()


@pytest.mark.soak
def test_history_that_was_given_up_can_be_restored(store: OperatedStore) -> None:
    store.restore(*REPLICAS)
    quorate = [sys.executable, "-m", "quorate"]
    subprocess.run([*quorate, "rejoin", *store.rejoin_arguments(1)], check=True, timeout=TIMEOUT)
    backup = (store.folder(1) / "data/set-aside-1").rename(store.root / "given-up")
    store.empty(*REPLICAS)
    for replica in REPLICAS:
        subprocess.run([*quorate, "restore", "kv", store.root / f"{replica}.toml", backup], check=True, timeout=TIMEOUT)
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
        store.start(*REPLICAS)

        def has_stopped() -> bool:
            store.fill()
            return not store.process(3).alive

        wait_until(has_stopped, TIMEOUT, "the disk is full")
        assert store.logged(3, "(?i)no space left")
        store.check(1, 2)
        subprocess.run(["mount", "-o", "remount,size=32m", store.folder(3)], check=True)
        store.recover()
    finally:
        store.kill_all()
        subprocess.run(["umount", "--lazy", store.folder(3)], check=True)
