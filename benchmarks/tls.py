"""Measure the server's CPU cost of TLS: ``python -m benchmarks.tls``. A run takes about a minute.

The same requests go to each server alternately in plaintext and over TLS 1.3. The result is the server's CPU time per
request. The client keeps one request in flight on each of 16 connections.

``--write`` updates docs/reference/results.md. All child processes are stopped on exit or interrupt.
"""

import argparse
import signal
import socket
import ssl
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import trustme
from kafka import KafkaProducer
from kafka.admin import KafkaAdminClient, NewTopic
from tests.support.kafka import format_file
from tests.support.kv_cluster import format_store
from tests.support.processes import ServerProcess, free_ports, wait_until
from tests.support.zookeeper_wire import create_body, path_watch_body, set_body

from benchmarks import report
from benchmarks.usage import cpu_seconds
from quorate.common.jute import pack_buffer
from quorate.servers.kafka.protocol import Api, encode_request
from quorate.servers.kv.protocol import commands, wire
from quorate.servers.sentinel.protocol.resp import command
from quorate.servers.zookeeper.protocol.constants import Op

TIMEOUT = 60.0
HOST = "127.0.0.1"
CONNECTIONS = 16
PRE_ENCRYPTED = 50
"""The number of requests per connection that are encrypted in advance."""
SMALL, LARGE = bytes(100), bytes(100_000)
SILENCE_SECONDS = 0.2
"""A response is considered complete after this long without more data."""


class Port(NamedTuple):
    """A service's plaintext and TLS ports, and the requests to measure on them.

    ``plain`` and ``secure`` are (port, server process id). ``handshake`` is the first message on a connection.
    """

    name: str
    plain: tuple[int, int]
    secure: tuple[int, int]
    handshake: bytes
    requests: dict[str, bytes]


class Connection:
    """A client connection that expects every response to a request to have the same length.

    It encrypts requests in advance and only counts the bytes of responses. The client therefore takes the same time
    with and without TLS, and the server sees the same number of concurrent requests.
    """

    def __init__(self, port: int, tls: ssl.SSLContext | None, handshake: bytes) -> None:
        self._socket = socket.create_connection((HOST, port), TIMEOUT)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._tls: ssl.SSLObject | None = None
        self._out = ssl.MemoryBIO()
        if tls is not None:
            received = ssl.MemoryBIO()
            self._tls = tls.wrap_bio(received, self._out, server_hostname=HOST)
            while not self._try_handshake(self._tls):
                self.send(self._out.read())
                received.write(self._socket.recv(1 << 16))
            self.send(self._out.read())
        if handshake:
            self.send(self.encrypt(handshake))
            self._socket.recv(1 << 16)

    def _try_handshake(self, tls: ssl.SSLObject) -> bool:
        try:
            tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def measure(self, request: bytes) -> int:
        """Send a request and return the length of its response on the wire."""
        self.send(self.encrypt(request))
        size = len(self._socket.recv(1 << 20))
        self._socket.settimeout(SILENCE_SECONDS)
        try:
            while more := self._socket.recv(1 << 20):
                size += len(more)
        except TimeoutError:
            return size
        finally:
            self._socket.settimeout(TIMEOUT)
        raise SystemExit(f"the server closed the connection after {request[:80]!r}")

    def drain(self) -> None:
        """Discard pending data, such as the session tickets that follow a TLS handshake."""
        self._socket.setblocking(False)
        with suppress(BlockingIOError):
            while self._socket.recv(1 << 20):
                pass
        self._socket.settimeout(TIMEOUT)

    def encrypt(self, request: bytes) -> bytes:
        if self._tls is None:
            return request
        self._tls.write(request)
        return self._out.read()

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def receive(self, size: int) -> None:
        while size > 0:
            received = len(self._socket.recv(size))
            if not received:
                raise SystemExit("the server closed the connection")
            size -= received

    def close(self) -> None:
        self._socket.close()


def cost(port: tuple[int, int], tls: ssl.SSLContext | None, handshake: bytes, request: bytes, seconds: float) -> float:
    """Return the server's CPU time per request in microseconds."""
    number, pid = port
    with ExitStack() as opened:
        connections = [opened.enter_context(closing(Connection(number, tls, handshake))) for _ in range(CONNECTIONS)]
        for connection in connections:
            connection.send(connection.encrypt(request))
        time.sleep(SILENCE_SECONDS)
        for connection in connections:
            connection.drain()
        size = connections[0].measure(request)
        before, count, end = cpu_seconds([pid]), 0, time.monotonic() + seconds
        while time.monotonic() < end:
            encrypted_rounds = [
                [connection.encrypt(request) for connection in connections] for _ in range(PRE_ENCRYPTED)
            ]
            for requests in encrypted_rounds:
                for connection, data in zip(connections, requests, strict=True):
                    connection.send(data)
                # Read the last response first, so that the client sleeps once per round. Otherwise a slower server
                # would pay for waking the client on every response.
                for connection in reversed(connections):
                    connection.receive(size)
            count += CONNECTIONS * PRE_ENCRYPTED
        return (cpu_seconds([pid]) - before) / count * 1e6


