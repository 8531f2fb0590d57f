"""The application process of one mode: ``python -m benchmarks.outbox.application SETTINGS``.

Each transaction inserts an order and publishes an event whose key is the order's id. The process reads one ``Slice``
per line from standard input as JSON, runs it, and prints a line. It writes each ``Commit`` to a file at once, so that
the measurements do not count as its memory.
"""

import itertools
import json
import random
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import NamedTuple

import psycopg

TOPIC = "outbox.event.order"
"""The topic that Debezium's event router chooses by default for the aggregate type "order"."""
PAYLOAD = json.dumps({"item": "x" * 173, "quantity": 3})
"""200 bytes."""
TABLES = """
    create table orders (id bigint primary key, quantity int not null);
    create table outbox (
        id uuid primary key, aggregatetype text not null, aggregateid text not null, type text not null, payload text
    )
"""
_INSERT_ORDER = "insert into orders values (%s, 3)"
_INSERT_EVENT = "insert into outbox values (%s, 'order', %s, 'created', %s)"

PlaceOrder = Callable[[int], AbstractContextManager[None]]
"""Entering the context writes the order with this id and its event. Leaving it commits them."""


class Settings(NamedTuple):
    """The settings of an application process.

    Attributes:
        decisions: The store's address or the absolute path of a file. If it is empty, the process uses the outbox.
        output: The file for the commits of the latest slice, one per line as JSON.
        trace: Whether to record the steps of each commit.
    """

    conninfo: str
    bootstrap: str
    decisions: str
    output: str
    trace: bool


class Slice(NamedTuple):
    """A load. Order ids count from ``first``, and ``pause`` is the mean pause between transactions in seconds."""

    first: int
    workers: int
    seconds: float
    pause: float


class Commit(NamedTuple):
    """One commit, with times from ``time.monotonic``. ``steps`` holds ("before" or "after", point, time)."""

    order: int
    started: float
    returned: float
    steps: list[tuple[str, str, float]]


class _Steps(threading.local):
    """The steps that the current thread has run. Recovery runs in another thread."""

    recorded: list[tuple[str, str, float]] | None = None

    def watch(self, when: str, point: str) -> None:
        if self.recorded is not None:
            self.recorded.append((when, point, time.monotonic()))


@contextmanager
def with_outbox(settings: Settings) -> Iterator[PlaceOrder]:
    idle: list[psycopg.Connection] = []

    @contextmanager
    def place(order: int) -> Iterator[None]:
        try:
            pg = idle.pop()
        except IndexError:
            pg = psycopg.connect(settings.conninfo)
        pg.execute(_INSERT_ORDER, (order,))
        pg.execute(_INSERT_EVENT, (uuid.uuid4(), str(order), PAYLOAD))
        yield
        pg.commit()
        idle.append(pg)

    yield place
    for pg in idle:
        pg.close()


@contextmanager
def with_quorate(settings: Settings, steps: _Steps) -> Iterator[PlaceOrder]:
    # The outbox's process must not import Quorate, because it is the baseline for the application's memory.
    from quorate.transactions import Kafka, Postgres
    from quorate.transactions.executors.aio import no_hook
    from quorate.transactions.sync import Coordinator

    orders, events = Postgres("orders", settings.conninfo), Kafka("events", settings.bootstrap)
    decisions = Path(settings.decisions) if settings.decisions.startswith("/") else settings.decisions
    space, watch = Path(settings.output).stem, steps.watch if settings.trace else no_hook
    with Coordinator(decisions, [orders, events], space=space, timeout=60, watch=watch) as coordinator:

        @contextmanager
        def place(order: int) -> Iterator[None]:
            with coordinator.transaction() as tx:
                tx.enlist(orders).execute(_INSERT_ORDER, (order,))
                tx.enlist(events).send(TOPIC, PAYLOAD, key=str(order), headers=[("id", str(uuid.uuid4()).encode())])
                yield

        yield place


def run(place: PlaceOrder, load: Slice, steps: _Steps, output: Path) -> None:
    orders = itertools.count(load.first)
    deadline = time.monotonic() + load.seconds

    def work() -> None:
        while time.monotonic() < deadline:
            order = next(orders)
            with place(order):
                steps.recorded = []
                started = time.monotonic()
            file.write(json.dumps(Commit(order, started, time.monotonic(), steps.recorded)).encode() + b"\n")
            steps.recorded = None
            if load.pause:
                # A constant pause could synchronize with Debezium's polls.
                time.sleep(random.uniform(0.5, 1.5) * load.pause)

    with output.open("wb") as file, ThreadPoolExecutor(load.workers) as threads:
        for worker in [threads.submit(work) for _ in range(load.workers)]:
            worker.result()


def main() -> None:
    settings, steps = Settings(*json.loads(sys.argv[1])), _Steps()
    with with_quorate(settings, steps) if settings.decisions else with_outbox(settings) as place:
        for line in sys.stdin:
            run(place, Slice(*json.loads(line)), steps, Path(settings.output))
            print("done", flush=True)


if __name__ == "__main__":
    main()
