"""The registry client and `quorate registry`, against Quorate members and against a real Consul agent."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from tests.support.clusters import running_cluster
from tests.support.consul import why_no_consul
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import in_a_child, wait_until
from tests.support.registry_nodes import RegistryNodes
from tests.support.snippets import DOCS, snippet

from quorate.cli.main import main
from quorate.clients.registry.aio import Client as AsyncClient
from quorate.clients.registry.errors import UnreachableError
from quorate.clients.registry.records import ServiceInstance
from quorate.clients.registry.sync import Client
from quorate.errors import UsageError

NEEDS_CONSUL = pytest.mark.skipif(bool(why_no_consul()), reason="no Consul")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNodes]:
    with RegistryNodes(tmp_path_factory.mktemp("registry"), 3) as running:
        yield running


@pytest.fixture(scope="module", params=["ours", pytest.param("consul", marks=[NEEDS_CONSUL, pytest.mark.soak])])
def addresses(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Yield the addresses of two members, or Consul's address twice."""
    if request.param == "ours":
        running: RegistryNodes = request.getfixturevalue("nodes")
        yield running.http[:2]
    else:
        with Consul(tmp_path_factory.mktemp("real") / "consul") as agent:
            yield [agent.http, agent.http]


@pytest.mark.parametrize("addresses", ["ours", pytest.param("consul", marks=NEEDS_CONSUL)], indirect=True)
def test_instance_is_registered_until_the_client_closes(addresses: list[str]) -> None:
    with Client(addresses[0]) as one, Client(addresses[1]) as two:
        with one.register("web", port=80, address="10.0.0.5", tags=["a", "b"], meta={"zone": "x"}) as registered:
            (found,) = two.instances("web")
            assert (found.service, found.id, found.address, found.port) == ("web", "web-80", "10.0.0.5", 80)
            assert (found.status, found.tags, found.meta) == ("passing", ("a", "b"), {"zone": "x"})
            assert sorted(two.services()["web"]) == ["a", "b"]
            registered.report("warning", "disk nearly full")
            assert two.instances("web") == ()
            (found,) = two.instances("web", healthy=False)
            assert (found.status, found.output) == ("warning", "disk nearly full")
            with pytest.raises(UsageError, match="status 'good', expected one of critical, warning, passing"):
                registered.report("good")
        assert two.instances("web", healthy=False) == ()
        with one.register("web", id="ä/b c?"):
            assert [found.id for found in two.instances("web")] == ["ä/b c?"]
        assert two.instances("web", healthy=False) == ()
        one.register("web")
    with Client(addresses[1]) as two:
        assert two.instances("web", healthy=False) == ()


def test_heartbeats_keep_an_instance_healthy(addresses: list[str]) -> None:
    """An instance with a short TTL stays healthy while its program runs, and turns critical after the program dies."""
    program = "import sys, time; from quorate.clients.registry.sync import Client; "
    program += "Client(sys.argv[1]).register('beating', ttl=4.0); print('on', flush=True); time.sleep(60)"
    states: list[int] = []
    with Client(addresses[0]) as client:
        process = subprocess.Popen([sys.executable, "-c", program, addresses[1]], stdout=subprocess.PIPE, text=True)
        assert process.stdout is not None
        assert process.stdout.readline() == "on\n"
        killing = threading.Timer(9.0, process.kill)
        killing.start()
        for found in client.watch("beating"):
            states.append(len(found))
            if not found:
                assert process.wait(TIMEOUT_S) == -signal.SIGKILL
                break
        assert states == [1, 0]
        assert [one.status for one in client.instances("beating", healthy=False)] == ["critical"]
        process.stdout.close()
    with Client(addresses[1]) as client:
        assert client.deregister("beating")
        assert not client.deregister("beating")


def test_heartbeat_restores_a_deleted_registration(addresses: list[str]) -> None:
    with Client(addresses[0]) as client, client.register("forgotten", ttl=1.5):
        client.deregister("forgotten")
        wait_until(lambda: bool(client.instances("forgotten")), TIMEOUT_S, "the next heartbeat registers it again")


def test_watch_fails_over_to_another_member(nodes: RegistryNodes) -> None:
    """The watch also sees changes that happen while no member responds."""
    first, second, third = nodes.nodes

    async def work() -> None:
        async with AsyncClient(nodes.http[:2]) as client, AsyncClient(third.address) as other:
            states = client.watch("moving")

            async def wait_for_ids(wanted: Sequence[str]) -> None:
                async with asyncio.timeout(TIMEOUT_S):
                    while [one.id for one in await anext(states)] != wanted:
                        pass

            await wait_for_ids([])
            await other.define("moving", port=1)
            await wait_for_ids(["moving-1"])
            waiting = asyncio.create_task(wait_for_ids(["moving-1", "moving-2"]))
            await asyncio.sleep(0.1)
            first.process.kill()
            await other.define("moving", port=2)
            await waiting
            waiting = asyncio.create_task(wait_for_ids(["moving-2"]))
            second.process.kill()
            await asyncio.to_thread(first.start)
            await other.deregister("moving-1")
            await waiting
            await other.deregister("moving-2")
            await wait_for_ids([])

    try:
        asyncio.run(work())
    finally:
        nodes.start()


