"""One extra node of each service, with the ports that ``quorate up`` does not open: TLS, SASL, DNS and metrics."""

import contextlib
import http.client
import socket
import ssl
import sys
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.query
import trustme
from tests.support.certificates import issue
from tests.support.kafka import format_file
from tests.support.kv_cluster import format_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, free_ports, wait_until
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.runtime.disk.secret_files import make_key
from quorate.servers.kafka.protocol import Api, encode_request
from quorate.servers.zookeeper.protocol.constants import Op

HOST = "127.0.0.1"
SECRET = "a-secret-of-the-annex"
"""The value of every password and token."""
PORTS = {
    "zookeeper": ("client", "client_tls", "quorum_tls", "election_tls", "admin_tls", "metrics"),
    "kv": ("client_tls", "peer_tls", "http_tls"),
    "consul": ("http_tls", "dns", "serf_lan", "server"),
    "sentinel": ("client_tls", "metrics"),
    "kafka": ("client_tls", "login_tls", "controller_tls"),
    "txn": ("metrics",),
}
_COMMANDS = {
    "kv": "serve",
    "consul": "consul agent -config-format=hcl -config-file",
    "txn": "txn serve --http {host}:{metrics} --config",
}
_FILES = {
    "zookeeper": """
dataDir={folder}/zookeeper
tickTime=500
initLimit=20
syncLimit=6
maxClientCnxns=0
maxSessionTimeout=40000
4lw.commands.whitelist=*
standaloneEnabled=false
server.1={host}:{quorum_tls}:{election_tls}
clientPortAddress={host}
clientPort={client}
secureClientPortAddress={host}
secureClientPort={client_tls}
ssl.keyStore.location={folder}/both.pem
ssl.trustStore.location={folder}/ca.pem
sslQuorum=true
ssl.quorum.keyStore.location={folder}/both.pem
ssl.quorum.trustStore.location={folder}/ca.pem
authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider
java.security.auth.login.config={folder}/jaas.conf
SASLAuthenticationProvider.superPassword={secret}
admin.enableServer=true
admin.snapshot.enabled=false
admin.restore.enabled=false
admin.serverAddress={host}
admin.serverPort={admin_tls}
admin.portUnification=true
metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
metricsProvider.httpHost={host}
metricsProvider.httpPort={metrics}
""",
    "kv": """
[node]
id = 1
data_dir = "kv/1/data"
[kv]
cluster = "up"
cluster_key = "cluster.key"
members = [{{ id = 1, peer = "{host}:{peer_tls}", client = "{host}:{client_tls}", http = "{host}:{http_tls}" }}]
[tls]
certificate = "own.pem"
key = "own.key"
authority = "ca.pem"
""",
    "consul": """
server = true
bootstrap = true
node_name = "extra"
data_dir = "{folder}/consul"
bind_addr = "{host}"
ports {{ http = -1, https = {http_tls}, dns = {dns}, serf_lan = {serf_lan}, server = {server} }}
limits {{ http_max_conns_per_client = 0 }}
tls {{ https {{ cert_file = "{folder}/own.pem", key_file = "{folder}/own.key" }} }}
zookeeper {{ ensemble = "{host}:{ensemble}" }}
acl {{ enabled = true, default_policy = "allow", tokens {{ initial_management = "{secret}" }} }}
""",
    "sentinel": """
bind {host}
port 0
tls-port {client_tls}
tls-cert-file {folder}/own.pem
tls-key-file {folder}/own.key
tls-ca-cert-file {folder}/ca.pem
sentinel metrics-port {metrics}
sentinel monitor mymaster {host} 1 2
sentinel auth-pass mymaster {secret}
""",
    "kafka": """
process.roles=broker,controller
node.id=1
log.dirs={folder}/kafka/1/data
listeners=SSL://{host}:{client_tls},SASL_SSL://{host}:{login_tls},CONTROLLER://{host}:{controller_tls}
listener.security.protocol.map=SSL:SSL,SASL_SSL:SASL_SSL,CONTROLLER:SSL
inter.broker.listener.name=SSL
controller.listener.names=CONTROLLER
controller.quorum.voters=1@{host}:{controller_tls}
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
ssl.keystore.type=PEM
ssl.keystore.location={folder}/both.pem
ssl.truststore.type=PEM
ssl.truststore.location={folder}/ca.pem
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256
listener.name.sasl_ssl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
required user_fuzz="{secret}";
""",
    "txn": """
[transactions]
space = "fuzz"
decisions = "zookeeper://{host}:{ensemble}"
[[participants]]
name = "stock"
kind = "mariadb"
host = "{host}"
port = 1
database = "shop"
user = "fuzz"
password = "{secret}"
""",
}


