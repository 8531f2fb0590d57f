"""The coordinator's metrics under concurrent updates from several threads."""

import threading
import time

import pytest

from quorate.transactions.metrics import Metrics

pytestmark = pytest.mark.slow


class Yielding(str):
    """A string that yields to other threads whenever it is hashed, which is when an update could be lost."""

    __slots__ = ()

    def __hash__(self) -> int:
        time.sleep(1e-5)
        return super().__hash__()


@pytest.mark.parametrize("what", ["phase", "heuristic", "ended"])
def test_threads_lose_no_counts(what: str) -> None:
    threads, times = 4, 100
    metrics = Metrics()
    start = threading.Barrier(threads)

    def count(worker: int) -> None:
        start.wait()
        for number in range(times):
            if what == "phase":
                metrics.phase("prepare", Yielding("orders"), 0.1)
            elif what == "heuristic":
                metrics.heuristic(f"{worker}.{number}", {Yielding("orders"): "rolled back"})
            else:
                metrics.ended(Yielding("committed"), 0.1)

    running = [threading.Thread(target=count, args=(worker,)) for worker in range(threads)]
    for thread in running:
        thread.start()
    for thread in running:
        thread.join()
    counted = {
        "phase": sum(sum(one.counts) for one in metrics.phase_seconds.values()),
        "heuristic": sum(metrics.heuristic_total.values()),
        "ended": metrics.ended_total["committed"],
    }
    assert counted == {**dict.fromkeys(counted, 0), what: threads * times}
