"""Consul's key-value API through unmodified clients, on every member of a real cluster."""

import http.client
import json
import os
import signal
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import consul
import pytest
from tests.support.clusters import http_addresses, running_cluster, steady_registry_spec
from tests.support.consul import program as consul_program
from tests.support.consul import why_no_consul
from tests.support.go import CONSUL_TEMPLATE, build_go_program
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.testing import RegistryService

pytestmark = pytest.mark.slow

Consuls = list[consul.Consul]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RegistryService]:
    with running_cluster(**steady_registry_spec({"limits.http_max_conns_per_client": 0})) as running:
        yield running.registry


@pytest.fixture
def members(cluster: RegistryService) -> Consuls:
    found = [consul.Consul(port=member.ports["http"]) for member in cluster]
    found[0].kv.delete("", recurse=True)
    return found


def send_request(
    cluster: RegistryService, method: str, path: str, body: bytes = b""
) -> tuple[int, str, dict[str, str]]:
    request = urllib.request.Request(f"http://{http_addresses(cluster)[0]}{path}", data=body or None, method=method)
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, response.read().decode("latin-1"), dict(response.headers)
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode(), dict(error.headers)


def test_keys_on_any_member(members: Consuls) -> None:
    one, two, three = members
    assert one.kv.get("foo")[1] is None
    assert one.kv.put("foo", "bar")
    assert two.kv.get("foo")[1]["Value"] == b"bar"
    assert three.kv.put("foo", "baz", flags=42)
    _, item = one.kv.get("foo")
    assert (item["Value"], item["Flags"], item["LockIndex"]) == (b"baz", 42, 0)
    assert item["CreateIndex"] < item["ModifyIndex"]
    assert not two.kv.put("foo", "no", cas=item["CreateIndex"])
    assert not two.kv.put("foo", "no", cas=0)
    assert two.kv.put("foo", "yes", cas=item["ModifyIndex"])
    assert two.kv.put("new", "yes", cas=0)
    assert not two.kv.delete("foo", cas=item["ModifyIndex"])
    assert two.kv.delete("foo")
    assert three.kv.get("foo")[1] is None


def test_prefixes(members: Consuls) -> None:
    one, two, _ = members
    for key in ("p/a", "p/b", "p/c/d", "p/c/e", "q"):
        one.kv.put(key, key)
    assert [item["Key"] for item in two.kv.get("p/", recurse=True)[1]] == ["p/a", "p/b", "p/c/d", "p/c/e"]
    assert two.kv.get("p/", keys=True)[1] == ["p/a", "p/b", "p/c/d", "p/c/e"]
    assert two.kv.get("p/", keys=True, separator="/")[1] == ["p/a", "p/b", "p/c/"]
    assert two.kv.delete("p/", recurse=True)
    assert one.kv.get("", keys=True)[1] == ["q"]
    assert one.kv.get("p/", recurse=True)[1] is None


def test_sessions_hold_locks(members: Consuls) -> None:
    one, two, three = members
    session = one.session.create("mine", ttl=10, lock_delay=0)
    assert two.kv.put("lock", "held", acquire=session)
    assert three.kv.get("lock")[1]["Session"] == session
    other = two.session.create("other", behavior="delete")
    assert not three.kv.put("lock", "taken", acquire=other)
    assert three.kv.put("lock", "written by anyone")
    assert one.session.renew(session)["Name"] == "mine"
    info = three.session.info(session)[1]
    assert (info["TTL"], info["Behavior"], info["LockDelay"]) == ("10s", "release", 0)
    assert {found["ID"] for found in two.session.list()[1]} >= {session, other}
    assert one.session.destroy(session)
    item = two.kv.get("lock")[1]
    assert "Session" not in item
    assert item["LockIndex"] == 0, "a write without the lock resets LockIndex"
    assert two.kv.put("lock", "taken", acquire=other)
    assert two.kv.get("lock")[1]["LockIndex"] == 1
    assert not one.kv.put("lock", "", release=session)
    assert one.kv.put("lock", "", release=other)
    assert one.kv.put("lock", "", acquire=other)
    assert two.session.destroy(other)
    assert one.kv.get("lock")[1] is None, "the session's Behavior is delete"
    with pytest.raises(consul.NotFound):
        one.session.renew(session)


def test_lock_delay_applies_after_a_session_is_destroyed(members: Consuls) -> None:
    one, two, _ = members
    first, second = one.session.create(lock_delay=5), one.session.create(lock_delay=0)
    assert one.kv.put("delayed", "", acquire=first)
    assert one.session.destroy(first)
    assert not two.kv.put("delayed", "", acquire=second)
    index, _ = two.kv.get("delayed")
    done = threading.Event()
    while not two.kv.put("delayed", "", acquire=second):
        done.wait(0.05)
    assert int(two.kv.get("delayed")[0]) > int(index)


