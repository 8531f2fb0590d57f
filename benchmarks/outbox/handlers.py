"""Measures the events per second of ``outbox.Consumer``, with a handler that inserts one row into PostgreSQL.

Each sample is a process that imports Quorate from a checkout: ``python -m benchmarks.outbox.handlers URL KAFKA``.
"""

import subprocess
import sys
import time
import uuid
from pathlib import Path

import confluent_kafka
import psycopg

from benchmarks.outbox.application import PAYLOAD
from quorate import outbox

TOPIC = "outbox.event.handled"
_WARM_UP_EVENTS, _MEASURED_EVENTS = 200, 2000
_EVENTS = _WARM_UP_EVENTS + _MEASURED_EVENTS


def fill_topic(bootstrap: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap})
    for number in range(_EVENTS):
        producer.produce(TOPIC, PAYLOAD, str(number), headers={"id": str(uuid.uuid4()), "type": "created"})
    producer.flush()


def rate(url: str, bootstrap: str, checkout: Path) -> float:
    """Return the events per second of a checkout's consumer, in a new group and with a new database."""
    name = f"consumer_{uuid.uuid4().hex}"
    url = url.replace("+psycopg", "")
    with psycopg.connect(url, autocommit=True) as pg:
        pg.execute(f"create database {name}")
    python = ["env", f"PYTHONPATH={checkout / 'src'}", sys.executable]
    return float(subprocess.check_output([*python, "-m", __name__, f"{url.rpartition('/')[0]}/{name}", bootstrap]))


def main(url: str, bootstrap: str) -> None:
    times: list[float] = []

    def handle(connection: psycopg.Connection, event: outbox.Event) -> None:
        connection.execute("insert into handled values (%s)", (str(event.id),))
        times.append(time.monotonic())
        if len(times) == _EVENTS:
            consumer.stop()

    with psycopg.connect(url, autocommit=True) as pg:
        for statement in (*outbox.ddl("postgresql"), "create table handled (id text)"):
            pg.execute(statement)
        consumer = outbox.Consumer(url, bootstrap, group=uuid.uuid4().hex, topics=[TOPIC], handler=handle)
        consumer.run()
        counts = pg.execute("select count(*), count(distinct id) from handled").fetchone()
    if counts != (_EVENTS, _EVENTS):
        raise SystemExit(f"the numbers of rows and of distinct ids are {counts}, expected {_EVENTS} each")
    print(_MEASURED_EVENTS / (times[-1] - times[_WARM_UP_EVENTS - 1]))


if __name__ == "__main__":
    main(*sys.argv[1:])
