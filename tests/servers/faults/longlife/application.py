"""A long-lived program with one coordinator for each kind of decision log. ``transactions`` drives it.

It reads one line ``SPACE ACTION NUMBER`` per transaction, and prints the outcome. The action ``records`` prints the
transactions in the decision log instead.
"""

import contextlib
import json
import os
import signal
import sys
import threading

from quorate.cli import logs
from quorate.transactions import MariaDB, Postgres
from quorate.transactions.errors import AbortedError
from quorate.transactions.protocol.decision_log import all_records
from quorate.transactions.sync import Coordinator

KEEP = 1.0
_TIMEOUTS = {"crash-before": 1.5, "crash-after": 60.0}
"""Recovery aborts the first kind when its time is up. It must never be faster than the decision of the second."""
_TIMEOUT = 4.0
_crash_at = ("", "")


def _watch(when: str, point: str) -> None:
    # Recovery runs in a background thread of the child too, and decides to abort other transactions at the same point.
    if (when, point) == _crash_at and threading.current_thread() is threading.main_thread():
        os.kill(os.getpid(), signal.SIGKILL)


def transact(coordinator: Coordinator, space: str, action: str, number: int) -> str:
    """Insert ``number`` into both databases, and with the store's log also into two of its keys."""
    timeout = _TIMEOUTS.get(action, _TIMEOUT)
    try:
        with coordinator.transaction(timeout) as tx:
            tx.enlist("orders").execute("insert into ledger values (%s)", (number,))
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("insert into ledger values (%s)", (number,))
            if space == "kv" and action == "commit":
                for key in ("first", "second"):
                    tx.kv.put(key, b"%d" % number)
            if action == "rollback":
                raise InterruptedError
    except AbortedError, InterruptedError:
        return "aborted"
    return "committed"


def crash(coordinator: Coordinator, space: str, action: str, number: int) -> str:
    """Run the transaction in a child that is killed just before or after the decision."""
    global _crash_at
    child = os.fork()
    if not child:
        try:
            _crash_at = (action.removeprefix("crash-"), "log: decide")
            transact(coordinator, space, action, number)
        finally:
            os._exit(0)
    killed = os.WIFSIGNALED(os.waitpid(child, 0)[1])
    return "crashed" if killed else "aborted"


def main(postgres: str, mariadb: str, store: str) -> None:
    logs.configure("info", None)
    with contextlib.ExitStack() as stack:
        coordinators = {}
        for space in ("kv", "database"):
            orders = Postgres("orders", postgres)
            log = store if space == "kv" else orders
            participants = [orders, MariaDB("stock", **json.loads(mariadb))]
            coordinator = Coordinator(log, participants, space=space, sweep_every=1.0, keep=KEEP, watch=_watch)
            coordinators[space] = stack.enter_context(coordinator)
        for line in sys.stdin:
            space, action, number = line.split()
            coordinator = coordinators[space]
            if action == "records":
                result = " ".join(
                    record.gtid.text for record in coordinator.executor.run(all_records(coordinator.engine.log))
                )
            else:
                result = (crash if action.startswith("crash") else transact)(coordinator, space, action, int(number))
            print(result, flush=True)  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
