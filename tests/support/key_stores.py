"""Certificates for tests: PEM files, and Java's key stores and trust stores made by keytool."""

import subprocess
from pathlib import Path

import trustme
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
    pkcs12,
)
from cryptography.x509 import load_pem_x509_certificate

PASSWORD = "change it"


class Holder:
    """The files of one certificate, in ``folder``: NAME.pem, NAME.key, NAME.p12."""

    def __init__(
        self, authority: trustme.CA, folder: Path, name: str, organization: str = "Tests", host: str = "127.0.0.1"
    ) -> None:
        made = authority.issue_cert(host, common_name=name, organization_name=organization)
        chain = b"".join([blob.bytes() for blob in made.cert_chain_pems])
        key = made.private_key_pem.bytes()
        self.folder = folder
        self.name = name
        self.pem = replaced(folder / f"{name}.pem", chain)
        self.key = replaced(folder / f"{name}.key", key)
        certificate = load_pem_x509_certificate(chain)
        self.serial = f"{certificate.serial_number:X}"
        store = pkcs12.serialize_key_and_certificates(
            name.encode(),
            load_pem_private_key(key, None),  # type: ignore[arg-type]
            certificate,
            None,
            BestAvailableEncryption(PASSWORD.encode()),
        )
        self.p12 = replaced(folder / f"{name}.p12", store)

    def jks(self) -> Path:
        path = self.folder / f"{self.name}.jks"
        keytool("-importkeystore", path, "JKS", "-srckeystore", str(self.p12), "-srcstorepass", PASSWORD)
        return path


def encrypted_key(holder: Holder, password: str) -> bytes:
    """The holder's key in PEM, encrypted with ``password``."""
    key = load_pem_private_key(holder.key.read_bytes(), None)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password.encode()))


def trust_store(authority: trustme.CA, path: Path, kind: str) -> Path:
    """Create a trust store that contains ``authority``, with keytool."""
    pem = path.with_name(f"{path.name}.authority")
    authority.cert_pem.write_to_path(pem)
    keytool("-importcert", path, kind, "-noprompt", "-alias", "authority", "-file", str(pem))
    return path


def pkcs12_trust_store(authority: trustme.CA, path: Path) -> Path:
    """A PKCS12 store that trusts ``authority``, made without starting Java."""
    entry = pkcs12.PKCS12Certificate(load_pem_x509_certificate(authority.cert_pem.bytes()), b"authority")
    return replaced(path, pkcs12.serialize_java_truststore([entry], BestAvailableEncryption(PASSWORD.encode())))


def keytool(command: str, path: Path, kind: str, *options: str) -> None:
    store = ("-destkeystore", "-deststorepass", "-deststoretype")
    if command == "-importcert":
        store = ("-keystore", "-storepass", "-storetype")
    named = [word for pair in zip(store, (str(path), PASSWORD, kind), strict=True) for word in pair]
    done = subprocess.run(["keytool", command, *named, *options], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def replaced(path: Path, content: bytes) -> Path:
    """Replace the file atomically and return its path."""
    new = path.with_name(f"{path.name}.new")
    new.write_bytes(content)
    return new.replace(path)


def java_name(holder: Holder) -> str:
    """Return the subject of the holder's certificate as Java formats it."""
    return load_pem_x509_certificate(holder.pem.read_bytes()).subject.rfc4514_string().replace("#", "\\#")
