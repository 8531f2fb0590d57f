"""The secure client port with kazoo and Apache's Java client, with the same results on Quorate and Apache servers."""

import contextlib
import json
import re
import socket
import ssl
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, SessionClosedRequireSaslError
from kazoo.security import ACL, Id, make_acl
from tests.servers.integration.zookeeper.java_cli import command_line
from tests.support.ensembles import OURS, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.key_stores import PASSWORD, Holder, java_name, replaced, trust_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, free_ports, wait_until

SESSION_SECONDS = 40.0
"""Longer than a server restart on a busy machine."""
NAME = "CN=client,OU=[^,]+,O=Tests\\\\, and more"


class Secured:
    """Three Quorate members or one Apache server, each with a secure port and a plain port that also accepts TLS."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.kind = kind
        self.folder = folder
        self.authority = trustme.CA()
        self.authority.cert_pem.write_to_path(folder / "ca.pem")
        self.server = Holder(self.authority, folder, "server")
        self.client = Holder(self.authority, folder, "client", "Tests, and more")
        self.root = Holder(self.authority, folder, "root")
        settings = {
            "client.portUnification": "true",
            "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
            "ssl.keyStore.location": str(self.server.p12),
            "ssl.keyStore.password": PASSWORD,
            "ssl.trustStore.location": str(trust_store(self.authority, folder / "trust.jks", "JKS")),
            "ssl.trustStore.passwordPath": str(folder / "password"),
            "ssl.quorum.keyStore.location": str(self.server.p12),
            "ssl.quorum.keyStore.password": PASSWORD,
            "ssl.quorum.trustStore.location": str(folder / "trust.jks"),
            "ssl.quorum.trustStore.password": PASSWORD,
            "admin.portUnification": "true",
            "admin.enableServer": "true",
            "admin.serverAddress": "127.0.0.1",
            "X509AuthenticationProvider.superUser": java_name(self.root).replace("\\", "\\\\"),
        }
        (folder / "password").write_text(PASSWORD + "\n")
        members = folder / "members"
        members.mkdir()
        self.ensemble = Ensemble(
            [kind] * (3 if kind == OURS else 1),
            members,
            settings=settings,
            properties={"zookeeper.admin.enableServer": "true"},
        )
        self.ports: dict[int, int] = {}
        self.admin: dict[int, int] = {}
        for member in self.ensemble.members:
            self.ports[member.sid], self.admin[member.sid] = free_ports(2)
            with member.config.open("a") as config:
                config.write(f"secureClientPort={self.ports[member.sid]}\nadmin.serverPort={self.admin[member.sid]}\n")

    @property
    def addresses(self) -> str:
        return ",".join(f"127.0.0.1:{port}" for port in self.ports.values())

    def context(self, holder: Holder | None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.folder / "ca.pem")
        if holder is not None:
            context.load_cert_chain(holder.pem, holder.key)
        return context

    def command(self, member: Member, name: str, scheme: str = "https") -> dict[str, object]:
        """Run a command on the admin server, which accepts both HTTP and HTTPS."""
        address = f"{scheme}://127.0.0.1:{self.admin[member.sid]}/commands/{name}"
        context = self.context(None) if scheme == "https" else None
        with urllib.request.urlopen(address, timeout=TIMEOUT_S, context=context) as response:
            found: dict[str, object] = json.load(response)
            return found


@pytest.fixture(scope="module", params=THEIRS_IN_SOAK)
def secured(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    found = Secured(request.param, tmp_path_factory.mktemp("secured"))
    with found.ensemble:
        yield found


QUORATE_ONLY = pytest.mark.parametrize("secured", [OURS], indirect=True)

Connect = Callable[..., KazooClient]


@pytest.fixture
def connect(secured: Secured) -> Iterator[Connect]:
    """A factory of started kazoo clients, which use TLS with the certificate of ``holder``, or else plain text."""
    clients: list[KazooClient] = []

    def make(holder: Holder | None = None, hosts: str = "") -> KazooClient:
        tls = {}
        if holder is not None:
            tls = {
                "use_ssl": True,
                "certfile": str(holder.pem),
                "keyfile": str(holder.key),
                "ca": str(secured.folder / "ca.pem"),
            }
        hosts = hosts or (secured.ensemble.addresses if holder is None else secured.addresses)
        client = KazooClient(hosts, timeout=SESSION_SECONDS, **tls)
        clients.append(client)
        client.start(timeout=TIMEOUT_S)
        return client

    yield make
    for client in clients:
        client.stop()
        client.close()


def lose_member(secured: Secured, reconnected: Callable[[], bool]) -> None:
    """Kill and restart the member with the only secure connection. The client moves to another member if any exists."""
    (member,) = [
        member for member in secured.ensemble.members if secured.command(member, "connections")["secure_connections"]
    ]
    member.kill()
    if secured.kind == OURS:
        wait_until(reconnected, TIMEOUT_S, "the client is connected again")
    member.start()
    member.wait_serving()
    wait_until(reconnected, TIMEOUT_S, "the client is connected again")


def test_kazoo_writes_reads_watches_and_reconnects(secured: Secured, connect: Connect) -> None:
    client, other = connect(secured.client), connect()
    client.create("/kazoo", b"x" * 300_000)
    seen: list[int] = []
    client.DataWatch("/kazoo", lambda data, stat: seen.append(len(data or b"")))
    other.set("/kazoo", b"two")
    wait_until(lambda: seen == [300_000, 3], TIMEOUT_S, "the watch fires")
    session = client.client_id
    lose_member(secured, lambda: client.connected and client.retry(client.exists, "/kazoo") is not None)
    other.retry(other.set, "/kazoo", b"after")
    assert client.retry(client.get, "/kazoo")[0] in (b"two", b"after")
    wait_until(lambda: seen[-1] == 5, TIMEOUT_S, "the watch is restored")
    assert client.client_id == session


def test_java_client_writes_reads_watches_and_reconnects(secured: Secured, connect: Connect, tmp_path: Path) -> None:
    client = {
        "zookeeper.clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
        "zookeeper.client.secure": "true",
        "zookeeper.ssl.keyStore.location": str(secured.client.jks()),
        "zookeeper.ssl.keyStore.password": PASSWORD,
        "zookeeper.ssl.trustStore.location": str(trust_store(secured.authority, tmp_path / "trust.p12", "PKCS12")),
        "zookeeper.ssl.trustStore.password": PASSWORD,
    }
    other = connect()
    with command_line(secured.addresses, tmp_path / "java.log", client) as java:
        java.type("create /java one", "get -w /java", "whoami")
        java.wait_for("^one$")
        java.wait_for(f"^x509: {NAME}")
        other.set("/java", b"two")
        java.wait_for("NodeDataChanged path:/java")
        lose_member(secured, lambda: sum("state:SyncConnected type:None" in line for line in java.lines) == 2)
        java.type("sync /java", "get /java")
        java.wait_for("^two$")
        java.quit()


def test_certificate_subject_is_an_identity(secured: Secured, connect: Connect) -> None:
    client, plain, root = connect(secured.client), connect(), connect(secured.root)
    client.create("/mine", b"", acl=[ACL(31, Id("auth", ""))])
    (entry,) = client.get_acls("/mine")[0]
    assert entry.id.scheme == "x509"
    assert re.fullmatch(NAME, entry.id.id)
    # Each client may be connected to a different member.
    plain.sync("/mine")
    with pytest.raises(NoAuthError):
        plain.get("/mine")
    plain.create("/granted", b"", acl=[make_acl("x509", entry.id.id, read=True)])
    client.sync("/granted")
    assert client.get("/granted")[0] == b""
    with pytest.raises(NoAuthError):
        client.set("/granted", b"")
    # The superuser bypasses ACLs.
    root.set("/granted", b"root")
    client.sync("/granted")
    assert client.get("/granted")[0] == b"root"


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_x509_authentication_can_be_enforced(kind: str, tmp_path: Path) -> None:
    found = Secured(kind, tmp_path)
    del found.ensemble.members[1:]
    (member,) = found.ensemble.members
    lines = [line for line in member.config.read_text().splitlines() if not line.startswith("server.")]
    member.config.write_text("\n".join([*lines, "enforce.auth.enabled=true", "enforce.auth.schemes=x509", ""]))
    tls = {"use_ssl": True, "certfile": str(found.client.pem), "keyfile": str(found.client.key)}
    with found.ensemble:
        known = KazooClient(found.addresses.split(",")[0], ca=str(found.folder / "ca.pem"), **tls)
        unknown = KazooClient(member.address)
        try:
            for client in (known, unknown):
                client.start(TIMEOUT_S)
            assert known.exists("/")
            with pytest.raises(SessionClosedRequireSaslError):
                unknown.exists("/")
        finally:
            for client in (known, unknown):
                client.stop()
                client.close()


def send_word(port: int, context: ssl.SSLContext | None, word: bytes = b"ruok\n") -> bytes:
    """Return the response to a four-letter word, which is empty if the connection is rejected."""
    found = b""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as plain:
        connection = plain if context is None else context.wrap_socket(plain, server_hostname="127.0.0.1")
        connection.sendall(word)
        while part := connection.recv(65536):
            found += part
    return found if found[:1] != b"\x15" else b""  # a TLS alert is not a response


def test_only_certificates_of_trusted_ca_are_accepted(secured: Secured, tmp_path: Path) -> None:
    untrusted = Holder(trustme.CA(), tmp_path, "untrusted")
    member = secured.ensemble.members[0]

    def failed_handshakes() -> int:
        return int(
            re.findall(r"zk_unsuccessful_handshake\t(\d+)", four_letter_word("127.0.0.1", member.client_port, "mntr"))[
                0
            ]
        )

    before = failed_handshakes()
    port = secured.ports[member.sid]
    assert send_word(port, secured.context(secured.client)) == b"imok"
    assert send_word(port, secured.context(None)) == b""
    assert send_word(port, secured.context(untrusted)) == b""
    assert send_word(port, None) == b""
    assert failed_handshakes() >= before + 2
    # The plain port accepts both plain text and TLS, and checks certificates just as strictly.
    assert send_word(member.client_port, None) == b"imok"
    assert send_word(member.client_port, secured.context(secured.client)) == b"imok"
    assert send_word(member.client_port, secured.context(untrusted)) == b""


def test_incomplete_handshakes_do_not_block_other_clients(secured: Secured, connect: Connect) -> None:
    (member, *_) = secured.ensemble.members
    with contextlib.ExitStack() as waiting:
        for port in (secured.ports[member.sid], member.client_port) * 20:
            half = waiting.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
            half.sendall(b"\x16\x03\x01\x02\x00\x01")  # the start of a ClientHello
        client = connect(secured.client, f"127.0.0.1:{secured.ports[member.sid]}")
        assert client.exists("/")
        assert send_word(member.client_port, None) == b"imok"


def test_reports_distinguish_plain_and_secure_connections(secured: Secured, connect: Connect) -> None:
    (member, *_) = secured.ensemble.members
    port = secured.ports[member.sid]
    secure = connect(secured.client, f"127.0.0.1:{port}")
    plain = connect(None, member.address)
    sessions = [f"sid=0x{client.client_id[0]:x}" for client in (plain, secure)]

    def listed(lines: bytes) -> list[bool]:
        return [session in lines.decode() for session in sessions]

    context = secured.context(secured.client)
    assert f"secureClientPort={port}\n".encode() in send_word(port, context, b"conf")
    assert listed(send_word(member.client_port, None, b"cons")) == [True, False]
    assert listed(send_word(port, context, b"cons")) == [False, True]
    connections = secured.command(member, "connections")
    assert secured.command(member, "connections", "http").keys() == connections.keys()
    for kind, client in (("connections", plain), ("secure_connections", secure)):
        infos = connections[kind]
        assert isinstance(infos, list)
        assert client.client_id[0] in [info["session_id"] for info in infos]


@QUORATE_ONLY  # Apache ZooKeeper reloads the stores only on request
def test_changed_stores_are_reloaded_without_restart(secured: Secured, connect: Connect) -> None:
    port = secured.ports[1]

    def serial() -> str:
        with (
            socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as plain,
            secured.context(secured.client).wrap_socket(plain, server_hostname="127.0.0.1") as connection,
        ):
            shown = connection.getpeercert()
            assert shown is not None
            return str(shown["serialNumber"]).lstrip("0")

    log = secured.ensemble.members[0].process.output
    client = connect(secured.client)
    kept = secured.server.p12.read_bytes()
    replaced(secured.server.p12, b"half a file")
    wait_until(
        lambda: "certificates changed but could not be reloaded" in log(), TIMEOUT_S, "the member sees the bad store"
    )
    assert serial() == secured.server.serial
    replaced(secured.server.p12, kept)
    renewed = Holder(secured.authority, secured.folder, "server")
    wait_until(lambda: serial() == renewed.serial, TIMEOUT_S, "the new certificate is shown")
    assert client.exists("/")
    # A CA that was removed from the trust store is no longer trusted.
    trust_store(trustme.CA(), secured.folder / "other.jks", "JKS")
    trusted = (secured.folder / "trust.jks").read_bytes()
    replaced(secured.folder / "trust.jks", (secured.folder / "other.jks").read_bytes())
    wait_until(lambda: not send_word(port, secured.context(secured.client)), TIMEOUT_S, "the old CA is rejected")
    replaced(secured.folder / "trust.jks", trusted)
    wait_until(lambda: bool(send_word(port, secured.context(secured.client))), TIMEOUT_S, "the CA is trusted again")


@QUORATE_ONLY
def test_no_password_is_shown(secured: Secured) -> None:
    (member, *_) = secured.ensemble.members
    for command in ("system_properties", "initial_configuration"):
        output = json.dumps(secured.command(member, command))
        assert "ssl.keyStore.password" in output
        assert PASSWORD not in output
