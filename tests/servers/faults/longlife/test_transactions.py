"""The model of the long-life transactions workload stays correct when its processes stall."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from tests.servers.faults.longlife.harness import TIMEOUT
from tests.servers.faults.longlife.transactions import Transactions
from tests.support.processes import wait_until


@pytest.mark.soak
def test_child_does_not_crash_at_the_decision_of_another_transaction(tmp_path: Path) -> None:
    """A forked child runs recovery too. Here it aborts an overdue transaction before it can decide its own."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as threads:
        workload = Transactions(tmp_path, stack, slow=False)
        workload.start()
        parent, bank = psutil.Process(workload.application.pid), workload.bank
        workload.transact("kv", "commit")
        workload.transact("kv", "crash-before")
        with bank.pg() as connection, connection.transaction(force_rollback=True):
            # The child's insert waits for this row, and the stopped parent leaves recovery to the child.
            connection.execute("insert into ledger values (%s)", (workload.count + 1,))
            crashed = threads.submit(workload.transact, "kv", "crash-after")
            wait_until(lambda: bool(parent.children()), TIMEOUT, "the application has forked")
            (child,) = parent.children()
            parent.suspend()
            try:
                wait_until(
                    lambda: child.status() == psutil.STATUS_ZOMBIE or not bank.prepared(),
                    TIMEOUT,
                    "the child has aborted the first transaction",
                )
            finally:
                parent.resume()
        crashed.result()
        workload.verify()
        assert workload.count in workload.committed
