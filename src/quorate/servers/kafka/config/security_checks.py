"""The checks of a node's security settings. They run before the node changes anything on disk."""

from collections.abc import Iterable, Mapping
from typing import Final

from quorate.common.security.tls_settings import NONE
from quorate.common.settings import IgnoredSettings, Setting
from quorate.servers.kafka.config import java_options, tls
from quorate.servers.kafka.config.security import BEARER, CALLBACK_HANDLER, JAAS, SecurityConfig, split_key
from quorate.servers.kafka.config.server import ServerConfig

_PACKAGE: Final = "org.apache.kafka.common.security"
_TRUST_MANAGERS: Final = ("PKIX", "SunPKIX", "SunX509", "X509", "X.509")
_SCRAM_HANDLER: Final = f"{_PACKAGE}.scram.internals.ScramServerCallbackHandler"
_HANDLERS: Final = {
    "PLAIN": f"{_PACKAGE}.plain.internals.PlainServerCallbackHandler",
    "SCRAM-SHA-256": _SCRAM_HANDLER,
    "SCRAM-SHA-512": _SCRAM_HANDLER,
}
_VALIDATORS: Final = (f"{_PACKAGE}.oauthbearer.DefaultJwtValidator", f"{_PACKAGE}.oauthbearer.BrokerJwtValidator")


def check(
    config: ServerConfig, settings: Iterable[Setting], environ: Mapping[str, str], ignored: IgnoredSettings
) -> None:
    """Complete ``config.security`` from ``KAFKA_OPTS``, and check the settings of every listener.

    Args:
        config: The parsed configuration.
        settings: All settings, for warnings.
        environ: The environment variables.
        ignored: Collects the settings that have no effect.

    Raises:
        ConfigError: A setting is invalid, or names Java code that decides who has access.
    """
    security = config.security
    served = {listener.name: listener.protocol for listener in (*config.listeners, *config.controller_listeners)}
    protocols = {config.controller_listener: config.controller_protocol, **served}
    _apply_java_options(security, environ, set(protocols.values()), ignored)
    for listener, protocol in served.items():
        security.principals(listener)
        if protocol.startswith("SASL"):
            _check_sasl(security, listener)
    for listener, protocol in protocols.items():
        if protocol.endswith("SSL"):
            tls.tls_settings(security, listener, protocol)
            _require_built_in(security, listener, "ssl.trustmanager.algorithm", _TRUST_MANAGERS)
    config.logins()
    for listener, protocol in served.items():
        if protocol.endswith("SSL"):
            found = tls.tls_settings(security, listener, protocol)
            if found.system_authorities and found.client_certificates != NONE:
                message = f"{listener} has no trust store, so it accepts client certificates from all the system's CAs"
                ignored.warnings.append(str(security.error(listener, "ssl.client.auth", message)))
    for setting in settings:
        if reason := _why_ignored(security, setting, protocols):
            ignored.add(setting, reason)


def _apply_java_options(
    security: SecurityConfig, environ: Mapping[str, str], protocols: set[str], ignored: IgnoredSettings
) -> None:
    found = java_options.system_properties(environ)
    security.system_properties = {name: setting.value for name, setting in found.items()}
    if any(protocol.startswith("SASL") for protocol in protocols):
        security.jaas_sections = java_options.read_jaas(found)
    uses_tls = any(protocol.endswith("SSL") for protocol in protocols)
    for name, setting in found.items():
        if name == java_options.CHECK_REVOCATION and setting.value.lower() == "true" and uses_tls:
            raise setting.error("is not supported: revoked certificates would be accepted")
        if name.startswith(java_options.SECURITY_PREFIXES) and name not in java_options.SUPPORTED:
            ignored.add(setting, "is a Java property that has no effect here")


def _check_sasl(security: SecurityConfig, listener: str) -> None:
    security.login_max_bytes(listener)
    for mechanism in security.mechanisms(listener):
        security.max_reauth_ms(listener, mechanism, 0)
        security.login_modules(listener, mechanism)
        if mechanism == BEARER:
            security.token_validator(listener)
            name = security.mechanism_key(listener, BEARER, "sasl.oauthbearer.jwt.validator.class")
            _require_built_in(security, listener, name, _VALIDATORS)
            continue
        name = security.mechanism_key(listener, mechanism, CALLBACK_HANDLER)
        if split_key(name)[1] or not security.get("", name).startswith(f"{_PACKAGE}.oauthbearer."):
            _require_built_in(security, listener, name, (_HANDLERS[mechanism],))


def _require_built_in(security: SecurityConfig, listener: str, name: str, built_in: tuple[str, ...]) -> None:
    value = security.get(listener, name)
    if value and value not in built_in:
        message = f"{value} is not supported, and ignoring it would be unsafe; expected {built_in[0]}"
        raise security.error(listener, name, message)


def _why_ignored(security: SecurityConfig, setting: Setting, protocols: Mapping[str, str]) -> str | None:
    """Return why a supported setting has less effect than it seems to have, or None."""
    _, mechanism, name = split_key(setting.key)
    if name == "ssl.enabled.protocols":
        old = [part.strip() for part in setting.value.split(",") if part.strip() in tls.OLD_PROTOCOLS]
        if old:
            return f"{', '.join(old)} will not be negotiated, as on current JVMs"
    if setting.key == "ssl.client.auth" and setting.value.strip().lower() != "none":
        for each, protocol in protocols.items():
            if protocol == "SASL_SSL" and security.key(each, name) == name:
                return f"does not apply to the SASL_SSL listener {each}; set listener.name.{each.lower()}.{name}"
    if name == JAAS and not mechanism:
        for each in protocols:
            if security.jaas_section(each) is not None:
                return f"the JAAS file takes precedence, unless this is listener.name.LISTENER.MECHANISM.{name}"
    return None
