"""Runs the web service of docs/transactions/fastapi.md."""

import asyncio

from fastapi import FastAPI
from httpx import ASGITransport, AsyncClient
from tests.support import snippets
from tests.support.bank import Bank


def test_request_changes_both_databases_or_neither(bank: Bank, decisions: object) -> None:
    bank.pg_run("drop table if exists orders")
    bank.pg_run("create table orders (item text, amount int)")
    bank.my_run("drop table if exists stock")
    bank.my_run("create table stock (item varchar(20) primary key, amount int not null) engine = InnoDB")
    bank.my_run("insert into stock values ('pears', 10)")
    program = snippets.snippet("transactions/fastapi.md", "FastAPI(")
    orders, stock = bank.participants()
    names = {"there": (orders, stock), "decisions": decisions}
    lines = [
        line.replace('Path("decisions")', "decisions")
        for line in program.splitlines()
        if not line.startswith(("orders =", "stock ="))
    ]
    at = lines.index("@asynccontextmanager")
    exec(compile("\n".join([*lines[:at], "orders, stock = there", *lines[at:]]), "fastapi.md", "exec"), names)
    app = names["app"]
    assert isinstance(app, FastAPI)

    async def sell() -> None:
        async with (
            app.router.lifespan_context(app),
            AsyncClient(transport=ASGITransport(app), base_url="http://shop") as client,
        ):
            assert (await client.post("/orders/pears?amount=3")).json() == {"ordered": 3}
            assert (await client.post("/orders/pears?amount=8")).status_code == 409

    asyncio.run(sell())
    assert bank.my_run("select amount from stock") == [(7,)]
    assert bank.pg_run("select * from orders") == [("pears", 3)]
