"""An ordinary test: it places three orders, and checks that each is counted once. With NAIVE=1, it tests naive_*.py.

Usage: quorate explore --services kafka -- python explore.py (see README.md)
"""

import os
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

import httpx
import psycopg
from confluent_kafka import Consumer, TopicPartition

from quorate import outbox

FOLDER = Path(__file__).parent
PREFIX = "naive_" if os.environ.get("NAIVE") == "1" else ""
TOPIC = "outbox.event.order"


class Programs:
    """Runs the service and the consumer, and restarts them if they die, as production does."""

    def __init__(self, address):
        service = ("-m", "uvicorn", f"{PREFIX}service:app", f"--uds={address}", "--log-level=warning")
        self._processes = {words: self._start(words) for words in (service, (f"{PREFIX}consumer.py",))}

    def _start(self, words):
        return subprocess.Popen([sys.executable, *words], cwd=FOLDER)

    def run_until(self, condition, *arguments):
        deadline = time.monotonic() + 60
        while not condition(*arguments):
            if time.monotonic() > deadline:
                raise TimeoutError(f"{condition.__name__} is still false after 60 s")
            for words, process in self._processes.items():
                if process.poll() is not None:
                    self._processes[words] = self._start(words)
            time.sleep(0.1)

    def close(self):
        for process in self._processes.values():
            process.kill()
            process.wait()


def is_confirmed(http, order_id, amount):
    try:
        return http.put(f"/orders/{order_id}", json={"item": "apples", "amount": amount}).is_success
    except httpx.TransportError:
        return False


def is_published(database):
    return not database.execute("select 1 from quorate_outbox").fetchone()


def is_consumed(group):
    partitions = [TopicPartition(TOPIC, number) for number in group.list_topics(TOPIC).topics[TOPIC].partitions]
    return all(max(one.offset, 0) >= group.get_watermark_offsets(one)[1] for one in group.committed(partitions))


def test_each_order_is_counted_once(database, programs, http, group):
    for amount in (10, 20, 30):
        programs.run_until(is_confirmed, http, uuid4(), amount)
    programs.run_until(is_published, database)
    programs.run_until(is_consumed, group)
    (sold,) = database.execute("select sum(amount) from sales").fetchone()
    assert sold == 60, f"60 apples were ordered, but {sold} were counted"


def main():
    # The search runs several tests at once, so each has a schema and a socket of its own.
    schema = f"explore_{uuid4().hex}"
    os.environ["PGOPTIONS"] = f"-c search_path={schema}"
    with ExitStack() as stack:
        database = stack.enter_context(psycopg.connect(os.environ["DATABASE_URL"], autocommit=True))
        database.execute(f"create schema {schema}")
        stack.callback(database.execute, f"drop schema {schema} cascade")
        for statement in [*outbox.ddl("postgresql"), (FOLDER / "schema.sql").read_text()]:
            database.execute(statement)
        address = f"{stack.enter_context(TemporaryDirectory())}/socket"
        programs = stack.enter_context(closing(Programs(address)))
        transport = httpx.HTTPTransport(uds=address)
        http = stack.enter_context(httpx.Client(base_url="http://shop", transport=transport, timeout=60))
        settings = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "group.id": "sales"}
        group = stack.enter_context(closing(Consumer(settings)))
        test_each_order_is_counted_once(database, programs, http, group)


if __name__ == "__main__":
    main()
