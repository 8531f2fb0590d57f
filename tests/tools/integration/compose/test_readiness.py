"""The state in which a command finds the containers of a compose file, and what ``quorate status`` says of them."""

import json
import sys
from pathlib import Path

import pytest
from tests.tools.integration.compose.test_clusters import CACHE, CLIENT, quorate, running, write

from quorate.cli.main import main
from quorate.cluster.certificates import generate

pytestmark = pytest.mark.slow

TOPICS = """
services:
  zoo: {image: wurstmeister/zookeeper}
  kafka:
    image: wurstmeister/kafka
    environment:
      KAFKA_ZOOKEEPER_CONNECT: zoo:2181
      KAFKA_ADVERTISED_HOST_NAME: kafka
      KAFKA_CREATE_TOPICS: orders:3:1,impossible:1:2
"""
SENTINELS = """
services:
  other: {image: redis}
  master: {image: redis}
  replica: {image: redis, command: redis-server --replicaof master 6379}
  sentinel: {image: bitnami/redis-sentinel, scale: 2, environment: {REDIS_MASTER_HOST: master}}
"""
SENTINEL_CLIENT = """
import os, redis
from quorate.testing.service_set import ServiceSet
from quorate.testing.redis import SentinelService
service_set = ServiceSet(os.environ["QUORATE_DATA_DIR"])
sentinels = service_set.get(SentinelService)
for host, port in sentinels.hosts:
    view = redis.Redis(host, port).sentinel_master("mymaster")
    print(view["num-other-sentinels"], view["num-slaves"])
print(sentinels.master.name)
service_set.close()
"""
CONTROLLER_AND_TLS = """
services:
  controller:
    image: apache/kafka
    environment:
      KAFKA_NODE_ID: 5
      KAFKA_PROCESS_ROLES: controller
      KAFKA_LISTENERS: CONTROLLER://:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 5@controller:9093
  cache:
    image: redis
    volumes: [".:/tls"]
    command: >
      redis-server --port 0 --tls-port 6379 --tls-cert-file /tls/certificate.pem --tls-key-file /tls/key.pem
      --tls-ca-cert-file /tls/ca.pem
"""


def test_the_start_waits_for_the_topics_that_can_be_created(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yml": TOPICS})
    done = quorate(tmp_path, "run", "--compose=compose.yml", "--", sys.executable, "-c", CLIENT)
    assert done.stdout == "3\n", done.stderr
    assert "the topic impossible is not created: it needs 2 brokers" in done.stderr


def test_the_sentinels_know_each_other_and_their_own_master(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yml": SENTINELS})
    done = quorate(tmp_path, "run", "--compose=compose.yml", "--", sys.executable, "-c", SENTINEL_CLIENT)
    assert done.stdout.splitlines() == ["1 1", "1 1", "redis/2"], done.stderr
    assert "may not be ready" not in done.stderr


def test_status_shows_a_controller_and_a_server_whose_certificate_lacks_its_address(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yml": CONTROLLER_AND_TLS, **generate("cache", "192.0.2.1")})
    with running(tmp_path):
        done = quorate(tmp_path, "status", "--json", "--wait=60")
        assert [json.loads(line)["role"] for line in done.stdout.splitlines()] == ["master", "controller"]
        assert done.returncode == 0
        quorate(tmp_path, "fault", "kill", "controller")
        done = quorate(tmp_path, "status")
        assert "kafka/5: it is down" in done.stdout
        assert done.returncode == 1


@pytest.mark.parametrize("option", ["--set=redis.maxmemory=1mb", "--port=redis=7000"])
def test_options_for_services_are_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str) -> None:
    write(tmp_path, {"compose.yml": CACHE})
    assert main(["run", f"--compose={tmp_path}/compose.yml", option, "true"]) == 2
    assert "applies only to --services" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--compose-skip=cache", "--compose-allow=files"])
def test_options_for_a_file_need_one(capsys: pytest.CaptureFixture[str], option: str) -> None:
    assert main(["run", option, "true"]) == 2
    assert "without --compose FILE" in capsys.readouterr().err
