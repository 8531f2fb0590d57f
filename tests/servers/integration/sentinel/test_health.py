"""The health of real deployments in CKQUORUM, the metrics, ``quorate status`` and the console."""

import json
import resource
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest
import redis
from tests.support.console import PAGES, Ui, get
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, STRICT, VALKEY, DataServer, Fleet, SentinelNode

pytestmark = pytest.mark.slow


def status(sentinel: SentinelNode, *options: str) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-m", "quorate", "status", "--timeout", "60", *options, f"127.0.0.1:{sentinel.port}"]
    return subprocess.run(words, capture_output=True, text=True)


def until_shown(read: Callable[[], str], *texts: str) -> None:
    def shown() -> bool:
        found = read()
        return all(text in found for text in texts)

    wait_until(shown, TIMEOUT_S, f"{texts} are shown")


def check_quorum(sentinel: SentinelNode) -> str:
    try:
        return str(sentinel.execute("SENTINEL", "CKQUORUM", MASTER_NAME))
    except redis.RedisError as error:
        return str(error)


def test_strict_sentinel_that_has_lost_its_state_fails_every_check(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    fleet = Fleet(tmp_path, [STRICT], 1, VALKEY, 1, 60_000, lines=lambda _: [f"sentinel metrics-port {port}"])
    (sentinel,) = fleet.sentinels
    original, (master, replica) = sentinel.config.read_text(), [f"127.0.0.1:{one.port}" for one in fleet.servers]

    def metrics() -> str:
        return get(f"http://127.0.0.1:{port}/metrics").text

    with fleet, Ui("--sentinel", f"127.0.0.1:{sentinel.port}") as ui:
        done = status(sentinel, "--wait", str(TIMEOUT_S))
        assert (done.returncode, done.stdout.split()[-2:]) == (0, ["possible", f"{master},{replica}"])
        until_shown(lambda: check_quorum(sentinel), "OK 1 usable", f"In-sync set: {master} {replica}")
        until_shown(metrics, 'failover_possible{master="mymaster"} 1.0', f'in_sync{{address="{replica}",')
        until_shown(lambda: get(ui.url + PAGES["master"]).text, "In-sync set", "failover possible")

        sentinel.kill()
        sentinel.config.write_text(original)
        sentinel.start()
        until_shown(lambda: check_quorum(sentinel), "NOFAILOVER", "SENTINEL RECOVER", "In-sync set: none")
        until_shown(metrics, 'failover_possible{master="mymaster"} 0.0', 'failover_blocker{cause="no-set",')
        until_shown(lambda: get(ui.url + PAGES["master"]).text, "No failover is possible", "SENTINEL RECOVER")
        until_shown(lambda: get(ui.url).text, "no failover")
        done = status(sentinel, "--json")
        found = json.loads(done.stdout)
        assert (done.returncode, found["serving"], found["details"]["failover"]) == (1, True, "impossible")
        assert found["problem"].startswith("mymaster: no failover is possible: ")
        done = status(sentinel, "--members-only")
        assert done.returncode == 0
        assert "\nmymaster: no failover is possible: " in done.stdout


def test_server_that_is_left_alone_is_not_healthy(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    fleet = Fleet(tmp_path, [OURS], 1, VALKEY, 1, 600_000, lines=lambda _: [f"sentinel metrics-port {port}"])
    (sentinel,), (master, replica) = fleet.sentinels, fleet.servers
    with fleet, Ui("--sentinel", f"127.0.0.1:{sentinel.port}") as ui:
        sentinel.execute("SENTINEL", "SET", MASTER_NAME, "protect-data", "yes")
        fleet.ready()
        foreign_server = DataServer(tmp_path / "foreign_server", master.kind)
        fleet.servers.append(foreign_server)
        foreign_server.start()
        foreign_server.execute("SET", "foreign", 1)
        replica.kill()
        foreign_server.execute("CONFIG", "SET", "port", replica.port)
        foreign_server.port = replica.port
        until_shown(lambda: get(ui.url).text, ">1 server detached, no failover<")
        until_shown(lambda: get(ui.url + PAGES["masters"]).text, ">replica detached<")
        until_shown(lambda: get(ui.url + PAGES["master"]).text, "Servers do not replicate this master")
        until_shown(lambda: status(sentinel).stdout, f"127.0.0.1:{replica.port} does not replicate the master")
        until_shown(lambda: get(f"http://127.0.0.1:{port}/metrics").text, 'servers_detached{master="mymaster"} 1.0')


@pytest.mark.parametrize("kind", [OURS, pytest.param(REDIS, marks=pytest.mark.compat)])
def test_dead_replicas_are_not_healthy(kind: str, tmp_path: Path) -> None:
    fleet = Fleet(tmp_path, [kind], 2, VALKEY, 1, 60_000)
    (sentinel,), (_, first, second) = fleet.sentinels, fleet.servers
    with sentinel.config.open("a") as file:
        file.writelines(f"sentinel known-replica {MASTER_NAME} {one.host} {one.port}\n" for one in (first, second))
    with fleet, Ui("--sentinel", f"127.0.0.1:{sentinel.port}") as ui:
        until_shown(lambda: get(ui.url).text, ">healthy<")
        first.kill()
        until_shown(lambda: get(ui.url).text, ">1 server down<")
        if kind == OURS:
            done = status(sentinel)
            assert done.returncode == 1
            assert f"\nmymaster: the server 127.0.0.1:{first.port} is down\n" in done.stdout
        second.kill()
        until_shown(lambda: get(ui.url).text, ">2 servers down, no failover<")
        until_shown(lambda: get(ui.url + PAGES["masters"]).text, ">replica down<", ">impossible<")


def test_master_that_refuses_writes_is_not_healthy(tmp_path: Path) -> None:
    with Fleet(tmp_path, [OURS], 1, VALKEY, 1, 60_000) as fleet:
        (sentinel,), (master, _) = fleet.sentinels, fleet.servers
        assert status(sentinel, "--wait", str(TIMEOUT_S)).returncode == 0
        assert master.execute("DBSIZE") == 0
        master.execute("CONFIG", "SET", "min-replicas-to-write", 2)
        until_shown(lambda: status(sentinel).stdout, "a test request failed", "NOREPLICAS")
        assert [status(sentinel, *options).returncode for options in ([], ["--members-only"])] == [1, 0]


@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_full_disk_is_reported_without_a_failover_and_clears_by_itself(tmp_path: Path) -> None:
    with Fleet(tmp_path, [OURS], 1, VALKEY, 1, 60_000) as fleet:
        (sentinel,) = fleet.sentinels
        assert sentinel.process is not None
        for size, word in ((0, "'unwritable'"), (resource.RLIM_INFINITY, "'writable'")):
            psutil.Process(sentinel.process.pid).rlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
            until_shown(lambda: str(sentinel.execute("SENTINEL", "HEALTH")), word)
            assert ("cannot write its file" in status(sentinel).stdout) == (not size)
