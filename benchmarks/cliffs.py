"""Measure the costs that appear only while data changes, in this checkout and in another one. Lower is better."""

import os
import selectors
import signal
import socket
import ssl
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

import trustme
from tests.support.kafka_wire import Wire
from tests.support.processes import free_ports
from tests.support.zookeeper_wire import NO_PASSWORD, path_watch_body

from benchmarks.comparison import Comparison, Figures, Part, Sample, options
from benchmarks.growth.kafka import Kafka
from benchmarks.growth.measurement import TIMEOUT_S, Measurement
from benchmarks.growth.registry import Registry
from benchmarks.growth.service import Service
from benchmarks.growth.zookeeper import ZooKeeper
from benchmarks.kafka import compaction, raw
from benchmarks.registry.parts import EUREKA_API
from quorate.common.jute import pack_buffer
from quorate.kafka.protocol import Api
from quorate.kafka.protocol.batches import Record, build
from quorate.zookeeper.protocol.constants import Op

_READERS, _IN_FLIGHT = 32, 100
_HANDSHAKE = pack_buffer(struct.pack(">iqiq", 0, 0, 120_000, 0) + pack_buffer(NO_PASSWORD) + b"\0")
_EXISTS = pack_buffer(struct.pack(">ii", 1, Op.EXISTS) + path_watch_body("/"))
_EXISTS_RESPONSE_BYTES = 88
_READS = 20
_TLS_IDLE_S = 3

_Service = TypeVar("_Service", bound=Service)


class _Checkout:
    """Starts the servers of one kind."""

    def __init__(self, comparison: Comparison, kind: str) -> None:
        self._comparison = comparison
        self._prefix = comparison.prefix(kind)

    @contextmanager
    def running(self, service: type[_Service], size: int, **fields: Any) -> Iterator[_Service]:
        measurement = Measurement(self._comparison.size(size))
        with tempfile.TemporaryDirectory(prefix="quorate-cliffs-") as folder, service(measurement) as started:
            started.start(Path(folder), **{"prefix": self._prefix, **fields})
            yield started


def _memory_mib(service: Service) -> float:
    service.measurement.record_memory()
    return service.measurement.megabytes * 1e6 / (1 << 20)


def _overwrites(checkout: _Checkout) -> Figures:
    figures = {}
    with checkout.running(Registry, 400_000) as registry:
        for half in (1, 2):
            registry.value_bytes()
            writes = half * registry.size // 200
            figures[f"Consul: memory after {writes:,} writes of 200 kB to one key (MiB)"] = _memory_mib(registry)
    with checkout.running(ZooKeeper, 700_000) as zookeeper:
        zookeeper.value_bytes()
        writes = zookeeper.size // 1000
        figures[f"ZooKeeper: memory after {writes:,} writes of 1 MB to one znode (MiB)"] = _memory_mib(zookeeper)
    return figures


def _new_clients(checkout: _Checkout) -> Figures:
    with checkout.running(ZooKeeper, 500) as zookeeper, selectors.DefaultSelector() as selector:
        member = zookeeper.leader

        def connect() -> socket.socket:
            client = zookeeper.enter_context(socket.create_connection((member.host, member.client_port), TIMEOUT_S))
            client.sendall(_HANDSHAKE)
            return client

        received = {connect(): 0 for _ in range(_READERS)}
        for reader in received:
            reader.recv(1 << 16)
        member.process.signal(signal.SIGSTOP)  # All connections arrive together, however slow this process is.
        for reader in received:
            reader.sendall(_EXISTS * _IN_FLIGHT)
        waiting = {connect() for _ in range(zookeeper.size)}
        for client in (*received, *waiting):
            selector.register(client, selectors.EVENT_READ, client)
        started = time.monotonic()
        member.resume()
        while waiting:
            for key, _ in selector.select():
                if not (data := key.data.recv(1 << 16)):
                    raise ConnectionError("ZooKeeper closed a connection")
                waiting.discard(key.data)
                if key.data in received:
                    count, received[key.data] = divmod(received[key.data] + len(data), _EXISTS_RESPONSE_BYTES)
                    key.data.sendall(_EXISTS * count)
        return {
            f"ZooKeeper: {zookeeper.size} clients connect to a busy server (ms)": 1000 * (time.monotonic() - started)
        }


