"""Reading the routes of an OpenAPI document."""

import re
from pathlib import Path

import pytest

from quorate.errors import UsageError
from quorate.explore.requests.generation import openapi

pytestmark = pytest.mark.slow

POST = "post: {responses: {'200': {description: fine}}}"


def read(folder: Path, text: str) -> openapi.Document:
    (folder / "sell.yaml").write_text(POST)
    (folder / "empty.yaml").write_text("summary: nothing")
    (folder / "api.yaml").write_text(f"openapi: 3.1.0\n{text}")
    return openapi.read(folder / "api.yaml")


@pytest.mark.parametrize(
    ("text", "routes"),
    [
        ("paths: {/sell: {$ref: sell.yaml}}", ["POST /sell"]),
        ("paths: {/sell: {$ref: sell.yaml, put: {}}}", ["POST /sell", "PUT /sell"]),
        ("paths: {/sell: {POST: {}, additionalOperations: {COPY: {}}}}", ["COPY /sell", "POST /sell"]),
        (f"paths:\n  x-order: 1\n  /sell:\n    {POST}\t# a note\nx-day: 0000-00-00", ["POST /sell"]),
        (
            "servers: [{url: '/{version}', variables: {version: {default: v1}}}]\npaths: {/sell: {$ref: sell.yaml}}",
            ["POST /v1/sell"],
        ),
        ("paths: {'/a/{name}': {put: {}}, /a/me: {put: {}}}", ["PUT /a/me", "PUT /a/{id}"]),
    ],
)
def test_each_route_is_listed(tmp_path: Path, text: str, routes: list[str]) -> None:
    document = read(tmp_path, text)
    assert ([*map(str, document.operations)], document.unread) == (routes, [])


@pytest.mark.parametrize("item", ["{$ref: missing.yaml}", "{$ref: empty.yaml}", "{$ref: '#/nowhere'}", "3"])
def test_a_path_that_cannot_be_read_is_named(tmp_path: Path, item: str) -> None:
    [(route, _)] = read(tmp_path, f"paths: {{/sell: {{$ref: sell.yaml}}, /pay: {item}}}").unread
    assert route == "* /pay"


def test_the_header_of_a_key_is_read(tmp_path: Path) -> None:
    schemes = "components: {securitySchemes: {key: {type: apiKey, in: header, name: x-token}}}"
    assert read(tmp_path, f"{schemes}\npaths: {{/a: {{put: {{}}}}}}").token_headers == ["x-token"]


def test_a_body_that_contains_itself_gets_fields_and_a_text_for_its_pattern(tmp_path: Path) -> None:
    node = "{$ref: '#/components/schemas/Node'}"
    fields = f"id: {{readOnly: true}}, code: {{type: string, pattern: '^X[0-9]{{3}}$'}}, next: {node}"
    schemas = f"components: {{schemas: {{Node: {{allOf: [{{required: [code]}}, {{properties: {{{fields}}}}}]}}}}}}"
    body = f"requestBody: {{content: {{application/json: {{schema: {node}}}}}}}"
    [operation] = read(tmp_path, f"{schemas}\npaths: {{/a: {{put: {{{body}}}}}}}").operations
    code, following = operation.fields
    assert (code.is_required, following.is_required, following.type) == (True, False, "object")
    assert re.fullmatch("X[0-9]{3}", code.examples[0])


@pytest.mark.parametrize(
    ("text", "reason"), [("", "found none"), ("paths: 3", "expected an OpenAPI document"), ("a: b: c", "line 2")]
)
def test_a_refusal_gives_its_reason(tmp_path: Path, text: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        read(tmp_path, text)
