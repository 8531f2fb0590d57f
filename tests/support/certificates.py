"""Certificates for TLS tests."""

from pathlib import Path

import trustme


def issue(authority: trustme.CA, folder: Path, name: str, *hosts: str) -> tuple[str, str]:
    """Write a certificate and its key, each atomically, and return their paths. ``hosts`` are further names."""
    made = authority.issue_cert("127.0.0.1", "localhost", *hosts)
    paths = folder / f"{name}.pem", folder / f"{name}.key"
    (folder / "new.key").write_bytes(made.private_key_pem.bytes())
    (folder / "new.pem").write_bytes(b"".join(blob.bytes() for blob in made.cert_chain_pems))
    (folder / "new.key").replace(paths[1])
    (folder / "new.pem").replace(paths[0])
    return str(paths[0]), str(paths[1])
