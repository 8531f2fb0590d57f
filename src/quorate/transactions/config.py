"""The TOML file that configures the participants and the decision log.

Applications create a coordinator from it, and ``quorate txn`` uses it to manage the same transactions::

    [transactions]
    space = "shop"                               # the same for all coordinators that share these databases
    decisions = "10.0.0.1:7002,10.0.0.2:7002"    # the key-value store, or the name of a database among the
                                                 # participants, as "orders"
    key = "coordinators.key"                     # for a store on other machines
    timeout = 5.0                                # the time limit of a transaction, in seconds
    sweep_every = 10.0                           # seconds between recovery sweeps
    keep = 60.0                                  # seconds for which a finished decision is kept

    [[participants]]
    name = "orders"
    kind = "postgres"
    conninfo = "host=db1 dbname=shop user=app"   # any libpq string; several hosts, services and passfiles work
    prepare_statements = true                    # false behind PgBouncer in transaction pooling mode
    direct = "host=db1 port=5432 dbname=shop"    # behind PgBouncer: the server itself, for the second phase
    max_open = 16                                # the maximum number of connections for transactions

    [[participants]]
    name = "stock"
    kind = "mariadb"                             # or "mysql", with the same keys
    host = "db2"                                 # or unix_socket, or read_default_file (an option file)
    port = 3306
    database = "shop"
    user = "app"
    password_file = "stock.password"             # or password
    ignore_tables = ["counters"]                 # tables that are known to be non-transactional

    [[participants]]
    name = "inventory"
    kind = "kv"                                  # a key-value store other than the one with the decisions
    addresses = "10.0.1.1:7002,10.0.1.2:7002"
    key = "inventory.key"

    [[participants]]
    name = "events"
    kind = "kafka"                               # the keys are the arguments of ``kafka.Kafka``
    bootstrap_servers = "kafka1:9093,kafka2:9093"
    security_protocol = "SASL_SSL"
    ssl_cafile = "ca.pem"                        # also ssl_certfile, ssl_keyfile, and ssl_password or ssl_password_file
    sasl_mechanism = "SCRAM-SHA-512"             # OAUTHBEARER reads sasl_oauth_token_file for each new connection
    sasl_username = "shop"
    sasl_password_file = "events.password"       # or sasl_password

Paths are relative to the file. Only ``space``, ``decisions`` and the participants are required.
"""

import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from quorate.common import toml, user_files
from quorate.common.address import is_host_port
from quorate.common.time_units import DAY, SECOND
from quorate.common.toml import Table
from quorate.errors import ConfigError, UsageError
from quorate.transactions.gtid import TIMEOUT_MAX, check_name, check_space
from quorate.transactions.protocol.participant import Participant
from quorate.transactions.protocol.timings import RETENTION, SWEEP_INTERVAL

DURATION_MAX = 365 * DAY
_LOGIN = re.compile(r"^(\w+://)?.*@", re.DOTALL)
_OPEN_MAX = 100_000


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Config:
    """A parsed configuration file.

    ``specifications`` has a factory for each participant, by name and in the file's order. The other attributes are the
    coordinator's arguments.
    """

    file: str
    space: str
    decisions: str
    specifications: Mapping[str, Callable[[], Participant]]
    timeout: float
    sweep_every: float
    keep: float
    key: str | Path

    def participants(self) -> list[Participant]:
        """Create new participants for one coordinator. Raises ConfigError."""
        created = []
        for make in self.specifications.values():
            try:
                created.append(make())
            except ConfigError:
                raise
            except UsageError as error:
                raise ConfigError(str(error), self.file) from None
        return created

    def options(self, changed: Mapping[str, Any]) -> dict[str, Any]:
        """Return the coordinator's arguments, with those in ``changed`` overriding the file. Raises ConfigError."""
        participants = list(changed["participants"]) if "participants" in changed else self.participants()
        named = [one for one in participants if getattr(one, "name", None) == self.decisions]
        return {
            "decisions": named[0] if named else self.decisions,
            "key": self.key,
            "space": self.space,
            "timeout": self.timeout,
            "sweep_every": self.sweep_every,
            "keep": self.keep,
            **changed,
            "participants": participants,
        }


def load(file: str | Path) -> Config:
    """Read and validate a configuration file.

    Raises:
        ConfigError: The file is unreadable or invalid. The message names the file and the key.
    """
    name = str(file)
    top = toml.read(name)
    general = top.table("transactions")
    config = Config(
        file=name,
        space=_checked(general, "space", check_space),
        decisions=_decisions(general, top),
        specifications=_participants(top),
        timeout=general.seconds("timeout", 0.001, TIMEOUT_MAX / SECOND, 5.0),
        sweep_every=general.seconds("sweep_every", 0.1, DURATION_MAX / SECOND, SWEEP_INTERVAL / SECOND),
        keep=general.seconds("keep", 0.0, DURATION_MAX / SECOND, RETENTION / SECOND),
        key=_key(general),
    )
    top.reject_unknown_keys()
    general.reject_unknown_keys()
    return config


def _checked(table: Table, key: str, check: Callable[[str], str]) -> str:
    text = table.text(key)
    try:
        return check(text)
    except UsageError as error:
        raise ConfigError(f"{table.key(key)}: {error}", table.file) from None


def _resolve_path(table: Table, path: str) -> Path:
    return Path(os.path.abspath(table.file)).parent / path


def _key(table: Table) -> str | Path:
    return _resolve_path(table, table.text("key")) if table.has("key") else ""


