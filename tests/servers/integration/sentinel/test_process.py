"""``quorate sentinel`` as a process: scripts, TLS, saved state, metrics, start-up and shutdown."""

import json
import os
import shlex
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import redis
import trustme
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, VALKEY, DataServer, Fleet, SentinelNode, client
from tests.support.snippets import snippet


def sentinel(folder: Path, *lines: str) -> SentinelNode:
    return SentinelNode(folder, OURS, lines)


def test_scripts_are_notified_of_a_failover(tmp_path: Path) -> None:
    script = tmp_path / "script"
    program = f"import json, sys; print(json.dumps(sys.argv[1:]), file=open({str(tmp_path / 'said')!r}, 'a'))"
    script.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-c", program])} "$@"\n')
    script.chmod(0o755)
    (tmp_path / "said").touch()
    lines = [f"sentinel {name} {MASTER_NAME} {script}" for name in ("notification-script", "client-reconfig-script")]

    def script_calls() -> list[list[str]]:
        return [json.loads(line) for line in (tmp_path / "said").read_text().splitlines()]

    with Fleet(tmp_path, [OURS], replicas=1, servers=VALKEY, down_after_ms=500, lines=lambda kind: lines) as fleet:
        old = fleet.ready()
        old.kill()
        new = fleet.switched(old)
        moved = [old.host, str(old.port), new.host, str(new.port)]
        wait_until(
            lambda: ["+switch-master", " ".join([MASTER_NAME, *moved])] in script_calls(), TIMEOUT_S, "the script runs"
        )
        odown = ["+odown", f"master {MASTER_NAME} {old.host} {old.port} #quorum 1/1"]
        wait_until(lambda: odown in script_calls(), TIMEOUT_S, "the script runs for +odown")
        wait_until(
            lambda: [MASTER_NAME, "leader", "start", *moved] in script_calls(), TIMEOUT_S, "the other script runs"
        )


@pytest.mark.slow
def test_documented_example_runs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = snippet("servers/sentinel.md", "from redis.sentinel")
    with Fleet(tmp_path, [OURS] * 3, replicas=1, servers=VALKEY) as fleet:
        fleet.ready()
        for written, node in zip((31181, 31182, 31183), fleet.sentinels, strict=True):
            text = text.replace(str(written), str(node.port))
        exec(compile(text, "servers/sentinel.md", "exec"), {})
    assert capsys.readouterr().out == "10\n"


@pytest.mark.slow
def test_dead_replicas_and_sentinels_are_evicted(tmp_path: Path) -> None:
    lines = [f"sentinel forget-{role}-after-milliseconds {MASTER_NAME} 100" for role in ("replicas", "sentinels")]
    with Fleet(tmp_path, [OURS] * 3, replicas=1, servers=VALKEY, down_after_ms=500, lines=lambda kind: lines) as fleet:
        fleet.ready()
        fleet.servers[1].kill()
        fleet.sentinels[2].kill()
        for one in fleet.sentinels[:2]:
            wait_until(
                lambda one=one: (len(one.replicas()), len(one.sentinels())) == (0, 1),  # type: ignore[misc]
                TIMEOUT_S,
                "the dead replica and sentinel are evicted",
            )
        # Two sentinels are left, and one of them is not a majority.
        fleet.sentinels[1].kill()
        wait_until(lambda: "s_down" in fleet.sentinels[0].sentinels()[0]["flags"], TIMEOUT_S, "the other is down")
        with fleet.sentinels[0].events() as events:
            fleet.servers[0].kill()
            events.wait_for("+sdown", "master")
        assert len(fleet.sentinels[0].sentinels()) == 1


@pytest.mark.compat
def test_saved_state_is_interchangeable_with_redis_sentinel(tmp_path: Path) -> None:
    with Fleet(tmp_path, [OURS] * 3, replicas=2, down_after_ms=500) as fleet:
        old = fleet.ready()
        old.kill()
        new = fleet.switched(old)
        node = fleet.sentinels[0]
        ident = node.execute("SENTINEL", "MYID")
        for kind in (REDIS, OURS):
            node.stop()
            node.kind = kind
            node.process.command = node.command()
            node.start()
            assert node.execute("SENTINEL", "MYID") == ident
            assert node.master_address() == new.address
            assert len(node.sentinels()) == 2
            wait_until(
                lambda: str(node.try_execute("SENTINEL", "CKQUORUM", MASTER_NAME)).startswith("OK 3"),
                TIMEOUT_S,
                "quorum",
            )


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certificates")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(folder / "ca.pem"))
    own = authority.issue_cert("127.0.0.1")
    own.private_key_pem.write_to_path(str(folder / "key.pem"))
    for pem in own.cert_chain_pems:
        pem.write_to_path(str(folder / "cert.pem"), append=True)
    return folder


