"""The pytest plugin with a fixture for each service, such as ``kafka``, ``zookeeper`` and ``postgres``.

Each test gets a new cluster, or a new database in a server that is reused between tests. The fixtures ``session_kafka``
and so on are separate clusters that keep their addresses and data for the whole session.

``quorate_nodes`` in pyproject.toml or pytest.ini sets the number of members per service (default: 3). The marker
``quorate`` takes the arguments of ``Cluster``: ``@pytest.mark.quorate(kafka=Kafka(nodes=1, sasl="PLAIN"))``.

The report of a failed test lists the injected faults and what the members logged during the test.

pytest imports this module in every run, so it imports the rest of Quorate only when a test needs a cluster.
"""

import sys
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from quorate.testing import (
        Cluster,
        KafkaService,
        KvService,
        MySqlService,
        PostgresService,
        RecordedHttpService,
        RedisService,
        RegistryService,
        SentinelService,
        ZooKeeperService,
    )
    from quorate.testing.fixture_clusters import FixtureClusters
    from quorate.testing.specs import Spec

_LINES: Final = 30
"""The maximum number of lines from each member's log in a report."""
_WITH_SCHEMA: Final = ("postgres", "mysql", "mariadb")

_CLUSTERS: Final[pytest.StashKey[FixtureClusters]] = pytest.StashKey()
_EARLIER_FAULTS: Final = pytest.StashKey[dict["Cluster", int]]()
"""The number of each cluster's faults before a test's setup."""
_MARKS: Final = pytest.StashKey[dict["Cluster", dict[str, tuple[Path, int]]]]()
"""The path and the size of each member's log when a test began to use its cluster."""
_FAILED: Final = pytest.StashKey[bool]()
_TAKEN: Final[set[str]] = set()
"""The names of the fixtures of the plugins that pytest has loaded before this one."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the ini options (pytest hook)."""
    parser.addini("quorate_nodes", "number of members per service in quorate's fixtures: 1, 3 or 5", default="3")
    for service in _WITH_SCHEMA:
        parser.addini(f"quorate_{service}_schema", f"SQL files that the fixtures for {service} run first", type="paths")


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and note the fixtures of earlier plugins. Later ones win anyway (pytest hook)."""
    plugins = [plugin for _, plugin in config.pluginmanager.list_name_plugin()]
    earlier = takewhile(lambda plugin: plugin is not sys.modules[__name__], plugins)
    _TAKEN.clear()
    _TAKEN.update(name for plugin in earlier if not _is_conftest(plugin) for name in _fixture_names(plugin))
    config.addinivalue_line(
        "markers", "quorate(**services): configure quorate's fixtures with the arguments of quorate.testing.Cluster"
    )


def _is_conftest(plugin: object) -> bool:
    """Return whether a plugin's fixtures apply only to its own folder."""
    return isinstance(plugin, ModuleType) and plugin.__name__.rpartition(".")[2] == "conftest"


def _fixture_names(plugin: object) -> Iterator[str]:
    holder = plugin if isinstance(plugin, ModuleType | type) else type(plugin)
    for name, value in vars(holder).items():
        # A fixture is a function until pytest 8.4. Other objects are left alone, because they may be lazy.
        if type(value).__name__ in ("function", "FixtureFunctionDefinition"):
            marker = vars(value).get("_fixture_function_marker") or vars(value).get("_pytestfixturefunction")
            yield from [marker.name or name] if marker else ()


def __dir__() -> list[str]:
    """Hide the fixtures that would replace another plugin's. pytest finds fixtures with ``dir``."""
    return [name for name in globals() if name not in _TAKEN]


def pytest_unconfigure(config: pytest.Config) -> None:
    """Close the clusters that the fixtures started (pytest hook)."""
    if _CLUSTERS in config.stash:
        config.stash[_CLUSTERS].close()


def _spec(node: pytest.Item | pytest.Collector, service: str) -> Spec:
    """Return the service's specification from the closest marker that has one, or else from ``quorate_nodes``."""
    from quorate.errors import UsageError
    from quorate.testing.specs import spec_of

    for marker in node.iter_markers("quorate"):
        if marker.args:
            raise UsageError("the marker quorate takes only keywords, such as quorate(kafka=Kafka(nodes=1))")
        specs = {name: spec_of(name, argument) for name, argument in marker.kwargs.items()}
        if service in specs:
            return _with_schema(node.config, specs[service])
    if service in ("redis", *_WITH_SCHEMA):  # These cannot fail over, so one server is enough.
        return _with_schema(node.config, spec_of(service, 1))
    nodes = node.config.getini("quorate_nodes")
    if nodes not in ("1", "3", "5"):
        raise UsageError(f"quorate_nodes in pytest's configuration is {nodes!r}, expected 1, 3 or 5")
    return spec_of(service, int(nodes))


