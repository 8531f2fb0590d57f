"""Kafka stores a prefix of each series, and all that the publisher reports as acknowledged, whichever request fails."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any
from unittest.mock import patch
from uuid import uuid4

import pytest
from tests.libraries.support.bank import until
from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S
from tests.support.upstream import original, proxied_kafka

from quorate.outbox.core.messages import Route, Row, Series, SeriesOutcome
from quorate.outbox.publisher import Publisher
from quorate.testing import KafkaService

EVENTS = 12


@pytest.fixture(scope="module", params=["quorate", pytest.param("apache", marks=pytest.mark.soak)])
def kafka(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KafkaService]:
    if request.param == "quorate":
        with running_cluster(kafka=1) as cluster:
            yield cluster.kafka
    else:
        with (
            original("kafka", tmp_path_factory.mktemp("apache") / "kafka") as upstream,
            proxied_kafka(upstream) as proxy,
        ):
            yield proxy


@pytest.fixture
def topic(kafka: KafkaService) -> str:
    kafka.create_topic(name := uuid4().hex, 1, 1)
    return name


def publish(kafka: KafkaService, topic: str, keys: str, settings: dict[str, Any] | None = None) -> list[SeriesOutcome]:
    """Send a series for each key, with one event in each request."""
    outcomes: list[SeriesOutcome] = []

    def have_ended() -> bool:
        outcomes.extend(publisher.poll())
        return publisher.idle

    chosen = {"bootstrap.servers": kafka.hosts, "batch.num.messages": 1, **(settings or {})}
    with closing(Publisher(chosen, "")) as publisher:
        # A further series gives the producers the time to send what they should have dropped.
        for batch in keys, "z":
            for key in batch:
                events = [Row(number, "id", (topic, key), 0, payload=b"%d" % number) for number in range(EVENTS)]
                publisher.send([Series(events, Route.SHARED)])
            until(have_ended, "each series has an outcome", TIMEOUT_S)
    return outcomes


def check(kafka: KafkaService, topic: str, outcomes: list[SeriesOutcome]) -> None:
    records = kafka.records(topic)
    for events, acknowledged, failure in outcomes:
        stored = list(dict.fromkeys(one.value for one in records if one.key == events[0].key[1].encode()))
        assert stored == [event.payload for event in events[: max(len(stored), acknowledged)]]
        assert (failure is None) == (acknowledged == EVENTS)


def case(error: str, skip: int) -> object:
    if (error, skip) == ("MESSAGE_TOO_LARGE", 4):
        return pytest.param(error, skip)
    return pytest.param(error, skip, marks=pytest.mark.slow if skip == 1 else pytest.mark.soak)


ERRORS = ("MESSAGE_TOO_LARGE", "TOPIC_AUTHORIZATION_FAILED", "NOT_LEADER_OR_FOLLOWER", "OUT_OF_ORDER_SEQUENCE_NUMBER")


@pytest.mark.parametrize(("error", "skip"), [case(error, skip) for error in ERRORS for skip in (0, 1, 2, 4)])
def test_refused_batch_is_not_overtaken(kafka: KafkaService, topic: str, error: str, skip: int) -> None:
    with kafka.faults.error("Produce", error, topic=topic, skip=skip) as rule:
        check(kafka, topic, publish(kafka, topic, "a"))
        assert rule.fired


def test_report_without_an_offset_is_no_acknowledgment(kafka: KafkaService, topic: str) -> None:
    """Kafka rejects the gapless producer's first batch, and accepts its second, which has another key's event."""
    with kafka.faults.error("Produce", "NOT_LEADER_OR_FOLLOWER", topic=topic, skip=2):
        check(kafka, topic, publish(kafka, topic, "ab"))


@pytest.mark.slow
def test_series_ends_if_a_batch_times_out(kafka: KafkaService, topic: str) -> None:
    with kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic=topic, skip=4, times=0):
        outcomes = publish(kafka, topic, "a", {"delivery.timeout.ms": 2000})
    assert outcomes[0].failure
    check(kafka, topic, outcomes)


def test_without_idempotence_events_are_sent_one_at_a_time(kafka: KafkaService, topic: str) -> None:
    before = [one for one in kafka.requests() if one.operation == "InitProducerId"]
    with kafka.faults.error("Produce", "MESSAGE_TOO_LARGE", topic=topic, skip=4):
        check(kafka, topic, publish(kafka, topic, "a", {"enable.idempotence": "false"}))
    assert len([one for one in kafka.requests() if one.operation == "InitProducerId"]) <= len(before)


@pytest.mark.slow
def test_quarantined_topics_have_their_own_connections(kafka: KafkaService, topic: str) -> None:
    """A slow topic makes the others of its connection slow, so they all enter the quarantine."""
    kafka.create_topic(slow := uuid4().hex, 1, 1)
    outcomes: list[SeriesOutcome] = []
    with (
        kafka.faults.delay("Produce", 600_000, topic=slow, times=0) as rule,
        closing(Publisher({"bootstrap.servers": kafka.hosts}, "")) as publisher,
    ):
        for name in slow, topic:
            publisher.send([Series([Row(1, "id", (name, "a"), 0)], Route.QUARANTINE)])
            rule.wait()
        while not outcomes:
            outcomes = publisher.poll()
    assert [(one.events[0].key[0], one.failure) for one in outcomes] == [(topic, None)]


@pytest.mark.slow
def test_producers_are_bounded_and_released(kafka: KafkaService, topic: str) -> None:
    with (
        patch.multiple("quorate.outbox.publisher", _PRODUCERS_MAX=3, _IDLE_MAX=0),
        closing(Publisher({"bootstrap.servers": kafka.hosts}, topic)) as publisher,
    ):
        publisher.send(Series([Row(1, "id", (name, "a"), 0)], Route.QUARANTINE) for name in "abcd")
        assert len(publisher._channels) == 4
        until(lambda: not publisher.poll() and len(publisher._channels) == 2, "only the shared ones remain", TIMEOUT_S)
