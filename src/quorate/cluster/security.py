"""Authentication and TLS for the client ports of ``quorate up``: the file of ``--security``, and the status probes.

The file has one table per service::

    [kafka]
    password = "secret"         # of the user "admin"; for consul it is the management token; kv has none
    users = { alice = "hers" }  # only for kafka and zookeeper
    tls = true
    mutual = false              # whether clients need a certificate

The table ``sentinel`` applies to the Redis servers too.
"""

import re
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from quorate.cluster.services.consul import has_bridge
from quorate.cluster.services.database import DATABASES
from quorate.cluster.services.table import ADMIN, ClusterOptions, Security, Service, StatusProbe
from quorate.common import user_files
from quorate.common.extras import importing
from quorate.errors import ConfigError

if TYPE_CHECKING:
    import ssl

_SASL = ("kafka", "zookeeper")
_USER = re.compile(r"[\w.-]+", re.ASCII)
_PASSWORD = re.compile(r"(?!.*\$\{)[ -~]+")
"""Printable ASCII without ``${``. Java expands ``${…}``, and its SASL mechanisms treat other characters differently."""


def read(file: str, started: Collection[str]) -> dict[str, Security]:
    """Return the content of a file for ``--security``, by service. Raises UsageError."""
    tables = user_files.read_toml(file)
    for name in tables:
        if product := DATABASES.get(name):
            raise ConfigError(
                f"[{name}]: {product} always has a generated password, and no TLS; remove this table", file
            )
        if name not in started or name == "redis":
            expected = ", ".join(other for other in started if other != "redis")
            raise ConfigError(f"[{name}]: expected one of the started services {expected}", file)
    return _parse(tables, file)


def table_of(security: Security) -> dict[str, Any]:
    """Convert a service's security settings to the table that is stored in the data folder."""
    table: dict[str, Any] = {"tls": security.tls, "mutual": security.mutual}
    if security.users:
        table["password"] = security.password
    if others := {user: password for user, password in security.users.items() if user != ADMIN}:
        table["users"] = others
    return table


def _parse(tables: Mapping[str, Any], file: str) -> dict[str, Security]:
    from quorate.common import toml

    root = toml.Table(tables, "", file)
    found = {}
    for name in root.names():
        table = root.table(name)
        users = {ADMIN: table.text("password")} if name != "kv" and table.has("password") else {}
        if users and name in _SASL and table.has("users"):
            others = table.table("users")
            users = {**{user: others.text(user) for user in others.names()}, **users}
        for user, password in users.items():
            if not _USER.fullmatch(user):
                raise ConfigError(f"{name}: the user {user!r} is invalid, expected letters, digits, _, . or -", file)
            if not _PASSWORD.fullmatch(password):
                raise ConfigError(f"{name}: the password of {user} is invalid, expected ASCII text without ${{", file)
        mutual = table.boolean("mutual", False)
        found[name] = Security(users, table.boolean("tls", False) or mutual, mutual)
        table.reject_unknown_keys()
    return found


def secured_options(
    options: ClusterOptions, tables: Mapping[str, Any], file: str, started: Collection[str]
) -> ClusterOptions:
    """Return ``options`` with the ``tables`` from ``file``, and new certificates if necessary. Raises UsageError."""
    needed = {"sentinel" if name == "redis" else name for name in started}
    found = {name: security for name, security in _parse(tables, file).items() if name in needed}
    if "sentinel" in found:
        found["redis"] = found["sentinel"]
    if "consul" in started and has_bridge(options.settings) and found.get("zookeeper", Security()).tls:
        raise ConfigError("zookeeper: tls cannot be used with the bridge to Curator, which connects without TLS", file)
    kafka = found.get("kafka", Security())
    if kafka.tls and not (kafka.users or kafka.mutual) and "authorizer.class.name" in options.settings.get("kafka", {}):
        raise ConfigError(
            "kafka: an authorizer needs a password or mutual = true; otherwise every client is the same anonymous "
            "super user as the brokers",
            file,
        )
    if not any(security.tls for security in found.values()):
        return options._replace(security=found)
    with importing("tls", "generating certificates"):
        from quorate.cluster.certificates import generate
    return options._replace(security=found, certificates=generate(options.host, options.host_ip))


def tls_context(credentials: Mapping[str, str]) -> ssl.SSLContext | None:
    """Return a client's context for a member with these ``Service.credentials``, or None if it does not use TLS."""
    if "ca" not in credentials:
        return None
    import ssl

    from quorate.runtime.tls.context import client_context

    context = client_context(credentials["ca"], credentials.get("certificate", ""), credentials.get("key", ""))
    if "unverified" in credentials:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def secured_probes(service: Service, credentials: Mapping[str, str]) -> Service:
    """Return ``service`` with probes that use TLS and log in, as ``credentials`` (``Service.credentials``) require."""
    context = tls_context(credentials)
    login = service.login if credentials.get("password") else None
    if login and login.anonymous_status and credentials.get("mechanism", "PLAIN") != "PLAIN":
        service, login = service._replace(status=login.anonymous_status), None
    prefix = login.request(credentials) if login else b""
    rest = login.skip if login else bytes

    def secured(probe: StatusProbe) -> StatusProbe:
        return probe._replace(
            request=prefix + probe.request, is_complete=lambda response: probe.is_complete(rest(response)), tls=context
        )

    return service._replace(
        probes=tuple(map(secured, service.probes)),
        status=lambda responses: service.status([rest(response) for response in responses]),
        health=lambda responses: service.health([rest(response) for response in responses]),
    )
