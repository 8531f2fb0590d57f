"""The TLS settings of a port, independent of the configuration format that they come from.

zoo.cfg, server.properties, sentinel.conf and node.toml are all translated to :class:`TlsSettings`.
``runtime.tls.builder`` makes the SSL contexts.
"""

import re
from typing import NamedTuple

NONE, OPTIONAL, REQUIRED = "none", "optional", "required"
"""The client authentication modes: whether a client must present a certificate."""
JKS, PKCS12, PEM = "JKS", "PKCS12", "PEM"
TLS_1_2, TLS_1_3 = "TLSv1.2", "TLSv1.3"
PROTOCOLS = (TLS_1_2, TLS_1_3)
SUITES_1_3 = frozenset(("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"))
_SUITE = re.compile(r"TLS_(?:(?P<exchange>\w+?)_)?WITH_(?P<cipher>\w+)_(?P<hash>SHA\d*)")


class StoreFile(NamedTuple):
    """A Java key store or trust store."""

    path: str
    kind: str
    """JKS, PKCS12 or PEM."""
    password: str = ""
    password_file: str = ""
    """A file that contains the password. If set, it overrides ``password``."""
    key_password: str = ""
    """The password of the private key, if it differs from the store's."""
    text: str = ""
    """The content in PEM, if it is in the configuration. ``path`` then only names the setting in error messages."""
    trusts_own: bool = False
    """Whether a trust store also trusts the certificates of its private keys, as Java's default trust manager does."""


class PemFiles(NamedTuple):
    """The paths of a certificate, its key and the trusted CAs, in OpenSSL's formats. An empty path is not loaded."""

    certificate: str
    """The process's own certificate, followed by any intermediate certificates."""
    key: str
    authority: str
    """A file of CA certificates."""
    authority_dir: str = ""
    """A directory of CA certificates."""
    password: str = ""
    """The password of the key."""
    folder: str = ""
    """The directory that relative paths start from."""


class TlsSettings(NamedTuple):
    """The certificates, protocols and verification rules of a port and of the connections made to its peers."""

    keys: StoreFile | PemFiles | None
    """The process's own key and certificate. A process that only connects may have none."""
    trusted: StoreFile | None = None
    """The trust store, if there is one. ``PemFiles`` name their CAs themselves."""
    client_certificates: str = REQUIRED
    """NONE, OPTIONAL or REQUIRED."""
    protocols: tuple[str, ...] = PROTOCOLS
    suites: tuple[str, ...] = ()
    """Cipher suites by their Java names. Empty means OpenSSL's defaults."""
    server_names: bool = False
    """Whether a server's certificate must name the host that was connected to."""
    client_names: bool = False
    """Whether a connecting member's certificate must name the host of a member."""
    ciphers: str = ""
    """An OpenSSL cipher list, as an alternative to ``suites``."""
    prefer_server_ciphers: bool = False
    system_authorities: bool = False
    """Whether the operating system's CAs are trusted."""


def openssl_suite(name: str) -> str:
    """Translate a Java cipher suite name to OpenSSL's, or return "" if ``name`` is not a suite name.

    For example, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 becomes ECDHE-RSA-AES128-GCM-SHA256.
    """
    if name in SUITES_1_3:
        return name
    match = _SUITE.fullmatch(name)
    if match is None:
        return ""
    exchange = (match["exchange"] or "").replace("_", "-")
    cipher = re.sub(r"AES_(\d+)", r"AES\1", match["cipher"]).replace("_CBC", "").replace("_", "-")
    parts = ["" if exchange == "RSA" else exchange, cipher]
    if not cipher.endswith("POLY1305"):
        parts.append(match["hash"])
    return "-".join([part for part in parts if part])


WEAK_CERTIFICATES = "QUORATE_CONTAINER_WEAK_CERTIFICATES"
"""The environment variable that makes a broker accept old test certificates.

It is meant for a broker from a compose file, which listens only on loopback. Java accepts SHA-1 and short keys, but
OpenSSL does not. The versions and ciphers of TLS stay the same.
"""
