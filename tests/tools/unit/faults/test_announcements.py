"""The rewriting of the addresses that Kafka and Sentinel announce."""

from collections.abc import Callable
from typing import Any

import pytest

from quorate.errors import RemoteProtocolError
from quorate.faults.announcements import kafka, sentinel
from quorate.servers.kafka.protocol import Api, Message, RequestHeader, decode_response, encode_request, encode_response
from quorate.servers.kafka.protocol.apis import NEVER, VERSIONS
from quorate.servers.sentinel.protocol.resp import Push, command, encode

BROKER = {"host": "upstream", "port": 9092}


def route(service: str, host: str, port: int) -> tuple[str, int]:
    return f"{service}-proxy", port + 1


def bytewise(rewrite: Callable[[bytes], bytes], data: bytes) -> bytes:
    return b"".join(rewrite(bytes([byte])) for byte in data)


def exchange(rewriter: kafka.KafkaRewriter, api: Api, version: int, response: Message) -> Message:
    request = encode_request(api, version, 7, "test", {"acks": 1} if api is Api.PRODUCE else {})
    assert bytewise(rewriter.request, request) == request
    frame = bytewise(rewriter.response, encode_response(RequestHeader(api, version, 7, None), response))
    return decode_response(api, version, frame[4:])[1]


@pytest.mark.parametrize(
    ("api", "version", "field"),
    [
        (Api.METADATA, 0, "brokers"),
        (Api.METADATA, 13, "brokers"),
        (Api.DESCRIBE_CLUSTER, 2, "brokers"),
        (Api.FIND_COORDINATOR, 3, ""),
        (Api.FIND_COORDINATOR, 4, "coordinators"),
        (Api.PRODUCE, 10, "node_endpoints"),
        (Api.FETCH, 16, "node_endpoints"),
    ],
)
def test_brokers_are_announced_with_the_address_of_the_proxy(api: Api, version: int, field: str) -> None:
    rewriter = kafka.KafkaRewriter(route)
    rewriter.request(encode_request(Api.PRODUCE, 10, 6, "test", {"acks": 0}))
    response = exchange(rewriter, api, version, {field: [BROKER]} if field else BROKER)
    broker = response[field][0] if field else response
    assert (broker["host"], broker["port"]) == ("kafka-proxy", 9093)


def test_unknown_versions_are_neither_offered_nor_passed() -> None:
    newest, rewriter = VERSIONS[Api.METADATA][1], kafka.KafkaRewriter(route)
    offered = [{"api_key": key, "max_version": newest + 1} for key in (Api.METADATA, Api.SHARE_FETCH, 999)]
    response = exchange(rewriter, Api.API_VERSIONS, 3, {"api_keys": offered})
    assert response["api_keys"] == [{"api_key": Api.METADATA, "min_version": 0, "max_version": newest}]
    request = encode_request(Api.METADATA, newest, 8, "test", {})
    assert rewriter.request(request[:4] + b"\0\x12\0\x63" + request[8:])[6:8] == NEVER.to_bytes(2)
    with pytest.raises(RemoteProtocolError, match=f"does not support version {newest + 1} of METADATA"):
        rewriter.request(request[:6] + (newest + 1).to_bytes(2) + request[8:])


def test_the_bare_tokens_of_the_first_sasl_handshake_pass() -> None:
    rewriter, token = kafka.KafkaRewriter(route), b"\0\0\0\x0b\0Ann\0secret"
    exchange(rewriter, Api.SASL_HANDSHAKE, 0, {})
    assert (rewriter.request(token), rewriter.response(bytes(4))) == (token, bytes(4))
    assert exchange(rewriter, Api.METADATA, 1, {"brokers": [BROKER]})["brokers"][0]["port"] == 9093


def replies(redis: bytes, other: bytes, port: bytes) -> list[Any]:
    """Return a sentinel's replies, in which Redis servers are on the host ``redis``, and sentinels on ``other``."""
    master = {b"master-host": redis, b"master-port": port}
    return [
        [redis, port],
        None,
        [b"pong", b"1"],
        {b"name": b"mymaster", b"ip": redis, b"port": port, b"flags": b"master"},
        [{b"name": b"%b:%b" % (redis, port), b"ip": redis, b"port": port, b"flags": b"slave", **master}] * 2,
        [{b"name": b"id", b"ip": other, b"port": port, b"flags": b"sentinel"}],
        Push([b"message", b"+switch-master", b" ".join([b"mymaster", redis, port, redis, port])]),
        Push([b"pmessage", b"*", b"+switch-master", b" ".join([b"mymaster", redis, port, redis, port])]),
    ]


@pytest.mark.parametrize("protocol", [2, 3])
def test_sentinels_announce_the_addresses_of_the_proxy(protocol: int) -> None:
    rewriter = sentinel.SentinelRewriter(route)
    bytewise(rewriter.request, command("SENTINEL", "get-master-addr-by-name", "mymaster"))
    sent = b"".join(encode(reply, protocol) for reply in replies(b"10.0.0.1", b"10.0.0.1", b"6379"))
    expected = b"".join(encode(reply, protocol) for reply in replies(b"redis-proxy", b"sentinel-proxy", b"6380"))
    assert rewriter.response(sent) == bytewise(rewriter.response, sent) == expected
