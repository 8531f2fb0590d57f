"""The parts of the generation of requests that need no application."""

import asyncio
import json
from collections.abc import Callable
from itertools import count

import pytest

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.footprints import Catalog
from quorate.explore.requests.changes import EntryChange
from quorate.explore.requests.generation import subjects
from quorate.explore.requests.generation.effects import Effects
from quorate.explore.requests.generation.fields import Field
from quorate.explore.requests.generation.known_ids import KnownIds
from quorate.explore.requests.generation.login import ApiLogin, Send, header_candidates, verified_login
from quorate.explore.requests.generation.openapi import ApiOperation, Document
from quorate.explore.requests.generation.tables import Tables
from quorate.explore.requests.generation.values import STYLES, Filler

DOCUMENT = Document(
    [
        *(ApiOperation("PUT", path) for path in ("/v1/users/me", "/v1/订单", "/v1/users/{id}")),
        ApiOperation("GET", "/me"),
    ],
    ["x-token"],
)
TOKEN = "example-token-0123"


def row(table: str, **fields: str) -> DataEntry:
    return DataEntry(EntryKind.ROW, table, fields, (next(iter(fields)),))


def response(body: object, status: int = 200, route: str = "POST /a") -> WebExchange:
    method, path = route.split()
    return WebExchange(method, path.encode(), status, body=bytearray(json.dumps(body).encode()))


@pytest.mark.parametrize(
    ("target", "route"),
    [
        ("/v1/users/me?a=/", "PUT /v1/users/me"),
        ("/v1/users/%2F", "PUT /v1/users/{id}"),
        ("/v1", "None"),
        ("/v1/%E8%AE%A2%E5%8D%95", "PUT /v1/订单"),
    ],
)
def test_a_request_gets_the_most_exact_route(target: str, route: str) -> None:
    assert str(DOCUMENT.operation_of(WebRequest("web", "PUT", target.encode(), [], b""))) == route


# ---- Logins


@pytest.mark.parametrize(
    ("output", "headers"),
    [
        ('{"data": {"accessToken": "abc"}}', [(b"x-token", b"abc")]),
        (f'{{"data": "{TOKEN}"}}', [(b"x-token", TOKEN.encode())]),
        ("abc\n", [(b"Authorization", b"Bearer abc")]),
        ("HTTP/1.1 302\r\nSet-Cookie: a=1; Path=/\r\nSet-Cookie: b=2\r\nDate: x\r\n\r\n", [(b"Cookie", b"a=1; b=2")]),
        ("X-Key: 1\nX-User: 2\n", [(b"X-Key", b"1"), (b"X-User", b"2")]),
    ],
)
def test_a_login_may_print_a_response_a_token_or_headers(output: str, headers: list[tuple[bytes, bytes]]) -> None:
    assert headers in list(header_candidates(output, DOCUMENT))


def api(respond: Callable[[str], dict[str, object]]) -> Send:
    """Return an API that always has status 200, and whose responses all differ."""
    serial = count()

    async def send(request: WebRequest) -> WebExchange:
        return response({"trace": next(serial)} | respond(request.header(b"x-token").decode()))

    return send


def log_in(output: str, send: Send) -> ApiLogin | None:
    return asyncio.run(verified_login(output, DOCUMENT, "web", send))


@pytest.mark.parametrize(
    ("accepted", "refused"),
    [({"resultCode": 200}, {"resultCode": 416}), ({"user": {"id": 1}}, {"user": None}), ({"s": "fine"}, {"s": "bad"})],
)
def test_a_login_is_judged_by_its_effect(accepted: dict[str, object], refused: dict[str, object]) -> None:
    send = api(lambda token: accepted if token == TOKEN else refused if token else {"missing": True})
    login = log_in(TOKEN, send)
    assert login is not None
    assert login.headers == [(b"x-token", TOKEN.encode())]
    assert asyncio.run(login.is_accepted(send))
    assert not asyncio.run(login.is_accepted(api(lambda _: refused)))
    assert log_in("another-token", send) is None


