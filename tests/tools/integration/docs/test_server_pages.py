"""Runs the listings of docs/servers on real servers, with only their hosts, ports, paths and placeholders replaced.

``test_readme`` runs the first examples of kafka.md and operations.md. The tests in tests/servers run the listings of
sentinel.md, and the Python example and the migration of consul.md.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
import trustme
import yaml
from confluent_kafka import Producer
from tests.support import kafka
from tests.support.certificates import issue
from tests.support.containers import compose_up
from tests.support.kafka_tokens import Issuer
from tests.support.key_stores import PASSWORD, Holder
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports, wait_until
from tests.support.redis import MASTER_NAME, OURS, VALKEY, Fleet
from tests.support.snippets import DOCS
from tests.support.up import Up

from quorate.testing import Cluster

HOST = "127.0.0.1"
_LISTING = re.compile(r"^```\w+\n(?P<fenced>(?s:.*?))^```|(?<=\n\n)(?P<indented>(?: {4}.*\n)+)", re.MULTILINE)


def listing(page: str, mark: str, replacements: Mapping[str, object] | None = None) -> str:
    """Return the only listing of a page that contains ``mark``. Earlier ``replacements`` take precedence."""
    text = (DOCS / "servers" / page).read_text(encoding="utf-8")
    (found,) = [textwrap.dedent(block[block.lastgroup or 0]) for block in _LISTING.finditer(text) if mark in block[0]]
    if not replacements:
        return found
    # A host that the page has renamed would otherwise be contacted.
    assert [shown for shown in replacements if shown not in found] == []
    return re.sub("|".join(map(re.escape, replacements)), lambda shown: str(replacements[shown[0]]), found)


def curl_commands(text: str) -> list[str]:
    return re.split(r"^(?=curl )", text, flags=re.MULTILINE)[1:]


def free_addresses(count: int) -> list[str]:
    return [f"{HOST}:{port}" for port in free_ports(count)]


class Shell:
    """The reader's terminals, all in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.servers: list[ServerProcess] = []

    def save(self, name: str, *parts: str) -> None:
        """Write a file that only its owner can read, with each part on its own lines."""
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("\n".join(parts), encoding="utf-8")
        file.chmod(0o600)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        command = ["bash", "-e", "-o", "pipefail", "-c", script]
        return subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=2 * TIMEOUT_S)

    def run(self, script: str) -> str:
        done = self.attempt(script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self, command: str) -> ServerProcess:
        """Run a command in the background, until the test ends."""
        log = self.folder / f"server-{len(self.servers)}.log"
        server = ServerProcess(["env", "-C", str(self.folder), *shlex.split(command)], log)
        self.servers.append(server)
        server.start()
        return server

    def repeat_until(self, script: str, expected: str) -> None:
        wait_until(lambda: expected in self.attempt(script).stdout, TIMEOUT_S, f"{script} prints {expected}")

    def wait_until_serving(self, *arguments: str) -> None:
        self.run(f"quorate status --wait {TIMEOUT_S} {' '.join(arguments)}")


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    monkeypatch.setenv("no_proxy", f"{HOST},localhost")
    opened = Shell(tmp_path)
    yield opened
    for server in opened.servers:
        server.kill()
        sys.stderr.write(f"--- {shlex.join(server.command)}\n{server.output()[-3000:]}")


def back_up(shell: Shell, service: str, server: ServerProcess) -> str:
    """Back up and stop a server as operations.md shows, and return the command that restores it."""

    def command(mark: str, **numbers: int) -> str:
        lines = listing("operations.md", mark, {"/backup": shell.folder, **numbers}).splitlines()
        (line,) = [line for line in lines if line.split()[2] == service]
        return line

    shell.run(command("/backup/monday\n"))
    assert server.stop() == 0
    # The time must be after that of an earlier restore, which may have been in this second and followed by an election.
    return command("quorate restore", NUMBER=int(time.time()) + 2)


