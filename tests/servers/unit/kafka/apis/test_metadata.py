"""Tests for Metadata responses, and their cache of encoded partitions."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from tests.servers.unit.kafka.network.fake_client import Client
from tests.support.clock import Clock

from quorate.servers.kafka.apis.metadata import MetadataApis
from quorate.servers.kafka.config.server import ZOOKEEPER_ERRORS, Listener, ServerConfig
from quorate.servers.kafka.metadata.image import BrokerRegistration, Endpoint, MetadataImage, TopicImage
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.network.dispatch import Dispatcher
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.messages import complete_response

pytestmark = pytest.mark.slow

LISTENERS = ("INSIDE", "OUTSIDE")
BROKERS = (1, 2, 3)
DIRECTORIES = (b"a" * 16, b"b" * 16)


class Bench:
    """The handlers on an image that the test changes at random. It is also their ``MetadataSource``."""

    leader = 1

    def __init__(self, seed: int, zookeeper_errors: bool = False) -> None:
        self.random = Random(seed)
        self.image = MetadataImage("cluster")
        self.suspected: set[int] = set()
        listeners = [Listener(name, "", port) for port, name in enumerate(LISTENERS, 9092)]
        config = ServerConfig(1, listeners=listeners, voters={1: ("one", 9099)}, log_dirs=["/data"])
        config.values = {ZOOKEEPER_ERRORS: zookeeper_errors}
        source: Any = self
        self.created: list[str] = []
        creator: Any = SimpleNamespace(create=lambda names, client: self.created.extend(names))
        self.apis = MetadataApis(config, source, creator)
        dispatcher = Dispatcher(1, self.image, {})
        dispatcher.add(self.apis.handlers())
        self._server = SocketServer(Clock(), config, dispatcher.run)
        for broker in BROKERS:
            self.register(broker)

    def suspects(self, broker: int) -> bool:
        return broker in self.suspected

    def request(self, listener: str, api: Api, version: int, **message: Any) -> list[Message]:
        client = Client(self._server, listener=listener)
        client.handler.received(encode_request(api, version, 7, None, message))
        return list(decode_response(api, version, client.take_sent()[4:])[1]["topics"])

    def register(self, broker: int) -> None:
        random = self.random
        endpoints = {name: Endpoint("host", broker) for name in LISTENERS[: random.randint(1, 2)]}
        registration = BrokerRegistration(broker, 1, bytes(16), endpoints, None, DIRECTORIES[random.randrange(2) :], {})
        registration.fenced = random.random() < 0.3
        self.image.brokers[broker] = registration

    def state(self) -> PartitionState:
        random = self.random
        replicas = tuple(random.sample(BROKERS, 2))
        directories = tuple(random.choices(DIRECTORIES, k=2))
        return PartitionState(random.choice((-1, *replicas)), 0, 0, replicas, replicas, directories=directories)

    def create(self, name: str) -> None:
        """Create a topic. It replaces a topic of the same name."""
        if name in self.image.topics:
            del self.image.topic_ids[self.image.topics[name].id]
        topic = TopicImage(name, self.random.randbytes(16), [self.state(), self.state()])
        self.image.topics[name] = self.image.topic_ids[topic.id] = topic

    def change(self) -> None:
        random = self.random
        topic, broker = random.choice(list(self.image.topics.values())), random.choice(BROKERS)
        state = topic.partitions[0]
        match random.randrange(8):
            case 0:
                self.create(topic.name)
            case 1:
                topic.partitions.append(self.state())
            case 2:
                topic.partitions[-1] = self.state()
            case 3:
                topic.partitions[0] = replace(state, leader_epoch=state.leader_epoch + 1, isr=state.replicas[:1])
            case 4:
                self.register(broker)
            case 5:
                self.image.brokers.pop(broker, None)
            case 6:
                self.suspected ^= {broker}
            case 7:
                self.image.replace_with(self.image.copy())


@pytest.mark.parametrize("seed", range(14))
def test_cached_partitions_equal_those_of_describe_topic_partitions(seed: int) -> None:
    """That API has no cache. No listener is notified here, so the cache must notice each change by itself."""
    bench = Bench(seed)
    for name in "ab":
        bench.create(name)
    for _ in range(40):
        bench.change()
        for listener in LISTENERS:
            described = bench.request(listener, Api.DESCRIBE_TOPIC_PARTITIONS, 0, topics=[])
            for topic in described:
                del topic["topic_authorized_operations"]
                for row in topic["partitions"]:
                    del row["eligible_leader_replicas"], row["last_known_elr"]
            for version in (seed, 13 - seed):
                expected = complete_response(Api.METADATA, version, {"topics": described})["topics"]
                topics = bench.random.choice([None if version else [], [{"name": "a"}, {"name": "b"}]])
                assert bench.request(listener, Api.METADATA, version, topics=topics) == expected


def test_only_changed_topics_are_encoded_again() -> None:
    bench = Bench(1)
    for name in "ab":
        bench.create(name)

    def encoded() -> list[object]:
        bench.request("INSIDE", Api.METADATA, 12, topics=None)
        return [bench.apis._cache[topic.id].encoded["INSIDE", 12] for topic in bench.image.topics.values()]

    before = encoded()
    bench.image.topics["b"].partitions.append(bench.state())
    assert [old is new for old, new in zip(before, encoded(), strict=True)] == [True, False]


def test_deleted_topics_leave_the_cache() -> None:
    bench = Bench(1)
    for _ in range(20):
        bench.create("a")
        bench.request("INSIDE", Api.METADATA, 12, topics=None)
        assert len(bench.apis._cache) <= 3


@pytest.mark.parametrize("zookeeper_errors", [False, True])
@pytest.mark.parametrize("creates", [False, True])
def test_error_of_a_topic_that_is_being_created(zookeeper_errors: bool, creates: bool) -> None:
    bench = Bench(0, zookeeper_errors)
    (topic,) = bench.request("INSIDE", Api.METADATA, 4, topics=[{"name": "new"}], allow_auto_topic_creation=creates)
    expected = ErrorCode.LEADER_NOT_AVAILABLE if zookeeper_errors and creates else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert (topic["error_code"], bench.created) == (expected, ["new"] if creates else [])
