"""``quorate up --compose`` on a data folder that it has used before."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
import pytest
import redis
from tests.support import databases
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

pytestmark = pytest.mark.slow
UP = [sys.executable, "-m", "quorate", "up", "--data-dir=data", "--with-parent", f"--timeout={TIMEOUT_S}"]


def cache(name: str, port: int, options: str = "") -> str:
    return f"{name}: {{image: redis, ports: ['{port}:6379'], command: redis-server --appendonly yes {options}}}"


def command(folder: Path, *services: str) -> list[str]:
    (folder / "compose.yml").write_text(f"services: {{{', '.join(services)}}}")
    return [*UP, "--compose=compose.yml"]


@contextmanager
def running(folder: Path, words: list[str]) -> Iterator[None]:
    with subprocess.Popen(words, cwd=folder, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n"
            yield
        finally:
            process.terminate()


def refusal(folder: Path, words: list[str]) -> str:
    with subprocess.Popen(words, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        process.stdout.readline()
        process.terminate()
        return process.communicate()[1]


def call(port: int, *words: str) -> list[str] | str:
    with redis.Redis(port=port, decode_responses=True, protocol=2, socket_timeout=TIMEOUT_S) as client:
        response: list[str] | str = client.execute_command(*words)
        return response


def test_a_container_keeps_its_data_and_address(tmp_path: Path) -> None:
    a, b, new = free_ports(3)
    folder = tmp_path / "project"
    folder.mkdir()
    with running(folder, command(folder, cache("a", a), cache("b", b))):
        call(a, "SET", "owner", "a")
        call(b, "SET", "owner", "b")
        address = call(a, "CONFIG", "GET", "replica-announce-ip")[1]
    with running(folder, [*UP, "--services=redis=3"]):
        pass
    folder = folder.rename(tmp_path / "moved")
    words = command(folder, cache("new", new), cache("b", b), cache("a", a))
    with running(folder, words):
        assert [call(port, "GET", "owner") for port in (a, b, new)] == ["a", "b", None]
        assert call(a, "CONFIG", "GET", "replica-announce-ip")[1] == address
    with socket.socket(type=socket.SOCK_DGRAM) as copy:
        copy.bind((f"{address.rpartition('.')[0]}.1", 9977))
        assert "another cluster has its addresses" in refusal(folder, words)


def test_a_renamed_container_does_not_start_empty(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with running(tmp_path, command(tmp_path, cache("old", port))):
        call(port, "SET", "fruit", "pear")
    words = command(tmp_path, cache("new", port))
    assert "redis/@old" in refusal(tmp_path, words)
    (tmp_path / "data/redis/@old").rename(tmp_path / "data/redis/@new")
    with running(tmp_path, words):
        assert call(port, "GET", "fruit") == "pear"


def test_a_later_permission_promotes_the_database_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    monkeypatch.setenv("PATH", databases.path_with_postgres())
    (port,) = free_ports(1)
    service = f"image: postgres, command: -c fsync=off, ports: ['{port}:5432'], environment: [POSTGRES_PASSWORD=pw]"
    words, url = command(tmp_path, f"db: {{{service}}}"), f"postgresql://postgres:pw@127.0.0.1:{port}"
    with running(tmp_path, words), psycopg.connect(url, autocommit=True) as connection:
        connection.execute("begin; create table orders as select 7; prepare transaction 'order'")
    with running(tmp_path, [*words, "--compose-allow=programs"]), psycopg.connect(url, autocommit=True) as connection:
        connection.execute("commit prepared 'order'")
        assert connection.execute("select *, current_setting('is_superuser') from orders").fetchall() == [(7, "on")]
    assert "has a superuser" in refusal(tmp_path, words)


def test_the_master_of_a_failover_stays_the_master(tmp_path: Path) -> None:
    a, b, port = free_ports(3)
    sentinel = f"s: {{image: bitnami/redis-sentinel, ports: ['{port}:26379'], environment: [REDIS_MASTER_HOST=a]}}"
    words = command(tmp_path, cache("a", a), cache("b", b, "--replicaof a 6379"), sentinel)

    def has_failed_over() -> bool:
        if call(port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0] == address:
            return True
        if call(b, "ROLE")[0] != "master":
            with suppress(redis.ResponseError):  # The sentinel does not know the replica yet, or is at work.
                call(port, "SENTINEL", "FAILOVER", "mymaster")
        return False

    with running(tmp_path, words):
        address = call(b, "CONFIG", "GET", "replica-announce-ip")[1]
        wait_until(has_failed_over, TIMEOUT_S, "the failover")
        call(b, "SET", "fruit", "pear")
    with running(tmp_path, [*words, "--compose-skip=s"]):
        assert call(b, "GET", "fruit") == "pear"
        assert call(b, "ROLE")[0] == "master"
    assert "the elected master" in refusal(tmp_path, [*words, "--compose-skip=b"])
    for _ in range(2):
        with running(tmp_path, words):
            assert call(b, "GET", "fruit") == "pear"
            assert call(port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0] == address
            state = call(port, "SENTINEL", "MASTER", "mymaster")
            assert state[state.index("config-epoch") + 1] != "0", "a later failover must get a higher epoch"
            assert [call(each, "ROLE")[0] for each in (a, b)] == ["slave", "master"]
