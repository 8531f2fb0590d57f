"""``crash_coordinator``, with two participants in a real store."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT
from tests.support.clusters import running_cluster, store_client
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.errors import UsageError
from quorate.testing import KvService, crash_coordinator
from quorate.transactions import Kv
from quorate.transactions.executors.aio import AsyncExecutor, StepHook
from quorate.transactions.protocol.flow import invoke
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def store() -> Iterator[KvService]:
    with running_cluster(kv=1) as cluster:
        yield cluster.kv


def coordinator_of(hosts: str, space: str, **options: Any) -> Coordinator:
    participants = [Kv("left", hosts), Kv("right", hosts)]
    return Coordinator(hosts, participants, space=space, timeout=TRANSACTION_TIMEOUT, sweep_every=None, **options)


def write_twice(hosts: str, space: str, **options: Any) -> None:
    with coordinator_of(hosts, space, **options) as coordinator:
        for number in range(2):
            with coordinator.transaction() as tx:
                for name in ("left", "right"):
                    tx.enlist(name).put(f"{space}/{number}/{name}", b"")


def test_recovery_finishes_the_transaction(store: KvService) -> None:
    space = "decided"
    crash_coordinator(write_twice, store.hosts, space, after="log: dec*", skip=1)
    with store_client(store) as client, coordinator_of(store.hosts, space) as coordinator:
        assert len(client.list("decided/0/")) == 2
        assert len(client.coordinator.held()) == 2, "both branches of the second transaction are prepared"
        wait_until(lambda: not ((one := coordinator.sweep()).in_doubt or one.unreachable), TIMEOUT_S, "recovery")
        assert len(client.list("decided/1/")) == 2


def test_the_requests_of_a_step_are_not_counted(store: KvService) -> None:
    """The store's participant gives its request to the store the name of the step."""
    crash_coordinator(write_twice, store.hosts, "second", before="left: prepare", skip=1)
    with store_client(store) as client:
        assert [item.key for item in client.list("second/")] == ["second/0/left", "second/0/right"]


async def decide_and_exit(watch: StepHook) -> None:
    await AsyncExecutor(watch).run(invoke("log: decide", None, int))
    os._exit(1)


def test_an_asynchronous_program() -> None:
    crash_coordinator(decide_and_exit, after="log: decide")
    with pytest.raises(AssertionError, match=r"the process ended .* steps: log: decide$"):
        crash_coordinator(decide_and_exit, after="log: amend")


def test_a_crash_that_never_fired_fails_the_test(store: KvService) -> None:
    with pytest.raises(
        AssertionError, match=r"never fired: the program returned, .*left: prepare.*log: decide.*: commit"
    ):
        crash_coordinator(write_twice, store.hosts, "missed", before="middle: prepare")
    with pytest.raises(AssertionError, match="never fired: the program raised TypeError"):
        crash_coordinator(write_twice, before="*")
    with pytest.raises(UsageError, match="either"):
        crash_coordinator(write_twice)
    with pytest.raises(UsageError, match="top level"):
        crash_coordinator(lambda watch: None, before="*")


def test_a_module_that_pytest_has_imported_by_its_path(tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/test_it.py").write_text(
        "from quorate.testing import crash_coordinator\n"
        "from quorate.transactions.protocol.flow import MethodPoint\n"
        "def program(watch): watch('before', MethodPoint('log: decide'))\n"
        "def test_it(): crash_coordinator(program, before='log: decide')\n"
    )
    command = [sys.executable, "-P", "-m", "pytest", "-p", "no:cacheprovider", "--import-mode=importlib"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, cwd=tmp_path)
    assert done.returncode == 0, done.stdout
