"""A worker for ``crash_runner`` that writes files and a row in one transaction, and crashes during the commit.

A task has this form::

    {"postgres": …, "folder": …, "decisions": …, "key": "7", "strike": ["before", "log: decide"]}
"""

import os
import signal
from collections.abc import Callable
from typing import Any

from examples.folder import Folder
from tests.libraries.support.deadlines import SLACK, slow_coordinator_clock

from quorate import transactions
from quorate.transactions.sync import Coordinator


def coordinator_of(task: dict[str, Any], watch: Callable[[str, str], None] = lambda when, point: None) -> Coordinator:
    participants = [transactions.Postgres("orders", task["postgres"]), Folder("reports", task["folder"])]
    return Coordinator(task["decisions"], participants, timeout=SLACK, sweep_every=None, watch=watch)


def write(coordinator: Coordinator, key: str) -> None:
    with coordinator.transaction() as tx:
        tx.enlist("orders").execute("insert into reports values (%s)", (key,))
        files = tx.enlist("reports")
        files.write(f"{key}/one", b"1")
        files.write(f"{key}/other", b"2")


def die(task: dict[str, Any]) -> None:
    def watch(at: str, where: str) -> None:
        if [at, where] == task["strike"]:
            os.kill(os.getpid(), signal.SIGKILL)

    with slow_coordinator_clock():
        write(coordinator_of(task, watch), task["key"])
