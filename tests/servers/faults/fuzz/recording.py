"""Records the requests of real clients through a proxy, as seed input for the fuzzer."""

import contextlib
import socket
from collections.abc import Callable, Iterator

import redis
from kafka import KafkaConsumer
from kazoo.client import KazooClient
from tests.support.flaky_proxy import FlakyProxy
from tests.support.limits import TIMEOUT_S

from quorate.clients.kv.sync import Client
from quorate.testing import Cluster

Streams = dict[str, list[list[bytes]]]
"""The chunks that the client sent on each connection, by port name."""


class _Recorder(FlakyProxy):
    """A proxy that records requests and never drops a connection."""

    def __init__(self, target: str) -> None:
        super().__init__(0.0)
        self.target = target
        self.streams: list[list[bytes]] = []

    def _forward_requests(self, client: socket.socket, server: socket.socket) -> None:
        chunks: list[bytes] = []
        self.streams.append(chunks)
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                chunks.append(data)
                server.sendall(data)
        self._disconnect(client, server)


def _zookeeper(address: str) -> None:
    client = KazooClient(address, timeout=10.0)
    client.start(TIMEOUT_S)
    client.create("/recorded/a", b"1", makepath=True, ephemeral=True)
    client.get("/recorded/a", watch=lambda event: None)
    client.set("/recorded/a", b"2", version=0)
    client.get_children("/recorded", include_data=True)
    client.get_acls("/recorded")
    transaction = client.transaction()
    transaction.create("/recorded/b", b"", sequence=True)
    transaction.check("/recorded/a", 1)
    transaction.commit()
    client.sync("/recorded")
    client.delete("/recorded", recursive=True)
    client.stop()
    client.close()


def _store(address: str) -> None:
    with Client([address], timeout=TIMEOUT_S) as client:
        client.put("recorded/a", b"1")
        client.get("recorded/a")
        client.delete("recorded/a")


def _sentinel(address: str) -> None:
    host, _, port = address.partition(":")
    with redis.Redis(host, int(port), socket_timeout=TIMEOUT_S) as client:
        client.ping()
        client.sentinel_masters()
        client.sentinel_get_master_addr_by_name("mymaster")
        with client.pubsub() as events:
            events.psubscribe("*")
            events.get_message(timeout=TIMEOUT_S)


def _kafka(address: str) -> None:
    consumer = KafkaConsumer(bootstrap_servers=address)
    consumer.topics()
    consumer.close()


CLIENTS: dict[str, Callable[[str], None]] = {
    "zookeeper/client": _zookeeper,
    "kv/client": _store,
    "sentinel/client": _sentinel,
    "kafka/client": _kafka,
}


def recorded(cluster: Cluster) -> Streams:
    """Return the requests that each kind of client sends to the first member of its service."""
    return dict(_recorded(cluster))


def _recorded(cluster: Cluster) -> Iterator[tuple[str, list[list[bytes]]]]:
    for name, run_client in CLIENTS.items():
        service, _, port = name.partition("/")
        member = getattr(cluster, service)[1]
        recorder = _Recorder(f"127.0.0.1:{member.ports[port]}")
        with recorder:
            run_client(recorder.address)
        yield name, [chunks for chunks in recorder.streams if chunks]