def _with_schema(config: pytest.Config, spec: Spec) -> Spec:
    """Give a database the schema from pytest's configuration, unless it has its own."""
    from dataclasses import replace

    from quorate.testing.specs import DatabaseSpec

    if isinstance(spec, DatabaseSpec) and spec.schema == ():
        return replace(spec, schema=tuple(config.getini(f"quorate_{spec.name}_schema")))
    return spec


def _require_servers(request: pytest.FixtureRequest) -> None:
    """Fail the test with the install command, and without a traceback, if the servers' packages are missing."""
    from quorate.common.extras import require_servers
    from quorate.errors import MissingExtraError

    try:
        require_servers(f"Quorate's fixture {request.fixturename}")
    except MissingExtraError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None


def _clusters(request: pytest.FixtureRequest) -> FixtureClusters:
    _require_servers(request)
    from quorate.testing.fixture_clusters import FixtureClusters

    return request.config.stash.setdefault(_CLUSTERS, FixtureClusters())


@contextmanager
def _cluster(request: pytest.FixtureRequest, service: str) -> Iterator[Cluster]:
    clusters = _clusters(request)
    lease = clusters.acquire(_spec(request.node, service))
    try:
        if request.scope == "function":
            _mark(request.node, lease.cluster)
        yield lease.cluster
    finally:
        clusters.release(lease, failed=request.node.stash.get(_FAILED, False))


def _mark(item: pytest.Item, cluster: Cluster) -> None:
    sizes = {name: (path, path.stat().st_size) for name, path in cluster.logs().items()}
    item.stash.setdefault(_MARKS, {}).setdefault(cluster, sizes)


def _running_clusters() -> list[Cluster]:
    return list(getattr(sys.modules.get("quorate.testing.cluster"), "_RUNNING", ()))


def _end_rules(cluster: Cluster) -> str | None:
    from quorate.testing import ClusterError

    try:
        return cluster._end_rules()
    except ClusterError as error:  # Return the error, because an exception in a hook would end the whole run.
        return str(error)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Count the faults before the test's fixtures run, because they may inject some too (pytest hook)."""
    item.stash[_EARLIER_FAULTS] = {cluster: len(cluster.faults) for cluster in _running_clusters()}


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Include the clusters of wider scopes, and those of the project's own fixtures, in the report (pytest hook)."""
    module = sys.modules.get("quorate.testing.cluster")
    if module is not None:
        for cluster in module.owners(getattr(item, "funcargs", {}).values()):
            _mark(item, cluster)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any]:
    """Add the injected faults and the members' logs to the report of a failed test (pytest hook).

    Fault times are in seconds since the first fault. The report shows only the last lines that each
    member logged during the test.

    This hook also removes the fault rules when the test ends, and fails the test if one of them never fired.
    """
    if call.excinfo is not None:
        item.stash[_FAILED] = True
    report = (yield).get_result()
    marks = {cluster: mark for cluster, mark in item.stash.get(_MARKS, {}).items() if cluster.running}
    # Take the rules and faults of all running clusters, not only of those in ``marks``. The test may have used a
    # cluster that is not among its arguments, or it may not have been called at all.
    clusters = _running_clusters()
    if call.when != "setup" or call.excinfo is not None:
        failure = "\n".join(filter(None, map(_end_rules, clusters)))
        if failure and report.passed:
            report.outcome, report.longrepr = "failed", failure
            item.stash[_FAILED] = True
    earlier = item.stash.get(_EARLIER_FAULTS, {})
    faults = sorted(fault for cluster in clusters for fault in cluster.faults[earlier.get(cluster, 0) :])
    if report.failed and (marks or faults):
        from quorate.cluster.unsupported_requests import explanations

        lines = [f"{at - faults[0][0]:8.3f} s  {what}" for at, what in faults]
        report.sections.append(("injected faults", "\n".join(lines) or "nothing"))
        for mark in marks.values():
            for name, (path, size) in mark.items():
                with path.open("rb") as file:
                    file.seek(size)
                    logged = file.read().decode("utf-8", "replace").splitlines()
                if refused := explanations(logged):
                    report.sections.append((f"requests that {name} does not serve", "\n".join(refused[:_LINES])))
                if logged:
                    report.sections.append((f"log of {name}", "\n".join(logged[-_LINES:])))


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> Iterator[KafkaService]:
    """Return Kafka brokers. ``kafka.hosts`` is the value for ``bootstrap.servers``.

    Examples:
        >>> def test_orders(kafka):
        ...     kafka.create_topic("orders")
        ...     kafka.produce("orders", b"apples")
        ...     assert kafka.records("orders")[0].value == b"apples"
    """
    with _cluster(request, "kafka") as cluster:
        yield cluster.kafka