def _read_ms(registry: Registry, target: str, change: Sequence[str] = ()) -> float:
    """Return the CPU milliseconds of a read. With ``change``, that request precedes each read."""
    used = 0.0
    for _ in range(_READS):
        if change:
            registry.send(change, registry.size + next(registry.numbers))
        used += registry.measurement.cost(lambda: registry.send(("GET", target, "")))[0]
    return 1000 * used / _READS


def _prefix_reads(checkout: _Checkout) -> Figures:
    with checkout.running(Registry, 51_200) as registry:
        target, label = "/v1/kv/own/?recurse", "Consul: reading five keys by prefix"
        _read_ms(registry, target)  # The first request imports modules.
        first = _read_ms(registry, target)
        registry.history()
        later = _read_ms(registry, target)
        return {f"{label}, at first (CPU ms)": first, f"{label}, after {registry.size:,} other writes (CPU ms)": later}


def _eureka_fetches(checkout: _Checkout) -> Figures:
    with checkout.running(Registry, 3000) as registry:
        registry.send_all(EUREKA_API.register)
        figures = {}
        for name, target in (("all", "/eureka/apps"), ("the delta of", "/eureka/apps/delta")):
            registry.send(("GET", target, ""))
            label = f"Eureka: fetching {name} {registry.size:,} instances after a registration (CPU ms)"
            figures[label] = _read_ms(registry, target, EUREKA_API.register)
        return figures


def _tls_buffers(checkout: _Checkout) -> Figures:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(context)
    (port,) = free_ports(1)
    with (
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.tempfile() as key_store,
        checkout.running(Kafka, 200, tls=(port, key_store)) as kafka,
    ):
        request = raw.produce_frame("own", build([Record(None, os.urandom(900_000), raw.now_ms())]))
        memory = []
        for _ in range(2):  # The first connections also fill the broker's caches.
            wires = [kafka.enter_context(Wire("127.0.0.1", port, TIMEOUT_S, context)) for _ in range(kafka.size)]
            for wire in wires:
                raw.call(wire, Api.API_VERSIONS, 0)
            for wire in wires:
                raw.produce(wire, [request])
                raw.fetch(wire, "own", 0)
            time.sleep(_TLS_IDLE_S)
            memory.append(_memory_mib(kafka))
    kilobytes = (memory[1] - memory[0]) * (1 << 20) / 1000 / kafka.size
    return {"Kafka: an idle TLS connection after 900 kB each way (kB)": kilobytes}


def _new_segment(checkout: _Checkout) -> Figures:
    with checkout.running(Kafka, 100_000) as kafka:
        kafka.producer_ids()
        kafka.roll()
        (turn,) = kafka.measurement.turns.values()
        return {f"Kafka: longest turn for a new segment with {kafka.size:,} producer ids (CPU ms)": 1000 * turn.cpu}


def _compaction(checkout: _Checkout) -> Figures:
    settings = {"log.initial.task.delay.ms": "100", "log.cleaner.backoff.ms": "100"}
    with checkout.running(Kafka, 1_000_000, settings=settings) as kafka:
        kafka.create("state", compaction.CONFIG)
        records = compaction.fill(kafka.wire, "state", kafka.size)
        used, _ = kafka.measurement.cost(lambda: compaction.compact(kafka.wire, "state", kafka.size))
        return {f"Kafka: compacting {kafka.size:,} keys (CPU µs per record)": 1e6 * used / records}


def _part(measure: Callable[[_Checkout], Figures], rounds: int | None) -> Callable[[Comparison], Iterator[Sample]]:
    return lambda comparison: (
        Sample(kind, measure(_Checkout(comparison, kind))) for kind in comparison.schedule(rounds=rounds)
    )


PARTS = {
    # One round is enough where the result hardly varies.
    "overwrites": (_part(_overwrites, 1), Part()),
    "connections": (_part(_new_clients, None), Part()),
    "prefix": (_part(_prefix_reads, 1), Part()),
    "eureka": (_part(_eureka_fetches, 1), Part()),
    "tls": (_part(_tls_buffers, 1), Part()),
    "segment": (_part(_new_segment, 1), Part()),
    "compaction": (_part(_compaction, None), Part()),
}


def main() -> int:
    comparison = Comparison(options("cliffs", __doc__, PARTS, seconds=0, original=False))
    return comparison.run("cliffs", PARTS, comparison)


if __name__ == "__main__":
    sys.exit(main())
