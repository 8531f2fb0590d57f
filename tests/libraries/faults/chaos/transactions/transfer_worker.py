"""A worker that transfers money between the bank's two databases, and can crash at one point of the commit.

Its only argument is a task in JSON::

    {"postgres": …, "mariadb": {…}, "decisions": …, "account": 1, "strike": ["before", "log: decide"]}

``strike`` is the crash point.
Without ``strike`` the worker keeps transferring 1 on random accounts, and prints ``<outcome> <account>`` for
each transfer.
"""

import json
import os
import random
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any

import psycopg
import pymysql
from tests.libraries.support.deadlines import SLACK, slow_coordinator_clock
from tests.support.databases import XaDatabase

from quorate import transactions
from quorate.transactions.errors import AbortedError, InDoubtError, NotYetAppliedError, ParticipantError
from quorate.transactions.sync import Coordinator

AMOUNT = 7


def coordinator_of(task: dict[str, Any], watch: Callable[[str, str], None] = lambda when, point: None) -> Coordinator:
    participants: list[Any] = [transactions.Postgres("orders", task["postgres"])]
    if "mariadb" in task:
        participants.append(XaDatabase("stock", **task["mariadb"]))
    decisions = task["decisions"]
    chosen = next((one for one in participants if one.name == decisions), decisions)
    return Coordinator(
        chosen, participants, timeout=task.get("timeout", 2.0), sweep_every=task.get("sweep_every"), watch=watch
    )


def move(coordinator: Coordinator, account: int, amount: int) -> str:
    """Transfer the amount, and return the outcome that the application sees."""
    try:
        with coordinator.transaction() as tx:
            pg = tx.enlist("orders")
            pg.execute("update accounts set balance = balance - %s where id = %s", (amount, account))
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + %s where id = %s", (amount, account))
    except AbortedError:
        return "aborted"
    except NotYetAppliedError:
        return "committed"
    except InDoubtError:
        return "doubt"
    except psycopg.Error, pymysql.Error, ParticipantError, OSError:
        return "aborted"
    return "committed"


def warm_up(coordinator: Coordinator) -> None:
    """Open and check the connections in advance, so that those steps are no part of the transaction under test."""
    first = coordinator.transaction(timeout=60.0)
    for name in ("orders", "stock"):
        first.enlist(name)
    first.rollback()


def die(task: dict[str, Any]) -> None:
    when, point = task["strike"]
    armed = False

    def watch(at: str, where: str) -> None:
        if armed and at == when and where == point:
            os.kill(os.getpid(), signal.SIGKILL)

    coordinator = coordinator_of(task | {"timeout": task["timeout"] + SLACK}, watch)
    with slow_coordinator_clock():
        warm_up(coordinator)
        armed = True
        sys.stdout.write(f"{move(coordinator, task['account'], AMOUNT)}\n")


def work(task: dict[str, Any]) -> None:
    """Run ``threads`` threads on one coordinator until standard input ends."""
    coordinator = coordinator_of(task)
    coordinator.start()
    ended = threading.Event()
    output = threading.Lock()

    def one(number: int) -> None:
        stream = random.Random(task["seed"] * 100 + number)
        while not ended.is_set():
            account = stream.randint(1, task["accounts"])
            outcome = move(coordinator, account, 1)
            with output:
                sys.stdout.write(f"{outcome} {account}\n")
                sys.stdout.flush()

    threads = [threading.Thread(target=one, args=(number,)) for number in range(task["threads"])]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    ended.set()
    for thread in threads:
        thread.join()
    coordinator.close()


if __name__ == "__main__":
    given = json.loads(sys.argv[1])
    (die if "strike" in given else work)(given)
