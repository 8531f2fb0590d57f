"""What another host can do with a server's default settings. Each host is a network namespace of the test."""

import json
import socket
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import requests
from redis import AuthenticationError, Redis, Sentinel
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.support.kv_cluster import format_store
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import ServerProcess, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    with network_or_skip(1) as created:
        yield created


def command(network: Network, *words: object) -> list[str]:
    return [*network.prefix(0), sys.executable, "-m", "quorate", *map(str, words)]


def listens(network: Network, port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex((network.host(0), port)) == 0


@contextmanager
def serving(network: Network, folder: Path, port: int, *words: object) -> Iterator[ServerProcess]:
    server = ServerProcess(command(network, *words), folder / "log")
    server.start()
    try:
        wait_until(lambda: not server.alive or listens(network, port), TIMEOUT_S, "the server listens")
        assert server.alive, server.output()
        yield server
    finally:
        server.kill()


def refusal(network: Network, *words: object) -> str:
    done = subprocess.run(command(network, *words), capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode != 0
    return done.stdout + done.stderr


@contextmanager
def redis_cluster(network: Network, folder: Path, *options: str) -> Iterator[None]:
    words = ("--services=sentinel=1,redis=2", "--standard-ports", "--no-console", f"--data-dir={folder}", *options)
    with subprocess.Popen(command(network, "up", *words), stdout=subprocess.PIPE) as up:
        try:
            assert up.stdout is not None
            assert up.stdout.readline() == b"ready\n"
            yield
        finally:
            up.terminate()


@pytest.mark.parametrize("options", [(), ("--faults",)], ids=["direct", "behind the proxy"])
def test_redis_and_the_sentinels_require_a_generated_password(
    network: Network, tmp_path: Path, options: tuple[str, ...]
) -> None:
    host, file = network.host(0), tmp_path / "redis.password"
    with redis_cluster(network, tmp_path, f"--bind={host}", *options):
        for port in (6379, 6380, 26379):
            with Redis(host, port, retry=Retry(NoBackoff(), 0)) as client, pytest.raises(AuthenticationError):
                client.ping()
        login: dict[str, Any] = {"password": file.read_text().strip()}
        with Sentinel([(host, 26379)], sentinel_kwargs=login, **login).master_for("mymaster") as master:
            assert master.pipeline(False).set("key", "value").wait(1, int(TIMEOUT_S * 1000)).execute() == [True, 1]
    assert file.stat().st_mode & 0o077 == 0
    with redis_cluster(network, tmp_path, f"--bind={host}", *options), Redis(host, 6379, **login) as client:
        assert client.get("key") == b"value"


def test_redis_has_no_password_if_the_user_turns_protected_mode_off(
    network: Network, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    host = network.host(0)
    with redis_cluster(network, tmp_path, f"--bind={host}"):
        pass
    with redis_cluster(network, tmp_path, f"--bind={host}", "--set=redis.protected-mode=no"):
        with Sentinel([(host, 26379)]).master_for("mymaster") as master:
            assert master.set("key", "value")
        assert "auth-pass" not in (tmp_path / "sentinel/1/state.conf").read_text()
    assert capfd.readouterr().err.count("there is no password for redis and sentinel") == 1


@pytest.mark.parametrize("enabled", [False, True])
def test_zookeeper_runs_its_admin_server_only_on_request(network: Network, tmp_path: Path, enabled: bool) -> None:
    file = tmp_path / "zoo.cfg"
    file.write_text(f"dataDir={tmp_path}/data\nclientPort=2181\n" + "admin.enableServer=true\n" * enabled)
    with serving(network, tmp_path, 2181, "zookeeper", file):
        with socket.create_connection((network.host(0), 2181), TIMEOUT_S) as sock:
            sock.sendall(b"srvr")
            assert sock.recv(1), "a response shows that the start is complete"
        assert listens(network, 8080) == enabled


def test_eureka_requires_an_imported_password_and_refuses_an_unread_import(network: Network, tmp_path: Path) -> None:
    file, url = tmp_path / "application.yml", f"http://{network.host(0)}:8761/eureka/apps"
    file.write_text("spring.config.import: secrets.yml\n")
    assert "may include a password" in refusal(network, "eureka", file)
    (tmp_path / "secrets.yml").write_text("spring.security.user.password: secret\n")
    with serving(network, tmp_path, 8761, "eureka", file), requests.Session() as session:
        session.trust_env = False
        assert session.get(url, timeout=TIMEOUT_S).status_code == 401
        assert session.get(url, auth=("user", "secret"), timeout=TIMEOUT_S).status_code == 200


def test_eureka_refuses_a_config_server_in_bootstrap_yml(
    network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "bootstrap.yml").write_text(f"spring.cloud.config.uri: http://{network.own_host}:8888\n")
    monkeypatch.chdir(tmp_path)
    assert "may include a password" in refusal(network, "eureka")


@pytest.mark.parametrize("setting", ['cluster_key = "cluster.key"', "allow_unauthenticated_peers = true"])
def test_the_store_needs_a_key_or_a_setting(network: Network, tmp_path: Path, setting: str) -> None:
    file, host = tmp_path / "node.toml", network.host(0)
    text = (
        '[node]\nid = 1\ndata_dir = "data"\n[kv]\n[[kv.members]]\nid = 1\n'
        f'peer = "{host}:7001"\nclient = "{host}:7002"\nhttp = "{host}:7003"\n'
    )
    file.write_text(text)
    format_store(file)
    assert "kv.cluster_key is missing" in refusal(network, "serve", file)
    subprocess.run(command(network, "member", "key", tmp_path / "cluster.key"), check=True)
    file.write_text(text.replace("[kv]", f"[kv]\n{setting}"))
    with serving(network, tmp_path, 7002, "serve", file):
        assert listens(network, 7001)


@pytest.mark.parametrize(
    "setting",
    [{"encrypt": b64encode(bytes(32)).decode()}, {"allow_unauthenticated_peers": True}, {"acl": {"enabled": False}}],
    ids=["key", "allowed", "no ACLs"],
)
def test_a_consul_server_with_acls_needs_a_key_or_a_setting(
    network: Network, tmp_path: Path, setting: dict[str, object]
) -> None:
    file, data = tmp_path / "consul.json", tmp_path / "data"
    settings = {"server": True, "bootstrap": True, "data_dir": str(data), "acl": {"enabled": True}}
    file.write_text(json.dumps(settings))
    assert "without a token" in refusal(network, "consul", "agent", "-config-file", file)
    assert not data.exists()
    file.write_text(json.dumps(settings | setting))
    with serving(network, tmp_path, 8300, "consul", "agent", "-config-file", file):
        assert data.exists()
