"""The specifications from which ``Cluster`` and the pytest marker start services.

The keyword of each is its name in lower case, as in ``Cluster(sentinel=Sentinel(nodes=3))``.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Final, Literal, cast, get_args

from quorate.cluster.services.sentinel import MASTER
from quorate.cluster.services.table import ADMIN, Security
from quorate.errors import UsageError

Tls = bool | Literal["mutual"]
Mechanism = Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
SchemaStep = str | os.PathLike[str] | Callable[[str], object]

_ADMIN_PASSWORD: Final = "admin-secret"


@dataclass(frozen=True)
class Spec:
    """The options that all services have. Invalid options raise UsageError."""

    name: ClassVar[str]
    """The keyword under which ``Cluster`` takes this specification."""

    nodes: int = 1
    """The number of members: 1, 3 or 5."""
    config: Mapping[str, str | int | float | bool] = field(default_factory=dict, kw_only=True)
    """Settings for every member, named as in the service's configuration file. They override the defaults."""
    port: int | None = field(default=None, kw_only=True)
    """The client port of the first member. The others use the next ports. By default, free ports are chosen.

    Tests that use the same fixed ports cannot run in parallel. With pytest-xdist, put them into one ``xdist_group``,
    and use ``--dist loadgroup``.
    """
    tls: Tls = field(default=False, kw_only=True)
    """Whether clients must use TLS. With ``"mutual"``, they need a certificate too. Certificates are generated."""

    def __post_init__(self) -> None:
        self._check("nodes", self.nodes in (1, 3, 5), "1, 3 or 5")
        self._check("port", self.port is None or 0 < self.port <= 65536 - self.nodes, "a TCP port")
        self._check("tls", self.tls in (False, True, "mutual"), 'False, True or "mutual"')

    def _check(self, option: str, valid: bool, expected: str) -> None:
        if not valid:
            raise UsageError(f"{type(self).__name__}: {option} is {getattr(self, option)!r}, expected {expected}")

    @property
    def argument(self) -> dict[str, Any]:
        """This specification as a keyword argument of ``Cluster``."""
        return {self.name: self}

    @property
    def services(self) -> dict[str, Spec]:
        """The services of ``quorate up`` that this specification starts, by name."""
        return {self.name: self}

    @property
    def fixed_ports(self) -> bool:
        """Whether any port is fixed."""
        return any(spec.port for spec in self.services.values())

    @property
    def security(self) -> Security:
        """The authentication and encryption that clients must use."""
        return Security(tls=bool(self.tls), mutual=self.tls == "mutual")

    def _with_users(self, sasl: bool, users: Mapping[str, str]) -> Security:
        if users and not sasl:
            raise UsageError(f"{type(self).__name__}: users are given, but sasl is not set")
        everyone = {ADMIN: _ADMIN_PASSWORD, **users} if sasl else {}
        return Security(everyone, bool(self.tls), self.tls == "mutual")

    def _with_secret(self, secret: str | None) -> Security:
        return Security({ADMIN: secret} if secret else {}, bool(self.tls), self.tls == "mutual")


@dataclass(frozen=True, kw_only=True)
class Kafka(Spec):
    """Kafka nodes, each a broker and a controller. ``config`` has the keys of server.properties.

    Examples:
        >>> from quorate.testing import Cluster, Kafka
        >>> with Cluster(kafka=Kafka(nodes=1, sasl="PLAIN")) as cluster:
        ...     print(cluster.kafka.confluent_config()["security.protocol"])
        SASL_PLAINTEXT
    """

    name = "kafka"
    sasl: Mechanism | None = None
    """The mechanism with which clients log in. The super user ``admin`` always exists."""
    users: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The passwords of further users, by name."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._check("sasl", self.sasl in (None, *get_args(Mechanism)), f"one of {', '.join(get_args(Mechanism))}")

    @property
    def security(self) -> Security:
        return self._with_users(bool(self.sasl), self.users)


@dataclass(frozen=True, kw_only=True)
class ZooKeeper(Spec):
    """A ZooKeeper ensemble. ``config`` has the keys of zoo.cfg.

    Examples:
        >>> from quorate.testing import Cluster, ZooKeeper
        >>> with Cluster(zookeeper=ZooKeeper(nodes=1, config={"maxClientCnxns": 10})) as cluster:
        ...     print(cluster.zookeeper.hosts)
        127.0.0.1:...
    """

    name = "zookeeper"
    sasl: bool = False
    """Whether clients must log in with DIGEST-MD5. The user ``admin`` always exists."""
    users: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The passwords of further users, by name."""

    @property
    def security(self) -> Security:
        return self._with_users(self.sasl, self.users)


@dataclass(frozen=True, kw_only=True)
class Kv(Spec):
    """The key-value store. ``config`` has the keys of node.toml, such as ``kv.history``.

    Examples:
        >>> from quorate.testing import Cluster, Kv
        >>> with Cluster(kv=Kv(nodes=3)) as cluster:
        ...     print(len(cluster.kv.members))
        3
    """

    name = "kv"


@dataclass(frozen=True, kw_only=True)
class Registry(Spec):
    """Consul's server agents, together with a ZooKeeper ensemble for Curator's clients.

    ``config`` has the keys of Consul's configuration, such as ``session_ttl_min`` or ``limits.kv_max_value_size``.
    The ensemble is a separate registry, unless ``zookeeper.curator_path`` turns on the bridge to it. With that
    bridge, ZooKeeper cannot use TLS.

    Examples:
        >>> from quorate.testing import Cluster, Registry
        >>> with Cluster(registry=Registry(nodes=1, token="secret")) as cluster:
        ...     print(cluster.registry.env()["CONSUL_HTTP_TOKEN"])
        secret
    """

    name = "registry"
    token: str | None = field(default=None, repr=False)
    """Enables Consul's ACLs, with this management token. Requests without a token are denied."""

    @property
    def services(self) -> dict[str, Spec]:
        return {"consul": self, "zookeeper": ZooKeeper(self.nodes)}

    @property
    def security(self) -> Security:
        return self._with_secret(self.token)


