"""Every service, in real processes, on a Python or a kernel that lacks the optional system calls."""

import os
import socket
import ssl
import struct
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
import redis
import trustme
from confluent_kafka import Consumer, Producer, TopicPartition
from kazoo.client import KazooClient
from tests.support.up import Up

from quorate.kv.client.sync import Client
from quorate.runtime.process import syscalls

OLD_PYTHON = """
import os
for name in ("RWF_NOWAIT", "preadv", "memfd_create", "MFD_CLOEXEC", "sendfile"):
    vars(os).pop(name, None)
"""
"""conda-forge's Python lacks RWF_NOWAIT, memfd_create and MFD_CLOEXEC."""


def sandbox() -> str:
    """Code that installs a seccomp filter, under which preadv2, sendfile, memfd_create and io_setup give ENOSYS."""
    numbers = {"x86_64": (327, 40, 319, 206), "aarch64": (286, 71, 279, 0)}[os.uname().machine]
    load_number, skip_unless_equal, end = 0x20, 0x15, 0x06
    enosys, allow = 0x50026, 0x7FFF0000
    program = [(load_number, 0, 0, 0)]
    for number in numbers:
        program += (skip_unless_equal, 0, 1, number), (end, 0, 0, enosys)
    program.append((end, 0, 0, allow))
    return f"""
import ctypes, struct
code = ctypes.create_string_buffer({b"".join(struct.pack("HBBI", *step) for step in program)!r})
prctl = ctypes.CDLL(None).prctl
assert prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
assert prctl(22, 2, struct.pack("HP", {len(program)}, ctypes.addressof(code))) == 0  # PR_SET_SECCOMP
"""


@pytest.fixture(params=["old Python", "sandbox"])
def missing(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Restrict every Python process that the test starts. Return the calls that they report as missing."""
    (tmp_path / "sitecustomize.py").write_text(sandbox() if request.param == "sandbox" else OLD_PYTHON)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    return "RWF_NOWAIT, sendfile, memfd_create" + (", io_submit" if request.param == "sandbox" else "")


def use_kafka(brokers: str) -> None:
    """A small response is copied from the page cache, and a large one is sent from its file."""
    producer = Producer({"bootstrap.servers": brokers})
    consumer = Consumer({"bootstrap.servers": brokers, "group.id": "g"})
    try:
        for offset, value in enumerate((b"small", os.urandom(900_000))):
            producer.produce("t", value, partition=0)
            assert producer.flush(60) == 0
            consumer.assign([TopicPartition("t", 0, offset)])
            message = consumer.poll(60)
            assert message is not None
            assert message.value() == value
    finally:
        consumer.close()


def use_every_service(services: dict[str, list[str]]) -> None:
    use_kafka(",".join(services["kafka"]))
    zookeeper = KazooClient(",".join(services["zookeeper"]))
    zookeeper.start(60)
    try:
        assert zookeeper.get(zookeeper.create("/a", b"1"))[0] == b"1"
    finally:
        zookeeper.stop()
        zookeeper.close()
    with Client(services["kv"]) as store:
        store.put("a", b"1")
    http = f"http://{services['consul'][0]}"
    with urllib.request.urlopen(f"{http}/v1/kv/a?raw") as response:
        assert response.read() == b"1"
    urllib.request.urlopen(
        urllib.request.Request(f"{http}/v1/agent/service/register", b'{"Name": "web"}', method="PUT")
    ).close()
    with urllib.request.urlopen(f"{http}/eureka/apps") as response:
        assert b"WEB" in response.read()
    host, port = services["sentinel"][0].split(":")
    with redis.Redis(host, int(port)) as sentinel:
        # The sentinel responds once the setting is on disk.
        assert sentinel.sentinel_set("mymaster", "parallel-syncs", "2")


def test_every_service_works(missing: str, tmp_path: Path) -> None:
    up = Up("--data-dir", str(tmp_path / "data"), "--nodes", "1", lines=7)
    try:
        use_every_service(up.services())
    finally:
        up.end()
    for service in ("zookeeper", "kafka", "kv", "sentinel"):
        log = (tmp_path / "data" / service / "1" / "log").read_text()
        assert f"lacks {missing}" in log
        assert "Traceback" not in log


def test_key_stores_load(missing: str, tmp_path: Path) -> None:
    """The server's side of a handshake needs both the key and the certificate."""
    authority = trustme.CA()
    authority.issue_cert("server").private_key_and_cert_chain_pem.write_to_path(tmp_path / "key.pem")
    code = """
import socket, ssl, sys
from quorate.runtime.process import syscalls
from quorate.runtime.tls.keystore import KeyStoreSource
from quorate.security.tls_settings import StoreFile
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
KeyStoreSource(StoreFile(sys.argv[1], "PEM"), None).load(context)
context.wrap_socket(socket.socket(fileno=0), server_side=True).sendall(", ".join(syscalls.missing()).encode())
"""
    context = ssl.create_default_context()
    authority.configure_trust(context)
    ours, theirs = socket.socketpair()
    with subprocess.Popen([sys.executable, "-c", code, str(tmp_path / "key.pem")], stdin=theirs.fileno()):
        theirs.close()
        with context.wrap_socket(ours, server_hostname="server") as secured:
            assert secured.recv(100).decode().startswith(missing)


def test_a_secret_that_does_not_fit_the_pipe_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syscalls, "_MEMFD", False)
    with pytest.raises(OSError, match="too large"), syscalls.memory_file(bytes(16 << 20)):
        pass


def test_a_c_library_without_mallopt_and_prctl(monkeypatch: pytest.MonkeyPatch) -> None:
    syscalls.aio_numbers()  # its result is cached
    monkeypatch.setattr(syscalls, "_c_function", lambda name: None)
    syscalls.tune_allocator(-1, 1 << 20)
    syscalls.signal_on_parent_death(9)
    assert syscalls.missing()[-2:] == ["mallopt", "prctl"]
