"""The store with TLS on all ports: Python clients, the status, the CLI, peers and certificate reloading."""

import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from tests.support.certificates import issue
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.kv.errors import KvError
from quorate.clients.kv.sync import Client

pytestmark = pytest.mark.slow

TABLE = """certificate = "tls/node.pem"
key = "tls/node.key"
authority = "tls/ca.pem"
client_certificates = "required"
"""


class TlsCluster:
    def __init__(self, folder: Path) -> None:
        self.folder = folder / "tls"
        self.folder.mkdir()
        self.authority = trustme.CA()
        self.authority.cert_pem.write_to_path(self.folder / "ca.pem")
        issue(self.authority, self.folder, "node")
        self.client_files = issue(self.authority, self.folder, "client")
        self.context = ssl.create_default_context(cafile=self.folder / "ca.pem")
        self.context.load_cert_chain(*self.client_files)
        self.cluster = KvCluster(folder, tls=(TABLE, self.context))


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsCluster]:
    found = TlsCluster(tmp_path_factory.mktemp("tls"))
    with found.cluster:
        yield found


def test_clients_can_use_every_member(secured: TlsCluster) -> None:
    with secured.cluster.client() as client:
        version = client.put("account", b"100")
    for address in secured.cluster.addresses:
        with Client(address, timeout=TIMEOUT_S, tls=secured.context) as client:
            item = client.get("account")
            assert item is not None
            assert (item.value, item.version) == (b"100", version)


def test_cli_uses_tls(secured: TlsCluster) -> None:
    certificate, key = secured.client_files
    options = ["--cacert", str(secured.folder / "ca.pem"), "--cert", certificate, "--cert-key", key]

    def quorate(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([sys.executable, "-m", "quorate", *words], capture_output=True, text=True)

    done = quorate("kv", "set", "--address", secured.cluster.addresses[0], *options, "cli", "yes")
    assert (done.returncode, done.stderr) == (0, "")
    for address in (secured.cluster.addresses[0], secured.cluster.http(1)):
        done = quorate("status", address, "--wait", "30", *options)
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout.splitlines()[1].split()[0] == address
    done = quorate("status", address, "--cacert", certificate)
    assert done.returncode == 1
    assert "its certificate is refused" in done.stdout
    done = quorate("member", "list", "--data-dir", str(secured.cluster.folder))
    assert done.stdout.count("follower") == 2
    wrong = str(secured.folder / "node.key")
    done = quorate("lock", "--address", secured.cluster.http(1), "--cacert", wrong, "cli", "true")
    assert done.returncode == 2
    assert done.stderr.startswith(f"quorate: {secured.folder / 'node.key'}: ")


def http_response(port: int, context: ssl.SSLContext | None) -> bytes:
    """Return a port's response to an HTTP request, or no bytes if it drops the connection."""
    try:
        with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as plain:
            stream = plain if context is None else context.wrap_socket(plain, server_hostname="127.0.0.1")
            stream.sendall(b"GET /quorate/v1/status HTTP/1.0\r\n\r\n")
            # A TLS alert does not count as a response.
            return b"" if context is None and stream.recv(1000)[:1] in (b"\x15", b"") else stream.recv(1000)
    except OSError:
        return b""


def test_client_without_trusted_certificate_is_rejected(secured: TlsCluster, tmp_path: Path) -> None:
    other = trustme.CA()
    untrusted = ssl.create_default_context(cafile=secured.folder / "ca.pem")
    untrusted.load_cert_chain(*issue(other, tmp_path, "untrusted"))
    anonymous = ssl.create_default_context(cafile=secured.folder / "ca.pem")
    for context in (untrusted, anonymous, None):
        with Client(secured.cluster.addresses, timeout=1.0, tls=context) as client, pytest.raises(KvError):
            client.get("account")
        assert [http_response(port, context) for port in secured.cluster.ports[1]] == [b"", b"", b""]


def test_certificates_are_reloaded_without_restart(secured: TlsCluster) -> None:
    def serial() -> object:
        with (
            socket.create_connection(("127.0.0.1", secured.cluster.ports[1][1]), TIMEOUT_S) as plain,
            secured.context.wrap_socket(plain, server_hostname="127.0.0.1") as stream,
        ):
            shown = stream.getpeercert()
            assert shown is not None
            return shown["serialNumber"]

    before = serial()
    # A certificate whose key does not match is not loaded.
    kept = (secured.folder / "node.key").read_bytes()
    (secured.folder / "node.key").write_bytes(Path(secured.client_files[1]).read_bytes())
    wait_until(lambda: "could not be reloaded" in secured.cluster.log(1), TIMEOUT_S, "the member sees the wrong key")
    assert serial() == before
    (secured.folder / "node.key").write_bytes(kept)
    issue(secured.authority, secured.folder, "node")
    wait_until(lambda: serial() != before, TIMEOUT_S, "the new certificate is served")
    # Peer connections also work with the new certificate.
    leader = secured.cluster.leader()
    secured.cluster.kill(leader)
    secured.cluster.start(leader)
    with secured.cluster.client() as client:
        client.put("after", b"new certificates")


def test_missing_tls_file_is_named_in_error(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, 1, started=False, tls=(TABLE, ssl.create_default_context()))
    cluster.start(1)
    assert cluster.processes[1].wait(TIMEOUT_S) == 2
    assert f"{tmp_path}/tls/ca.pem" in cluster.log(1)
