"""What a team expects of the servers and tools that a test cluster replaces."""

import asyncio
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from confluent_kafka import Consumer
from redis import AuthenticationError, Redis
from redis.backoff import NoBackoff
from redis.exceptions import TimeoutError as RedisTimeoutError
from redis.retry import Retry
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate.errors import UsageError
from quorate.testing import Cluster, ClusterError, Postgres, PostgresContainer, RedisContainer

pytestmark = pytest.mark.slow

SCHEMA = """
create table coupon (n int); create table wallet (n int); insert into wallet values (5);
create role "Reader"; grant select on wallet to "Reader";
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    schema = tmp_path_factory.mktemp("schema") / "it's a schema.sql"
    schema.write_text(SCHEMA, encoding="utf-8-sig")

    def migrate(url: str) -> None:
        with psycopg.connect(url) as database:
            database.execute("update wallet set n = n + 1")

    with Cluster(kafka=1, redis=1, postgres=Postgres(schema=[schema, migrate])) as cluster:
        yield cluster


def python(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    return subprocess.run(
        [sys.executable, *words], cwd=folder, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S
    )


def test_postgres_has_the_case_and_the_order_of_its_image(cluster: Cluster) -> None:
    with psycopg.connect(cluster.postgres.url) as database:
        assert database.execute("select 'É' ilike 'é', upper('é'), 'a' < 'B'").fetchone() == (True, "É", True)


def test_a_reset_restores_the_schema(cluster: Cluster) -> None:
    for role in ("create role own", "drop role own"):
        with psycopg.connect(cluster.postgres.url) as database:
            database.execute(role)
            assert database.execute("delete from wallet returning n").fetchall() == [(6,)]
        cluster.postgres.reset()
    assert cluster.postgres.requests() == []


def test_a_rule_with_a_list_of_tables_needs_all_of_them(cluster: Cluster) -> None:
    rule = cluster.postgres.faults.drop_request("COMMIT", table="coupon,wallet")
    with rule, closing(psycopg.connect(cluster.postgres.url)) as database:
        database.execute("insert into coupon values (1)")
        database.commit()
        database.execute("insert into wallet values (1)")
        database.execute("insert into coupon values (1)")
        with pytest.raises(psycopg.OperationalError):
            database.commit()


def test_a_running_consumer_goes_on_after_a_reset(cluster: Cluster) -> None:
    kafka = cluster.kafka
    kafka.create_topic("orders", partitions=2)
    kafka.create_topic("latest", config={"cleanup.policy": "compact"})
    kafka.produce("latest", "value", key="key")
    settings = {**kafka.confluent_config(), "group.id": "app", "auto.offset.reset": "earliest"}
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe(["orders"])
        for value in (b"first", b"second"):
            kafka.produce("orders", value, partition=1)
            record = consumer.poll(TIMEOUT_S)
            assert record is not None
            assert record.value() == value
            consumer.commit(asynchronous=False)
            kafka.reset()
            assert kafka.records("orders") == kafka.records("latest") == []
            kafka.create_topic("orders", partitions=2)
        kafka.rebalance("app")
    assert cluster.faults[-1][1] == "rebalance app"
    policy = {each.name: each.value for each in kafka._run(lambda client: client.topic_settings("latest"))}
    assert policy["cleanup.policy"] == "compact"
    kafka.create_topic("latest", partitions=3)
    assert kafka.produce("latest", "value", partition=2)[0].offset == 0


def test_after_a_reset_only_a_topic_that_differs_is_replaced(cluster: Cluster) -> None:
    kafka, config = cluster.kafka, {"retention.ms": "3600000"}
    kafka._run(lambda client: client.create_topic("declared", 2, 1, config))
    kafka.create_topic("grown")
    kafka._run(lambda client: client.alter_topic("grown", partitions=2))
    for topic in ("declared", "grown"):
        kafka.produce(topic, "old", partition=0)
    kafka.reset()
    kafka.create_topic("declared", partitions=2, config=config)
    kafka.create_topic("grown")
    assert [kafka.produce(topic, "new", partition=0)[0].offset for topic in ("declared", "grown")] == [1, 0]


async def wait_for_another_task(cluster: Cluster) -> list[bytes | None]:
    async with asyncio.TaskGroup() as tasks:
        records = tasks.create_task(cluster.kafka.aio.records("async", at_least=1))
        await asyncio.sleep(0)
        await cluster.kafka.aio.produce("async", "apples")
    return [record.value for record in records.result()]


def test_the_async_helpers_let_other_tasks_run(cluster: Cluster) -> None:
    assert asyncio.run(wait_for_another_task(cluster)) == [b"apples"]


def test_a_whole_service_is_delayed_and_a_refused_fault_is_not_listed(cluster: Cluster) -> None:
    with Redis.from_url(cluster.redis.url, socket_timeout=0.2, retry=Retry(NoBackoff(), 0)) as client:
        cluster.redis.delay(2000)
        with pytest.raises(RedisTimeoutError):
            client.ping()
    with pytest.raises(ClusterError, match="cannot be cut"):
        cluster.redis[1].cut(clients=True)
    assert cluster.faults[-1][1] == "delay redis/1 2000"
    cluster.heal()
    with Redis.from_url(cluster.redis.url) as client:
        assert client.ping()


FIXTURES = """
import psycopg, pytest
from freezegun import freeze_time