@dataclass(frozen=True, kw_only=True)
class Sentinel(Spec):
    """Sentinels, with a real Redis or Valkey master and its replicas. ``config`` has the keys of sentinel.conf.

    Examples:
        >>> from quorate.testing import Cluster, Sentinel
        >>> with Cluster(sentinel=Sentinel(nodes=1, master_name="cache")) as cluster:
        ...     print(cluster.sentinel.master_name)
        cache
    """

    name = "sentinel"
    master_name: str = MASTER
    """The name under which the sentinels know the master."""
    password: str | None = field(default=None, repr=False)
    """The password of the sentinels and the Redis servers. ``tls`` applies to both too."""
    redis_nodes: int | None = None
    """The number of Redis servers, including the master: 1, 3 or 5. The default is ``nodes``."""
    redis_config: Mapping[str, str | int | float | bool] = field(default_factory=dict)
    """Settings for every Redis server, named as in redis.conf."""
    redis_port: int | None = None
    """The port of the first Redis server."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._check("redis_nodes", self.redis_nodes in (None, 1, 3, 5), "1, 3 or 5")

    @property
    def services(self) -> dict[str, Spec]:
        nodes = self.redis_nodes or self.nodes
        redis = Sentinel(nodes, config=self.redis_config, port=self.redis_port, tls=self.tls, password=self.password)
        named = replace(self, config={"master-name": self.master_name, **self.config})
        return {"sentinel": self if self.master_name == MASTER else named, "redis": redis}

    @property
    def security(self) -> Security:
        return self._with_secret(self.password)


@dataclass(frozen=True, kw_only=True)
class Redis(Spec):
    """A real Redis or Valkey master and its replicas, without sentinels. ``config`` has the keys of redis.conf.

    Examples:
        >>> from quorate.testing import Cluster, Redis
        >>> with Cluster(redis=Redis(nodes=1, config={"maxmemory": "64mb"})) as cluster:
        ...     print(cluster.redis.url)
        redis://...
    """

    name = "redis"

    def __post_init__(self) -> None:
        super().__post_init__()
        self._check("tls", not self.tls, "False; Sentinel(tls=True) starts Redis with TLS")


@dataclass(frozen=True, kw_only=True)
class DatabaseSpec(Spec):
    """One real database server."""

    schema: SchemaStep | Sequence[SchemaStep] = ()
    """The SQL files to run in each new database, also after ``reset``. A function among them gets its URL."""

    @property
    def schema_steps(self) -> list[SchemaStep]:
        is_list = isinstance(self.schema, Sequence) and not isinstance(self.schema, str)
        return list(cast(Sequence[SchemaStep], self.schema if is_list else [self.schema]))

    def __post_init__(self) -> None:
        self._check("nodes", self.nodes == 1, "1, because it has no replicas")
        self._check("tls", not self.tls, "False")
        is_valid = all(callable(step) or os.path.isfile(step) for step in self.schema_steps)
        self._check("schema", is_valid, "the path of an SQL file, a function, or a list of those")
        super().__post_init__()


@dataclass(frozen=True, kw_only=True)
class Postgres(DatabaseSpec):
    """One real PostgreSQL server, without TLS. ``config`` has the keys of postgresql.conf.

    Examples:
        >>> from quorate.testing import Cluster, Postgres
        >>> with Cluster(postgres=Postgres(config={"default_transaction_isolation": "serializable"})) as cluster:
        ...     print(cluster.postgres.url)
        postgresql://...
    """

    name = "postgres"


@dataclass(frozen=True, kw_only=True)
class MySql(DatabaseSpec):
    """One real MySQL server, without TLS. ``config`` has the keys of my.cnf.

    Examples:
        >>> from quorate.testing import Cluster, MySql
        >>> with Cluster(mysql=MySql(config={"max_connections": 50})) as cluster:
        ...     print(cluster.mysql.url)
        mysql://...
    """

    name = "mysql"


@dataclass(frozen=True, kw_only=True)
class MariaDb(DatabaseSpec):
    """One real MariaDB server, without TLS. ``config`` has the keys of my.cnf.

    Examples:
        >>> from quorate.testing import Cluster, MariaDb
        >>> with Cluster(mariadb=MariaDb(config={"max_connections": 50})) as cluster:
        ...     print(cluster.mysql.url)
        mysql://...
    """

    name = "mariadb"

    @property
    def services(self) -> dict[str, Spec]:
        return {"mysql": self}


SPECS: Final[dict[str, type[Spec]]] = {
    kind.name: kind for kind in (ZooKeeper, Kv, Registry, Sentinel, Kafka, Redis, Postgres, MySql, MariaDb)
}
"""The specification of each keyword of ``Cluster``."""


def text_of(value: object, booleans: tuple[str, str] = ("false", "true")) -> str:
    """Return a setting's value as a configuration file spells it."""
    return booleans[value] if isinstance(value, bool) else str(value)


def spec_of(name: str, argument: object) -> Spec:
    """Return the specification for an argument of ``Cluster``, which may be a count. Raises UsageError."""
    kind = SPECS.get(name)
    if kind is None:
        raise UsageError(f"there is no service {name!r}, expected one of {', '.join(SPECS)}")
    if type(argument) is int:
        return kind(argument)
    if type(argument) is not kind:
        raise UsageError(f"{name} is a {type(argument).__name__}, expected a number of members or {kind.__name__}(...)")
    assert isinstance(argument, Spec)
    return argument
