"""What clients and operators see of a broker or a partition that cannot serve yet."""

import os
import socket
import urllib.request
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.servers.integration.kafka.cluster_helpers import FAST_SETTINGS, client, configure, send_request, start
from tests.support.kafka import OURS, Cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate.cli.main import main

pytestmark = pytest.mark.slow


def test_broker_refuses_connections_until_it_has_registered(tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path, controllers=1)
    (broker,), (controller,) = cluster.nodes, cluster.controllers
    try:
        broker.start()
        wait_until(lambda: "refuses connections until" in broker.log(), TIMEOUT_S, "the broker tries to register")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((broker.host, broker.port), TIMEOUT_S).close()
        start(cluster, controller)
    finally:
        cluster.close()


def write(cluster: Cluster) -> None:
    errors: list[object] = []
    producer = Producer(client(cluster))
    producer.produce("orders", b"record", on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    assert errors == [None]


@pytest.mark.soak
@pytest.mark.parametrize("elr_version", [0, 1])
def test_partition_that_waits_after_a_power_failure_is_offline_until_the_loss_is_accepted(
    elr_version: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = Cluster(OURS, tmp_path, 3, FAST_SETTINGS, controllers=1)
    (controller,), running, metrics = cluster.controllers, cluster.nodes[:2], f"127.0.0.1:{free_ports(1)[0]}"
    configure(controller, {"quorate.metrics.address": metrics})

    def offline() -> int:
        with urllib.request.urlopen(f"http://{metrics}/metrics", timeout=TIMEOUT_S) as response:
            lines = response.read().decode().splitlines()
        return sum(int(line.split()[-1]) for line in lines if line.startswith("kafka_") and "offlinepart" in line)

    def advice() -> str:
        main(["status", *(node.address for node in running)])
        return "".join(capsys.readouterr())

    with cluster:
        update = {"feature": "eligible.leader.replicas.version", "max_version_level": elr_version, "upgrade_type": 2}
        if not elr_version:
            assert not send_request(running[0], "UpdateFeatures", 1, feature_updates=[update])["error_code"]
        admin = AdminClient(client(cluster))
        admin.create_topics([NewTopic("orders", 1, replica_assignment=[[1, 2, 3]])])["orders"].result(TIMEOUT_S)
        write(cluster)
        sizes = {path: path.stat().st_size for path in tmp_path.glob("?/data/orders-0/*.log")}
        write(cluster)
        checkpoints = [node.folder / "data" / "replication-offset-checkpoint" for node in cluster.nodes]
        wait_until(
            lambda: all(path.exists() and "orders 0 2" in path.read_text() for path in checkpoints),
            TIMEOUT_S,
            "the high watermark is checkpointed",
        )
        for node in (controller, *cluster.nodes):
            node.kill()
        for path, size in sizes.items():
            os.truncate(path, size)
        start(cluster, controller, *running)
        wait_until(lambda: "has compared their replicas" in advice() and offline() == 1, TIMEOUT_S, "it is offline")
        assert "--election-type unclean" in advice()
        election = ["--bootstrap-server", running[0].address, "--election-type", "unclean", "--all-topic-partitions"]
        assert main(["tool", "kafka-leader-election", *election]) == 0
        write(cluster)
        assert offline() == 0