def test_blocking_query_waits_for_a_change(members: Consuls) -> None:
    one, two, three = members
    one.kv.put("w/a", "1")
    index, _ = two.kv.get("w/", recurse=True)
    values: list[bytes] = []
    waiting = threading.Thread(
        target=lambda: values.append(two.kv.get("w/", recurse=True, index=index, wait="30s")[1][1]["Value"])
    )
    waiting.start()
    three.kv.put("elsewhere", "")
    three.kv.put("w/b", "2")
    waiting.join(20)
    assert values == [b"2"]
    index, _ = two.kv.get("w/a")
    assert two.kv.get("w/a", index=index, wait="100ms")[1]["Value"] == b"1", "a timeout returns the unchanged value"
    index, _ = two.kv.get("missing")
    threading.Timer(0.1, lambda: one.kv.put("missing", "there")).start()
    assert two.kv.get("missing", index=index, wait="30s")[1]["Value"] == b"there"


def test_many_concurrent_blocking_queries(cluster: RegistryService, members: Consuls) -> None:
    """Each query has its own connection. A few machines that run consul-template open hundreds."""
    index, _ = members[0].kv.get("many")
    waiting = [http.client.HTTPConnection(http_addresses(cluster)[0], timeout=TIMEOUT_S) for _ in range(300)]
    try:
        for connection in waiting:
            connection.request("GET", f"/v1/kv/many?index={index}&wait=60s")
        assert members[0].kv.put("many", "1")
        assert {connection.getresponse().status for connection in waiting} == {200}
    finally:
        for connection in waiting:
            connection.close()


def test_transactions(members: Consuls) -> None:
    one, two, _ = members
    one.kv.put("t/a", "1")
    _, item = one.kv.get("t/a")
    done = two.txn.put(
        [
            {"KV": {"Verb": "cas", "Key": "t/a", "Value": "Mg==", "Index": item["ModifyIndex"]}},
            {"KV": {"Verb": "set", "Key": "t/b", "Value": "Mg==", "Flags": 7}},
            {"KV": {"Verb": "get-tree", "Key": "t/"}},
        ]
    )
    assert [found["KV"]["Key"] for found in done["Results"]] == ["t/a", "t/b", "t/a", "t/b"]
    assert [found["KV"]["Value"] for found in done["Results"]] == [None, None, "Mg==", "Mg=="]
    with pytest.raises(
        consul.ConsulException, match=r'"OpIndex":1,"What":"failed to delete key \\"t/a\\", index is stale"'
    ):
        one.txn.put(
            [
                {"KV": {"Verb": "set", "Key": "t/c", "Value": ""}},
                {"KV": {"Verb": "delete-cas", "Key": "t/a", "Index": item["ModifyIndex"]}},
            ]
        )
    assert one.kv.get("t/c")[1] is None


