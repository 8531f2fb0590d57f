"""The Java system properties that concern security, from ``KAFKA_OPTS`` and the other variables for the JVM."""

from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

from quorate.common import properties, user_files
from quorate.common.security import jaas
from quorate.common.settings import JAVA_OPTIONS, Setting
from quorate.errors import ConfigError

JAAS_FILE: Final = "java.security.auth.login.config"
TRUST_STORE: Final = "javax.net.ssl.trustStore"
"""The property that names the trust store for listeners without one of their own.

Append ``Password`` or ``Type`` to get the two related properties.
"""
FILES: Final = (JAAS_FILE, TRUST_STORE)
"""The supported properties that name a file."""
SUPPORTED: Final = frozenset((JAAS_FILE, TRUST_STORE, f"{TRUST_STORE}Password", f"{TRUST_STORE}Type"))
CHECK_REVOCATION: Final = "com.sun.net.ssl.checkRevocation"
SECURITY_PREFIXES: Final = (
    "com.sun.net.ssl.",
    "com.sun.security.",
    "https.",
    "java.security.",
    "javax.net.ssl.",
    "javax.security.",
    "jdk.certpath.",
    "jdk.security.",
    "jdk.tls.",
    "jsse.",
    "org.apache.kafka.",
    "sun.security.",
)


def system_properties(environ: Mapping[str, str]) -> dict[str, Setting]:
    """Return the ``-Dname=value`` options by name. As in the start script, spaces separate them, even in quotes."""
    found = {}
    for variable in JAVA_OPTIONS:
        if variable.endswith("JVMFLAGS"):  # only ZooKeeper's script reads these
            continue
        for word in environ.get(variable, "").split():
            if word.startswith("-D"):
                name, _, value = word[2:].partition("=")
                found[name] = Setting(name, value, variable)
    return found


def read_jaas(found: dict[str, Setting]) -> dict[str, list[jaas.LoginModule]]:
    """Return the login modules of the JAAS file by section, or nothing if no file is named. Raises ConfigError."""
    setting = found.get(JAAS_FILE)
    if setting is None:
        return {}
    # A second "=" tells Java to read no other file. The value may also be a URL.
    path = setting.value.removeprefix("=")
    if path.startswith("file:"):
        path = unquote(path.removeprefix("file:").removeprefix("//"))
    try:
        data = user_files.read_bytes(path, properties.MAX_FILE_BYTES)
    except ConfigError as error:
        raise setting.error(str(error)) from None
    return jaas.parse(data, path, {name: each.value for name, each in found.items()})
