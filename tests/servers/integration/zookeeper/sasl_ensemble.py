"""An ensemble with SASL (DIGEST-MD5) users."""

from pathlib import Path

from tests.support.ensembles import OURS, Ensemble

USERS = {"bob": 'bob\'s "secret"', "eve": "eve-secret", "root": "root-secret", "jaasuser": "jaas_password"}
"""Passwords by user name. kazoo's own tests log in as the last user."""
PROVIDER = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule"


def quoted(text: str) -> str:
    return '"' + text.replace('"', '\\"') + '"'


def java_login(jaas: Path) -> dict[str, str]:
    """Return the Java properties for DIGEST-MD5, which Apache's default FIPS mode forbids."""
    return {"java.security.auth.login.config": str(jaas), "zookeeper.fips-mode": "false"}


def logins(kind: str, folder: Path, settings: dict[str, str], members: int = 1) -> Ensemble:
    """Return an ensemble with USERS and the additional ``settings``."""
    users = "\n".join([f"    user_{name}={quoted(password)}" for name, password in USERS.items()])
    jaas = folder / "jaas.conf"
    jaas.write_text(f"Server {{\n    {MODULE} required\n{users};\n}};\n")
    if kind == OURS:
        settings = {**settings, "java.security.auth.login.config": str(jaas)}
    return Ensemble(
        [kind] * members,
        folder / "members",
        {"authProvider.1": PROVIDER, "superUser": "root", **settings},
        properties=java_login(jaas),
    )
