"""The application process of one mode: ``python -m benchmarks.outbox.application SETTINGS``.

Each transaction inserts an order and publishes an event whose key is the order's id. The process reads one ``Slice``
per line from standard input as JSON, runs it, and prints a line. It writes each ``Commit`` to a file at once, so that
the measurements do not count as its memory.
"""

import itertools
import json
import random
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import NamedTuple

import psycopg

from quorate import outbox

TOPIC = "outbox.event.order"
"""The topic that Debezium's event router chooses by default for the aggregate type "order"."""
PAYLOAD = json.dumps({"item": "x" * 173, "quantity": 3})
"""200 bytes."""
_INSERT_ORDER = "insert into orders values (%s, 3)"

PlaceOrder = Callable[[int], AbstractContextManager[None]]
"""Entering the context writes the order with this id and its event. Leaving it commits them."""


class Settings(NamedTuple):
    """The settings of an application process.

    Attributes:
        decisions: The store's address. If it is empty, the process uses the outbox.
        output: The file for the commits of the latest slice, one per line as JSON.
    """

    conninfo: str
    bootstrap: str
    decisions: str
    output: str


class Slice(NamedTuple):
    """A load. Order ids count from ``first``, and ``pause`` is the mean pause between transactions in seconds."""

    first: int
    workers: int
    seconds: float
    pause: float


class Commit(NamedTuple):
    """One commit, with times from ``time.monotonic``."""

    order: int
    started: float
    returned: float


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
        outbox.add(pg, "order", order, "created", PAYLOAD)
        yield
        pg.commit()
        idle.append(pg)

    yield place
    for pg in idle:
        pg.close()


@contextmanager
def with_two_phases(settings: Settings) -> Iterator[PlaceOrder]:
    # The outbox's process must not import these, because its memory is measured.
    from quorate.transactions import Kafka, Postgres
    from quorate.transactions.sync import Coordinator

    orders, events = Postgres("orders", settings.conninfo), Kafka("events", settings.bootstrap)
    with Coordinator(settings.decisions, [orders, events], space=Path(settings.output).stem, timeout=60) as coordinator:

        @contextmanager
        def place(order: int) -> Iterator[None]:
            with coordinator.transaction() as tx:
                tx.enlist(orders).execute(_INSERT_ORDER, (order,))
                tx.enlist(events).send(TOPIC, PAYLOAD, key=str(order), headers=[("id", str(uuid.uuid4()).encode())])
                yield

        yield place


def run(place: PlaceOrder, load: Slice, output: Path) -> None:
    orders = itertools.count(load.first)
    deadline = time.monotonic() + load.seconds

    def work() -> None:
        while time.monotonic() < deadline:
            order = next(orders)
            with place(order):
                started = time.monotonic()
            file.write(json.dumps(Commit(order, started, time.monotonic())).encode() + b"\n")
            if load.pause:
                # A constant pause could synchronize with a relay's polls.
                time.sleep(random.uniform(0.5, 1.5) * load.pause)

    with output.open("wb") as file, ThreadPoolExecutor(load.workers) as threads:
        for worker in [threads.submit(work) for _ in range(load.workers)]:
            worker.result()


def main() -> None:
    settings = Settings(*json.loads(sys.argv[1]))
    with with_two_phases(settings) if settings.decisions else with_outbox(settings) as place:
        for line in sys.stdin:
            run(place, Slice(*json.loads(line)), Path(settings.output))
            print("done", flush=True)


if __name__ == "__main__":
    main()
