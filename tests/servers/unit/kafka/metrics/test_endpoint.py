"""Tests for the Prometheus metrics of a node that depend on time, topic deletion or failures."""

from collections.abc import Callable, Iterator

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, leader_of, produce
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.process_usage import ProcessUsage
from quorate.servers.kafka.metrics.endpoint import MetricsEndpoint
from quorate.servers.kafka.network.counters import BrokerTopicStats
from quorate.servers.kafka.protocol import Api

pytestmark = pytest.mark.slow

USAGE = ProcessUsage(1, 1, 1.0, 1.0, 1, 1)
UNCLEAN = "kafka_controller_controllerstats_uncleanleaderelections_total"


class Scraper:
    """Scrapes one node. The metrics start when the scraper is created."""

    def __init__(self, nodes: Nodes, number: int, usage: Callable[[], ProcessUsage] = lambda: USAGE) -> None:
        self._nodes = nodes
        self._node = nodes.nodes[number]
        self._machine = nodes.machines[number]
        self._endpoints: list[MetricsEndpoint] = []
        self.busy = 0.0
        """The CPU time used, in seconds."""
        self._run(lambda: self._endpoints.append(MetricsEndpoint(self._node, usage, lambda: self.busy)))

    def _run(self, call: Callable[[], None]) -> None:
        self._machine.enter(self._node.env, call)  # type: ignore[arg-type]

    def begin(self) -> tuple[Pending, list[Response]]:
        found: list[Response] = []
        begun: list[Pending] = []

        def send() -> None:
            pending = self._endpoints[0](Request("GET", "/metrics", [], {}, b"", ("10.0.1.1", 1)))
            assert isinstance(pending, Pending)
            pending.attach(found.append)
            begun.append(pending)

        self._run(send)
        return begun[0], found

    def values(self) -> dict[str, float]:
        """Scrape the node and return each value by its metric name, including labels."""
        _, found = self.begin()
        self._nodes.until(lambda: bool(found))
        assert found[0].status == 200
        samples = [line for line in found[0].body.decode().splitlines() if not line.startswith("#")]
        return {name: float(value) for name, _, value in (sample.rpartition(" ") for sample in samples)}


def test_all_topic_counters_survive_topic_deletion() -> None:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    scraper = Scraper(nodes, 1)
    name = "kafka_server_brokertopicmetrics_messagesin_total"
    create(client, "t")
    produce(client, "t", batch("a", "b"))
    values = scraper.values()
    assert (values[name], values[f'{name}{{topic="t"}}']) == (2, 2)
    client.request(Api.DELETE_TOPICS, 6, topics=[{"name": "t", "topic_id": bytes(16)}], timeout_ms=10_000)
    values = scraper.values()
    assert values[name] == 2
    assert f'{name}{{topic="t"}}' not in values


def test_stats_of_deleted_topics_are_dropped() -> None:
    traffic = BrokerTopicStats()
    for number in range(3):
        traffic.of(str(number)).bytes_in += 5
        traffic.drop([str(number), "unused"])
    assert traffic.topics == {}
    assert traffic.sum().bytes_in == 15


def test_concurrent_scrapes_share_a_response_and_one_can_be_cancelled() -> None:
    nodes = Nodes()
    nodes.serve()
    scraper = Scraper(nodes, 1)
    (_, first), (leaving, second), (_, third) = scraper.begin(), scraper.begin(), scraper.begin()
    leaving.cancel()
    nodes.until(lambda: bool(first and third))
    assert first[0].body is third[0].body
    assert second == []
    assert scraper.values()["kafka_server_kafkaserver_brokerstate"] == 3


def test_failure_affects_only_the_current_scrape() -> None:
    nodes = Nodes()
    nodes.serve()
    usages: Iterator[OSError | ProcessUsage] = iter([OSError("no /proc"), USAGE])

    def usage() -> ProcessUsage:
        found = next(usages)
        if isinstance(found, OSError):
            raise found
        return found

    scraper = Scraper(nodes, 1, usage)
    _, found = scraper.begin()
    nodes.until(lambda: bool(found))
    assert found[0].status == 500
    assert scraper.values()["kafka_server_kafkaserver_brokerstate"] == 3


def test_request_handler_idle_ratio_follows_cpu_time() -> None:
    nodes = Nodes()
    nodes.serve()
    scraper = Scraper(nodes, 1)
    name = "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent"
    for busy, idle in ((4.0, 0.6), (0.0, 1.0), (10.0, 0.0)):
        nodes.advance(10)
        scraper.busy += busy
        assert abs(scraper.values()[name] - idle) < 0.01
        assert abs(scraper.values()[name] - idle) < 0.01, "an immediate second scrape must give the same value"


def test_unclean_election_is_counted_once() -> None:
    nodes = Nodes(3)
    nodes.serve()
    assignments = [{"partition_index": 0, "broker_ids": [1, 2]}]
    configs = [{"name": "unclean.leader.election.enable", "value": "true"}]
    create(Client(nodes, 3), "t", num_partitions=-1, assignments=assignments, configs=configs)
    scraper = Scraper(nodes, 3)
    assert scraper.values()[UNCLEAN] == 0
    nodes.kill(2)
    nodes.until(lambda: leader_of(nodes, "t") == 1)
    image = nodes.nodes[3].metadata.image
    nodes.until(lambda: image.topics["t"].partitions[0].isr == (1,))
    nodes.kill(1)
    nodes.start(2)
    nodes.until(lambda: image.topics["t"].partitions[0].leader == 2)
    assert scraper.values()[UNCLEAN] == 1
    assert Scraper(nodes, 3).values()[UNCLEAN] == 0, "the election happened before this endpoint started"