@contextmanager
def servers(folder: Path) -> Iterator[list[Port]]:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(folder / "ca.pem"))
    issued = authority.issue_cert(HOST)
    issued.private_key_and_cert_chain_pem.write_to_path(str(folder / "both.pem"))
    issued.private_key_pem.write_to_path(str(folder / "node.key"))
    issued.cert_chain_pems[0].write_to_path(str(folder / "node.pem"))
    ports = free_ports(20)
    a, b, c, d, e, f, g, h, i, j, k, m, n = ports[:13]
    node = f'id = 1\npeer = "{HOST}:{{}}"\nclient = "{HOST}:{{}}"\nhttp = "{HOST}:{{}}"\n'
    files = {
        "zookeeper": f"""dataDir={folder}/zookeeper.data\nclientPort={a}\nsecureClientPort={b}
            admin.enableServer=false\nmaxClientCnxns=0
            ssl.keyStore.location={folder}/both.pem\nssl.trustStore.location={folder}/ca.pem\nssl.clientAuth=none\n""",
        "plain": f'[node]\nid = 1\ndata_dir = "plain.data"\n[kv]\n[[kv.members]]\n{node.format(c, d, e)}',
        "secure": f'[node]\nid = 1\ndata_dir = "secure.data"\n[kv]\n[[kv.members]]\n{node.format(f, g, h)}'
        '[tls]\ncertificate = "node.pem"\nkey = "node.key"\nauthority = "ca.pem"\n',
        "sentinel": f"""bind {HOST}\nport {i}\ntls-port {j}\ntls-auth-clients no\nsentinel monitor m {HOST} 1 1
            tls-cert-file {folder}/node.pem\ntls-key-file {folder}/node.key\ntls-ca-cert-file {folder}/ca.pem\n""",
        "kafka": f"""process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{HOST}:{k}
            listeners=PLAIN://{HOST}:{m},SECURE://{HOST}:{n},CONTROLLER://{HOST}:{k}
            controller.listener.names=CONTROLLER\ninter.broker.listener.name=PLAIN
            listener.security.protocol.map=PLAIN:PLAINTEXT,SECURE:SSL,CONTROLLER:PLAINTEXT\nlog.dirs={folder}/kafka.data
            ssl.keystore.type=PEM\nssl.keystore.location={folder}/both.pem\n""",
    }
    subcommands = {"plain": "serve", "secure": "serve"}
    running = {}
    try:
        for name, text in files.items():
            (folder / name).write_text("\n".join(line.strip() for line in text.splitlines()) + "\n")
            if name in subcommands:
                format_store(folder / name)
            elif name == "kafka":
                format_file(folder / name)
            command_line = [sys.executable, "-m", "quorate", subcommands.get(name, name), str(folder / name)]
            running[name] = ServerProcess(command_line, folder / f"{name}.log")
            running[name].start()
        for number in (a, b, d, e, g, h, i, j, m, n):
            wait_until(lambda number=number: _is_listening(number), TIMEOUT, f"port {number} listens")  # type: ignore[misc]
        pids = {name: server.pid for name, server in running.items()}
        yield [
            Port("ZooKeeper", (a, pids["zookeeper"]), (b, pids["zookeeper"]), ZOOKEEPER_HANDSHAKE, ZOOKEEPER),
            Port("key-value store", (d, pids["plain"]), (g, pids["secure"]), STORE_HANDSHAKE, STORE),
            Port("sentinel", (i, pids["sentinel"]), (j, pids["sentinel"]), b"", SENTINEL),
            Port("Kafka", (m, pids["kafka"]), (n, pids["kafka"]), b"", KAFKA),
        ]
    finally:
        for server in running.values():
            server.stop()


