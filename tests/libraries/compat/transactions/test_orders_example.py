"""Runs examples/two_phase_orders as its service.py describes, with uvicorn and the consumer."""

import json
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import httpx
import psycopg
import pytest
from tests.libraries.compat.transactions.kafka_shop import Shop
from tests.support.kafka import APACHE, OURS
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until

from quorate.cli.main import main


@pytest.mark.parametrize("broker", [OURS, pytest.param(APACHE, marks=pytest.mark.soak)], indirect=True)
def test_each_order_is_counted_once(shop: Shop, tmp_path: Path) -> None:
    folder = shutil.copytree(ROOT / "examples" / "two_phase_orders", tmp_path / "orders")
    file = folder / "transactions.toml"
    conninfo = f"{shop.postgres.conninfo} dbname={shop.name}"
    settings = file.read_text().replace("host=localhost dbname=shop", conninfo)
    file.write_text(settings.replace("localhost:9092", shop.cluster.bootstrap))
    (port,) = free_ports(1)
    python = ["sh", "-c", 'cd "$0" && exec "$@"', str(folder), sys.executable]
    # asyncpg takes no search path from a URL, so the example's tables get a database of their own.
    url = shop.url("asyncpg").removesuffix("postgres") + shop.name
    environment = ["env", f"DATABASE_URL={url}", f"KAFKA_SERVERS={shop.cluster.bootstrap}"]
    service = ServerProcess(
        [*environment, *python, "-m", "uvicorn", "service:app", "--port", str(port)], tmp_path / "service.log"
    )
    consumer = ServerProcess([*python, "consumer.py", shop.cluster.bootstrap], tmp_path / "consumer.log")
    ids = [str(uuid4()) for _ in range(5)]

    def sql(statement: str) -> list[Any]:
        with psycopg.connect(conninfo, autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def put(order: str) -> int:
        assert service.alive, service.output()
        with suppress(httpx.TransportError):
            return http.put(f"/orders/{order}", json={"item": "apples", "amount": 3}).status_code
        return 0

    def place(order: str) -> None:
        wait_until(lambda: put(order) == 200, TIMEOUT_S, "the order is confirmed")

    def counted(total: int) -> bool:
        assert consumer.alive, consumer.output()
        return sql(f"select 1 from sales where amount >= {total}") != []

    with ExitStack() as ended:
        http = ended.enter_context(
            httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=TIMEOUT_S, trust_env=False)
        )
        shop.sql(f"create database {shop.name}")
        ended.callback(shop.sql, f"drop database {shop.name} with (force)")
        sql((folder / "schema.sql").read_text())
        for process in (service, consumer):
            process.start()
            ended.callback(process.kill)

        # Without its topic, an order is refused, and leaves no row.
        wait_until(lambda: put(ids[0]) == 503, TIMEOUT_S, "the service responds")
        assert sql("select * from orders") == []
        shop.create_topic("orders")
        for order in (ids[0], ids[1], ids[0]):
            place(order)

        # A repetition overlaps its original. The lock holds both back at their inserts.
        with ThreadPoolExecutor(2) as threads, psycopg.connect(conninfo) as blocker:
            blocker.execute("lock orders in share mode")
            both = threads.map(put, [ids[2], ids[2]])
            waiting = "select 1 from pg_locks where relation = 'orders'::regclass and not granted"
            wait_until(lambda: len(sql(waiting)) == 2, TIMEOUT_S, "both requests wait")
        assert set(both) <= {200, 503}
        place(ids[2])

        # Without its topic, the consumer's transaction aborts, and it goes back to the same order.
        wait_until(lambda: "rewinding" in consumer.output() or counted(1), TIMEOUT_S, "the consumer rewinds")
        assert not counted(1)
        shop.create_topic("sales")
        wait_until(lambda: counted(9), TIMEOUT_S, "three orders are counted")

        # While the database is down, an order is refused. Afterwards the service recovers by itself.
        shop.postgres.stop()
        try:
            assert [put(ids[3]), put(ids[3])] == [503, 503]
        finally:
            shop.postgres.start()

        consumer.kill()
        consumer.start()
        place(ids[3])
        place(ids[4])
        wait_until(lambda: counted(15), TIMEOUT_S, "five orders are counted")
        sales = [json.loads(event) for event in shop.events("sales")]
        assert sales == [{"order": order, "total": 3 * number} for number, order in enumerate(ids, 1)]
        assert sql("select * from sales") == [("apples", 15)]
        assert sorted(str(row[0]) for row in sql("select id from orders")) == sorted(ids)

        assert main(["txn", "doctor", "--config", str(file)]) == 0