@pytest.mark.compat
def test_tls_for_clients_other_sentinels_and_redis(tmp_path: Path, certificates: Path) -> None:
    tls = {
        "tls-cert-file": f"{certificates}/cert.pem",
        "tls-key-file": f"{certificates}/key.pem",
        "tls-ca-cert-file": f"{certificates}/ca.pem",
        "tls-replication": "yes",
    }
    (port,) = free_ports(1)
    server = DataServer(tmp_path / "server", settings={**tls, "port": "0", "tls-port": str(port)})
    nodes = []
    for kind in (OURS, REDIS):
        node = sentinel(tmp_path / kind, *(f"{name} {value}" for name, value in tls.items()))
        node.kind = kind
        node.process.command = node.command()
        text = node.config.read_text().replace(f"port {node.port}", f"port 0\ntls-port {node.port}", 1)
        node.config.write_text(f"{text}sentinel monitor {MASTER_NAME} 127.0.0.1 {port} 2\n")
        nodes.append(node)
    options: dict[str, Any] = {
        "ssl": True,
        "ssl_ca_certs": f"{certificates}/ca.pem",
        "ssl_certfile": f"{certificates}/cert.pem",
        "ssl_keyfile": f"{certificates}/key.pem",
    }

    def execute(node: SentinelNode, *words: str) -> object:
        with client(*node.address, **options) as connection:
            return connection.execute_command(*words)

    def agreed(node: SentinelNode) -> Callable[[], bool]:
        def condition() -> bool:
            try:
                return str(execute(node, "SENTINEL", "CKQUORUM", MASTER_NAME)).startswith("OK 2")
            except redis.RedisError, OSError:
                return False

        return condition

    try:
        server.start(wait=False)
        for node in nodes:
            node.start(wait=False)
        for node in nodes:
            wait_until(agreed(node), TIMEOUT_S, f"{node.kind} finds the other sentinel")
        with pytest.raises((redis.RedisError, OSError)):
            nodes[0].execute("PING")
        with (
            pytest.raises((redis.RedisError, ssl.SSLError, OSError)),
            client(*nodes[0].address, ssl=True, ssl_ca_certs=f"{certificates}/ca.pem") as other,
        ):
            other.ping()
    finally:
        for one in (*nodes, server):
            one.kill()


@pytest.mark.slow
def test_metrics_report_the_masters(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Fleet(
        tmp_path, [OURS], replicas=1, servers=VALKEY, lines=lambda kind: [f"sentinel metrics-port {port}"]
    ) as fleet:
        master = fleet.ready()
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            lines = response.read().decode().splitlines()
        label = f'{{master="{MASTER_NAME}"}}'
        assert f"quorate_sentinel_master_replicas_usable{label} 1.0" in lines
        assert f"quorate_sentinel_master_s_down{label} 0.0" in lines
        assert 'quorate_sentinel_events_total{event="+monitor"} 1.0' in lines
        assert any(line.startswith("quorate_sentinel_master_address") and f":{master.port}" in line for line in lines)


@pytest.mark.slow
def test_http_parser_is_imported_before_the_first_scrape(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The import would block the event loop, which causes TILT mode on a loaded machine."""
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    node = sentinel(tmp_path / "sentinel", f"sentinel metrics-port {free_ports(1)[0]}")
    try:
        node.start()
        assert " h11\n" in node.log()
    finally:
        node.kill()


@pytest.mark.slow
def test_daemonize_log_rotation_and_shutdown(tmp_path: Path) -> None:
    node = sentinel(tmp_path / "sentinel", "daemonize yes", "pidfile the.pid", "logfile log.txt", "loglevel notice")
    (other,) = free_ports(1)
    done = subprocess.run([*node.command(), "--port", str(other)], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    node.port = other
    pid = node.folder / "the.pid"
    wait_until(node.responds, TIMEOUT_S, "the sentinel responds")
    number = int(pid.read_text())
    assert os.getsid(number) == number
    log = node.folder / "log.txt"
    assert f"{number}:X " in log.read_text()
    # Simulate log rotation.
    log.rename(node.folder / "log.1")
    assert node.execute("SENTINEL", "MONITOR", "m", "127.0.0.1", "1", "1") == "OK"
    assert "# +monitor master m 127.0.0.1 1 quorum 1" in log.read_text()
    with node.client() as connection, pytest.raises(redis.ConnectionError):
        connection.execute_command("SHUTDOWN")
    wait_until(lambda: not pid.exists(), TIMEOUT_S, "the sentinel has exited")


@pytest.mark.slow
def test_failed_save_is_reported(tmp_path: Path) -> None:
    node = sentinel(tmp_path / "sentinel")
    node.start()
    try:
        # Make the path impossible to replace, as it is when a single file is bind-mounted.
        os.unlink(node.config)
        node.config.mkdir()
        with pytest.raises(redis.ResponseError, match="Failed to save config file"):
            node.execute("SENTINEL", "FLUSHCONFIG")
        node.config.rmdir()
        assert node.execute("SENTINEL", "FLUSHCONFIG") == "OK"
        assert "sentinel myid" in node.config.read_text()
    finally:
        node.kill()
