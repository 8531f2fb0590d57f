"""A listener's ``ssl.*`` settings as ``TlsSettings``, with the rules of Kafka's ``DefaultSslEngineFactory``."""

from typing import Final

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
from quorate.servers.kafka.config.java_options import TRUST_STORE
from quorate.servers.kafka.config.security import SecurityConfig

OLD_PROTOCOLS: Final = ("SSLv2Hello", "SSLv3", "TLSv1", "TLSv1.1")
"""Names that current JVMs accept, but never negotiate (``jdk.tls.disabledAlgorithms``)."""
_CLIENT_AUTH: Final = {"none": NONE, "requested": OPTIONAL, "required": REQUIRED}
_SIGNALING_SUITE: Final = "TLS_EMPTY_RENEGOTIATION_INFO_SCSV"
"""A signaling value that Java lists among the cipher suites. OpenSSL always sends it."""


def tls_settings(security: SecurityConfig, listener: str, protocol: str) -> TlsSettings:
    """Return the settings of a listener whose ``protocol`` is SSL or SASL_SSL. Raises ConfigError."""
    algorithm = security.get(listener, "ssl.endpoint.identification.algorithm", "https")
    if algorithm.lower() not in ("https", ""):
        raise security.invalid(listener, "ssl.endpoint.identification.algorithm", "https or an empty value")
    trusted = _trust_store(security, listener)
    return TlsSettings(
        _key_store(security, listener),
        trusted,
        client_auth(security, listener, protocol),
        _protocols(security, listener),
        _suites(security, listener),
        server_names=bool(algorithm),
        system_authorities=trusted is None,
    )


def client_auth(security: SecurityConfig, listener: str, protocol: str) -> str:
    """Return NONE, OPTIONAL or REQUIRED. SASL_SSL listeners ignore the general setting (KIP-684).

    Raises ConfigError.
    """
    name = "ssl.client.auth"
    if protocol == "SASL_SSL" and security.key(listener, name) == name:
        return NONE
    mode = _CLIENT_AUTH.get(security.get(listener, name, "none").lower())
    if mode is None:
        raise security.invalid(listener, name, f"one of {', '.join(_CLIENT_AUTH)}")
    return mode


def _protocols(security: SecurityConfig, listener: str) -> tuple[str, ...]:
    name = "ssl.enabled.protocols"
    listed = security.get_list(listener, name) or PROTOCOLS
    usable = tuple(protocol for protocol in listed if protocol not in OLD_PROTOCOLS)
    if not usable or not set(usable) <= set(PROTOCOLS):
        raise security.invalid(listener, name, f"a list with {' or '.join(PROTOCOLS)}")
    return usable


def _suites(security: SecurityConfig, listener: str) -> tuple[str, ...]:
    name = "ssl.cipher.suites"
    # Translate the old prefix SSL_, which Java still accepts, to TLS_.
    suites = tuple(f"TLS_{suite[4:]}" if suite[:4] == "SSL_" else suite for suite in security.get_list(listener, name))
    for suite in suites:
        if suite != _SIGNALING_SUITE and not openssl_suite(suite):
            expected = "Java's names, such as TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
            raise security.error(listener, name, f"{suite} is not a cipher suite, expected {expected}")
    return suites


def _key_store(security: SecurityConfig, listener: str) -> StoreFile | None:
    key, chain = "ssl.keystore.key", "ssl.keystore.certificate.chain"
    for name, other in ((key, chain), (chain, key)):
        if security.get(listener, name) and not security.get(listener, other):
            raise security.error(listener, name, f"needs {other} too")
    store = _store(security, listener, "ssl.keystore", key)
    if store is None:
        return None
    text = store.text and f"{store.text}\n{security.get(listener, chain)}"
    return store._replace(key_password=security.get(listener, "ssl.key.password"), text=text)


def _trust_store(security: SecurityConfig, listener: str) -> StoreFile | None:
    store = _store(security, listener, "ssl.truststore", "ssl.truststore.certificates")
    if store is None:
        # Refuse an empty or incomplete trust store setting, as Kafka does. Falling back to the system's CAs would admit
        # the holder of any public certificate.
        for name in ("ssl.truststore.location", "ssl.truststore.certificates"):
            if security.is_set(listener, name):
                raise security.error(listener, name, "is empty, expected a trust store")
        if security.get(listener, "ssl.truststore.password"):
            raise security.error(listener, "ssl.truststore.password", "needs ssl.truststore.location too")
    java = security.system_properties
    if store is None and java.get(TRUST_STORE):
        # The loader detects JKS and PKCS12 from the content, so the type does not matter.
        store = StoreFile(java[TRUST_STORE], JKS, java.get(f"{TRUST_STORE}Password", ""))
    return store and store._replace(trusts_own=True)


def _store(security: SecurityConfig, listener: str, prefix: str, inline: str) -> StoreFile | None:
    """Return the store that is either at ``PREFIX.location`` or in the setting ``inline``, or None."""
    path, text = security.get(listener, f"{prefix}.location"), security.get(listener, inline)
    if not (path or text):
        return None
    kind = security.get(listener, f"{prefix}.type", JKS).upper()
    if kind not in (JKS, PKCS12, PEM):
        raise security.invalid(listener, f"{prefix}.type", f"one of {JKS}, {PKCS12} or {PEM}")
    if not text:
        return StoreFile(path, kind, security.get(listener, f"{prefix}.password"))
    if path:
        raise security.error(listener, inline, f"{prefix}.location is set too, expected only one of them")
    if kind != PEM:
        raise security.error(listener, inline, f"needs {prefix}.type={PEM}")
    return StoreFile(security.key(listener, inline), PEM, text=text)
