"""The outbox for tasks, with the recipe's application, a Celery worker and Redis, and with Django's tasks."""

import http.client
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count
from pathlib import Path
from threading import Event

import pytest
from tests.libraries.support.outboxes import Database
from tests.support import databases
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until
from tests.support.redis import DataServer

from quorate import outbox

pytestmark = pytest.mark.compat

RELAY = [sys.executable, "-m", "quorate", "outbox", "relay"]


def until(condition: Callable[[], object], what: str) -> None:
    wait_until(lambda: bool(condition()), TIMEOUT_S, what)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[databases.Postgres]:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    with databases.Postgres(tmp_path_factory.mktemp("postgres") / "server") as running:
        yield running


@pytest.fixture
def database(server: databases.Postgres) -> Iterator[Database]:
    with Database(server).tables() as created:
        yield created


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[DataServer]:
    redis = DataServer(tmp_path / "redis", settings={"appendonly": "yes", "appendfsync": "always"})
    redis.start()
    yield redis
    redis.kill()


def test_the_recipe_ships_each_order_once_despite_kills(database: Database, broker: DataServer, tmp_path: Path) -> None:
    database.run("create table orders (id int)", "create table shipments (id int)")
    (port,) = free_ports(1)
    url = database.url.replace("+psycopg", "")
    variables = ["FIXED=1", f"DATABASE_URL={url}", f"REDIS_URL=redis://127.0.0.1:{broker.port}"]
    prefix = ["env", "-C", str(ROOT / "examples/recipes"), "-u", "KAFKA_BOOTSTRAP_SERVERS", *variables]
    celery = [sys.executable, "-m", "celery", "-A", "guide_tasks", "worker", "--pool=solo", "--without-mingle"]
    web = ServerProcess([sys.executable, "guide_tasks.py", str(port)], tmp_path / "web.log", prefix)
    relay = ServerProcess([*RELAY, "--celery", "guide_tasks:app"], tmp_path / "relay.log", prefix)
    worker = ServerProcess(celery, tmp_path / "worker.log", prefix)
    is_over = Event()

    def order() -> None:
        for number in count():
            if is_over.wait(0.02):
                return
            client = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
            with suppress(OSError, http.client.HTTPException):
                client.request("POST", f"/order/{number}")
                client.getresponse()
            client.close()

    def ids(table: str) -> list[int]:
        return database.run(f"select id from {table} order by id")

    def wait_for_shipments() -> None:
        last = max(ids("orders"), default=0)
        until(lambda: max(ids("shipments"), default=0) > last + 10, "new orders are shipped")

    with ExitStack() as stack:
        for process in web, relay, worker:
            stack.callback(process.kill)
        web.start()
        relay.start()
        orders = stack.enter_context(ThreadPoolExecutor(1)).submit(order)
        stack.callback(is_over.set)
        # The broker is killed with a backlog, and after it has popped a task that no worker receives.
        until(lambda: broker.execute("LLEN", "celery") > 10, "tasks are in the broker")
        lost = json.loads(broker.execute("RPOP", "celery"))["properties"]["delivery_tag"]
        broker.kill()
        until(lambda: outbox.Backlog(url).status().failing, "the relay reports the outage")
        broker.start()
        # This saves the hour of the visibility timeout.
        assert broker.execute("ZADD", "unacked_index", "XX", "CH", 1, lost) == 1
        worker.start()
        wait_for_shipments()
        web.kill()
        web.start()
        wait_for_shipments()
        # The relay is killed after it has sent a task, and before it has deleted the row.
        with database.connect() as holder:
            until(lambda: holder.execute("select 1 from quorate_outbox for update").fetchall(), "a task is pending")
            until(lambda: database.run("select 1 from pg_locks where not granted"), "the relay waits to delete it")
            relay.kill()
            database.run("select pg_terminate_backend(pid) from pg_locks where not granted")
        database.run("delete from quorate_outbox_lease")  # This saves the five seconds until the lease expires.
        relay.start()
        wait_for_shipments()
        is_over.set()
        orders.result()
        until(lambda: not database.payloads() and not broker.execute("LLEN", "celery"), "all tasks are delivered")
        until(lambda: ids("shipments") == ids("orders"), "each order is shipped once")
        # Each of the two kills may have stopped eight threads between listing a task and queueing it.
        until(lambda: broker.execute("HLEN", "unacked") <= 16, "the worker has acknowledged the tasks")