def test_another_plugin_keeps_its_fixture(mysql):
    assert mysql == "theirs"

@pytest.mark.parametrize("rows", [1, 0])
def test_the_session_keeps_its_data(session_postgres, rows):
    with psycopg.connect(session_postgres.url) as database:
        assert database.execute("delete from wallet").rowcount == rows

@freeze_time("2001-01-01")
@pytest.mark.quorate(kafka=1)
def test_the_time_is_frozen(request):
    kafka = request.getfixturevalue("kafka")
    kafka.produce("orders", "one")
    with pytest.raises(TimeoutError, match="has 1 records"):
        kafka.records("orders", at_least=2, timeout=0.1)
"""


def test_the_fixtures_fit_into_a_project(tmp_path: Path) -> None:
    (tmp_path / "other.py").write_text("import pytest\n@pytest.fixture\ndef mysql():\n    return 'theirs'\n")
    (tmp_path / "schema.sql").write_text(SCHEMA)
    (tmp_path / "pytest.ini").write_text("[pytest]\nquorate_postgres_schema = schema.sql\n")
    (tmp_path / "test_project.py").write_text(FIXTURES)
    done = python(tmp_path, "-m", "pytest", "--disable-plugin-autoload", "-p", "other", "-p", "quorate.fixtures")
    assert "4 passed" in done.stdout, done.stdout


FAULTS = """
import pytest
from kazoo.client import KazooClient
from quorate.testing import Cluster

@pytest.fixture
def slow(session_redis):
    session_redis.delay(1)

@pytest.fixture
def hidden():
    with Cluster(zookeeper=1) as cluster:
        yield [cluster.zookeeper]

def test_fails(slow, hidden):
    client = KazooClient(hidden[0].hosts)
    client.start()
    hidden[0].expire(client)
    client.stop()
    assert False