def test_client_works_after_fork(nodes: RegistryNodes) -> None:
    """The child opens its own connections and does not deregister its parent's instances."""
    with Client(nodes.http) as client, client.register("forked") as registered:

        def child() -> None:
            assert len(client.instances("forked")) == 1
            registered.deregister()
            client.close()

        in_a_child(child)
        assert len(client.instances("forked")) == 1


def test_client_errors(nodes: RegistryNodes) -> None:
    with Client("127.0.0.1:1", timeout=0.5) as client, pytest.raises(UnreachableError, match=r"127.0.0.1:1: .*refused"):
        client.services()
    with pytest.raises(UsageError, match="'nowhere' is not the address of a member, expected host:port"):
        Client("nowhere")
    with Client(nodes.http) as client, pytest.raises(UsageError, match=r"'a/\.\.' is not a valid lock name"):
        client.lock("a/..")


def test_documentation_example(capsys: pytest.CaptureFixture[str]) -> None:
    program = snippet("servers/consul.md", "registry.register")
    with running_cluster(registry=1) as cluster:
        exec(program.replace("127.0.0.1:31161,127.0.0.1:31162", cluster.registry.consul), {})
    output = capsys.readouterr().out
    assert output == "[('web-80', '10.0.0.5', 80)]\nonly one program at a time is here\n"
    assert "".join(f"    {line}\n" for line in output.splitlines()) in (DOCS / "servers/consul.md").read_text()


# ---- The `quorate registry` command


def run_cli(addresses: list[str], capture: pytest.CaptureFixture[str], *words: str) -> tuple[int, str, str]:
    status = main(["registry", words[0], "--address", ",".join(addresses), *words[1:]])
    return status, *capture.readouterr()


def test_cli_subcommands(addresses: list[str], capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    options = ("--port", "80", "--host", "10.0.0.5", "--tag", "a", "--tag", "b", "--meta", "zone=x=y")
    assert run_cli(addresses, capsys, "register", "site", *options) == (0, "site-80\n", "")
    status, output, _ = run_cli(addresses, capsys, "list")
    assert status == 0
    assert ["site", "a,b"] in [line.split() for line in output.splitlines()]
    status, output, _ = run_cli(addresses, capsys, "describe", "site")
    assert [line.split()[:4] for line in output.splitlines()] == [
        ["ID", "ADDRESS", "STATUS", "TAGS"],
        ["site-80", "10.0.0.5:80", "passing", "a,b"],
    ]
    status, output, _ = run_cli(addresses, capsys, "describe", "site", "--json")
    shown = json.loads(output)
    assert ServiceInstance(**{**shown, "tags": tuple(shown["tags"])}).meta == {"zone": "x=y"}
    assert run_cli(addresses, capsys, "watch", "site", "--count", "1") == (0, "site-80\t10.0.0.5:80\tpassing\n", "")
    state = tmp_path / "state"
    command = ("sh", "-c", 'cat >"$0"', str(state))
    assert run_cli(addresses, capsys, "watch", "site", "--count", "1", "--run", *command) == (0, "", "")
    assert [one["id"] for one in json.loads(state.read_text())["instances"]] == ["site-80"]
    assert run_cli(addresses, capsys, "deregister", "site-80") == (0, "", "")
    assert run_cli(addresses, capsys, "deregister", "site-80") == (1, "", "quorate: there is no instance site-80\n")
    assert run_cli(addresses, capsys, "describe", "site") == (1, "", "quorate: service site has no instance\n")


def test_cli_registers_a_tcp_check(addresses: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """A TCP check of an open port makes the instance healthy."""
    words = ("register", "checked", "--tcp", addresses[0], "--interval", "1s")
    assert run_cli(addresses, capsys, *words) == (0, "checked\n", "")
    with Client(addresses) as client:
        assert any(client.watch("checked"))
        client.deregister("checked")


def test_cli_register_with_ttl_runs_until_terminated(addresses: list[str]) -> None:
    command = [sys.executable, "-m", "quorate", "registry"]
    environment = {**os.environ, "QUORATE_HTTP": ",".join(addresses)}
    watch = subprocess.Popen([*command, "watch", "job"], stdout=subprocess.PIPE, text=True, env=environment)
    registration = subprocess.Popen(
        [*command, "register", "job", "--host", "10.0.0.6", "--ttl", "5s"],
        stdout=subprocess.PIPE,
        text=True,
        env=environment,
    )
    assert registration.stdout is not None
    assert watch.stdout is not None
    assert registration.stdout.readline() == "job\n"
    assert watch.stdout.readline().startswith("job\t10.0.0.6\t")
    registration.terminate()
    assert registration.wait(TIMEOUT_S) == 0
    while not (line := watch.stdout.readline()).endswith("\tgone\n"):
        assert line
    watch.send_signal(signal.SIGINT)
    assert watch.wait(TIMEOUT_S) == 130
    registration.stdout.close()
    watch.stdout.close()


def test_cli_usage_errors(capsys: pytest.CaptureFixture[str]) -> None:
    words = ("register", "x", "--meta", "zone")
    assert run_cli(["127.0.0.1:1"], capsys, *words) == (2, "", "quorate: --meta 'zone', expected KEY=VALUE\n")
    words = ("register", "x", "--port", "70000")
    assert run_cli(["127.0.0.1:1"], capsys, *words) == (2, "", "quorate: --port 70000, expected 0 to 65535\n")