@pytest.mark.parametrize(
    ("method", "path", "status", "text"),
    [
        ("GET", "/v1/kv/", 400, "Missing key name"),
        ("GET", "/v1/kv/k?index=x", 400, "Invalid index"),
        ("GET", "/v1/kv/k?index=1&wait=5", 400, "Invalid wait time"),
        ("GET", "/v1/kv/k?stale&consistent", 400, "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("GET", "/v1/kv/k?dc=mars", 500, "No path to datacenter"),
        ("POST", "/v1/kv/k", 405, "method POST not allowed"),
        (
            "PUT",
            "/v1/kv/k?acquire=00000000-0000-4000-8000-000000000000",
            500,
            'invalid session "00000000-0000-4000-8000-000000000000"',
        ),
        (
            "PUT",
            "/v1/session/renew/00000000-0000-4000-8000-000000000000",
            404,
            "Session id '00000000-0000-4000-8000-000000000000' not found",
        ),
    ],
)
def test_errors_match_consul(cluster: RegistryService, method: str, path: str, status: int, text: str) -> None:
    found, body, _ = send_request(cluster, method, path, b"x" if method == "PUT" else b"")
    assert (found, body) == (status, text)


def test_status_and_agent_endpoints(cluster: RegistryService, members: Consuls) -> None:
    peers = members[0].status.peers()
    assert sorted(peers) == sorted(f"127.0.0.1:{member.ports['server']}" for member in cluster)
    assert members[1].status.leader() in peers
    config = members[2].agent.self()["Config"]
    assert (config["Datacenter"], config["NodeName"], config["Server"]) == ("dc1", "node-3", True)


def test_missing_key_has_an_index_and_values_are_encoded_as_documented(cluster: RegistryService) -> None:
    status, body, headers = send_request(cluster, "GET", "/v1/kv/missing")
    assert (status, body) == (404, "")
    assert int(headers["X-Consul-Index"]) >= 1
    assert headers["X-Consul-KnownLeader"] == "true"
    assert send_request(cluster, "PUT", "/v1/kv/a%2Fb?flags=1", b"\xff\x00")[1] == "true"
    status, body, headers = send_request(cluster, "GET", "/v1/kv/a/b?raw")
    assert (status, headers["Content-Type"]) == (200, "text/plain")
    (item,) = json.loads(send_request(cluster, "GET", "/v1/kv/a/b")[1])
    assert (item["Key"], item["Value"], item["Flags"]) == ("a/b", "/wA=", 1)


@pytest.mark.compat
def test_go_client(cluster: RegistryService) -> None:
    """Run Consul's Go client library against all members.

    The program covers keys, transactions, blocking queries, locks, semaphores, ephemeral keys, and the requests of the
    Terraform and Vault backends.
    """
    program = build_go_program("consulgo", ["go", "install", "."], Path(__file__).with_name("consulgo"))
    ended = subprocess.run(
        [program, *http_addresses(cluster)], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert ended.stdout.split() == [
        "keys",
        "transaction",
        "blocking",
        "locks",
        "semaphores",
        "ephemeral",
        "terraform",
        "vault",
    ]


@pytest.mark.compat
@pytest.mark.soak
def test_consul_template_rerenders_when_a_key_changes(members: Consuls, tmp_path: Path) -> None:
    """The real consul-template reads with ``?stale`` and blocks on a key, on a folder's keys and on a subtree."""
    program = build_go_program("consul-template", ["go", "install", CONSUL_TEMPLATE])
    source, target = tmp_path / "in", tmp_path / "out"
    source.write_text(
        '{{ keyOrDefault "ct/mode" "none" }}|{{ range ls "ct/hosts" }}{{ .Key }}={{ .Value }} {{ end }}|{{ range '
        'tree "ct" }}{{ .Key }} {{ end }}'
    )
    one, two, three = members
    one.kv.put("ct/hosts/a", "1")
    command = [program, f"-consul-addr={two.http.host}:{two.http.port}", f"-template={source}:{target}"]
    with open(tmp_path / "log", "wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:

        def wait_for_output(text: str) -> None:
            wait_until(lambda: target.exists() and target.read_text() == text, TIMEOUT_S, f"{target} is {text!r}")

        wait_for_output("none|a=1 |hosts/a ")
        three.kv.put("ct/hosts/b", "2")
        wait_for_output("none|a=1 b=2 |hosts/a hosts/b ")
        one.kv.put("ct/mode", "on")
        wait_for_output("on|a=1 b=2 |hosts/a hosts/b mode ")
        two.kv.delete("ct/hosts/a")
        wait_for_output("on|b=2 |hosts/b mode ")
        three.kv.delete("ct/", recurse=True)
        wait_for_output("none||")
    except AssertionError as error:
        error.add_note((tmp_path / "log").read_text())
        raise
    finally:
        # consul-template ignores SIGTERM.
        process.send_signal(signal.SIGINT)
        process.wait(TIMEOUT_S)


@pytest.mark.compat
def test_consul_cli(cluster: RegistryService, members: Consuls, tmp_path: Path) -> None:
    if reason := why_no_consul():
        pytest.skip(reason)

    def consul_command(*words: str, input_: str = "") -> str:
        address = {"CONSUL_HTTP_ADDR": http_addresses(cluster)[1]}
        ended = subprocess.run(
            [consul_program(), *words],
            env={**os.environ, **address},
            input=input_,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr
        return ended.stdout

    consul_command("kv", "put", "cli/a", "1")
    consul_command("kv", "put", "-flags=7", "cli/b", "2")
    exported = consul_command("kv", "export", "cli/")
    consul_command("kv", "delete", "-recurse", "cli/")
    consul_command("kv", "import", "-", input_=exported)
    assert consul_command("kv", "get", "-recurse", "cli/").split() == ["cli/a:1", "cli/b:2"]
    assert members[0].kv.get("cli/b")[1]["Flags"] == 7
    counter = tmp_path / "counter"
    counter.write_text("0")
    add = f"n=$(cat {counter}); sleep 0.05; echo $((n + 1)) > {counter}"
    with ThreadPoolExecutor(4) as workers:
        list(workers.map(lambda _: consul_command("lock", "cli/lock", add), range(4)))
    assert counter.read_text().strip() == "4", "the commands run one at a time"