"""


def test_a_report_has_the_faults_of_fixtures_and_of_all_clusters(tmp_path: Path) -> None:
    (tmp_path / "test_project.py").write_text(FAULTS)
    done = python(tmp_path, "-m", "pytest", "--disable-plugin-autoload", "-p", "quorate.fixtures")
    assert re.search(r"injected faults -+\n.* s  delay redis/1 1\n.* s  expire session 0x", done.stdout), done.stdout


def test_a_postgres_container(tmp_path: Path) -> None:
    (tmp_path / "schema.sql").write_text(SCHEMA)
    with pytest.warns(UserWarning, match="the image postgres:16-alpine has no effect") as warned:
        container = PostgresContainer("postgres:16-alpine", username="shop", password="p$a @ss")
    assert warned[0].filename == __file__
    container.with_command("-c max_connections=33").with_volume_mapping(tmp_path, "/docker-entrypoint-initdb.d")
    with container, psycopg.connect(container.get_connection_url(driver=None)) as database:
        assert container.get_connection_url().startswith("postgresql+psycopg2://shop:")
        query = "select n, current_database(), current_setting('max_connections'), 'B' < 'a' from wallet"
        assert database.execute(query).fetchone() == (5, "test", "33", True)
    assert container.status == "exited"


def test_a_reset_runs_the_init_files_again(tmp_path: Path) -> None:
    (tmp_path / "schema.sql").write_text(f"{SCHEMA}; create role shop")
    with PostgresContainer(driver=None).with_volume_mapping(tmp_path, "/docker-entrypoint-initdb.d") as container:
        with psycopg.connect(container.get_connection_url()) as database:
            database.execute("update wallet set n = 6")
        container.cluster.reset()
        with psycopg.connect(container.get_connection_url()) as database:
            assert database.execute("table wallet").fetchall() == [(5,)]


def test_a_postgres_container_has_its_maintenance_database_after_a_crash_and_a_reset() -> None:
    with PostgresContainer(driver=None) as container:
        container.cluster.postgres.leader.kill()
        container.cluster.postgres.leader.start()
        container.cluster.reset()
        with psycopg.connect(container.get_connection_url(), dbname="postgres") as database:
            assert database.execute("select current_database()").fetchall() == [("postgres",)]


def test_a_redis_container() -> None:
    (port,) = free_ports(1)
    container = RedisContainer(password="secret").with_bind_ports(6379, port)
    with container, container.get_client(decode_responses=True) as client:
        assert client.echo("北京") == "北京"
        anonymous = Redis(container.get_container_host_ip(), port, retry=Retry(NoBackoff(), 0))
        with pytest.raises(AuthenticationError), anonymous:
            anonymous.ping()
        assert "ECHO" in [request.operation for request in container.cluster.redis.requests()]
        with pytest.raises(UsageError, match=r"RedisContainer: exec\(\) is not supported"):
            container.exec("ls")


def test_a_redis_container_that_a_shell_starts_has_a_port_of_its_own() -> None:
    with RedisContainer(command="sh -c 'redis-server --maxmemory 1000000'") as container:
        assert container.get_exposed_port(6379) != 6379
        with container.get_client() as client:
            assert client.config_get("maxmemory") == {"maxmemory": "1000000"}
    with pytest.warns(UserWarning, match="nothing listens"):
        container.with_command("sh -c 'redis-server --port 6380'").start()
    try:
        with pytest.raises(UsageError, match="listens on port 6380, expected 6379"):
            container.get_client()
    finally:
        container.stop()


def test_run_names_the_services_that_were_not_used(tmp_path: Path) -> None:
    client = "import os, redis; redis.from_url(os.environ['REDIS_URL']).get('key')"
    done = python(tmp_path, "-m", "quorate", "run", "--services=kafka=1,redis=1", "--", sys.executable, "-c", client)
    assert done.returncode == 0
    assert "the application sent no request to kafka;" in done.stderr


def test_a_plain_up_starts_the_same_services_on_the_chosen_port(tmp_path: Path) -> None:
    def up(*options: str) -> subprocess.CompletedProcess[str]:
        try:
            return python(tmp_path, "-m", "quorate", "up", "--detach", "--no-console", *options)
        finally:
            python(tmp_path, "-m", "quorate", "down", "--data-dir", "data")

    (port,) = free_ports(1)
    first = up("--services=redis=1", f"--port=redis={port}").stdout
    assert first == f"ready\nredis 127.0.0.1:{port}\n"
    with socket.create_server(("127.0.0.1", port)):
        assert f"port {port} for redis (member 1) is unavailable" in up().stderr
    (tmp_path / "data/mysql/1/data").mkdir(parents=True)
    assert "which MariaDB cannot read" in up("--services=mariadb").stderr
    assert up().stdout == first
    (tmp_path / "compose.yaml").write_text("services: {cache: {image: redis}}")
    assert up("--compose").returncode == 0
    assert "has last started cache from a compose file" in up().stderr
