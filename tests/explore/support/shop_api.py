"""A shop on PostgreSQL with a customer and an administrator. It logs all requests, and refuses them with status 200."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Any

import psycopg
from fastapi import Depends, FastAPI, Header, Request, Response
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

SCHEMA = """
create table shop_user (user_id serial primary key, role text, ticket text);
create table shop_goods (goods_id serial primary key, goods_name text unique, barcode text);
create table shop_cart_item (cart_item_id serial primary key, goods_id int, goods_count int);
create table shop_order (order_id serial primary key, order_no text default md5(random()::text), order_status int);
create table visit (path text);
insert into shop_user (role, ticket) values ('customer', md5('customer')), ('admin', md5('admin'));
insert into shop_goods (goods_name, barcode) values ('hat', '4006381333931');
"""

app = FastAPI()


class RefusedError(Exception):
    """A code and a reason."""


def run(statement: str, *values: object) -> list[tuple[Any, ...]]:
    with psycopg.connect(autocommit=True) as database:
        cursor = database.execute(statement.encode(), values or None)
        return cursor.fetchall() if cursor.description else []


def require(condition: object, reason: str, outcome: int = 500) -> dict[str, int]:
    if not condition:
        raise RefusedError(outcome, reason)
    return {"outcome": 200}


def only(role: str) -> list[Any]:
    def check(ticket: Annotated[str, Header()] = "") -> None:
        require(run("select 1 from shop_user where role = %s and ticket = %s", role, ticket), f"no {role}", 416)

    return [Depends(check)]


@app.exception_handler(RefusedError)
def refuse(_: Request, error: RefusedError) -> Response:
    return JSONResponse(dict(zip(("outcome", "reason"), error.args, strict=True)))


@app.middleware("http")
async def log(request: Request, handle: Callable[[Request], Awaitable[Response]]) -> Response:
    if request.method != "GET":
        run("insert into visit values (%s)", request.url.path)
    return await handle(request)


@app.get("/tickets/{role}", include_in_schema=False)
def log_in(role: str) -> dict[str, object]:
    return {"outcome": 200, "data": run("select ticket from shop_user where role = %s", role)[0][0]}


@app.get("/shop/me", dependencies=only("customer"))
@app.get("/admin/me", dependencies=only("admin"))
def me() -> dict[str, int]:
    return {"outcome": 200}


class Goods(BaseModel):
    goods_name: str
    barcode: str
    colour: Annotated[str, Field(pattern="^#[0-9a-f]{6}$")]


@app.post("/admin/goods", dependencies=only("admin"))
def add_goods(goods: Goods) -> dict[str, int]:
    require(len(goods.barcode) == 13, "bad barcode")
    statement = "insert into shop_goods (goods_name, barcode) values (%s, %s) on conflict do nothing returning 1"
    return require(run(statement, goods.goods_name, goods.barcode), "same name")


@app.post("/shop/cart", dependencies=only("customer"))
def add_to_cart(goodsId: int, goodsCount: int) -> dict[str, int]:  # noqa: N803
    statement = "insert into shop_cart_item (goods_id, goods_count) select goods_id, %s from shop_goods"
    return require(run(f"{statement} where goods_id = %s returning 1", goodsCount, goodsId), "no such goods")


class Checkout(BaseModel):
    cart_item_ids: list[int]


@app.post("/shop/checkout", dependencies=only("customer"))
def check_out(checkout: Checkout) -> dict[str, int]:
    items = run("delete from shop_cart_item where cart_item_id = any(%s) returning 1", checkout.cart_item_ids)
    return require(items and run("insert into shop_order (order_status) values (0) returning 1"), "empty cart")


def advance(order_no: str, status: int) -> dict[str, int]:
    statement = "update shop_order set order_status = order_status + 1 where order_no = %s and order_status = %s"
    return require(run(f"{statement} returning 1", order_no, status), "wrong status")


@app.get("/shop/paid")
def pay(order_no: str) -> dict[str, int]:
    return advance(order_no, 0)


@app.put("/admin/orders/{order_no}/ship", dependencies=only("admin"))
def ship(order_no: str) -> dict[str, int]:
    return advance(order_no, 1)


@app.put("/shop/orders/{order_no}/receive", dependencies=only("customer"))
def receive(order_no: str) -> dict[str, int]:
    return advance(order_no, 2)


@app.post("/shop/coupons", dependencies=only("customer"))
def redeem() -> dict[str, int]:
    return require(False, "the campaign is over")


@app.post("/shop/leave", dependencies=only("customer"))
def leave() -> dict[str, int]:
    return require(run("update shop_user set ticket = null where role = 'customer' returning 1"), "")


if __name__ == "__main__":
    run(SCHEMA)