class ExtraNodes:
    """The extra nodes.

    ``folder`` has the layout of ``quorate up``. ``contexts`` are client contexts for TLS 1.3 and 1.2.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ports = {name: dict(zip(ports, free_ports(len(ports)), strict=True)) for name, ports in PORTS.items()}
        self.contexts = _certify(folder)
        make_key(str(folder / "cluster.key"))
        (folder / "zookeeper").mkdir()
        (folder / "zookeeper/myid").write_text("1")
        module = "org.apache.zookeeper.server.auth.DigestLoginModule"
        (folder / "jaas.conf").write_text(f'Server {{ {module} required user_fuzz="{SECRET}"; }};')
        shared = {"host": HOST, "folder": folder, "secret": SECRET, "ensemble": self.ports["zookeeper"]["client"]}
        self.servers = {}
        for name, ports in self.ports.items():
            file = folder / f"{name}.conf"
            file.write_text(_FILES[name].format(**shared, **ports))
            if name == "kv":
                format_store(file)
            elif name == "kafka":
                format_file(file)
            words = _COMMANDS.get(name, name).format(**shared, **ports).split()
            command = [sys.executable, "-m", "quorate", *words, str(file)]
            if name == "sentinel":
                command += ["--sentinel", "sentinel-pass", SECRET]
            self.servers[name] = ServerProcess(command, folder / f"{name}.log")

    @contextlib.contextmanager
    def running(self) -> Iterator[ExtraNodes]:
        with contextlib.ExitStack() as started:
            for server in self.servers.values():
                server.start()
                started.callback(server.kill)
            yield self

    def _connect(self, service: str, port: str) -> socket.socket:
        sock = socket.create_connection((HOST, self.ports[service][port]), TIMEOUT_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.contexts[0].wrap_socket(sock, server_hostname=HOST) if port.endswith("_tls") else sock

    def exchange(self, service: str, port: str, request: bytes) -> bytes:
        """Send a request and return the first bytes of the response."""
        with self._connect(service, port) as sock:
            sock.sendall(request)
            return sock.recv(1 << 16)

    def http(self, service: str, port: str, path: str, put: str | None = None) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(HOST)) as connection:
            connection.sock = self._connect(service, port)
            connection.request("GET" if put is None else "PUT", path, put)
            response = connection.getresponse()
            return response.status, response.read()

    def check(self) -> None:
        """Wait until every node serves requests."""
        wait_until(self._serves, TIMEOUT_S, "the extra nodes serve requests")
        with RawClient(HOST, self.ports["zookeeper"]["client"], timeout=TIMEOUT_S) as client:
            assert client.call(Op.CREATE, create_body("/judged", b"", None, 3))[-1].err == 0
            assert client.call(Op.CLOSE_SESSION)[-1].err == 0

    def _serves(self) -> bool:
        for server in self.servers.values():
            assert server.alive, server.output()[-3000:]
        # Use a separate node: a valid input may add a critical check to the agent's node, which hides its services from
        # DNS.
        web = '{"Node": "judged", "Address": "10.0.0.1", "Service": {"Service": "judged", "Port": 80, "Tags": ["a"]}}'
        question = dns.message.make_query("judged.service.consul", "A")
        try:
            return (
                b"Mode: leader" in self.exchange("zookeeper", "client_tls", b"srvr")
                and self.exchange("sentinel", "client_tls", b"PING\r\n") == b"+PONG\r\n"
                and bool(self.exchange("kafka", "client_tls", encode_request(Api.API_VERSIONS, 0, 1, "judge", {})))
                and self.http("consul", "http_tls", "/v1/kv/z/judged", "1") == (200, b"true")
                and self.http("consul", "http_tls", "/v1/catalog/register", web)[0] == 200
                and bool(dns.query.udp(question, HOST, TIMEOUT_S, self.ports["consul"]["dns"]).answer)
                and self.http("kv", "http_tls", "/metrics")[0] == 200
                and all(self.http(name, "metrics", "/metrics")[0] == 200 for name in ("zookeeper", "sentinel", "txn"))
            )
        except ConnectionError, ssl.SSLEOFError:
            return False


def _certify(folder: Path) -> list[ssl.SSLContext]:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    certificate, key = issue(authority, folder, "own")
    (folder / "both.pem").write_text(Path(key).read_text() + Path(certificate).read_text())
    contexts = []
    for version in (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2):
        context = ssl.create_default_context(cafile=folder / "ca.pem")
        context.load_cert_chain(certificate, key)
        context.maximum_version = version
        contexts.append(context)
    return contexts