def test_a_login_is_accepted_if_all_reads_are_public() -> None:
    send = api(lambda token: {"posts": 3} if token in (TOKEN, "") else {"detail": "Invalid token."})
    login = log_in(TOKEN, send)
    assert login is not None
    assert login.headers == [(b"x-token", TOKEN.encode())]
    assert log_in("another-token", send) is None


def test_a_login_outlasts_a_change_of_the_users_data() -> None:
    login = log_in(TOKEN, api(lambda token: {"name": "ann"} if token == TOKEN else {}))
    assert login is not None
    assert asyncio.run(login.is_accepted(api(lambda _: {"name": "bob"})))


# ---- Successes


def test_logs_and_timestamps_are_no_success() -> None:
    touched = EntryChange(*(row("session", id="1", used=f"2027-01-01 10:00:0{second}") for second in "12"))
    logged, sold = EntryChange(None, row("audit", id="1", url="/a")), EntryChange(None, row("sale", id="1"))
    assert Effects().judge("POST /a", response({}), [touched, logged]) == []
    assert Effects().judge("POST /a", response({}), [touched, logged, sold]) == [sold]
    assert Effects().judge("POST /a", response({}, 500), [sold]) == []


def test_a_counter_of_all_requests_is_no_success() -> None:
    effects, counted = Effects(), [EntryChange(row("quota", id="1", used="1"), row("quota", id="1", used="2"))]
    for route in "GET /a", "GET /b":
        effects.judge(route, response({}, route=route), counted)
    assert effects.judge("POST /a", response({}), counted) == []


def test_a_refusal_that_writes_is_known_by_the_code_of_other_refusals() -> None:
    effects, added = Effects(), [EntryChange(None, row("attempt", id="1"))]
    effects.judge("GET /a", response({"ret": 0}, route="GET /a"), [])
    effects.judge("POST /d", response({"ret": 7}), [])
    assert not effects.judge("POST /login", response({"ret": 7}), added)
    assert effects.judge("POST /e", response({"ret": 0}), added)


def test_a_logged_refusal_is_known_by_the_status_in_its_body() -> None:
    effects, added = Effects(), [EntryChange(None, row("sys_log", id="1"))]
    effects.judge("GET /a", response({"ret": 200}, route="GET /a"), [])
    assert not effects.judge("POST /pay", response({"ret": 500}), added)
    assert effects.judge("POST /pay", response({"ret": 200, "price": 500}), added)


def test_a_refused_login_shows_which_field_is_a_code() -> None:
    login = log_in(TOKEN, api(lambda token: {"ret": 0, "page": 1} if token == TOKEN else {"ret": 7}))
    assert login is not None
    effects, logged = Effects(), [EntryChange(None, row("errors", id="1"))]
    effects.refusal_fields |= login.refusal_fields
    effects.judge("GET /a", response({"ret": 0, "page": 1}, route="GET /a"), [])
    assert not effects.judge("POST /a", response({"ret": 3}), logged)
    assert effects.judge("POST /b", response({"ret": 0, "page": 2}), logged)


# ---- Values

SEED = [
    row("tb_goods_category", category_id="5", category_name="hats", telephone="6085551023"),
    row("tb_goods_info", goods_id="7", goods_name="bowler", goods_category_id="5", price="12.50", weight="400638"),
    row("tb_order", order_id="3", order_no="A 1/2", order_status="0"),
    row("tb_order_item", order_item_id="4", order_id="3", goods_id="7"),
]


def filled(operation: ApiOperation) -> WebRequest:
    columns = frozenset(f"{entry.resource} {name} text" for entry in SEED for name in entry.fields)
    tables = Tables(Catalog(columns=columns), SEED)
    home = subjects.home_of(operation, tables.layouts, tables.layouts)
    return Filler("web", tables, KnownIds()).request(operation, home, STYLES[0])


def with_body(route: str, *fields: Field, media_type: str = "application/json") -> ApiOperation:
    method, path = route.split()
    return ApiOperation(method, path, body=Field("", "object", parts=fields), media_type=media_type)


