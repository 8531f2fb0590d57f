"""The connection settings in the properties file of a Java client, as given to Kafka's tools."""

import ssl
from dataclasses import dataclass, field
from typing import Final

from quorate.common import properties
from quorate.errors import ConfigError
from quorate.servers.kafka.client.login import SCRAM_HASHES, Login

MECHANISMS: Final = ("PLAIN", *SCRAM_HASHES)
_PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
_NO_LISTENER: Final = ""


@dataclass(frozen=True)
class ClientProperties:
    """The arguments for a ``KafkaClient``. ``bootstrap`` is empty if the file has no ``bootstrap.servers``."""

    bootstrap: str = ""
    tls: ssl.SSLContext | None = None
    login: Login | None = field(default=None, repr=False)


def read_client_properties(path: str) -> ClientProperties:
    """Read ``bootstrap.servers``, ``security.protocol``, ``ssl.*``, ``sasl.mechanism`` and ``sasl.jaas.config``.

    Other settings tune Java's clients, and are ignored. Raises UsageError.
    """
    from quorate.runtime.tls.builder import ContextBuilder
    from quorate.servers.kafka.config.security import JAAS, SecurityConfig
    from quorate.servers.kafka.config.tls import tls_settings

    texts = {found.key: found.value for found in properties.parse(properties.read(path), path)}
    if "config.providers" in texts:
        raise ConfigError("config.providers: is not supported for clients, expected the values themselves", path)
    security = SecurityConfig(texts, path)
    protocol = texts.get("security.protocol", "PLAINTEXT").upper()
    if protocol not in _PROTOCOLS:
        raise security.invalid(_NO_LISTENER, "security.protocol", f"one of {', '.join(_PROTOCOLS)}")
    tls = login = None
    if protocol.endswith("SSL"):
        tls = ContextBuilder(tls_settings(security, _NO_LISTENER, protocol)).client()
    if protocol.startswith("SASL"):
        mechanism = texts.get("sasl.mechanism", "")
        if mechanism not in MECHANISMS:
            raise security.invalid(_NO_LISTENER, "sasl.mechanism", f"one of {', '.join(MECHANISMS)}")
        modules = security.login_modules(_NO_LISTENER, mechanism)
        if not modules or not {"username", "password"} <= modules[0].options.keys():
            raise security.error(_NO_LISTENER, JAAS, "expected a login module with username and password")
        login = Login(mechanism, modules[0].options["username"], modules[0].options["password"])
    return ClientProperties(texts.get("bootstrap.servers", ""), tls, login)
