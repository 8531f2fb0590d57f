"""Tests for ApiVersions and for unsupported requests.

The expected responses are those of Kafka 4.4 (shared reference kafka-4.4, section 1).
"""

from typing import Any

import pytest
from tests.servers.unit.kafka.network.fake_client import Client, frame
from tests.support.clock import Clock

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.dispatch import Dispatcher
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_response, encode_request

pytestmark = pytest.mark.slow

SETTINGS = {
    "queued.max.request.bytes": -1,
    "socket.request.max.bytes": 100_000,
    "connections.max.idle.ms": 600_000,
    "max.connections": 5,
    "max.connections.per.ip": 5,
}


class Bench:
    def __init__(self) -> None:
        image = MetadataImage("cluster")
        image.features = {"metadata.version": 33}
        image.features_epoch = 9
        self.dispatcher = Dispatcher(1, image, {"metadata.version": (7, 33), "some.version": (0, 1)})
        self.dispatcher.add(
            {
                Api.PRODUCE: lambda request: None,
                Api.METADATA: lambda request: request.respond({"cluster_id": "cluster"}),
            }
        )
        config = ServerConfig(1, voters={}, log_dirs=["data"], values=SETTINGS)
        self.client = Client(SocketServer(Clock(), config, self.dispatcher.run))

    def request(self, version: int, **message: Any) -> Message:
        self.client.handler.received(encode_request(Api.API_VERSIONS, version, 7, None, message))
        correlation, response = decode_response(Api.API_VERSIONS, version, self.client.take_sent()[4:])
        assert correlation == 7
        return response


def test_apis_with_a_handler_are_advertised() -> None:
    response = Bench().request(0)
    assert [(row["api_key"], row["min_version"], row["max_version"]) for row in response["api_keys"]] == [
        (0, 0, 13),
        (3, 0, 13),
        (18, 0, 5),
    ]


def test_supported_and_finalized_features_are_advertised() -> None:
    software = {"client_software_name": "x", "client_software_version": "1"}
    bench = Bench()
    response = bench.request(4, **software)
    assert [row["name"] for row in response["supported_features"]] == ["metadata.version", "some.version"]
    assert response["finalized_features_epoch"] == 9
    assert [row["name"] for row in response["finalized_features"]] == ["metadata.version"]
    assert [row["name"] for row in bench.request(3, **software)["supported_features"]] == ["metadata.version"]


def test_unknown_api_versions_version_gets_a_version_0_response() -> None:
    bench = Bench()
    bench.client.handler.received(frame(Api.API_VERSIONS, 99, 7, b"\0garbage"))
    _, response = decode_response(Api.API_VERSIONS, 0, bench.client.take_sent()[4:])
    assert response["error_code"] == ErrorCode.UNSUPPORTED_VERSION
    assert [(row["api_key"], row["max_version"]) for row in response["api_keys"]] == [(18, 5)]
    assert bench.request(0)["error_code"] == 0
    with pytest.raises(RemoteProtocolError):
        bench.client.handler.received(frame(Api.API_VERSIONS, 99, 7))


@pytest.mark.parametrize("name", ["", "my client!", "-a"])
def test_invalid_client_software_name_is_rejected(name: str) -> None:
    bench = Bench()
    response = bench.request(3, client_software_name=name, client_software_version="1")
    assert (response["error_code"], response["api_keys"]) == (ErrorCode.INVALID_REQUEST, [])
    assert bench.request(0)["error_code"] == 0


@pytest.mark.parametrize(
    ("cluster", "node", "code"),
    [
        ("cluster", 1, ErrorCode.NONE),
        (None, -1, ErrorCode.NONE),
        ("other", 1, ErrorCode.REBOOTSTRAP_REQUIRED),
        ("cluster", 2, ErrorCode.REBOOTSTRAP_REQUIRED),
        (None, 1, ErrorCode.INVALID_REQUEST),
        ("cluster", -1, ErrorCode.INVALID_REQUEST),
    ],
)
def test_expected_cluster_and_node_id_are_checked(cluster: str | None, node: int, code: ErrorCode) -> None:
    software = {"client_software_name": "x", "client_software_version": "1"}
    assert Bench().request(5, **software, cluster_id=cluster, node_id=node)["error_code"] == code


@pytest.mark.parametrize(
    ("api", "version"), [(Api.PRODUCE, 2), (Api.PRODUCE, 14), (Api.FETCH, 4), (Api.METADATA, 14), (Api.VOTE, 0)]
)
def test_unsupported_api_or_version_closes_the_connection(api: Api, version: int) -> None:
    with pytest.raises(RemoteProtocolError):
        Bench().client.handler.received(frame(api, version, 1, b"\0" * 20))