def test_celery_gets_the_id_the_arguments_and_the_options(database: Database, broker: DataServer) -> None:
    from celery import Celery

    address = f"redis://127.0.0.1:{broker.port}"
    app = Celery(broker=address, backend=address, set_as_current=False)

    def charge(amount: Decimal, due: datetime | None = None) -> None:
        """No worker runs it."""

    bill = app.task(name="bill", queue="bills", shared=False)(charge)
    due = datetime(2030, 1, 2, tzinfo=UTC)
    with database.connect() as connection:
        outbox.delay(connection, bill, "rolled back")
        connection.rollback()
        ids = [outbox.delay(connection, bill, Decimal(number), due=due, ordering_key=7) for number in range(20)]
        outbox.delay(connection, bill.s(due=None).set(queue="urgent"), 1)
        for task, arguments in (bill, ()), (bill, (object(),)), (print, ()), (bill.s(1) | bill.s(), ()):
            with pytest.raises(TypeError):
                outbox.delay(connection, task, *arguments)
        connection.commit()
    with outbox.Relay(database.url, send=outbox.celery_sender(app)):
        until(lambda: not database.payloads(), "the tasks are sent")
    with app.connection_for_read() as reader, reader.SimpleQueue("bills") as queue:
        messages = [queue.get_nowait() for _ in range(queue.qsize())]
        found = [(message.headers["id"], *message.payload[:2]) for message in messages]
    assert found == [(str(one), [Decimal(number)], {"due": due}) for number, one in enumerate(ids)]
    assert broker.execute("LLEN", "urgent") == 1
    app.close()


SETTINGS = """
SECRET_KEY = "test"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres",
                         "HOST": "127.0.0.1", "PORT": %d}}
TASKS = {"default": {"BACKEND": "django_tasks.backends.immediate.ImmediateBackend", "QUEUES": ["default", "mail"]}}
"""
SHOP = """
import json
import django
from django.db import connection, transaction
from django_tasks import task
from quorate import outbox

@task(takes_context=True)
def greet(context, name, *, language):
    with open("greetings", "a") as file:
        print(json.dumps([name, language, context.task_result.task.queue_name]), file=file)

def main():
    django.setup()
    for name in "Ann", "Bob", "Eve":
        with transaction.atomic():
            outbox.delay(connection, greet.using(queue_name="mail"), name, language="en", ordering_key="all")
            transaction.set_rollback(name == "Bob")
"""


def test_a_django_task_runs_only_if_its_transaction_commits(database: Database, tmp_path: Path) -> None:
    (tmp_path / "settings.py").write_text(SETTINGS % database.server.port)
    (tmp_path / "shop.py").write_text(SHOP)
    prefix = ["env", "-C", str(tmp_path), "-u", "KAFKA_BOOTSTRAP_SERVERS", "DJANGO_SETTINGS_MODULE=settings"]
    subprocess.run([*prefix, sys.executable, "-c", "import shop; shop.main()"], check=True, timeout=TIMEOUT_S)
    relay = ServerProcess([*RELAY, "--django-tasks", "--database", database.url], tmp_path / "relay.log", prefix)
    relay.start()
    try:
        until(lambda: not database.payloads(), "the tasks are enqueued")
    finally:
        assert relay.stop() == 0
    greetings = [json.loads(line) for line in (tmp_path / "greetings").read_text().splitlines()]
    assert greetings == [["Ann", "en", "mail"], ["Eve", "en", "mail"]]
