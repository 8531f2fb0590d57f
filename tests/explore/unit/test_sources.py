"""The parts of the sources of requests that need no application."""

import asyncio
import json
from typing import Any

import pytest

from quorate.errors import UsageError
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests import openapi
from quorate.explore.requests.har import Replacements, SavedResponse
from quorate.explore.requests.known_ids import KnownIds
from quorate.explore.requests.login import header_candidates, verified_login
from quorate.explore.requests.plugins.quorate_sampling import routes_of

DOCUMENT = b"""
swagger: "2.0"
basePath: /v1
securityDefinitions: {key: {type: apiKey, in: header, name: x-token}}
paths: {"/users/{name}": {put: {}}, /users/me: {put: {}}}
"""


def request(target: str, body: str = "") -> WebRequest:
    return WebRequest("web", "PUT", target.encode(), [], body.encode())


@pytest.mark.parametrize(
    ("target", "route"),
    [("/v1/users/me?a=/", "PUT /v1/users/me"), ("/v1/users/%2F", "PUT /v1/users/{id}"), ("/v1", "None")],
)
def test_a_request_gets_the_most_exact_route(target: str, route: str) -> None:
    assert str(openapi.parse(DOCUMENT, "").operation_of(request(target))) == route


@pytest.mark.parametrize("content", [b"", b"<html>", b"{", b'{"paths": {}}', b"paths: 3"])
def test_another_file_is_no_document(content: bytes) -> None:
    with pytest.raises(UsageError, match="api.json: expected an OpenAPI document"):  # noqa: RUF043
        openapi.parse(content, "api.json")


@pytest.mark.parametrize(
    ("output", "headers"),
    [
        ('{"data": {"accessToken": "abc"}}', [(b"x-token", b"abc")]),
        ("abc\n", [(b"Authorization", b"Bearer abc")]),
        ("HTTP/1.1 302\r\nSet-Cookie: a=1; Path=/\r\nSet-Cookie: b=2\r\nDate: x\r\n\r\n", [(b"Cookie", b"a=1; b=2")]),
        ("X-Key: 1\nX-User: 2\n", [(b"X-Key", b"1"), (b"X-User", b"2")]),
    ],
)
def test_a_login_may_print_a_response_a_token_or_headers(output: str, headers: list[tuple[bytes, bytes]]) -> None:
    assert headers in list(header_candidates(output, openapi.parse(DOCUMENT, "")))


@pytest.mark.parametrize("body", [b'{"data": {"list": [{"id": "ann"}]}}', b'{"users": [{"name": "users/ann"}]}'])
def test_a_generated_request_gets_an_id_of_its_collection(body: bytes) -> None:
    ids, operation = KnownIds(), openapi.ApiOperation("PUT", "/v1/users/{id}")
    ids.learn(WebExchange("GET", b"/v1/users?page=1", 200, body=bytearray(body)))
    assert ids.applied(request("/v1/users/x?y"), operation) == request("/v1/users/ann?y")
    ids.learn(WebExchange("DELETE", b"/v1/users/ann", 200))
    assert ids.applied(request("/v1/users/x"), operation) == request("/v1/users/x")


def test_equal_ids_of_two_tables_get_their_own_new_values() -> None:
    def response(body: object) -> SavedResponse:
        return SavedResponse(200, (), json.dumps(body))

    replacements = Replacements()
    users = [{"id": 4, "name": "bob"}, {"id": 1, "name": "ann"}]
    replacements.learn(request("/users"), response([{"id": 5, "name": "ann"}]), response(users))
    replacements.learn(request("/orders"), response({"id": 5}), response({"id": 2}))
    replaced = replacements.applied(request("/orders/5", '{"userId": 5, "amount": 5}'))
    assert replaced == request("/orders/2", '{"userId": 1, "amount": 5}')


def test_a_token_in_a_page_is_replaced() -> None:
    saved, new = (SavedResponse(200, (), f'<input name="csrf" value="a/{digit * 20}=">') for digit in "12")
    replacements = Replacements()
    replacements.learn(request("/"), saved, new)
    assert replacements.applied(request("/", f"csrf=a%2F{'1' * 20}%3D")) == request("/", f"csrf=a%2F{'2' * 20}%3D")


def test_the_routes_of_a_test_are_read_from_its_source() -> None:
    def example(client: Any, number: int) -> None:
        url = f"/notes/{number}/tags/12"
        client.get("/notes")
        client.put(url)

    assert routes_of(example) == {("put", "/notes/", "/tags/")}


@pytest.mark.parametrize("success", [0, "SUCCESS", "A100"])
def test_a_route_that_reports_an_error_is_no_probe_for_the_login(success: object) -> None:
    document = openapi.parse(b"paths: {/info: {get: {}}, /orders: {get: {}}, /stock: {get: {}}}", "")

    async def send(sent: WebRequest) -> WebExchange:
        exchange = WebExchange(sent.method, sent.target)
        exchange.status = 200 if sent.headers else 401
        exchange.body += json.dumps({"code": 7 if sent.target == b"/info" else success}).encode()
        return exchange

    login = asyncio.run(verified_login("example-token", document, "web", send))
    assert login is not None
    assert login.probe.target == b"/stock"