def test_a_new_row_copies_an_old_one_except_for_its_id_and_name() -> None:
    ids = [Field(name, "integer") for name in ("goodsId", "goodsCategoryId")]
    fields = [*ids, Field("goodsName", high=6), Field("price", "number"), Field("weight")]
    body = json.loads(filled(with_body("POST /goods", *fields)).body)
    name = body.pop("goodsName")
    assert body == {"goodsCategoryId": 5, "price": 12.5, "weight": "400638"}
    assert name != "bowler"
    assert len(name) <= 6


def test_a_copied_phone_number_keeps_its_form() -> None:
    assert json.loads(filled(with_body("POST /category", Field("telephone"))).body) == {"telephone": "6085550001"}


def test_a_request_names_an_existing_row() -> None:
    ids = Field("ids", "array", parts=[Field("ids", "integer")])
    assert json.loads(filled(with_body("PUT /orders/close", ids)).body) == {"ids": [3]}
    assert filled(ApiOperation("PUT", "/order/{id}/cancel", [Field("orderNo")])).target == b"/order/A%201%2F2/cancel"


def test_a_list_of_ids_may_have_brackets_in_its_name() -> None:
    ids = Field("ids[]", "array", True, parts=[Field("ids[]")])
    assert filled(ApiOperation("DELETE", "/orders", in_query=[ids])).target == b"/orders?ids%5B%5D=3"


def test_an_optional_type_is_not_invented() -> None:
    assert json.loads(filled(with_body("POST /goods", Field("type"), Field("price", "number"))).body) == {"price": 12.5}


def test_the_first_requests_leave_out_an_optional_time() -> None:
    tables = Tables(Catalog(columns=frozenset(["notes created_at datetime f", "notes body text f"])), [])
    operation = with_body("POST /notes", Field("createdAt"), Field("body"))
    assert [*json.loads(Filler("web", tables, KnownIds()).request(operation, "notes", STYLES[0]).body)] == ["body"]


def test_a_request_belongs_to_the_oldest_owner_and_refers_to_a_path() -> None:
    ids = KnownIds()
    for route in "users/ann", "users/bob", "notes/7":
        ids.learn(response({"name": route}, route=f"POST /{route.partition('/')[0]}"))
    filler = Filler("web", Tables(Catalog(columns=frozenset(["notes body text f"])), []), ids)
    keys = ApiOperation("POST", "/users/{id}/keys", [Field("user")])
    assert filler.request(keys, "", STYLES[0]).target == b"/users/ann/keys"
    pin = with_body("POST /notes/pin", Field("name"))
    assert json.loads(filler.request(pin, "notes", STYLES[2]).body) == {"name": "notes/7"}


def test_a_body_that_the_document_lacks_gets_the_columns_of_its_table() -> None:
    columns = frozenset(["notes id integer t", "notes Title text f", "notes is_done boolean f", "notes due date f"])
    tables = Tables(Catalog(columns=columns), [])
    operation = subjects.with_guessed_body(ApiOperation("POST", "/notes"), tables.layouts["notes"])
    assert [field[:2] for field in operation.fields] == [("Title", "string"), ("is_done", "boolean")]


def test_a_form_gets_a_file() -> None:
    request = filled(with_body("POST /upload", Field("photo", format="binary"), media_type="multipart/form-data"))
    assert b'name="photo"; filename=' in request.body
    assert b"boundary=" in request.header(b"content-type")


@pytest.mark.parametrize("body", [{"data": {"list": [{"id": "ann"}]}}, {"users": [{"name": "users/ann"}]}])
def test_the_ids_of_a_collection_are_known_until_they_are_deleted(body: object) -> None:
    ids = KnownIds()
    ids.learn(response(body, route="GET /v1/users?page=1"))
    assert ids.under("/v1/users/") == ["ann"]
    ids.learn(response(None, route="DELETE /v1/users/ann"))
    assert ids.under("/v1/users/") == []
