"""Tests that a request whose handler raises gets an error response, for every API and version."""

from typing import Any

import pytest
from tests.servers.compat.kafka.cases.harness import codes
from tests.servers.unit.kafka.client_requests import batch, begin_produce, fetch, fetch_topic, one_node, produce, values
from tests.support.kafka_nodes import Client

from quorate.common import internal_errors
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import Api, Message
from quorate.servers.kafka.protocol.messages import schemas_of
from quorate.servers.kafka.protocol.schema import Field

pytestmark = [pytest.mark.slow, pytest.mark.planted_bugs]

UNNAMED = (Api.CREATE_ACLS, Api.DELETE_ACLS, Api.DESCRIBE_LOG_DIRS)
"""APIs whose response rows do not repeat a name from the request."""


def bug(*_: object) -> Any:
    raise RuntimeError("a planted bug")


def sample(fields: list[Field], version: int) -> Message:
    """Return a message with one item in every array, "named" in every string, and 1 in every number."""
    message: Message = {}
    for field in fields:
        if field.within(version) and field.tag < 0:
            value: object = sample(field.fields, version) if field.fields else 1 if field.type[0] == "i" else None
            value = "named" if field.type == "string" else bytes(range(16)) if field.type == "uuid" else value
            if value is not None:
                message[field.name] = [value] if field.array else value
    return message


def test_every_api_and_version_reports_a_handler_error() -> None:
    nodes, client = one_node()
    broker = nodes.nodes[1].broker
    assert broker is not None
    served = client.request(Api.API_VERSIONS, 0)["api_keys"]
    broker.connections.run = bug
    for row in served:
        api = Api(row["api_key"])
        request_schema, _ = schemas_of(api)
        for version in range(max(request_schema.first, row["min_version"]), row["max_version"] + 1):
            response = client.begin(api, version, **sample(request_schema.fields, version))
            nodes.until(lambda: bool(response() or client.close_reason))  # noqa: B023
            found = response()
            assert set(codes(found)) == {-1}, (api, version, found)
            if found is not None and not found.get("error_code") and api not in UNNAMED:
                assert "named" in repr(found) or repr(bytes(range(16))) in repr(found), (api, version, found)


def test_response_without_an_error_field_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, client = one_node()
    monkeypatch.setattr("quorate.servers.kafka.network.dispatch.decode_request", bug)
    response = client.begin(Api.METADATA, 9, topics=None)
    nodes.until(lambda: bool(client.close_reason))
    assert response() is None


@pytest.mark.patches
def test_failed_produce_with_acks_0_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, client = one_node("t")
    monkeypatch.setattr("quorate.servers.kafka.apis.produce.ClientBatch", bug)
    begin_produce(client, "t", batch("a"), acks=0)
    nodes.until(lambda: bool(client.close_reason))


@pytest.mark.patches
def test_produce_that_fails_after_its_write_gets_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    _, client = one_node("t")
    monkeypatch.setattr("quorate.servers.kafka.apis.produce.write_produce_response", bug)
    assert produce(client, "t", batch("a"), partition=0)["error_code"] == -1


@pytest.mark.patches
def test_produce_that_fails_in_a_later_time_slice_gets_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    _, client = one_node("t")
    monkeypatch.setattr("quorate.servers.kafka.apis.produce.SLICE", 0)
    monkeypatch.setattr(Request, "authorize", lambda _, __, ___, name: name == "t" or bug())
    rows = [{"name": name, "partition_data": [{"index": 3, "records": batch("a")}]} for name in "tu"]
    responses = client.request(Api.PRODUCE, 9, acks=1, topic_data=rows)["responses"]
    found = [
        (topic["name"], row["index"], row["error_code"]) for topic in responses for row in topic["partition_responses"]
    ]
    assert found == [("t", 3, -1), ("u", 3, -1)]


@pytest.mark.parametrize("woken", [False, True])
@pytest.mark.patches
def test_fetch_that_fails_after_waiting_gets_an_error(woken: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, client = one_node("t")
    response = client.begin(Api.FETCH, 12, max_wait_ms=1000, min_bytes=1, topics=[fetch_topic("t", 0)])
    nodes.advance(0.1)
    with monkeypatch.context() as patch:
        patch.setattr("quorate.servers.kafka.apis.fetch.write_fetch_response", bug)
        if woken:
            produce(Client(nodes, 1), "t", batch("a"))
        nodes.until(lambda: response() is not None)
    assert codes(response()) == (-1,)
    assert values(fetch(client, "t", 0)["records"]) == ["a"] * woken


def test_unencodable_response_becomes_an_error() -> None:
    nodes, client = one_node()
    broker = nodes.nodes[1].broker
    assert broker is not None
    broker.connections.run = lambda request: broker.connections.env.call_soon(lambda: request.respond({"groups": 1}))
    assert client.request(Api.LIST_GROUPS, 4)["error_code"] == -1


def test_partly_sent_response_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, client = one_node("t")
    produce(client, "t", batch("x" * 100_000))
    monkeypatch.setattr(type(client._connection), "send_file", bug)
    client.begin(Api.FETCH, 12, topics=[fetch_topic("t", 0)])
    nodes.until(lambda: bool(client.close_reason))


def test_watchdog_spares_requests_within_their_own_timeout() -> None:
    nodes, client = one_node("t")
    broker = nodes.nodes[1].broker
    assert broker is not None
    polling = client.begin(Api.FETCH, 12, max_wait_ms=60_000, min_bytes=1, topics=[fetch_topic("t", 0)])
    nodes.advance(0.1)
    broker.connections.run = lambda request: None
    lost, joining = Client(nodes, 1).begin(Api.HEARTBEAT, 4), Client(nodes, 1).begin(Api.JOIN_GROUP, 6)
    nodes.advance(0.1)
    broker.connections._watchdog.alert()
    nodes.advance(internal_errors.GRACE / 1e9 + 1)
    assert polling() is not None
    assert (codes(polling()), codes(lost()), joining()) == ((), (7,), None)
    nodes.advance(300)
    assert codes(joining()) == (7,)