@pytest.mark.slow
def test_a_standalone_zookeeper(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    folder, authority = shell.folder, trustme.CA()
    port, secure_port, admin_port = free_ports(3)
    Holder(authority, folder, "server")
    Holder(authority, folder, "client")
    shell.save("clients.pem", authority.cert_pem.bytes().decode())
    shell.save("password", PASSWORD)
    shell.save("jaas.conf", listing("zookeeper.md", "QuorumLearner {"))
    shell.save(
        "zoo.cfg",
        f"dataDir={folder}/data\ndatadir.autocreate=false\ndb.autocreate=false",
        f"clientPort={port}\nclientPortAddress={HOST}\nsecureClientPortAddress={HOST}",
        f"admin.enableServer=true\nadmin.serverAddress={HOST}\nadmin.serverPort={admin_port}",
        listing("zookeeper.md", "secureClientPort=", {"/etc/zookeeper": folder, "2281": secure_port}),
        listing("zookeeper.md", "authProvider.sasl", {"/etc/zookeeper": folder}),
    )
    monkeypatch.setenv("QUORATE_ZOOKEEPER", f"{HOST}:{port}")

    shell.run(listing("zookeeper.md", "zkServer-initialize"))
    server = shell.start(listing("zookeeper.md", "quorate zookeeper /", {"/etc/zookeeper/conf": folder}))
    shell.wait_until_serving("--members-only", f"{HOST}:{port}")
    assert shell.run(listing("zookeeper.md", "quorate znode set")).splitlines()[-1] == "hello"
    shell.run(listing("zookeeper.md", "commands/snapshot", {"localhost:8080": f"{HOST}:{admin_port}"}))
    assert list(folder.glob("data/set-aside-*"))

    restore = back_up(shell, "zookeeper", server)
    shell.run(f"mv data old && mkdir data && cp old/myid data && {restore}")
    paths = {"/etc/zookeeper/conf": folder, "/etc/systemd/system": folder}
    shell.run(listing("operations.md", "quorate unit", paths))
    (command,) = re.findall(r"^ExecStart=(.*)", (folder / "zookeeper.service").read_text(), re.MULTILINE)
    shell.start(command)
    shell.wait_until_serving("--members-only", f"{HOST}:{port}")
    tls = f"--address {HOST}:{secure_port} --cacert clients.pem --cert client.pem --cert-key client.key"
    login = "--user bob --mechanism sasl"
    assert shell.run(f"QUORATE_PASSWORD=secret quorate znode get /app/config {tls} {login}") == "hello"


@pytest.mark.soak
def test_changing_the_members_of_an_ensemble(shell: Shell) -> None:
    clients = dict(enumerate(free_addresses(4), 1))
    peers = {sid: "{}:{}:{}".format(HOST, *free_ports(2)) for sid in clients}
    (digest_command,) = re.findall(r"`(printf .*?)`", (DOCS / "servers/zookeeper.md").read_text())
    digest = shell.run(digest_command).strip()
    shell.save("jaas.conf", listing("zookeeper.md", "QuorumLearner {"))

    def start(sid: int, members: range) -> None:
        shell.save(f"{sid}/myid", str(sid))
        shell.save(
            f"{sid}.cfg",
            f"dataDir={shell.folder}/{sid}\ninitLimit=10\nsyncLimit=5",
            *[f"server.{member}={peers[member]};{clients[member]}" for member in members],
            listing("zookeeper.md", "reconfigEnabled=true", {"DIGEST": digest}),
            listing("zookeeper.md", "authProvider.sasl", {"/etc/zookeeper": shell.folder}),
            *[f"quorum.auth.{key}=true" for key in ("enableSasl", "learnerRequireSasl", "serverRequireSasl")],
        )
        shell.start(f"quorate zookeeper {sid}.cfg")

    for sid in (1, 2, 3):
        start(sid, range(1, 4))
    founders = f"{clients[1]},{clients[2]},{clients[3]}"
    shell.run(listing("operations.md", "one:2181", {"one:2181,two:2181,three:2181": founders}))
    start(4, range(1, 5))
    shell.repeat_until(f"quorate status {clients[4]}", "follower")

    addresses = {"zk1:2181,zk2:2181,zk3:2181": founders, "zk4:2888:3888": peers[4], "zk4:2181": clients[4]}
    shell.run(listing("zookeeper.md", "quorate member add", addresses))
    members = shell.run(f"quorate znode get /zookeeper/config --address {clients[4]}")
    assert re.findall(r"server\.(\d)", members) == ["2", "3", "4"]


@pytest.mark.slow
def test_two_eureka_servers(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    ports = dict(zip(("8761", "8762"), free_ports(2), strict=True))
    monkeypatch.setenv("SERVER_ADDRESS", HOST)
    monkeypatch.setenv(*listing("security.md", "QUORATE_HTTP_HOSTS=").strip().split("="))
    shell.save(
        "application.yml", listing("eureka.md", "defaultZone", ports), listing("eureka.md", "eviction-interval-timer")
    )
    for command in listing("eureka.md", "--server.port", ports).splitlines():
        shell.start(f"{command} --strict-config")
    shell.wait_until_serving(*[f"localhost:{port}" for port in ports.values()])

    register, look_up = curl_commands(listing("eureka.md", "dataCenterInfo", ports))
    shell.run(register)
    shell.repeat_until(look_up, "<instanceId>web-1</instanceId>")

    browser = f"{look_up.strip()} --fail -H 'User-Agent: Mozilla/5.0' -H 'Sec-Fetch-Site: none'"
    hosts = ("registry.internal", "zk-0.zk.default.svc", "unlisted.internal")
    assert [shell.attempt(f"{browser} -H 'Host: {host}'").returncode == 0 for host in hosts] == [True, True, False]


@pytest.mark.soak
def test_one_catalog_behind_the_apis_of_consul_and_eureka(shell: Shell) -> None:
    with Cluster(registry=3) as cluster:
        shown = [f"{HOST}:{port}" for port in (31161, 31162, 31163)]
        agents = dict(zip(shown, cluster.registry.consul.split(","), strict=True))
        register, *look_ups = curl_commands(listing("consul.md", "agent/service/register", agents))
        shell.run(register)
        for look_up in look_ups:
            shell.repeat_until(look_up, "10.0.0.5")


@pytest.mark.soak
def test_consul_agents_with_tokens_and_the_bridge_to_curator(shell: Shell) -> None:
    def own_ports(http: int, serf_lan: int) -> str:
        (server,) = free_ports(1)
        return f"-bind={HOST} -http-port={http} -dns-port=-1 -serf-lan-port={serf_lan} -server-port={server}"

    token, http_ports, lan_ports = "5f2b6c40-0000-4000-8000-000000000000", free_ports(4), free_ports(4)
    with Cluster(zookeeper=1) as cluster:
        ensemble = {"10.0.0.1:2181,10.0.0.2:2181,10.0.0.3:2181": cluster.zookeeper.hosts}
        shell.save("consul.d/acl.hcl", listing("consul.md", "initial_management", {"5f2b6c40-…": token}))
        shell.save("consul.d/zookeeper.hcl", listing("consul.md", "curator_path =", ensemble))
        shell.save("consul.d/agent.hcl", f'data_dir = "data"\nbind_addr = "{HOST}"')
        places = {"/etc/consul.d": "consul.d", "/var/lib/consul": "DATA", "10.0.0.1": f"{HOST}:{lan_ports[0]}"}
        validate, development, server = listing("consul.md", "quorate consul validate", places).splitlines()
        shell.run(validate)

        shell.start(f"{development} {own_ports(http_ports[3], lan_ports[3])}")
        shell.repeat_until(f"curl {HOST}:{http_ports[3]}/v1/catalog/services", "consul")

        for index in range(3):
            flags = f"-node=s{index} -config-dir=consul.d {own_ports(http_ports[index], lan_ports[index])}"
            shell.start(f"{server.replace('DATA', f'data-{index}')} {flags}")
        instance = json.dumps({"Node": "web", "Address": HOST, "Service": {"Service": "web", "Port": 80}})
        register = f"curl -X PUT {HOST}:{http_ports[0]}/v1/catalog/register -d '{instance}'"
        shell.repeat_until(f"{register} -H 'X-Consul-Token: {token}'", "true")
        assert "Permission denied" in shell.run(register)
        shell.repeat_until(f"quorate znode list /services/web --address {cluster.zookeeper.hosts}", "web")


@pytest.mark.slow
def test_a_member_of_the_store(shell: Shell) -> None:
    peer, client, http = free_addresses(3)
    addresses = {"10.0.0.1:7001": peer, "10.0.0.1:7002": client, "0.0.0.0:7002": client, "10.0.0.1:7003": http}
    configuration = listing("kv.md", "[[kv.members]] ", {"/var/lib/quorate": "data", **addresses})
    shell.save("node.toml", configuration)
    create_key, format_directory, serve = listing("kv.md", "quorate serve").splitlines()
    shell.run(f"{create_key}\n{format_directory}")
    member = shell.start(serve)
    shell.wait_until_serving(client)

    shell.save("example.py", listing("kv.md", "kv.transact", {f"{HOST}:31141,{HOST}:31142,{HOST}:31143": client}))
    assert shell.run("python example.py") == listing("kv.md", "Item(")

    restore = back_up(shell, "kv", member)
    authority = trustme.CA()
    shell.save("ca.pem", authority.cert_pem.bytes().decode())
    _, key = issue(authority, shell.folder, "node1")
    os.chmod(key, 0o600)
    shell.save("node.toml", configuration, listing("kv.md", "[tls]\n"))
    shell.run(f"mv data old && {restore}")
    shell.start(serve)
    shell.repeat_until(f"quorate kv get stock/apples --address {client} --cacert ca.pem", "8")


class KafkaNodes:
    """Three nodes with the ``server.properties`` of kafka.md."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self.brokers, self.controllers = free_addresses(3), free_addresses(3)

    def properties(self, index: int) -> str:
        voters = ",".join(f"{number}@{address}" for number, address in enumerate(self.controllers, 1))
        replacements = {
            "node.id=1": f"node.id={index + 1}",
            "1@a:9093,2@b:9093,3@c:9093": voters,
            "a:9092": self.brokers[index],
            "a:9093": self.controllers[index],
            "/var/lib/kafka": self._shell.folder / f"data-{index}",
        }
        return listing("kafka.md", "process.roles", replacements)

    def security(self, index: int) -> str:
        replacements = {
            "a:9092": self.brokers[index],
            "a:9093": self.controllers[index],
            "a:9094": free_addresses(1)[0],
            "/etc/kafka": self._shell.folder,
        }
        return listing("kafka.md", "super.users", replacements)

    def start(self, files: list[str]) -> None:
        """Format the first node, and the others with the command that this prints. Then start them all."""
        for index, text in enumerate(files):
            self._shell.save(f"{index}/server.properties", text)
        printed = self._shell.run("cd 0 && quorate format kafka server.properties --new-cluster")
        (options,) = re.findall(r"quorate format kafka \S+ ([-\w =]+)", printed)
        for index in (1, 2):
            self._shell.run(f"quorate format kafka {index}/server.properties {options}")
        servers = [self._shell.start(f"quorate kafka {index}/server.properties --strict-config") for index in range(3)]

        def ready() -> bool:
            assert all(server.alive for server in servers)
            return all("kafka.process: ready" in server.output() for server in servers)

        wait_until(ready, TIMEOUT_S, "the nodes serve")


def produce(settings: dict[str, Any]) -> None:
    producer = Producer(settings)
    errors: list[object] = []
    producer.produce("orders", b"apples", on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    assert errors == [None]


@pytest.mark.soak
def test_three_kafka_nodes_and_a_retention_that_is_set_at_a_controller(shell: Shell) -> None:
    if reason := kafka.why_no_apache():
        pytest.skip(reason)
    nodes = KafkaNodes(shell)
    nodes.start([nodes.properties(index) for index in range(3)])
    produce({"bootstrap.servers": nodes.brokers[0]})

    apaches = shlex.join(kafka.java("org.apache.kafka.tools.ConfigCommand"))
    replacements = {"kafka-configs": apaches, "HOST:9093": nodes.controllers[0], "BYTES": 123456}
    shell.run(listing("runbook.md", "--bootstrap-controller", replacements))
    describe = f"quorate tool kafka-configs --bootstrap-server {nodes.brokers[0]} --describe --topic orders"
    shell.repeat_until(describe, "retention.bytes=123456")


@pytest.mark.soak
@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
def test_three_kafka_nodes_with_tls_and_acls(shell: Shell, mechanism: str) -> None:
    authority, nodes = trustme.CA(), KafkaNodes(shell)
    shell.save("ca.pem", authority.cert_pem.bytes().decode())
    holder = Holder(authority, shell.folder, "node")
    shell.save("node.pem", holder.key.read_text(), holder.pem.read_text())
    with closing(Issuer()) as issuer:
        oauth = ""
        login: dict[str, object] = {"sasl.username": "admin", "sasl.password": "secret"}
        if mechanism == "OAUTHBEARER":
            provider = {"https://login.example.com/keys": issuer.url, "https://login.example.com": "us"}
            oauth = listing("kafka.md", "jwks.endpoint.url", provider)
            login = {"oauth_cb": lambda _: (issuer.token(sub="admin"), time.time() + 3600)}
        nodes.start([nodes.properties(index) + nodes.security(index) + oauth for index in range(3)])
        tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(shell.folder / "ca.pem")}
        produce({"bootstrap.servers": nodes.brokers[0], "sasl.mechanism": mechanism, **tls, **login})


@pytest.mark.slow
def test_the_security_file_of_a_local_cluster(shell: Shell) -> None:
    shell.save("security.toml", listing("security.md", "[kafka]"))
    data = shell.folder / "data"
    with ExitStack() as stack:
        up = Up("--services", "kafka=1", "--data-dir", str(data), "--security", str(shell.folder / "security.toml"))
        stack.callback(up.end)
        (broker,) = up.services()["kafka"]
        list_topics = f"quorate topic list --address {broker} --cacert {next(data.rglob('ca.pem'))}"
        shell.run(f"QUORATE_PASSWORD=other {list_topics} --user shop")
        assert shell.attempt(f"QUORATE_PASSWORD=wrong {list_topics} --user shop").returncode == 1


@pytest.mark.soak
def test_an_init_container_creates_a_topic(tmp_path: Path) -> None:
    services = yaml.safe_load((ROOT / "deploy/compose/kafka.yml").read_text())["services"]
    services |= yaml.safe_load(listing("containers.md", "image: quorate-kafka"))
    services["topics"]["x-exits"] = 0
    with compose_up({"services": services}, tmp_path) as (_, topics):
        assert "Created topic orders." in topics.process.output()


@pytest.mark.soak
def test_choosing_a_redis_master_by_hand(tmp_path: Path) -> None:
    with Fleet(tmp_path, [OURS] * 3, replicas=2, servers=VALKEY, down_after_ms=30_000) as fleet:
        old, chosen = fleet.ready(), fleet.servers[2]
        for sentinel in fleet.sentinels:
            sentinel.execute("SENTINEL", "REMOVE", MASTER_NAME)
        chosen.execute("REPLICAOF", "NO", "ONE")
        for server in (old, fleet.servers[1]):
            server.execute("REPLICAOF", *chosen.address)
        for sentinel in fleet.sentinels:
            sentinel.execute("SENTINEL", "MONITOR", MASTER_NAME, *chosen.address, 2)
        assert fleet.ready() is chosen


@pytest.mark.soak
def test_resetting_an_invalid_epoch_of_a_sentinel(tmp_path: Path) -> None:
    invalid = [f"sentinel current-epoch {2**63 - 1}"]
    with Fleet(tmp_path, [OURS], replicas=1, servers=VALKEY, lines=lambda _: invalid) as fleet:
        (sentinel,) = fleet.sentinels
        wait_until(lambda: "invalid epoch" in sentinel.log(), TIMEOUT_S, "the sentinel reports the epoch")
        sentinel.stop()
        epochs = r"(?m)^(sentinel (?:current|config|leader)-epoch.*) \d+$"
        sentinel.config.write_text(re.sub(epochs, r"\1 0", sentinel.config.read_text()))
        sentinel.start()
        old = fleet.ready()
        old.kill()
        assert fleet.switched(old) is not old
        assert sentinel.log().count("invalid epoch") == 1
