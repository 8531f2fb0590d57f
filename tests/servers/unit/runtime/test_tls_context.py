"""Host verification of client certificates, and certificate reload. The handshakes run in memory."""

import contextlib
import os
import ssl
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trustme
from tests.support.processes import wait_until

from quorate.common.security.tls_settings import REQUIRED, PemFiles
from quorate.runtime.tls.context import PemSource, Tls, accepting, connecting

AUTHORITY = trustme.CA()


@pytest.fixture
def tls(tmp_path: Path) -> Tls:
    own, trusted = str(tmp_path / "own.pem"), str(tmp_path / "trusted.pem")
    AUTHORITY.issue_cert("called.example").private_key_and_cert_chain_pem.write_to_path(own)
    AUTHORITY.cert_pem.write_to_path(trusted)
    return Tls(PemSource(PemFiles(own, own, trusted)))


def admits(port: ssl.SSLContext, certificate: trustme.LeafCert) -> bool:
    caller = connecting()
    AUTHORITY.configure_trust(caller)
    certificate.configure_cert(caller)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    called = port.wrap_bio(there, back, server_side=True)
    calling = caller.wrap_bio(back, there, server_hostname="called.example")
    for end in (calling, called, calling):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    try:
        called.do_handshake()
    except ssl.SSLError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "names", "common_name", "admitted"),
    [
        ("ZK1.example", ["zk1.example"], None, True),
        ("zk1.example", ["zk2.example"], None, False),
        ("zk1.a.example", ["*.a.example"], None, True),
        ("zk1.b.a.example", ["*.a.example"], None, False),
        ("10.0.0.1", ["10.0.0.1"], None, True),
        ("::1", ["::1"], None, True),
        ("10.0.0.1", ["*.0.0.1"], None, False),
        ("zk1.example", [], "zk1.example", True),  # as in Apache ZooKeeper's guide
        ("zk1.example", [], "zk2.example", False),
        ("zk1.example", ["zk2.example"], "zk1.example", False),
        ("zk1.example", ["10.0.0.2"], "zk1.example", False),
        ("zk1", [], "*.", False),
    ],
)
def test_client_hostname_verification(
    tls: Tls, host: str, names: list[str], common_name: str | None, admitted: bool
) -> None:
    port = tls.context(partial(accepting, REQUIRED), frozenset([host]))
    assert admits(port, AUTHORITY.issue_cert("operator@example.org", *names, common_name=common_name)) == admitted


def test_file_is_reloaded_when_mtime_is_unchanged(tls: Tls, tmp_path: Path) -> None:
    """This happens after ``cp -p`` of files with fixed times, or after ``chmod`` of a new, unreadable file."""
    port, certificate = tls.context(partial(accepting, REQUIRED)), AUTHORITY.issue_cert("caller.example")
    assert admits(port, certificate)
    trusted = tmp_path / "trusted.pem"
    before = trusted.stat()
    trusted.write_bytes(trustme.CA().cert_pem.bytes())

    def set_back() -> bool:
        os.utime(trusted, ns=(before.st_atime_ns, before.st_mtime_ns))
        return trusted.stat().st_ctime_ns != before.st_ctime_ns

    wait_until(set_back, 30.0, "the file system's clock moves")
    tls.watch(Mock(now=lambda: 0))
    assert not admits(port, certificate)
