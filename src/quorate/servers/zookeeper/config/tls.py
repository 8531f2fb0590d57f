"""The ``ssl.*`` keys of zoo.cfg: the key store, the trust store and the client authentication of TLS ports.

The keys of the member ports start with ``ssl.quorum.``, and those of the client port with ``ssl.``. Names, values and
defaults are those of Apache ZooKeeper 3.8 (ClientX509Util, QuorumX509Util, X509Util, KeyStoreFileType).
"""

import os
from collections.abc import Callable, Mapping
from typing import NoReturn

from quorate.common.security.tls_settings import (
    JKS,
    NONE,
    OPTIONAL,
    PEM,
    PKCS12,
    PROTOCOLS,
    REQUIRED,
    StoreFile,
    TlsSettings,
    openssl_suite,
)

_NAMES = (
    #: The path of the key store. It is required.
    "keyStore.location",
    #: The password of the key store, and of the key in it.
    "keyStore.password",
    #: A file that holds that password instead.
    "keyStore.passwordPath",
    #: `PEM`, `JKS` or `PKCS12`. For `PKCS12`, install Quorate with the [`standard` extra](docs/install.md#extras).
    #: Default: by the file's extension.
    "keyStore.type",
    #: The path of the trust store. It is required, except for clients with `ssl.clientAuth=none`.
    "trustStore.location",
    #: The password of the trust store.
    "trustStore.password",
    #: A file that holds that password instead.
    "trustStore.passwordPath",
    #: `PEM`, `JKS` or `PKCS12`. Default: by the file's extension.
    "trustStore.type",
    #: Whether clients present a certificate: `need`, `want` or `none`. Default: `need`.
    "clientAuth",
    #: The offered protocol version, if `enabledProtocols` is not set.
    "protocol",
    #: The offered protocol versions. Older ones are never offered. Default: `TLSv1.2,TLSv1.3`.
    "enabledProtocols",
    #: The cipher suites, by their Java names. If you set a list without `TLS_AES_256_GCM_SHA384`, TLS 1.3 is not
    #: offered. Default: OpenSSL's.
    "ciphersuites",
)
_MEMBER_NAMES = (
    #: Whether a member checks the host name in the certificate of a member that it connects to. `false` also turns off
    #: the next check. Default: `true`.
    "hostnameVerification",
    #: Whether the certificate of a connecting member must name the host of a member. Default: `true`.
    "clientHostnameVerification",
)
CLIENTS, MEMBERS = "ssl.", "ssl.quorum."
CLIENT_KEYS = frozenset([CLIENTS + name for name in _NAMES])
MEMBER_KEYS = frozenset([MEMBERS + name for name in (*_NAMES, *_MEMBER_NAMES)])

_KINDS = {".jks": JKS, ".pem": PEM, ".p12": PKCS12}
_CLIENT_AUTH = {"": REQUIRED, "need": REQUIRED, "want": OPTIONAL, "none": NONE}
_OBSOLETE_PROTOCOLS = ("SSLv2Hello", "SSLv3", "TLSv1", "TLSv1.1")
"""Protocol names that Java knows, but that Java 17 and OpenSSL 3 disable by default."""

Fail = Callable[[str, str], NoReturn]
"""A function that raises ConfigError for a key and a message. An empty key means the line that enables TLS."""


def read(values: Mapping[str, str], fail: Fail, prefix: str = CLIENTS) -> TlsSettings:
    """Return the TLS settings from the keys that start with ``prefix``."""
    keys = _store(values, f"{prefix}keyStore", fail)
    if keys is None:
        fail("", f"a port with TLS needs {prefix}keyStore.location, a file with a certificate and its key")
    auth = values.get(f"{prefix}clientAuth", "")
    client_certificates = _CLIENT_AUTH.get(auth.lower())
    if client_certificates is None:
        fail(f"{prefix}clientAuth", f"{prefix}clientAuth is {auth!r}, expected none, want or need")
    trusted = _store(values, f"{prefix}trustStore", fail)
    if trusted is None and (prefix == MEMBERS or client_certificates != NONE):
        instead = " (or ssl.clientAuth=none: clients send no certificate)" if prefix == CLIENTS else ""
        fail("", f"a port with TLS needs {prefix}trustStore.location, the authorities that sign certificates{instead}")
    names = prefix == MEMBERS and values.get(f"{prefix}hostnameVerification", "").lower() != "false"
    return TlsSettings(
        keys,
        None if client_certificates == NONE and prefix == CLIENTS else trusted,
        client_certificates,
        _protocols(values, prefix, fail),
        _suites(values, f"{prefix}ciphersuites", fail),
        names,
        names and values.get(f"{prefix}clientHostnameVerification", "").lower() != "false",
    )


def _store(values: Mapping[str, str], key: str, fail: Fail) -> StoreFile | None:
    path = values.get(f"{key}.location", "")
    if not path:
        return None
    kind = values.get(f"{key}.type", "").upper()
    if kind:
        error_key = f"{key}.type"
    else:
        error_key = f"{key}.location"
        extension = os.path.splitext(path)[1]
        kind = _KINDS.get(extension, "BCFKS" if extension == ".bcfks" else "")
        if not kind:
            fail(error_key, f"{path} ends in none of .jks, .p12 and .pem: set its type with {key}.type")
    if kind not in (JKS, PKCS12, PEM):
        reason = "BCFKS is refused, because only Java reads it" if kind == "BCFKS" else f"{error_key} is {kind!r}"
        fail(error_key, f"{reason}; expected JKS, PKCS12 or PEM")
    return StoreFile(path, kind, values.get(f"{key}.password", ""), values.get(f"{key}.passwordPath", ""))


def _protocols(values: Mapping[str, str], prefix: str, fail: Fail) -> tuple[str, ...]:
    key = f"{prefix}enabledProtocols"
    if not values.get(key):
        key = f"{prefix}protocol"
    names = [name.strip() for name in values.get(key, "").split(",")]
    if names in ([""], ["TLS"]):
        return PROTOCOLS
    for name in names:
        if name not in (*_OBSOLETE_PROTOCOLS, *PROTOCOLS):
            fail(key, f"{key}: {name!r} is not a protocol, expected {' or '.join(PROTOCOLS)}")
    found = tuple([name for name in PROTOCOLS if name in names])
    if not found:
        fail(key, f"{key} names none of {' and '.join(PROTOCOLS)}; older protocols are unsafe and not offered")
    return found


def _suites(values: Mapping[str, str], key: str, fail: Fail) -> tuple[str, ...]:
    suites = tuple([name.strip() for name in values.get(key, "").split(",") if name.strip()])
    for suite in suites:
        if not openssl_suite(suite):
            fail(key, f"{key}: {suite!r} is not a cipher suite name, such as {_EXAMPLE}")
    return suites


_EXAMPLE = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