@pytest.fixture
def zookeeper(request: pytest.FixtureRequest) -> Iterator[ZooKeeperService]:
    """Return a ZooKeeper ensemble. Clients connect to ``zookeeper.hosts``.

    Examples:
        >>> from kazoo.client import KazooClient
        >>> def test_create(zookeeper):
        ...     client = KazooClient(zookeeper.hosts)
        ...     client.start()
        ...     assert client.create("/app") == "/app"
        ...     client.stop()
        ...     client.close()
    """
    with _cluster(request, "zookeeper") as cluster:
        yield cluster.zookeeper


@pytest.fixture
def redis_sentinel(request: pytest.FixtureRequest) -> Iterator[SentinelService]:
    """Return sentinels that monitor a real Redis or Valkey master and its replicas.

    Examples:
        >>> from redis import Sentinel
        >>> def test_counter(redis_sentinel):
        ...     sentinels = Sentinel(**redis_sentinel.redis_py_config())
        ...     assert sentinels.master_for(redis_sentinel.master_name).incr("logins") == 1
    """
    with _cluster(request, "sentinel") as cluster:
        yield cluster.sentinel


@pytest.fixture
def kv(request: pytest.FixtureRequest) -> Iterator[KvService]:
    """Return the key-value store. ``kv.hosts`` are the addresses for ``quorate.clients.kv``.

    Examples:
        >>> from quorate.clients.kv.sync import Client
        >>> def test_missing_key(kv):
        ...     with Client(kv.hosts) as store:
        ...         assert store.get("missing") is None
    """
    with _cluster(request, "kv") as cluster:
        yield cluster.kv


@pytest.fixture
def registry(request: pytest.FixtureRequest) -> Iterator[RegistryService]:
    """Return Consul's server agents. Clients connect to ``registry.consul`` or ``registry.eureka``.

    Examples:
        >>> from consul import Consul
        >>> def test_setting(registry):
        ...     assert Consul(**registry.py_consul_config()).kv.put("app/mode", "debug")
    """
    with _cluster(request, "registry") as cluster:
        yield cluster.registry


@pytest.fixture
def redis(request: pytest.FixtureRequest) -> Iterator[RedisService]:
    """Return one real Redis or Valkey server. ``redis.hosts[0]`` is its host and port.

    Examples:
        >>> from redis import Redis
        >>> def test_counter(redis):
        ...     assert Redis.from_url(redis.url).incr("visits") == 1
    """
    with _cluster(request, "redis") as cluster:
        yield cluster.redis


@pytest.fixture
def postgres(request: pytest.FixtureRequest) -> Iterator[PostgresService]:
    """Return one real PostgreSQL server. ``postgres.url`` is the URL of an empty database.

    Examples:
        >>> import psycopg
        >>> def test_query(postgres):
        ...     with psycopg.connect(postgres.url) as database:
        ...         assert database.execute("select 1").fetchone() == (1,)
    """
    with _cluster(request, "postgres") as cluster:
        yield cluster.postgres


@pytest.fixture
def mysql(request: pytest.FixtureRequest) -> Iterator[MySqlService]:
    """Return one real MySQL server. ``mysql.url`` is the URL of an empty database.

    Examples:
        >>> from sqlalchemy import NullPool, create_engine, text
        >>> def test_query(mysql):
        ...     url = mysql.url.replace("mysql:", "mysql+pymysql:", 1)
        ...     with create_engine(url, poolclass=NullPool).connect() as database:
        ...         assert database.scalar(text("select 1")) == 1
    """
    with _cluster(request, "mysql") as cluster:
        yield cluster.mysql


@pytest.fixture
def mariadb(request: pytest.FixtureRequest) -> Iterator[MySqlService]:
    """Return one real MariaDB server. ``mariadb.url`` is the URL of an empty database.

    Examples:
        >>> from sqlalchemy import NullPool, create_engine, text
        >>> def test_version(mariadb):
        ...     url = mariadb.url.replace("mysql:", "mysql+pymysql:", 1)
        ...     with create_engine(url, poolclass=NullPool).connect() as database:
        ...         assert "MariaDB" in database.scalar(text("select version()"))
    """
    with _cluster(request, "mariadb") as cluster:
        yield cluster.mysql


@pytest.fixture
def http_service(request: pytest.FixtureRequest) -> Iterator[RecordedHttpService]:
    """Return an HTTP service at ``http_service.url``, which records its calls and has fault rules."""
    _require_servers(request)
    from quorate.cluster.uniform.producer import UniformCluster
    from quorate.faults.http_recorder import HttpRecorder
    from quorate.testing import Cluster
    from quorate.testing.http import RecordedHttpService, serving

    recorder = HttpRecorder()
    with serving(recorder) as address, Cluster._of(UniformCluster(upstream={"http": [address]})) as cluster:
        yield RecordedHttpService(cluster._running(), recorder)


