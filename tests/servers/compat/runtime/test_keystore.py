"""Java key stores made by keytool, and Java's cipher suite names."""

import os
import shutil
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12
from tests.support.key_stores import PASSWORD, Holder, trust_store
from tests.support.processes import ROOT

from quorate.common.security.tls_settings import PROTOCOLS, StoreFile, openssl_suite
from quorate.errors import UsageError
from quorate.runtime.tls.builder import restricted
from quorate.runtime.tls.context import accepting
from quorate.runtime.tls.keystore import KeyStoreSource

pytestmark = pytest.mark.skipif(shutil.which("keytool") is None, reason="keytool is not installed")


class Files:
    def __init__(self, folder: Path) -> None:
        authority = trustme.CA()
        self.holder = Holder(authority, folder, "server")
        self.jks = self.holder.jks()
        self.pem = folder / "both.pem"
        self.pem.write_bytes(self.holder.key.read_bytes() + self.holder.pem.read_bytes())
        self.trusted = {kind: trust_store(authority, folder / f"trust.{kind}", kind) for kind in ("JKS", "PKCS12")}
        self.trusted["PEM"] = folder / "ca.pem"
        authority.cert_pem.write_to_path(folder / "ca.pem")


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    return Files(tmp_path_factory.mktemp("stores"))


def handshake_succeeds(stores: KeyStoreSource, authority: Path, holder: Holder) -> bool:
    """Return whether a client that trusts ``authority`` and a server with ``stores`` accept each other."""
    port = accepting("required")
    stores.load(port)
    client = ssl.create_default_context(cafile=authority)
    client.load_cert_chain(holder.pem, holder.key)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(back, there, server_hostname="127.0.0.1"),
        port.wrap_bio(there, back, server_side=True),
    ]
    for _ in range(4):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    return ends[1].getpeercert() is not None


@pytest.mark.parametrize("kind", ["JKS", "PKCS12", "PEM"])
def test_stores_of_every_type(files: Files, kind: str) -> None:
    path = {"JKS": files.jks, "PKCS12": files.holder.p12, "PEM": files.pem}[kind]
    stores = KeyStoreSource(StoreFile(str(path), kind, PASSWORD), StoreFile(str(files.trusted[kind]), kind, PASSWORD))
    assert handshake_succeeds(stores, files.trusted["PEM"], files.holder)


@pytest.mark.parametrize(("alias", "trusted"), [(b"1.2.840.113549.1.9.1=#16056140622e63,CN=ca", 0), (b"cn=ca", 1)])
def test_pkcs12_trusts_named_certificates_only(files: Files, tmp_path: Path, alias: bytes, trusted: int) -> None:
    """The first alias is how keytool labels an issuer in a key's chain whose subject has an email address."""
    own: Any = pkcs12.load_pkcs12(files.holder.p12.read_bytes(), PASSWORD.encode())
    issuer = pkcs12.PKCS12Certificate(x509.load_pem_x509_certificate(files.trusted["PEM"].read_bytes()), alias)
    encryption = serialization.BestAvailableEncryption(PASSWORD.encode())
    path = tmp_path / "store.p12"
    path.write_bytes(pkcs12.serialize_key_and_certificates(b"own", own.key, own.cert.certificate, [issuer], encryption))
    context = accepting("required")
    KeyStoreSource(None, StoreFile(str(path), "PKCS12", PASSWORD, trusts_own=True)).load(context)
    assert context.cert_store_stats()["x509_ca"] == trusted


def test_jks_and_pkcs12_types_are_interchangeable(files: Files) -> None:
    stores = KeyStoreSource(
        StoreFile(str(files.holder.p12), "JKS", PASSWORD), StoreFile(str(files.trusted["JKS"]), "PKCS12", PASSWORD)
    )
    assert handshake_succeeds(stores, files.trusted["PEM"], files.holder)


def load_error(keys: StoreFile, trusted: StoreFile | None = None) -> str:
    with pytest.raises(UsageError) as caught:
        KeyStoreSource(keys, trusted).load(accepting())
    return str(caught.value)


