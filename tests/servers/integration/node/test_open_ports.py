"""At start-up, each server logs one line that names its unauthenticated ports and the settings that secure them."""

import socket
import subprocess
import sys
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import pytest
import trustme
from tests.support.certificates import issue
from tests.support.kafka import format_file
from tests.support.kv_cluster import format_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, free_ports, wait_until

pytestmark = pytest.mark.slow

WARNING = "open to the network without authentication"
LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b" user_a="b";'


class Server(NamedTuple):
    """A server under test.

    Attributes:
        file: The configuration, with port names in braces.
        settings: For each port, the setting that secures it.
        closed: The replacements in ``file`` that secure all ports.
    """

    command: str
    file: str
    settings: Mapping[str, str]
    closed: Mapping[str, str]


ZOOKEEPER = """\
dataDir={folder}
clientPort={a}
admin.enableServer=true
admin.serverPort={b}
initLimit=10
syncLimit=5
quorumListenOnAllIPs=true
server.1=127.0.0.1:{c}:{d}
server.2=127.0.0.1:{e}:{f}
server.3=127.0.0.1:{g}:{h}
"""
STORE = """\
[node]
id = 1
data_dir = "data"
[kv]
allow_unauthenticated_peers = true
[[kv.members]]
id = 1
peer = "0.0.0.0:{a}"
client = "0.0.0.0:{b}"
http = "0.0.0.0:{c}"
"""
KAFKA = """\
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://:{a},CONTROLLER://:{b}
advertised.listeners=PLAINTEXT://127.0.0.1:{a}
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:{b}
log.dirs={folder}/data
"""
KAFKA_LOGINS = f"""\
listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN
listener.name.plaintext.plain.sasl.jaas.config={LOGIN}
listener.name.controller.plain.sasl.jaas.config={LOGIN}
process.roles"""
TLS = """\
[tls]
certificate = "{folder}/node.pem"
key = "{folder}/node.key"
authority = "{folder}/authority.pem"
client_certificates = "required"
[node]"""
SERVERS = {
    "zookeeper": Server(
        "zookeeper",
        ZOOKEEPER,
        {"a": "enforce.auth.enabled", "b": "admin.serverAddress=127.0.0.1", "c": "sslQuorum", "d": "sslQuorum"},
        {
            "quorumListenOnAllIPs=true": "admin.serverAddress=127.0.0.1",
            "clientPort": "enforce.auth.enabled=true\nenforce.auth.schemes=digest\nclientPort",
        },
    ),
    "store": Server(
        "serve",
        STORE,
        {"a": "kv.cluster_key", "b": 'client_certificates = "required"'},
        {"[node]": TLS},
    ),
    "sentinel": Server("sentinel", "port {a}\n", {"a": "requirepass"}, {"port": "requirepass secret\nport"}),
    "kafka": Server(
        "kafka", KAFKA, {"a": "PLAINTEXT:SASL_SSL", "b": "CONTROLLER:SASL_SSL"}, {"process.roles": KAFKA_LOGINS}
    ),
}


def listens(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("closed", [False, True])
@pytest.mark.parametrize("name", SERVERS)
def test_server_warns_of_open_ports(name: str, closed: bool, tmp_path: Path) -> None:
    server = SERVERS[name]
    ports = dict(zip("abcdefgh", free_ports(8), strict=True))
    text = server.file
    for old, new in server.closed.items() if closed else ():
        text = text.replace(old, new, 1)
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "authority.pem"))
    issue(authority, tmp_path, "node")
    (tmp_path / "myid").write_text("1\n")
    file, log = tmp_path / "configuration", tmp_path / "log"
    file.write_text(text.format(folder=tmp_path, **ports))
    file.chmod(0o600)
    if name == "store":
        format_store(file)
    elif name == "kafka":
        format_file(file)
    command = [sys.executable, "-m", "quorate", server.command, str(file)]
    with open(log, "wb") as output:
        process = subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        wait_until(lambda: process.poll() is not None or listens(ports["a"]), TIMEOUT_S, "the server listens")
        wait_until(lambda: closed or WARNING in log.read_text(), TIMEOUT_S, "the warning is logged")
        assert process.poll() is None, log.read_text()
    finally:
        process.terminate()
        process.wait(TIMEOUT_S)
    warnings = [line for line in log.read_text().splitlines() if WARNING in line]
    assert len(warnings) == (not closed), log.read_text()
    for port, setting in {} if closed else server.settings.items():
        (about,) = [part for part in warnings[0].split("; ") if f"at port {ports[port]} " in part]
        assert setting in about


MONITORED = {
    "admin": (
        "zookeeper",
        "dataDir={folder}\nclientPort={a}\nadmin.enableServer=true\nadmin.serverAddress={host}\nadmin.serverPort={c}\n",
    ),
    "zookeeper": (
        "zookeeper",
        "dataDir={folder}\nclientPort={a}\nadmin.enableServer=false\nmetricsProvider.httpHost={host}\n"
        "metricsProvider.httpPort={c}\n"
        "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n",
    ),
    "sentinel": ("sentinel", "port {a}\nrequirepass secret\nbind {host}\nsentinel metrics-port {c}\n"),
    "kafka": ("kafka", KAFKA + "quorate.metrics.address={host}:{c}\n"),
}


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
@pytest.mark.parametrize("name", MONITORED)
def test_monitoring_port_is_reported_open_and_checks_browsers(name: str, host: str, tmp_path: Path) -> None:
    command, text = MONITORED[name]
    ports = dict(zip("abc", free_ports(3), strict=True))
    file = tmp_path / "configuration"
    file.write_text(text.format(folder=tmp_path, host=host, **ports))
    if name == "kafka":
        format_file(file)

    def status(named: str, agent: str) -> int:
        with closing(HTTPConnection("127.0.0.1", ports["c"], timeout=TIMEOUT_S)) as connection:
            connection.request(
                "GET",
                "/commands/ruok" if name == "admin" else "/metrics",
                headers={"Host": named, "User-Agent": agent, "Accept-Encoding": "gzip, deflate"},
            )
            return connection.getresponse().status

    server = ServerProcess([sys.executable, "-m", "quorate", command, str(file)], tmp_path / "log")
    server.start()
    try:
        wait_until(lambda: listens(ports["c"]), TIMEOUT_S, "the server listens")
        assert status("localhost", "Mozilla/5.0") == 200
        assert status("monitoring.example", "Mozilla/5.0") == 403
        assert status("monitoring.example", "python-requests/2.32") == 200
        assert (f"at port {ports['c']} (closed by" in server.output()) == (host != "127.0.0.1")
    finally:
        server.kill()
