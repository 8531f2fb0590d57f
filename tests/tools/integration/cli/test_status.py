"""``quorate status`` and its probes, against fake servers with valid and invalid responses."""

import argparse
import json
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.support.up import Up

from quorate import builds
from quorate.cli.commands import status
from quorate.cluster.services.zookeeper import fields
from quorate.cluster.status import MAX_REPLY_BYTES
from quorate.common.time_units import SECOND

pytestmark = pytest.mark.slow

SRVR = """Zookeeper version: 3.8.0, built on 2022-02-25 08:49 UTC
Latency min/avg/max: 0/1.5/12
Received: 44
Sent: 43
Connections: 1
Outstanding: 0
Zxid: 0x300000007
Mode: follower
Node count: 9
"""
MNTR = "zk_version\t3.8.0\nzk_server_state\tfollower\nzk_watch_count\t5\nzk_global_sessions\t3\nzk_local_sessions\t1\n"
REFUSED = "mntr is not executed because it is not in the whitelist.\n"
PLAIN = {"json": False, "members_only": True, "cacert": "", "cert": "", "cert_key": ""}
"""A fake server cannot serve the client probe."""
FULL = PLAIN | {"members_only": False}
NOT_SERVING = "This ZooKeeper instance is not currently serving requests\n"


@contextmanager
def server(respond: Callable[[bytes], bytes | None]) -> Iterator[str]:
    """Run a server that replies with ``respond(command)``. None keeps the connection open without a reply."""
    listener = socket.create_server(("127.0.0.1", 0))
    kept = ExitStack()

    def serve() -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            reply = respond(connection.recv(4096)[:4])
            if reply is None:
                kept.enter_context(connection)
                continue
            with connection:
                try:
                    connection.sendall(reply)
                except OSError:
                    continue

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
    finally:
        # Closing the socket would not wake the thread from accept().
        listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        thread.join()
        kept.close()


def show(capsys: pytest.CaptureFixture[str], *members: str, timeout: float = 10.0) -> tuple[int, list[list[str]]]:
    result = status.run(argparse.Namespace(**PLAIN, members=list(members), wait=0.0, timeout=timeout))
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert rows[0][:6] == ["MEMBER", "ROLE", "EPOCH", "ZXID", "SESSIONS", "WATCHES"]
    return result, rows[1:]


def test_all_columns(capsys: pytest.CaptureFixture[str]) -> None:
    with server(lambda word: (MNTR if word == b"mntr" else SRVR).encode()) as address:
        assert show(capsys, address) == (
            0,
            [[address, "follower", "3", "0x300000007", "4", "5", "0/1.5/12", "-"]],
        )


def test_member_that_allows_only_srvr(capsys: pytest.CaptureFixture[str]) -> None:
    with server(lambda word: (REFUSED if word == b"mntr" else SRVR).encode()) as address:
        assert show(capsys, address) == (0, [[address, "follower", "3", "0x300000007", "-", "-", "0/1.5/12", "-"]])


def test_unavailable_members(capsys: pytest.CaptureFixture[str]) -> None:
    with (
        server(lambda word: (MNTR if word == b"mntr" else SRVR).encode()) as good,
        server(lambda word: NOT_SERVING.encode()) as electing,
        server(lambda word: b"") as closing,
        server(lambda word: b"x" * (MAX_REPLY_BYTES + 1)) as flooding,
        socket.create_server(("127.0.0.1", 0)) as unused,
    ):
        dead = f"127.0.0.1:{unused.getsockname()[1]}"
        unused.close()
        result = status.run(
            argparse.Namespace(**PLAIN, members=[f"{good},{electing}", closing, flooding, dead], wait=0.0, timeout=10.0)
        )
        lines = capsys.readouterr().out.splitlines()[1:]
    assert result == 1
    assert lines[0].split()[:2] == [good, "follower"]
    assert lines[1].startswith(electing)
    assert "not serving" in lines[1]
    assert "unreachable (the connection was closed without a response)" in lines[2]
    assert "unreachable (the response is too long)" in lines[3]
    assert "unreachable (Connection refused)" in lines[4]
    assert [line.partition(": ")[0] for line in lines[5:]] == [electing, closing, flooding, dead]