def test_errors_name_the_file(files: Files, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    p12, jks = str(files.holder.p12), str(files.jks)
    trusted = str(files.trusted["JKS"])
    assert load_error(StoreFile(p12, "PKCS12", "no")).startswith(f"{p12}: the password is wrong")
    assert load_error(StoreFile(jks, "JKS", "no")).startswith(f"{jks}: the password is wrong")
    assert load_error(StoreFile(trusted, "JKS", PASSWORD)) == f"{trusted}: holds no private key"
    keys = StoreFile(p12, "PKCS12", PASSWORD)
    # A certificate that comes with its key is presented, not trusted.
    assert load_error(keys, keys) == f"{p12}: holds no trusted certificate"
    assert load_error(StoreFile("/no/such.pem", "PEM")) == "/no/such.pem: no such file or directory"
    assert load_error(StoreFile(p12, "PKCS12", "", "/no/password")) == "/no/password: no such file or directory"
    (tmp_path / "cut.jks").write_bytes(files.jks.read_bytes()[:-100])
    assert "the password is wrong, or the file is damaged" in load_error(
        StoreFile(str(tmp_path / "cut.jks"), "JKS", PASSWORD)
    )
    monkeypatch.setitem(sys.modules, "cryptography.hazmat.primitives", None)
    assert "pip install --prefer-binary 'cryptography>=" in load_error(keys)


WATCHED = """
import os, sys
from quorate.common.security.tls_settings import StoreFile
from quorate.runtime.tls.keystore import KeyStoreSource
from quorate.runtime.tls.context import accepting
context = accepting()
KeyStoreSource(StoreFile(sys.argv[1], "PKCS12", sys.argv[2]), None).load(context)
written = []
sys.addaudithook(
    lambda event, seen: written.append(seen) if event == "open" and seen[2] & (os.O_WRONLY | os.O_RDWR) else None
)
KeyStoreSource(StoreFile(sys.argv[1], "PKCS12", sys.argv[2]), None).load(context)
print([path for path, *_ in written if not isinstance(path, int)])
"""


def test_keys_are_written_to_no_file(files: Files) -> None:
    command = [sys.executable, "-c", WATCHED, str(files.holder.p12), PASSWORD]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src")}
    done = subprocess.run(command, capture_output=True, text=True, env=environment)
    assert (done.stdout, done.stderr) == ("[]\n", "")


def names(context: ssl.SSLContext) -> list[str]:
    return [cipher["name"] for cipher in context.get_ciphers() if not cipher["name"].startswith("TLS_")]


def test_java_suite_names_map_to_openssl() -> None:
    suites = [
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        "TLS_RSA_WITH_AES_256_CBC_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA384", "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
        "TLS_DHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_RSA_WITH_AES_128_GCM_SHA256",
    ]  # fmt: skip
    every = accepting()
    every.set_ciphers("ALL")
    here = set(names(every))
    # Some OpenSSL builds omit the DHE suites.
    chosen = [suite for suite in suites if openssl_suite(suite) in here]
    assert len(chosen) >= 7
    for suite in chosen:
        assert names(restricted(accepting(), PROTOCOLS, [suite])) == [openssl_suite(suite)]


def test_suite_restriction_applies_to_tls_1_3() -> None:
    old, new = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"
    every = ["TLS_AES_128_GCM_SHA256", new, "TLS_CHACHA20_POLY1305_SHA256"]
    assert restricted(accepting(), PROTOCOLS, [old, every[0]]).maximum_version == ssl.TLSVersion.TLSv1_2
    assert restricted(accepting(), PROTOCOLS, [old, new]).maximum_version == ssl.TLSVersion.TLSv1_3
    assert restricted(accepting(), PROTOCOLS, [old, *every]).maximum_version == ssl.TLSVersion.TLSv1_3
    assert restricted(accepting(), PROTOCOLS, every).minimum_version == ssl.TLSVersion.TLSv1_3
    with pytest.raises(UsageError, match=r"leave none for TLSv1\.2 and TLSv1\.3"):
        restricted(accepting(), PROTOCOLS, [every[0]])
