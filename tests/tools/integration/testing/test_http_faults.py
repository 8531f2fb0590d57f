"""Rules for Consul's requests in each of the ways in which HTTP/1.1 frames a message."""

import socket
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

import pytest
from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S

from quorate.cluster.control_client import ControlClient
from quorate.common.address import split_host_port
from quorate.faults.protocols.consul import ConsulAdapter
from quorate.testing import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster(registry=1) as cluster:
        yield cluster


def test_one_connection_gets_errors_between_other_responses(cluster: Cluster) -> None:
    faults = cluster.registry.faults
    with closing(HTTPConnection(cluster.registry.consul, timeout=TIMEOUT_S)) as http:

        def status(method: str, target: str, *chunks: bytes) -> int:
            http.request(method, f"/v1/{target}", iter(chunks) if chunks else None, {"User-Agent": "shop"})
            response = http.getresponse()
            response.read()
            assert not response.will_close
            return response.status

        with faults.error("PUT", 500, query="cas", client="shop"):
            assert [status("PUT", "kv/a", b"1"), status("HEAD", "kv/a"), status("PUT", "kv/b?cas=0")] == [200, 200, 500]
        with faults.error("GET", 429):
            assert [status("HEAD", "kv/a"), status("GET", "kv/b?token=secret")] == [429, 404]
        with faults.error("PUT", 503, key="split", after_commit=True):
            assert status("PUT", "txn", b'[{"KV": {"Verb": "set", "Key": "sp', b'lit"}}]') == 503
        assert status("GET", "kv/split") == 200
    with closing(ControlClient(cluster.data_dir)) as control:
        lines = [str(each) for each in control.requests("consul")]
    assert "consul GET path=/v1/kv/b key=b query=token client=shop -> 404" in lines


def test_a_client_that_waits_before_it_sends_the_body(cluster: Cluster) -> None:
    address = split_host_port(cluster.registry.consul)
    with (
        cluster.registry.faults.error("PUT", 500),
        socket.create_connection(address, TIMEOUT_S) as sock,
        sock.makefile("rb") as lines,
    ):
        sock.sendall(b"PUT /v1/kv/c HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nConnection: close\r\n")
        sock.sendall(b"Content-Length: 1\r\n\r\n")
        assert lines.readline() + lines.readline() == b"HTTP/1.1 100 Continue\r\n\r\n"
        sock.sendall(b"1")
        assert lines.read().startswith(b"HTTP/1.1 500 ")


@pytest.mark.parametrize(
    "messages",
    [
        [b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 204 No Content\r\n\r\n"],
        [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", b"3;a=b\r\n0\r\n\r\n", b"0\r\nTrailer: 1\r\n\r\n"],
        [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", b"0\r\n\r\n", b"HTTP/1.1 304 \r\n\r\n"],
        [b"HTTP/1.0 200 OK\r\n\r\n", b"a", b"b"],
    ],
)
def test_responses_are_passed_on_as_they_arrive(messages: list[bytes]) -> None:
    adapter = ConsulAdapter()
    for message in messages:
        sizes = [adapter.response_size(bytearray(message[:end])) for end in range(1, len(message) + 1)]
        assert sizes == [0] * (len(message) - 1) + [len(message)]
    assert adapter.unfinished == (messages[-1] == b"b")
