"""Worker processes run transactions in the store while workers and members are killed and paused at random.

The history must be strictly serializable, and nothing may stay prepared or locked. QUORATE_CHAOS_SECONDS sets the
duration (default 15), and QUORATE_CHAOS_SEED selects the faults.
"""

import json
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.libraries.faults.chaos.transactions.kv_worker import KEYS, participants
from tests.libraries.support.bank import until
from tests.support import soaking
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

from lab.checkers import list_append
from lab.checkers.history import History, Operation
from quorate.errors import QuorateError
from quorate.transactions.sync import Coordinator

SECONDS = float(os.environ.get("QUORATE_CHAOS_SECONDS", "15"))
SEED = soaking.seed("QUORATE_CHAOS_SEED")
PROCESSES = 3
TASKS = 3
MIN_FAULTS = 5
"""The minimum number of faults, even on a busy machine."""
MIN_PROGRESS = 40
"""The number of operations that must succeed between two faults."""


class Chaos:
    def __init__(self, store: KvCluster, folder: Path) -> None:
        self.store = store
        self.folder = folder
        self.random = random.Random(SEED)
        self.failures: Counter[str] = Counter()
        self.files: list[Path] = []
        self.workers = [self._worker() for _ in range(PROCESSES)]

    def _worker(self) -> subprocess.Popen[bytes]:
        name = f"w{len(self.files)}"
        self.files.append(self.folder / f"{name}.jsonl")
        task = {
            "store": ",".join(self.store.addresses),
            "name": name,
            "seed": self.random.randrange(1 << 30),
            "file": str(self.files[-1]),
            "tasks": TASKS,
        }
        command = [sys.executable, "-m", "tests.libraries.faults.chaos.transactions.kv_worker", json.dumps(task)]
        return subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE)

    def end(self) -> None:
        for worker in self.workers:
            assert worker.stdin is not None
            worker.stdin.close()
        try:
            assert [worker.wait(TIMEOUT_S) for worker in self.workers] == [0] * PROCESSES
        finally:
            for worker in self.workers:
                worker.kill()
                worker.wait()

    def done(self) -> int:
        return sum(file.read_bytes().count(b'"ok"') for file in self.files if file.exists())

    def wait_for_progress(self) -> None:
        enough = self.done() + MIN_PROGRESS
        until(lambda: self.done() >= enough, "workers make progress", TIMEOUT_S)

    # ---- Faults

    def kill_worker(self) -> None:
        index = self.random.randrange(PROCESSES)
        self.workers[index].kill()
        self.workers[index].wait()
        self.workers[index] = self._worker()

    def pause_worker(self) -> None:
        """Pause a worker beyond its transaction deadline, so that recovery aborts its transactions."""
        worker = self.random.choice(self.workers)
        worker.send_signal(signal.SIGSTOP)
        time.sleep(4.5)
        worker.send_signal(signal.SIGCONT)

    def kill_member(self) -> None:
        sid = self.random.choice(sorted(self.store.processes))
        self.store.kill(sid)
        self.store.start(sid)

    def kill_leader(self) -> None:
        leader = self.store.leader()
        self.store.kill(leader)
        self.store.start(leader)

    def pause_member(self) -> None:
        sid = self.random.choice(sorted(self.store.processes))
        self.store.signal(sid, signal.SIGSTOP)
        time.sleep(1.5)
        self.store.signal(sid, signal.SIGCONT)


FAILURES: list[Callable[[Chaos], None]] = [
    Chaos.kill_worker,
    Chaos.kill_worker,
    Chaos.pause_worker,
    Chaos.kill_member,
    Chaos.kill_leader,
    Chaos.pause_member,
]


def history_of(files: list[Path]) -> History:
    """Merge the workers' files into one history, ordered by monotonic time."""
    events: list[tuple[int, str, str, Any]] = []
    for file in files:
        lines = file.read_text(encoding="utf-8").splitlines(keepends=True) if file.exists() else []
        # The last line of a killed worker may be incomplete.
        events += [tuple(json.loads(line)) for line in lines if line.endswith("\n")]
    events.sort(key=lambda event: event[0])
    moment = 0
    history = History(lambda: moment, model="list-append")
    begun: dict[str, Operation] = {}
    for moment, what, name, steps in events:  # noqa: B007  # the history's clock reads it
        if what == "invoke":
            begun[name] = history.invoke(name, "txn", None, steps)
        else:
            history.end(begun.pop(name), what, steps)  # type: ignore[arg-type]  # a valid outcome from the file
    return history


@pytest.mark.chaos
@pytest.mark.timeout(int(SECONDS * 2 + 1200))
def test_transactions_stay_strictly_serializable(tmp_path: Path, report: list[str]) -> None:
    (tmp_path / "store").mkdir()
    with KvCluster(tmp_path / "store") as store:
        store.steady()
        chaos = Chaos(store, tmp_path)
        try:
            end = time.monotonic() + soaking.seconds(SECONDS)
            remaining: list[Callable[[Chaos], None]] = []
            while time.monotonic() < end or chaos.failures.total() < MIN_FAULTS:
                chaos.wait_for_progress()
                # Inject every fault once before any is repeated.
                remaining = remaining or chaos.random.sample(FAILURES, len(FAILURES))
                failure = remaining.pop()
                chaos.failures[failure.__name__] += 1
                failure(chaos)
            chaos.wait_for_progress()
        finally:
            chaos.end()
        with Coordinator(
            ",".join(store.addresses), participants(store.addresses), space="chaos", sweep_every=None
        ) as coordinator:

            def recovered() -> bool:
                try:
                    swept = coordinator.sweep()
                except QuorateError:
                    return False
                assert not swept.heuristic
                return not (swept.in_doubt or swept.unreachable or swept.unknown)

            until(recovered, "recovery", TIMEOUT_S)
        history = history_of(chaos.files)
        with store.client() as kv:
            assert kv.coordinator.held() == []
            for key in KEYS:
                item = kv.get(key)
                steps: list[Any] = [["r", key, [] if item is None else json.loads(item.value)]]
                history.end(history.invoke("end", "txn", None, [["r", key, None]]), "ok", steps)
        outcomes = Counter(operation.outcome for operation in history.operations)
        report.append(f"store transactions, seed {SEED}: {chaos.failures.total()} faults; {dict(outcomes)}")
        found = list_append.check(history)
        assert not found, "\n".join(found[:5])
        assert outcomes["ok"] > MIN_FAULTS * MIN_PROGRESS
