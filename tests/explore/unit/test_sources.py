"""The parts of the sources of requests that need no application."""

import email
import json
from pathlib import Path
from typing import Any

import pytest

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests import har
from quorate.explore.requests.evidence import summary_of
from quorate.explore.requests.har import Replacements, SavedResponse
from quorate.explore.requests.plugins.quorate_sampling import routes_of


def request(target: str, body: str = "") -> WebRequest:
    return WebRequest("web", "PUT", target.encode(), [], body.encode())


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


def saved_session(folder: Path, *changes: dict[str, Any]) -> har.SavedSession:
    """Read a HAR file with one POST request for each item of ``changes``."""
    entries = [
        {
            "startedDateTime": each.pop("time", "2027-01-01T00:00:00Z"),
            "request": {"method": "POST", "url": "http://shop.example/sell", "headers": []} | each,
            "response": {"status": 200, "headers": []},
        }
        for each in changes
    ]
    (folder / "a.har").write_text(json.dumps({"log": {"entries": entries}}))
    return har.read(folder / "a.har", "")


def test_a_har_form_without_text_gets_the_encoding_of_its_type(tmp_path: Path) -> None:
    fields = [{"name": "units", "value": "1&2"}, {"name": "photo", "fileName": 'a".png', "contentType": "image/png"}]
    types = ("multipart/form-data; boundary=cut", "application/x-www-form-urlencoded")
    session = saved_session(tmp_path, *({"postData": {"mimeType": name, "params": fields}} for name in types))
    multipart, plain = (exchange.request for exchange in session.exchanges)
    form = email.message_from_bytes(b"Content-Type: %s\r\n\r\n%s" % (multipart.header(b"content-type"), multipart.body))
    parts = [(part.get_payload(), part.get_filename()) for part in form.walk() if not part.is_multipart()]
    assert parts == [("1&2", None), ("", "a%22.png")]
    assert (plain.header(b"content-type").decode(), plain.body) == (types[1], b"units=1%262&photo=")


def test_a_har_file_names_the_writes_that_it_leaves_out(tmp_path: Path) -> None:
    session = saved_session(tmp_path, {}, {"url": "http://shop.example?a"}, {"url": "http://shop.example:81/pay"})
    assert [exchange.request.target for exchange in session.exchanges] == [b"/sell", b"/?a"]
    assert session.other_writes == ["1 to shop.example:81"]


def test_a_har_file_may_have_time_zones_cookie_lists_and_binary_bodies(tmp_path: Path) -> None:
    earlier = {"time": "2027-01-01T07:00:00+08:00", "postData": {"text": "/w==", "encoding": "base64"}}
    first, second = saved_session(tmp_path, {"cookies": [{"name": "a", "value": "1"}]}, earlier).exchanges
    assert (first.request.body, second.cookies) == (b"\xff", {"a": "1"})


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        (b'{"error":"\\u5e93\\u5b58","token":"0123456789abcdef01234567"}', '{"error": "库存", "token": "***"}'),
        (b"<html><style>a {}</style><h1>Bad &amp; wrong</h1>", "Bad & wrong"),
        (b"\x1f\x8b\x08\x00", ""),
    ],
)
def test_a_response_is_shown_without_markup_and_tokens(body: bytes, shown: str) -> None:
    assert summary_of(WebExchange("POST", b"/", 400, body=bytearray(body))) == f"status 400 {shown}".strip()