def _decisions(table: Table, top: Table) -> str:
    text = table.text("decisions")
    if any(
        one.text("name") == text and one.text("kind") in ("postgres", "mariadb", "mysql")
        for one in top.tables("participants")
        if one.has("name") and one.has("kind")
    ):
        return text
    if "@" not in text and all(is_host_port(part) for part in text.split(",")):
        return text
    text = _LOGIN.sub(r"\1***@", text)
    raise ConfigError(
        f'{table.key("decisions")}: expected "host:port" or a comma-separated list of them, '
        f"or the name of a database participant, found {text!r}",
        table.file,
    )  # fmt: skip


def _participants(top: Table) -> dict[str, Callable[[], Any]]:
    found: dict[str, Callable[[], Any]] = {}
    for table in top.tables("participants"):
        name = _checked(table, "name", check_name)
        if name in found:
            raise ConfigError(f"{table.key('name')}: there are two participants named {name!r}", table.file)
        kind = table.one_of("kind", tuple(KINDS))
        found[name] = KINDS[kind](name, table)
        table.reject_unknown_keys()
    return found


def _limits(table: Table) -> dict[str, Any]:
    return {"max_open": table.number("max_open", 1, _OPEN_MAX, 1)} if table.has("max_open") else {}


def _postgres(name: str, table: Table) -> Callable[[], Any]:
    conninfo = table.text("conninfo")
    options: dict[str, Any] = _limits(table)
    if table.has("direct"):
        options["direct"] = table.text("direct")
    if not table.boolean("prepare_statements", True):
        options["prepare_threshold"] = None

    def make() -> Any:
        from quorate.transactions.databases import Postgres

        return Postgres(name, conninfo, **options)

    return make


def _xa(product: str, name: str, table: Table) -> Callable[[], Any]:
    options = _limits(table)
    options |= {"database": table.text("database"), "ignore_tables": table.texts("ignore_tables", [])}
    for key in ("host", "user"):
        if table.has(key):
            options[key] = table.text(key)
    for key in ("unix_socket", "read_default_file"):
        if table.has(key):
            options[key] = str(_resolve_path(table, os.path.expanduser(table.text(key))))
    if table.has("port"):
        options["port"] = table.number("port", 1, 65535)
    options |= _password(table, "password")

    def make() -> Any:
        from quorate.transactions import databases

        return getattr(databases, product)(name, **options)

    return make


def _password(table: Table, key: str) -> dict[str, str]:
    """Return ``{key: password}``, or an empty dict if no password is configured.

    The password is the value of ``key``, or the first line of the file that ``<key>_file`` names.
    """
    if not table.has(f"{key}_file"):
        return {key: table.text(key)} if table.has(key) else {}
    if table.has(key):
        raise ConfigError(f"{table.key(key)}: {key}_file is also set, expected only one of the two", table.file)
    path = _resolve_path(table, table.text(f"{key}_file"))
    try:
        return {key: _first_line(path)}
    except ConfigError as error:
        raise ConfigError(f"{table.key(f'{key}_file')}: {error}", table.file) from None


def _first_line(path: Path) -> str:
    return user_files.read_text(path).partition("\n")[0].rstrip("\r")


def _kafka(name: str, table: Table) -> Callable[[], Any]:
    from quorate.transactions.kafka import Kafka
    from quorate.transactions.participants.kafka.participant import RETAIN_BYTES, RETAIN_BYTES_MAX, TRANSACTION_TIMEOUT

    options: dict[str, Any] = _limits(table) | _password(table, "sasl_password") | _password(table, "ssl_password")
    options["transaction_timeout"] = table.seconds(
        "transaction_timeout", 0.001, DURATION_MAX / SECOND, TRANSACTION_TIMEOUT / SECOND
    )
    options["retain_bytes"] = table.number("retain_bytes", 0, RETAIN_BYTES_MAX, RETAIN_BYTES)
    for key in ("client_id", "security_protocol", "sasl_mechanism", "sasl_username"):
        if table.has(key):
            options[key] = table.text(key)
    for key in ("ssl_cafile", "ssl_certfile", "ssl_keyfile"):
        if table.has(key):
            options[key] = _resolve_path(table, table.text(key))
    if table.has("ssl_check_hostname"):
        options["ssl_check_hostname"] = table.boolean("ssl_check_hostname", True)
    if table.has("sasl_oauth_extensions"):
        extensions = table.table("sasl_oauth_extensions")
        options["sasl_oauth_extensions"] = {key: extensions.text(key) for key in extensions.names()}
    if options.get("sasl_mechanism") == "OAUTHBEARER":
        token_file = _resolve_path(table, table.text("sasl_oauth_token_file"))
        options["sasl_oauth_token_provider"] = partial(_first_line, token_file)
    elif table.has("sasl_oauth_token_file"):
        raise ConfigError(
            f"{table.key('sasl_oauth_token_file')} has no effect, expected sasl_mechanism OAUTHBEARER", table.file
        )
    servers = table.text("bootstrap_servers")
    return lambda: Kafka(name, servers, **options)


def _kv(name: str, table: Table) -> Callable[[], Any]:
    addresses = table.text("addresses")
    if not all(is_host_port(part) for part in addresses.split(",")):
        raise ConfigError(
            f'{table.key("addresses")}: expected "host:port" or a comma-separated list of them, found {addresses!r}',
            table.file,
        )
    key = _key(table)

    def make() -> Any:
        from quorate.transactions.participants.kv import Kv

        return Kv(name, addresses, key=key)

    return make


KINDS: dict[str, Callable[[str, Table], Callable[[], Any]]] = {
    "postgres": _postgres,
    "mariadb": partial(_xa, "MariaDB"),
    "mysql": partial(_xa, "MySQL"),
    "kv": _kv,
    "kafka": _kafka,
}
"""For each kind of participant, the function that parses its table and returns a factory."""