def _is_listening(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex((HOST, port)) == 0


def _zookeeper(op: int, body: bytes) -> bytes:
    return pack_buffer(struct.pack(">ii", 1, op) + body)


def _store(op: int, body: bytes) -> bytes:
    return wire.request(1, op, body)


def _put(key: bytes, value: bytes) -> bytes:
    write = commands.Write(commands.PUT, key, value)
    command_ = commands.pack_command(commands.COMMIT, commands.commit_body((), (write,)))
    return _store(wire.WRITE, wire.U32.pack(0) + command_)


def _fetch(topic: str) -> bytes:
    partition = {"partition": 0, "partition_max_bytes": 1}
    fields = {
        "replica_id": -1,
        "max_wait_ms": 0,
        "max_bytes": 1,
        "topics": [{"topic": topic, "partitions": [partition]}],
    }
    return encode_request(Api.FETCH, 11, 1, "tls", fields)


ZOOKEEPER_HANDSHAKE = pack_buffer(struct.pack(">iqiq", 0, 0, 40_000, 0) + pack_buffer(bytes(16)))
ZOOKEEPER = {
    "read": _zookeeper(Op.GET_DATA, path_watch_body("/small")),
    "read of 100 kB": _zookeeper(Op.GET_DATA, path_watch_body("/large")),
    "write": _zookeeper(Op.SET_DATA, set_body("/written", SMALL)),
}
STORE_HANDSHAKE = _store(wire.HELLO, wire.MAGIC + bytes((wire.VERSION,)))
STORE = {
    "read": _store(wire.GET, wire.GET_HEAD.pack(0, 0) + b"small"),
    "read of 100 kB": _store(wire.GET, wire.GET_HEAD.pack(0, 0) + b"large"),
    "write": _put(b"written", SMALL),
}
SENTINEL = {"get-master-addr-by-name": command("sentinel", "get-master-addr-by-name", "m")}
KAFKA = {
    "metadata": encode_request(Api.METADATA, 9, 1, "tls", {"topics": [{"name": "small"}]}),
    "fetch": _fetch("small"),
    "fetch of 100 kB": _fetch("large"),
}


def fill(ports: Sequence[Port]) -> None:
    """Create the data that the read requests fetch."""
    zookeeper, store, _, kafka = ports
    with closing(Connection(zookeeper.plain[0], None, zookeeper.handshake)) as connection:
        for path, data in (("/small", SMALL), ("/large", LARGE), ("/written", SMALL)):
            connection.measure(_zookeeper(Op.CREATE, create_body(path, data)))
    for number, _pid in (store.plain, store.secure):
        with closing(
            Connection(number, None if number == store.plain[0] else _unverified_context(), store.handshake)
        ) as connection:
            for key, value in ((b"small", SMALL), (b"large", LARGE)):
                connection.measure(_put(key, value))
    address = f"{HOST}:{kafka.plain[0]}"
    admin = KafkaAdminClient(bootstrap_servers=address)
    admin.create_topics([NewTopic("small", 1, 1), NewTopic("large", 1, 1)])
    admin.close()
    producer = KafkaProducer(bootstrap_servers=address, acks="all")
    for topic, value in (("small", SMALL), ("large", LARGE)):
        producer.send(topic, value).get(TIMEOUT)
    producer.close()


def _unverified_context() -> ssl.SSLContext:
    """Return a client context that does not verify the server's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.tls", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.4, help="duration per request type and round")
    parser.add_argument("--only", default="", help="measure only the ports whose names contain this text")
    arguments = report.parse(parser)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    machine = f"{report.machine(ssl.OPENSSL_VERSION)}; medians of {arguments.rounds} rounds of {arguments.seconds:g} s."
    lines = ["| port | request | plaintext, µs | TLS, µs | ratio |", "| --- | --- | ---: | ---: | ---: |"]
    with tempfile.TemporaryDirectory(prefix="quorate-tls-") as folder, servers(Path(folder)) as ports:
        fill(ports)
        for port in ports:
            for name, request in port.requests.items() if arguments.only in port.name else ():
                rounds = [
                    (
                        cost(port.plain, None, port.handshake, request, arguments.seconds),
                        cost(port.secure, _unverified_context(), port.handshake, request, arguments.seconds),
                    )
                    for _ in range(arguments.rounds)
                ]
                plain, secure = (statistics.median(costs) for costs in zip(*rounds, strict=True))
                ratio = statistics.median(with_tls / without for without, with_tls in rounds)
                lines.append(f"| {port.name} | {name} | {plain:.0f} | {secure:.0f} | {ratio:.2f} |")
                print(lines[-1], file=sys.stderr, flush=True)
    text = "\n".join([*lines, "", machine])
    print(text)
    if arguments.write:
        report.write("tls", text)


if __name__ == "__main__":
    main()
