"""The programs of the bank test. Usage: programs.py teller|relay|consumer TASK, with the fields of ``Task`` as JSON.

A teller makes transfers and has a relay of its own. ``relay`` is ``quorate outbox relay``. A consumer copies the
transfers into the table ``statements``, with an insert that is not idempotent.
"""

import json
import logging
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch
from uuid import uuid4

import psycopg
import pymysql
from tests.libraries.faults.chaos.outbox.bugs import BUGS

from quorate import outbox
from quorate.cli.main import main as quorate
from quorate.outbox.core.messages import Series, SeriesOutcome
from quorate.outbox.publisher import Publisher

ACCOUNTS = 20
"""The tellers use the accounts from 1 on. The test itself uses account 0."""
TOPIC = "outbox.event.account"
GROUP = "statements"
SESSION_TIMEOUT_MS = 1000
BEFORE_SENDING, BEFORE_DELETING = TRAPS = ("before-sending", "before-deleting")
"""File names. The first relay that gets to that point with a batch renames the file to its PID, and freezes."""


class Task(NamedTuple):
    url: str
    parameters: dict[str, Any]
    """The arguments of the driver's ``connect``."""
    kafka: str
    folder: str
    bug: str

    def connect(self) -> Any:
        driver: Any = psycopg if self.url.startswith("postgresql") else pymysql
        return driver.connect(**self.parameters)


def sql(connection: Any, statement: str, *values: object) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement, values or None)
        return list(cursor.fetchall()) if cursor.description else []


def book(connection: Any, account: int, amount: int) -> None:
    """Change a balance, and record that in the ledger and in the outbox. The update's lock decides the order."""
    entry = (account, uuid4().hex, amount)
    sql(connection, "update accounts set balance = balance + %s where id = %s", amount, account)
    sql(connection, "insert into ledger (account, entry, amount) values (%s, %s, %s)", *entry)
    outbox.add(connection, "account", account, "booked", entry)


def transfer(chance: random.Random, connection: Any) -> None:
    source, target = chance.sample(range(1, ACCOUNTS + 1), 2)
    # A frozen teller keeps its locks, and must not stop the others.
    if len(sql(connection, "select id from accounts where id in (%s, %s) for update skip locked", source, target)) == 2:
        amount = chance.randrange(1, 100)
        for account, change in (source, -amount), (source, -1), (target, amount + 1):
            book(connection, account, change)
        if chance.random() < 0.2:
            time.sleep(chance.uniform(0, 0.3))  # Higher sequence numbers commit first.
    (connection.rollback if chance.random() < 0.2 else connection.commit)()
    time.sleep(chance.uniform(0, 0.15))


def with_database(task: Task, step: Callable[[Any], None]) -> None:
    """Repeat ``step`` forever, with a new connection after each of the database's errors."""
    while True:
        try:
            with closing(task.connect()) as connection:
                while True:
                    step(connection)
        except (psycopg.OperationalError, pymysql.OperationalError, pymysql.InterfaceError) as error:
            logging.warning("%s", error)
            time.sleep(0.2)


def teller(task: Task) -> None:
    with outbox.Relay(task.url, task.kafka, poll_interval=0.2):
        threading.Thread(target=with_database, args=(task, partial(transfer, random.Random())), daemon=True).start()
        with_database(task, partial(transfer, random.Random()))


def relay(task: Task) -> None:
    quorate(["outbox", "relay", f"--database={task.url}", f"--bootstrap-server={task.kafka}", "--poll-interval=0.2s"])


def consumer(task: Task) -> None:
    def apply(connection: Any, event: outbox.Event) -> None:
        sql(connection, "insert into statements (account, entry, amount) values (%s, %s, %s)", *event.json())

    settings = {
        "bootstrap.servers": task.kafka,
        "auto.commit.interval.ms": 500,
        "heartbeat.interval.ms": 300,
        "session.timeout.ms": SESSION_TIMEOUT_MS,
        "reconnect.backoff.max.ms": 500,
    }
    # A connection that is cut counts as a failure. A whole outage must not, or it shows as a lost event.
    outbox.Consumer(task.url, settings, group=GROUP, topics=[TOPIC], handler=apply, attempts=3, retry_pause=0.1).run()


def set_traps(folder: Path) -> None:
    """Let the test freeze a relay at the two worst moments, which a signal from outside would rarely hit."""
    real_send, real_poll = Publisher.send, Publisher.poll

    def freeze(trap: str) -> None:
        with suppress(FileNotFoundError):
            (folder / trap).rename(folder / str(os.getpid()))
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)

    def send(self: Publisher, batch: Sequence[Series]) -> None:
        if batch:
            freeze(BEFORE_SENDING)
        real_send(self, batch)

    def poll(self: Publisher) -> list[SeriesOutcome]:
        if outcomes := real_poll(self):
            freeze(BEFORE_DELETING)
        return outcomes

    patch.multiple(Publisher, send=send, poll=poll).start()


def crash(failure: threading.ExceptHookArgs) -> None:
    logging.error("a thread has failed", exc_info=failure.exc_value)
    os._exit(1)


def main(role: str, task: Task) -> None:
    logging.basicConfig(format="%(asctime)s %(name)s %(message)s")
    threading.excepthook = crash
    if task.bug:
        BUGS[task.bug]()
    set_traps(Path(task.folder))  # This comes second, because a bug may replace the methods that the traps wrap.
    {"teller": teller, "relay": relay, "consumer": consumer}[role](task)


if __name__ == "__main__":
    main(sys.argv[1], Task(*json.loads(sys.argv[2])))
