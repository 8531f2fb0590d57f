"""Real brokers count client activity in the metrics that dashboards for Apache Kafka read."""

import urllib.error
import urllib.request
from collections.abc import Iterator

import confluent_kafka
import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.testing import Kafka, KafkaService, Member

pytestmark = pytest.mark.slow

TOPIC, GROUP = "fruit", "shop"
RECORDS = 50
SIZE = 100


class Served:
    """Three brokers on which some records were produced to, and consumed from, a single-partition topic."""

    def __init__(self, cluster: KafkaService) -> None:
        self.cluster = cluster

    def url(self, node: Member) -> str:
        return f"http://127.0.0.1:{node.ports['metrics']}/metrics"

    def values(self, name: str, **labels: str) -> list[float]:
        """Return the values of the samples with this name and exactly these labels, from all running nodes."""
        found = []
        for node in self.cluster:
            if node.pid:
                with urllib.request.urlopen(self.url(node)) as response:
                    families = text_string_to_metric_families(response.read().decode())
                samples = [sample for family in families for sample in family.samples]
                found += [sample.value for sample in samples if (sample.name, sample.labels) == (name, labels)]
        return found

    def sum(self, name: str, **labels: str) -> float:
        return sum(self.values(name, **labels))


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with running_cluster(
        kafka=Kafka(3, config={"min.insync.replicas": 2, "offsets.topic.num.partitions": 1})
    ) as running:
        cluster = running.kafka
        cluster.create_topic(TOPIC)
        producer = confluent_kafka.Producer({"bootstrap.servers": cluster.hosts})
        for _ in range(RECORDS):
            producer.produce(TOPIC, b"x" * SIZE)
        assert producer.flush(TIMEOUT_S) == 0
        settings = {"bootstrap.servers": cluster.hosts, "group.id": GROUP, "auto.offset.reset": "earliest"}
        consumer = confluent_kafka.Consumer({**settings, "enable.auto.commit": False})
        consumer.subscribe([TOPIC])
        try:
            read = 0
            while read < RECORDS:
                read += len(consumer.consume(RECORDS, TIMEOUT_S))
            consumer.commit(asynchronous=False)
            yield Served(cluster)
        finally:
            consumer.close()


def test_records_and_bytes_are_counted_by_topic(served: Served) -> None:
    prefix = "kafka_server_brokertopicmetrics_"
    assert served.sum(f"{prefix}messagesin_total", topic=TOPIC) == RECORDS
    written = served.sum(f"{prefix}bytesin_total", topic=TOPIC)
    assert written > RECORDS * SIZE
    assert served.sum(f"{prefix}bytesout_total", topic=TOPIC) >= written
    everything = served.sum(f"{prefix}bytesin_total")
    assert everything == written + served.sum(f"{prefix}bytesin_total", topic="__consumer_offsets")
    wait_until(
        lambda: served.sum(f"{prefix}replicationbytesin_total") == 2 * everything,
        TIMEOUT_S,
        "both followers have fetched all bytes",
    )
    assert served.sum(f"{prefix}replicationbytesout_total") >= 2 * everything
    assert served.sum(f"{prefix}failedproducerequests_total") == 0


def test_requests_are_timed(served: Served) -> None:
    name = "kafka_network_requestmetrics_totaltimems"
    for request in ("Produce", "FetchConsumer", "FetchFollower", "Fetch", "JoinGroup"):
        assert served.sum(f"{name}_count", request=request) >= 1, request
        assert served.sum(name, request=request, quantile="0.99") > 0, request
    assert served.sum(f"{name}_sum", request="Produce") < 60_000


def test_log_and_group_metrics(served: Served) -> None:
    partition = {"topic": TOPIC, "partition": "0"}
    assert served.values("kafka_log_log_logendoffset", **partition) == [RECORDS] * 3
    assert min(served.values("kafka_log_log_size", **partition)) > RECORDS * SIZE
    assert served.values("kafka_cluster_partition_replicascount", **partition) == [3]
    assert served.sum("kafka_coordinator_group_groupmetadatamanager_numgroupsstable") == 1
    assert served.sum("kafka_coordinator_group_groupmetadatamanager_numoffsets") == 1


def test_broker_failure_shows_in_other_brokers_metrics(served: Served) -> None:
    under_replicated = "kafka_server_replicamanager_underreplicatedpartitions"
    fenced = "kafka_controller_kafkacontroller_fencedbrokercount"
    assert served.sum("kafka_controller_kafkacontroller_activecontrollercount") == 1
    assert served.sum("kafka_server_replicamanager_partitioncount") == 6
    wait_until(lambda: served.sum(under_replicated) == 0, TIMEOUT_S, "all replicas are in sync")
    node = served.cluster.members[0]
    node.kill()
    wait_until(lambda: served.sum(under_replicated) == 2, TIMEOUT_S, "two partitions are under-replicated")
    wait_until(lambda: served.values(fenced) == [1, 1], TIMEOUT_S, "both controllers report the fenced broker")
    assert served.sum("kafka_server_replicamanager_leadercount") == 2
    assert served.sum("kafka_server_replicamanager_atminisrpartitioncount") == 2
    assert served.sum("kafka_controller_kafkacontroller_offlinepartitionscount") == 0
    node.start()
    wait_until(lambda: served.sum(under_replicated) == 0, TIMEOUT_S, "the broker has caught up")
    assert served.sum("kafka_server_replicamanager_isrexpands_total") >= 2
    assert served.sum("kafka_controller_controllerstats_uncleanleaderelections_total") == 0


def test_other_paths_and_methods_are_rejected(served: Served) -> None:
    url = served.url(served.cluster.members[1])
    for request, status in (
        (urllib.request.Request(f"{url}/more"), 404),
        (urllib.request.Request(url, b"x", method="POST"), 405),
    ):
        with pytest.raises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(request)
        assert caught.value.code == status
        caught.value.close()
