"""`quorate lock` and the registry client's locks, against Quorate members and against real Consul."""

import asyncio
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import consul
import pytest
from tests.support.clusters import http_addresses, running_cluster
from tests.support.consul import program, why_no_consul
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.registry.aio import Client as AsyncClient
from quorate.clients.registry.errors import LockTimeoutError, RequestRejectedError
from quorate.clients.registry.sync import Client
from quorate.testing import Registry, RegistryService

NEEDS_CONSUL = pytest.mark.skipif(bool(why_no_consul()), reason=why_no_consul() or "-")


@pytest.fixture(scope="module")
def cluster() -> Iterator[RegistryService]:
    with running_cluster(registry=Registry(3, config={"session_ttl_min": "1s"}), zookeeper=1) as running:
        yield running.registry


@pytest.fixture(scope="module", params=["ours", pytest.param("consul", marks=[NEEDS_CONSUL, pytest.mark.soak])])
def addresses(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if request.param == "ours":
        cluster: RegistryService = request.getfixturevalue("cluster")
        yield cluster.consul
    else:
        with Consul(tmp_path_factory.mktemp("real") / "consul") as running:
            yield running.http


def start_lock(addresses: str, *words: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "quorate", "lock", "--address", addresses, *words]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def wait_for_exit(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    output, errors = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, output, errors


def keys(addresses: str) -> list[str] | None:
    found: list[str] | None = _consul(addresses).kv.get("", keys=True)[1]
    return found


def _consul(addresses: str) -> consul.Consul:
    return consul.Consul(port=int(addresses.split(",")[0].rpartition(":")[2]))


def test_commands_run_one_at_a_time(addresses: str, tmp_path: Path) -> None:
    """Each command creates the same directory while it runs, so overlapping commands would fail."""
    script = 'mkdir "$0" && echo "$CONSUL_LOCK_HELD" && sleep 0.1 && rmdir "$0"'
    running = [start_lock(addresses, "jobs/once", "sh", "-c", script, str(tmp_path / "trace")) for _ in range(5)]
    assert [wait_for_exit(process) for process in running] == [(0, "true\n", "")] * 5
    assert not keys(addresses)


@pytest.mark.parametrize("addresses", ["ours", pytest.param("consul", marks=NEEDS_CONSUL)], indirect=True)
def test_fencing_token_increases_with_each_holder(addresses: str) -> None:
    """The token also grows if the key was deleted in between, as it is by every release."""
    tokens = []
    with Client(addresses) as client:
        for _ in range(3):
            with client.lock("fenced") as lock:
                tokens.append(lock.token)
            tokens.append(
                int(wait_for_exit(start_lock(addresses, "fenced", "sh", "-c", "echo $QUORATE_LOCK_TOKEN"))[1])
            )
        with client.lock("shared", limit=2) as slot:
            assert slot.token == 0
    assert tokens == sorted(set(tokens))


def test_exit_status_is_that_of_the_command(addresses: str) -> None:
    assert wait_for_exit(start_lock(addresses, "status", "sh", "-c", "exit 7")) == (7, "", "")
    assert wait_for_exit(start_lock(addresses, "status", "--", "sh", "-c", "kill -9 $$")) == (137, "", "")


def test_held_lock_times_out_or_waits_for_release(addresses: str) -> None:
    with Client(addresses) as client:
        with client.lock("held") as lock:
            status, _, errors = wait_for_exit(start_lock(addresses, "--wait", "0.5s", "held", "true"))
            assert (status, errors) == (1, "quorate: lock held: not free within 0.5 s\n")
            with pytest.raises(LockTimeoutError):
                client.lock("held", wait=0.2)
            waiting = start_lock(addresses, "held", "echo", "mine")
            wait_until(
                lambda: len(_consul(addresses).session.list()[1]) == 2, TIMEOUT_S, "the second client is waiting"
            )
            assert not lock.lost
        assert wait_for_exit(waiting) == (0, "mine\n", "")


def test_semaphore_admits_two_holders(addresses: str, tmp_path: Path) -> None:
    with Client(addresses) as client:
        with client.lock("two", limit=2, value="a"), client.lock("two", limit=2, value="b") as second:
            assert client.holders("two") == ["a", "b"]
            with pytest.raises(LockTimeoutError):
                client.lock("two", limit=2, wait=0.2)
            with pytest.raises(RequestRejectedError, match="its limit is 2, not 3"):
                client.lock("two", limit=3)
            with pytest.raises(RequestRejectedError, match="exists but is not a lock"):
                client.lock("two", wait=1)
            waiting = start_lock(addresses, "--limit", "2", "two", "echo", "mine")
            wait_until(lambda: len(_consul(addresses).session.list()[1]) == 3, TIMEOUT_S, "the third client is waiting")
            second.release()
            assert wait_for_exit(waiting) == (0, "mine\n", "")
            assert client.holders("two") == ["a"]
        assert client.holders("two") == []
        assert not keys(addresses)


def test_semaphore_slot_is_freed_when_its_holder_dies(addresses: str) -> None:
    dying = start_lock(addresses, "--limit", "2", "--ttl", "4s", "places", "sh", "-c", "echo on; exec sleep 60")
    assert dying.stdout is not None
    assert dying.stdout.readline() == "on\n"
    with Client(addresses) as client, client.lock("places", limit=2):
        dying.kill()
        dying.communicate()
        with client.lock("places", limit=2, wait=TIMEOUT_S):
            assert len(client.holders("places")) == 2


def test_lock_value_identifies_the_holder(addresses: str) -> None:
    with Client(addresses) as client:
        assert client.holders("leader") == []
        with client.lock("leader", value="10.0.0.5:80"):
            assert client.holders("leader") == ["10.0.0.5:80"]
        assert client.holders("leader") == []


@NEEDS_CONSUL
def test_semaphore_interoperates_with_consul_lock(addresses: str) -> None:
    """`consul lock -n` and Quorate's clients count each other as holders."""
    command = [program(), "lock", f"-http-addr={addresses.split(',')[0]}", "-n=2", "both", "echo on; exec sleep 60"]
    with Client(addresses) as client, client.lock("both", limit=2) as ours:
        theirs = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        try:
            assert theirs.stdout is not None
            assert theirs.stdout.readline() == "on\n"
            assert len(client.holders("both")) == 2
            with pytest.raises(LockTimeoutError):
                client.lock("both", limit=2, wait=0.2)
            assert not ours.lost
        finally:
            theirs.terminate()
            theirs.communicate()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_while_waiting_destroys_the_session(addresses: str, number: signal.Signals) -> None:
    with Client(addresses) as client, client.lock("signalled"):
        waiting = start_lock(addresses, "signalled", "echo", "never")
        wait_until(lambda: len(_consul(addresses).session.list()[1]) == 2, TIMEOUT_S, "the second client is waiting")
        waiting.send_signal(number)
        assert wait_for_exit(waiting) == (128 + number, "", "")
        assert len(_consul(addresses).session.list()[1]) == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_is_forwarded_to_the_command(addresses: str, number: signal.Signals) -> None:
    script = "trap 'echo told; exit 3' TERM INT; echo on; while :; do sleep 0.05; done"
    running = start_lock(addresses, "passed", "sh", "-c", script)
    assert running.stdout is not None
    assert running.stdout.readline() == "on\n"
    running.send_signal(number)
    assert wait_for_exit(running) == (3, "told\n", "")
    assert not keys(addresses)


def test_ctrl_c_on_a_terminal(addresses: str) -> None:
    """The command receives the signal once, and `quorate lock` waits for it to exit."""
    command = [sys.executable, "-m", "quorate", "lock", "--address", addresses, "terminal"]
    script = "trap 'echo told; sleep 0.3; exit 3' INT; echo on; while :; do sleep 0.05; done"
    child, terminal = pty.fork()
    if child == 0:
        os.execv(sys.executable, [*command, "sh", "-c", script])
    output = b""
    while b"on\r\n" not in output:
        output += os.read(terminal, 1000)
    os.write(terminal, b"\x03")
    while True:
        try:
            output += os.read(terminal, 1000)
        except OSError:
            # Linux raises EIO once no process has the terminal open.
            break
    os.close(terminal)
    _, status = os.waitpid(child, 0)
    assert (os.waitstatus_to_exitcode(status), output) == (3, b"on\r\n^Ctold\r\n")


def test_terminal_shows_the_holder_while_waiting(addresses: str) -> None:
    terminal, inner = pty.openpty()
    command = [sys.executable, "-m", "quorate", "lock", "--address", addresses, "told", "true"]
    with Client(addresses) as client:
        with client.lock("told", value="host1:42"):
            waiting = subprocess.Popen(command, stderr=inner)
            os.close(inner)
            assert os.read(terminal, 1000) == b"quorate: waiting for lock told, held by host1:42\r\n"
        assert waiting.wait(TIMEOUT_S) == 0
    os.close(terminal)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a parent-death signal")
def test_command_is_terminated_when_quorate_lock_is_killed(addresses: str) -> None:
    running = start_lock(
        addresses, "killed", "sh", "-c", "trap 'echo told; exit' TERM; echo on; while :; do sleep 0.05; done"
    )
    assert running.stdout is not None
    assert running.stdout.readline() == "on\n"
    running.kill()
    assert wait_for_exit(running) == (-signal.SIGKILL, "told\n", "")


def test_lost_lock_terminates_the_command(addresses: str) -> None:
    running = start_lock(addresses, "lost", "sh", "-c", "echo on; exec sleep 60")
    assert running.stdout is not None
    assert running.stdout.readline() == "on\n"
    agent = _consul(addresses)
    agent.session.destroy(agent.kv.get("lost/.lock")[1]["Session"])
    assert wait_for_exit(running) == (1, "", "quorate: lock lost was lost, and the command was terminated\n")


def test_lock_survives_the_death_of_a_member(cluster: RegistryService) -> None:
    """The client fails over to another member and keeps its lock through the leader election."""
    addresses = cluster.consul

    async def hold() -> None:
        async with AsyncClient(addresses) as client, await client.lock("moved", ttl=10.0) as lock:
            cluster[1].kill()
            await asyncio.sleep(11.0)
            assert not lock.lost.is_set()
            with pytest.raises(LockTimeoutError):
                await client.lock("moved", wait=0.5)

    try:
        asyncio.run(hold())
    finally:
        cluster[1].start()


def test_disconnected_holder_reports_its_lock_as_lost(cluster: RegistryService) -> None:
    """A disconnected holder reports its lock as lost before the store grants it to another client."""

    async def hold() -> None:
        _, second, third = http_addresses(cluster)
        async with AsyncClient(second, timeout=3.0) as client, AsyncClient(third) as other:
            lock = await client.lock("cut", ttl=6.0)
            cluster[2].pause()
            try:
                await asyncio.wait_for(lock.lost.wait(), TIMEOUT_S)
                with pytest.raises(LockTimeoutError):
                    await other.lock("cut", wait=1.0)
            finally:
                cluster[2].resume()

    asyncio.run(hold())


@NEEDS_CONSUL
def test_lock_is_mutually_exclusive_with_consul_lock(addresses: str, tmp_path: Path) -> None:
    """Quorate's client waits for `consul lock`, and `consul lock` waits for Quorate's client."""
    host = addresses.split(",")[0]
    consul_lock = [program(), "lock", f"-http-addr=http://{host}"]
    with Client(addresses) as client:
        with client.lock("shared"):
            found = subprocess.run(
                [*consul_lock, "-timeout=1s", "shared", "echo no"],
                capture_output=True,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
            assert "no\n" not in found.stdout
            assert found.returncode == 1
        release = tmp_path / "release"
        script = f"echo on; until [ -e {release} ]; do sleep 0.05; done"
        theirs = subprocess.Popen([*consul_lock, "shared", script], stdout=subprocess.PIPE, text=True)
        assert theirs.stdout is not None
        assert theirs.stdout.readline() == "on\n"
        try:
            with pytest.raises(LockTimeoutError):
                client.lock("shared", wait=0.3)
        finally:
            release.touch()
        with client.lock("shared", wait=TIMEOUT_S):
            assert theirs.wait(TIMEOUT_S) == 0
        theirs.stdout.close()


def test_usage_errors(addresses: str) -> None:
    assert wait_for_exit(start_lock(addresses, "name")) == (
        2,
        "",
        "quorate: a command to run is missing (see quorate lock --help)\n",
    )
    assert wait_for_exit(start_lock(addresses, "name", "no-such-thing")) == (
        2,
        "",
        "quorate: no-such-thing: there is no such command\n",
    )
    environment = {name: value for name, value in os.environ.items() if name != "QUORATE_HTTP"}
    found = subprocess.run(
        [sys.executable, "-m", "quorate", "lock", "name", "true"],
        capture_output=True,
        text=True,
        env=environment,
        cwd="/",
        check=False,
    )
    assert (found.returncode, found.stderr) == (
        2,
        "quorate: no `quorate up` is running; start one with `quorate up --detach`; "
        "for other servers, use --address or $QUORATE_HTTP\n",
    )
