"""The names and variables with which a command reaches the members of a compose file."""

import os
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from tests.support import databases, macos
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate.runtime.process import host_names
from quorate.testing import Cluster

pytestmark = pytest.mark.slow

DATABASE = "image: postgres, environment: [POSTGRES_PASSWORD=pw]"


@pytest.fixture
def with_postgres(monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    monkeypatch.setenv("PATH", databases.path_with_postgres())


@pytest.fixture
def on_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copy(macos.__file__, tmp_path / "sitecustomize.py")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)


def run(folder: Path, services: str, code: str, status: int = 0) -> str:
    """Run Python code under ``quorate run --compose``, and return the standard error."""
    (folder / "compose.yaml").write_text(f"services: {{{services}}}\n")
    command = [sys.executable, "-m", "quorate", "run", "--compose", "--", sys.executable, "-c", textwrap.dedent(code)]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == status, done.stderr
    return done.stderr


def test_each_member_has_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REDIS_URL", "redis://127.0.0.1:1")
    (tmp_path / "compose.override.yaml").write_text("services: {job-queue: {command: --requirepass a/b}}")
    code = """
        from os import environ
        from redis import Redis
        Redis.from_url(environ["REDIS_URL"]).set("a", 1)
        assert Redis(environ["QUORATE_CACHE_HOST"], environ["QUORATE_CACHE_PORT"]).get("a")
        assert ":a%2Fb@" in environ["QUORATE_JOB_QUEUE_URL"]
        assert not Redis.from_url(environ["QUORATE_JOB_QUEUE_URL"]).get("a")
    """
    run(tmp_path, "cache: {image: redis}, job-queue: {image: redis}", code)


@pytest.mark.usefixtures("with_postgres")
def test_names_resolve_and_the_database_gets_rules(tmp_path: Path) -> None:
    code = f"""
        import os, subprocess, sys, psycopg, pytest, redis
        url = os.environ["QUORATE_DB_URL"]
        if {host_names.is_supported()}:
            redis.Redis("shop_cache").ping()
            url = "postgresql://db:5432"
        connection = psycopg.connect(url)
        rule = "fault add postgres error SELECT --error serialization_failure"
        subprocess.run([sys.executable, "-m", "quorate", *rule.split()], check=True)
        with pytest.raises(psycopg.errors.SerializationFailure):
            connection.execute("SELECT 1")
    """
    output = run(tmp_path, f"db: {{{DATABASE}}}, cache: {{image: redis, container_name: shop_cache}}", code)
    assert ("does not resolve" in output) != host_names.is_supported()
    assert "shop_cache" not in Path("/etc/hosts").read_text()


@pytest.mark.usefixtures("with_postgres", "on_macos")
def test_single_servers_need_no_loopback_alias(tmp_path: Path) -> None:
    database, inside, outside = free_ports(3)
    services = f"db: {{{DATABASE}, ports: ['{database}:5432']}}, app: {{image: shop}}, "
    services += f"cache: {{image: redis, command: --port {inside}, ports: ['{outside}:{inside}']}}"
    code = f"import psycopg, redis; psycopg.connect(port={database}); redis.Redis(port={outside}).ping()"
    assert f"127.0.0.1:{database}, use QUORATE_DB_HOST and QUORATE_DB_PORT" in run(tmp_path, services, code)


@pytest.mark.usefixtures("on_macos")
def test_peers_need_loopback_aliases(tmp_path: Path) -> None:
    assert "sudo ifconfig" in run(tmp_path, "a: {image: redis}, b: {image: redis, command: --slaveof a 6379}", "", 125)


def test_a_fixture_has_the_same_variables() -> None:
    with Cluster(redis=1) as cluster:
        found = cluster.env()
        assert found["REDIS_URL"] == found["QUARKUS_REDIS_HOSTS"] == f"redis://{cluster.redis.leader.address}"
