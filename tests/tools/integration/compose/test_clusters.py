"""``quorate up --compose``, with a real client at each published port."""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest
import redis
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate.cluster.certificates import generate

pytestmark = pytest.mark.slow

BROKERS = """
services:
  zoo: {image: bitnami/zookeeper, environment: [ZOO_ENABLE_AUTH=yes, ZOO_SERVER_USERS=a, ZOO_SERVER_PASSWORDS=b]}
  one: &broker
    image: confluentinc/cp-kafka:7.5.0
    ports: ["$P0:9092", "$P1:9094"]
    volumes: [".:/etc/kafka/secrets"]
    environment: &variables
      KAFKA_BROKER_ID: 0
      KAFKA_BROKER_RACK: east
      KAFKA_ZOOKEEPER_CONNECT: zoo:2181
      KAFKA_ZOOKEEPER_SET_ACL: true
      KAFKA_LISTENERS: IN://:29092,OPEN://:9092,SAFE://:9094
      KAFKA_ADVERTISED_LISTENERS: IN://one:29092,OPEN://host.docker.internal:$P0,SAFE://localhost:$P1
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: IN:SASL_PLAINTEXT,OPEN:PLAINTEXT,SAFE:SASL_SSL
      KAFKA_INTER_BROKER_LISTENER_NAME: IN
      KAFKA_SASL_ENABLED_MECHANISMS: PLAIN
      KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
      KAFKA_SSL_KEYSTORE_TYPE: PEM
      KAFKA_SSL_KEYSTORE_FILENAME: keystore.pem
      KAFKA_OPTS: -Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf
      KAFKA_AUTHORIZER_CLASS_NAME: kafka.security.authorizer.AclAuthorizer
      KAFKA_SUPER_USERS: User:shop
  two:
    <<: *broker
    ports: ["$P2:9092", "$P3:9094"]
    environment:
      <<: *variables
      KAFKA_BROKER_ID: 7
      KAFKA_BROKER_RACK: west
      KAFKA_ADVERTISED_LISTENERS: IN://two:29092,OPEN://localhost:$P2,SAFE://localhost:$P3
"""
JAAS = """KafkaServer {
org.apache.kafka.common.security.plain.PlainLoginModule required username="shop" password="pw" user_shop="pw"; };"""
STORES = """
services:
  master:
    image: redis:7
    ports: ["$P0:6379"]
    command: redis-server --requirepass pw
  replica:
    image: bitnami/redis
    ports: ["$P1:6379"]
    environment: {REDIS_REPLICATION_MODE: slave, REDIS_MASTER_HOST: master, REDIS_MASTER_PASSWORD: pw}
  sentinel:
    image: bitnami/redis-sentinel
    ports: ["$P2:26379"]
    environment: {REDIS_MASTER_HOST: host.docker.internal, REDIS_MASTER_PORT_NUMBER: $P0, REDIS_MASTER_PASSWORD: pw}
  server: {image: hashicorp/consul, command: agent -server -bootstrap-expect 1 -datacenter east}
  agent: {image: hashicorp/consul, command: agent -join server -datacenter east, ports: ["$P3:8500"]}
"""
DATABASE = """
services:
  db:
    image: postgres:17
    ports: ["$P0:5432"]
    command: postgres -c max_connections=33
    environment: {POSTGRES_PASSWORD: "p'w", POSTGRES_DB: shop}
    volumes: [".:/docker-entrypoint-initdb.d"]
"""
INIT_SH = """set -e
function create() {
  local name=$1
  psql -v ON_ERROR_STOP=1 --username "$POSTGRES_USER" <<-EOSQL
\tCREATE USER $name WITH SUPERUSER CREATEROLE REPLICATION PASSWORD 'superuser';
\tCREATE DATABASE $name OWNER $name;
\tEOSQL
}
for each in $(echo a,b | tr ',' ' '); do create $each; done
"""
INIT_SQL = r"""\c b
create user replication with login;
create extension pgcrypto; -- it's trusted
create table fruit (name text);
do $$ begin insert into fruit values ('a;\!'); end $$;
COPY public.fruit (name) FROM stdin;
pear
\.
insert into fruit values (E'\'')"""
CACHE = "services: {cache: {image: redis, ports: ['$P0:6379']}}"
TOPICS = """
services:
  kafka: {image: apache/kafka, environment: {KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://kafka:9092"}}
  init:
    image: apache/kafka
    command: sh -c 'kafka-topics.sh --bootstrap-server kafka:9092 --create --topic orders --partitions 3'
"""
CLIENT = """
import os
from confluent_kafka.admin import AdminClient
admin = AdminClient({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]})
topics = admin.list_topics(timeout=100).topics
print(len(topics["orders"].partitions))
"""


def quorate(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "quorate", *words]
    environment = {**os.environ, "QUORATE_DATA_DIR": str(folder / "data")}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=2 * TIMEOUT_S)