def test_silent_member_times_out(capsys: pytest.CaptureFixture[str]) -> None:
    with server(lambda word: None) as address:
        assert status.run(argparse.Namespace(**PLAIN, members=[address], wait=0.0, timeout=0.05)) == 1
    assert "unreachable (no response in time)" in capsys.readouterr().out


def test_ipv6_and_unknown_hosts(capsys: pytest.CaptureFixture[str]) -> None:
    assert (
        status.run(argparse.Namespace(**PLAIN, members=["[::1]:1", "host.invalid:2181"], wait=0.0, timeout=10.0)) == 1
    )
    lines = capsys.readouterr().out.splitlines()
    assert lines[1].startswith("[::1]:1 ")
    assert lines[2].startswith("host.invalid:2181  unreachable (")


def test_fields_parses_mntr_and_srvr() -> None:
    assert fields(MNTR)["zk_watch_count"] == "5"
    assert fields(SRVR)["Latency min/avg/max"] == "0/1.5/12"
    assert fields(NOT_SERVING) == {}


def test_member_receives_only_its_own_probes(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Servers log every foreign request, and health checks repeat indefinitely."""
    monkeypatch.setattr(status, "_FIRST_TIMEOUT", 10 * SECOND)
    requests: list[bytes] = []

    def respond(word: bytes) -> bytes:
        requests.append(word)
        return (MNTR if word == b"mntr" else SRVR).encode()

    with server(respond) as address:
        show(capsys, address)
    assert sorted(requests) == [b"mntr", b"srvr"]


def test_identified_member_is_not_probed_for_other_services(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status, "_FIRST_TIMEOUT", 10 * SECOND)
    requests: list[bytes] = []

    def redis(word: bytes) -> bytes:
        requests.append(word)
        text = b"role:master\r\nconnected_slaves:0\r\nmaster_repl_offset:0\r\n"
        return b"$%d\r\n%s\r\n" % (len(text), text) if word == b"INFO" else b""

    def late(word: bytes) -> bytes:
        return SRVR.encode() if requests.count(b"INFO") > 4 else b""

    with server(redis) as address, server(late) as other:
        assert status.run(argparse.Namespace(**PLAIN, members=[address, other], wait=60.0, timeout=10.0)) == 0
    assert "master" in capsys.readouterr().out
    assert requests.count(b"srvr") == 2, "once as the first guess, once with all the rest"


def test_waits_for_data_folder_to_be_created(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """``quorate up &`` and ``quorate status --wait`` start at the same time."""
    folder = str(tmp_path / "data")
    started: list[Up] = []

    def start(seconds: float) -> None:
        if not started:
            started.append(Up("--data-dir", folder, "--services", "zookeeper=1"))
            addresses.extend(started[0].addresses())

    addresses: list[str] = []
    monkeypatch.setattr("quorate.cli.commands.status.time.sleep", start)
    try:
        assert status.run(argparse.Namespace(**FULL, members=[], data_dir=folder, wait=120.0, timeout=10.0)) == 0
    finally:
        monkeypatch.undo()
        for up in started:
            up.end()
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == ["MEMBER", *addresses]


def test_servers_report_their_own_build(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(builds.VARIABLE, "interpreted")
    folder = str(tmp_path / "data")
    up = Up("--data-dir", folder, "--services", "zookeeper=1,kv=1,kafka=1")
    try:
        options = FULL | {"json": True}
        assert status.run(argparse.Namespace(**options, members=[], data_dir=folder, wait=120.0, timeout=60.0)) == 0
    finally:
        up.end()
    members = map(json.loads, capsys.readouterr().out.splitlines())
    found = {member["service"]: member["details"]["build"] for member in members}
    assert found == dict.fromkeys(("zookeeper", "kv", "kafka"), "interpreted")


def test_waiting_message_is_printed_once_on_a_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    requests: list[bytes] = []

    def late(word: bytes) -> bytes:
        requests.append(word)
        return SRVR.encode() if requests.count(b"srvr") > 4 else b""

    with server(late) as address:
        assert status.run(argparse.Namespace(**PLAIN, members=[address], wait=60.0, timeout=10.0)) == 0
    assert capsys.readouterr().err == f"quorate: waiting up to 60 s for {address}\n"
