"""Kills a coordinator between two commits, and recovers. See docs/fix/transactions-recovery.md."""

import os
import time

import psycopg
import pymysql

from quorate.testing import crash_coordinator
from quorate.transactions import MariaDB, Postgres
from quorate.transactions.sync import Coordinator

ORDERS = os.environ["DATABASE_URL"]
STOCK = {
    "host": os.environ["MYSQL_HOST"],
    "port": int(os.environ["MYSQL_PORT"]),
    "user": os.environ["MYSQL_USER"],
    "password": os.environ["MYSQL_PASSWORD"],
    "database": os.environ["MYSQL_DATABASE"],
}


def connect(**options):
    return Coordinator(Postgres("orders", ORDERS), [MariaDB("stock", **STOCK)], space="shop", timeout=60, **options)


def sell(watch):
    with connect(watch=watch, sweep_every=None) as coordinator, coordinator.transaction() as tx:
        tx.enlist("orders").execute("insert into orders values (3)")
        tx.enlist("stock").cursor().execute("update stock set amount = amount - 3")


def show(moment):
    orders.execute("select sum(amount) from orders")
    stock.execute("select amount from stock")
    print(f"{moment}: {orders.fetchone()[0]} sold, {stock.fetchone()[0]} in stock")


if __name__ == "__main__":
    orders = psycopg.connect(ORDERS, autocommit=True).cursor()
    stock = pymysql.connect(**STOCK, autocommit=True).cursor()
    orders.execute("create table orders (amount int)")
    stock.execute("create table stock as select 10 as amount")

    crash_coordinator(sell, before="stock: commit")  # Runs sell in a new process, and kills it at this step.
    show("after the crash")

    with connect(sweep_every=None) as coordinator:
        while (report := coordinator.sweep()).in_doubt or report.unreachable:
            time.sleep(0.1)
    show("after recovery")