def write(folder: Path, files: dict[str, str]) -> list[int]:
    """Write a project, and return the ports for which ``$P0`` to ``$P3`` stand."""
    ports = list(free_ports(4))
    for name, text in {**files, ".env": "".join(f"P{n}={port}\n" for n, port in enumerate(ports))}.items():
        (folder / name).write_text(text)
    return ports


@contextmanager
def running(folder: Path, *options: str) -> Iterator[None]:
    command = [sys.executable, "-m", "quorate", "up", "--compose=compose.yml", "--data-dir=data", "--temporary"]
    command += ["--with-parent", f"--timeout={TIMEOUT_S}", *options]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n"
            yield
        finally:
            process.terminate()


def test_brokers_keep_their_ids_racks_listeners_and_security(tmp_path: Path) -> None:
    ports = write(tmp_path, {"compose.yml": BROKERS, "jaas.conf": JAAS, **generate("localhost", "127.0.0.1")})
    login = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": "shop", "sasl.password": "pw"}
    login["ssl.ca.location"] = str(tmp_path / "ca.pem")
    with running(tmp_path):
        admin = AdminClient({"bootstrap.servers": f"localhost:{ports[3]}", **login})
        admin.create_topics([NewTopic("orders", 1, 2)])["orders"].result(TIMEOUT_S)

        def nodes() -> set[tuple[int, str, int]]:
            found = admin.describe_cluster(request_timeout=TIMEOUT_S).result().nodes
            return {(node.id, node.rack, node.port) for node in found}

        wait_until(lambda: nodes() == {(0, "east", ports[1]), (7, "west", ports[3])}, TIMEOUT_S, "both brokers")
        anonymous = AdminClient({"bootstrap.servers": f"127.0.0.1:{ports[0]}"})
        with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
            anonymous.create_topics([NewTopic("other", 1, 1)])["other"].result(TIMEOUT_S)


def test_redis_sentinel_and_consul_find_each_other(tmp_path: Path) -> None:
    ports = write(tmp_path, {"compose.yml": STORES})
    with running(tmp_path), redis.Redis(port=ports[1]) as replica, redis.Redis(port=ports[2]) as sentinel:
        host, port = sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        with redis.Redis(host.decode(), int(port), password="pw") as master:
            master.set("fruit", "pear")
        wait_until(lambda: replica.get("fruit") == b"pear", TIMEOUT_S, "the replica has the key")

        def nodes() -> list[str]:
            with urllib.request.urlopen(f"http://127.0.0.1:{ports[3]}/v1/catalog/nodes?dc=east") as response:
                return [each["Node"] for each in json.load(response)]

        wait_until(lambda: nodes() == ["agent", "server"], TIMEOUT_S, "both agents")


@pytest.mark.parametrize("trusted", [False, True])
def test_postgres_runs_its_init_files(tmp_path: Path, trusted: bool) -> None:
    port, *_ = write(tmp_path, {"compose.yml": DATABASE, "1.sh": INIT_SH, "2.sql": INIT_SQL})
    with running(tmp_path, *(["--compose-allow=programs"] if trusted else [])):
        with psycopg.connect(f"postgresql://postgres:p'w@127.0.0.1:{port}/b") as connection:
            assert connection.execute("table fruit").fetchall() == [("a;\\!",), ("pear",), ("'",)]
            assert connection.execute("show max_connections").fetchall() == [("33",)]
        with psycopg.connect(f"postgresql://a:superuser@127.0.0.1:{port}/shop") as connection:
            powerful = connection.execute(
                "select rolname from pg_roles where rolsuper or rolcreaterole or rolreplication order by 1"
            )
            assert [name for (name,) in powerful] == (["a", "b", "postgres"] if trusted else ["quorate_admin"])
        with pytest.raises(psycopg.OperationalError, match="rejects"):
            psycopg.connect(f"postgresql://quorate_admin@127.0.0.1:{port}/shop")


def test_an_init_file_cannot_run_a_program(tmp_path: Path) -> None:
    sql = "reset role;\nreset session authorization;\ncopy (select 1) to program 'cat';"
    write(tmp_path, {"compose.yml": DATABASE, "init.sql": sql})
    done = quorate(tmp_path, "run", "--compose=compose.yml", "--", "true")
    assert done.returncode == 125
    assert "init.sql:3" in done.stderr
    assert "--compose-allow programs" in done.stderr


def test_the_command_gets_the_topics_of_an_init_job(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yml": TOPICS})
    done = quorate(tmp_path, "run", "--compose=compose.yml", "--", sys.executable, "-c", CLIENT)
    assert done.stdout == "3\n", done.stderr


def test_a_fault_rule_applies_at_a_published_port(tmp_path: Path) -> None:
    port, *_ = write(tmp_path, {"compose.yml": CACHE})
    with running(tmp_path, "--faults"), redis.Redis(port=port) as client:
        assert quorate(tmp_path, "fault", "add", "redis", "error", "SET", "--error=READONLY").returncode == 0
        with pytest.raises(redis.ReadOnlyError):
            client.set("fruit", "pear")
