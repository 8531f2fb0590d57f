"""Tests for the grace period of a disconnected broker, which grows after a live broker was wrongly fenced."""

from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.servers.kafka.controller.broker_heartbeats import BrokerHeartbeatManager
from quorate.servers.kafka.metadata.image import BrokerRegistration, MetadataImage
from quorate.servers.kafka.timings import RECONNECT_GRACE


def make_image() -> MetadataImage:
    image = MetadataImage("cluster")
    for id_ in (1, 2):
        image.brokers[id_] = broker = BrokerRegistration(id_, 1, bytes(16), {}, None, (), {})
        broker.fenced = False
    return image


def grace_period(sessions: BrokerHeartbeatManager, now: int, image: MetadataImage, broker: int) -> int:
    sessions.touch(now, broker)
    sessions.dropped(now, broker)
    return sessions.deadline(image) - now


def test_grace_period_grows_after_a_live_broker_was_fenced() -> None:
    image, sessions = make_image(), BrokerHeartbeatManager(9_000 * MILLISECOND)
    now = 10 * MINUTE
    assert grace_period(sessions, now, image, 1) == RECONNECT_GRACE
    for times in (2, 4, 8, 8):
        sessions.fenced(1)
        assert grace_period(sessions, now, image, 1) == times * RECONNECT_GRACE
    sessions.fenced(1)
    sessions.touch(now, 1, new=True)
    assert grace_period(sessions, now + MINUTE, image, 1) == RECONNECT_GRACE, (
        "the grace period must reset after a quiet minute"
    )


def test_restart_of_a_dead_broker_keeps_the_grace_period() -> None:
    image, sessions = make_image(), BrokerHeartbeatManager(9_000 * MILLISECOND)
    sessions.fenced(1)
    sessions.touch(0, 1, new=True)
    assert grace_period(sessions, 0, image, 1) == RECONNECT_GRACE