@pytest.fixture(scope="session")
def session_kafka(request: pytest.FixtureRequest) -> Iterator[KafkaService]:
    """Return a separate cluster like ``kafka`` that keeps its addresses and data for the whole session.

    Examples:
        >>> def test_new_topic(session_kafka):
        ...     session_kafka.create_topic("audit")  # Later tests see this topic too.
        ...     assert session_kafka.records("audit") == []
    """
    with _cluster(request, "kafka") as cluster:
        yield cluster.kafka


@pytest.fixture(scope="session")
def session_zookeeper(request: pytest.FixtureRequest) -> Iterator[ZooKeeperService]:
    """Return a separate cluster like ``zookeeper`` that keeps its addresses and data for the whole session.

    Examples:
        >>> from kazoo.client import KazooClient
        >>> def test_create(session_zookeeper):
        ...     client = KazooClient(session_zookeeper.hosts)
        ...     client.start()
        ...     assert client.ensure_path("/shared")  # Later tests see this znode too.
        ...     client.stop()
        ...     client.close()
    """
    with _cluster(request, "zookeeper") as cluster:
        yield cluster.zookeeper


@pytest.fixture(scope="session")
def session_redis_sentinel(request: pytest.FixtureRequest) -> Iterator[SentinelService]:
    """Return a separate cluster like ``redis_sentinel`` that keeps its addresses and data for the whole session.

    Examples:
        >>> from redis import Sentinel
        >>> def test_master(session_redis_sentinel):
        ...     sentinels = Sentinel(**session_redis_sentinel.redis_py_config())
        ...     assert sentinels.master_for(session_redis_sentinel.master_name).ping()
    """
    with _cluster(request, "sentinel") as cluster:
        yield cluster.sentinel


@pytest.fixture(scope="session")
def session_kv(request: pytest.FixtureRequest) -> Iterator[KvService]:
    """Return a separate cluster like ``kv`` that keeps its addresses and data for the whole session.

    Examples:
        >>> from quorate.clients.kv.sync import Client
        >>> def test_setting(session_kv):
        ...     with Client(session_kv.hosts) as store:
        ...         store.put("shared", b"yes")  # Later tests see this key too.
        ...         assert store.get("shared").value == b"yes"
    """
    with _cluster(request, "kv") as cluster:
        yield cluster.kv


@pytest.fixture(scope="session")
def session_registry(request: pytest.FixtureRequest) -> Iterator[RegistryService]:
    """Return a separate cluster like ``registry`` that keeps its addresses and data for the whole session.

    Examples:
        >>> from consul import Consul
        >>> def test_leader(session_registry):
        ...     assert Consul(**session_registry.py_consul_config()).status.leader()
    """
    with _cluster(request, "registry") as cluster:
        yield cluster.registry


@pytest.fixture(scope="session")
def session_redis(request: pytest.FixtureRequest) -> Iterator[RedisService]:
    """Return a separate server like ``redis`` that keeps its address and data for the whole session.

    Examples:
        >>> from redis import Redis
        >>> def test_counter(session_redis):
        ...     assert Redis.from_url(session_redis.url).incr("visits")  # Later tests see this key too.
    """
    with _cluster(request, "redis") as cluster:
        yield cluster.redis


@pytest.fixture(scope="session")
def session_postgres(request: pytest.FixtureRequest) -> Iterator[PostgresService]:
    """Return a separate server like ``postgres`` that keeps its address and data for the whole session.

    Examples:
        >>> import psycopg
        >>> def test_query(session_postgres):
        ...     with psycopg.connect(session_postgres.url) as database:
        ...         assert database.execute("select 1").fetchone() == (1,)
    """
    with _cluster(request, "postgres") as cluster:
        yield cluster.postgres


@pytest.fixture(scope="session")
def session_mysql(request: pytest.FixtureRequest) -> Iterator[MySqlService]:
    """Return a separate server like ``mysql`` that keeps its address and data for the whole session.

    Examples:
        >>> def test_address(session_mysql):
        ...     assert session_mysql.env()["DATABASE_URL"] == session_mysql.url
    """
    with _cluster(request, "mysql") as cluster:
        yield cluster.mysql


@pytest.fixture(scope="session")
def session_mariadb(request: pytest.FixtureRequest) -> Iterator[MySqlService]:
    """Return a separate server like ``mariadb`` that keeps its address and data for the whole session.

    Examples:
        >>> def test_address(session_mariadb):
        ...     assert session_mariadb.env()["DATABASE_URL"] == session_mariadb.url
    """
    with _cluster(request, "mariadb") as cluster:
        yield cluster.mysql
