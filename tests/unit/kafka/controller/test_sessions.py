"""Who is fenced for being silent, and how that depends on what was wrong before."""

from quorate.common.environment import MILLISECOND
from quorate.kafka.controller.broker_heartbeats import GRACE, BrokerHeartbeatManager
from quorate.kafka.metadata.image import BrokerRegistration, MetadataImage

MINUTE = 60_000 * MILLISECOND


def an_image() -> MetadataImage:
    image = MetadataImage("cluster")
    for id_ in (1, 2):
        image.brokers[id_] = broker = BrokerRegistration(id_, 1, bytes(16), {}, None, (), {})
        broker.fenced = False
    return image


def time_to_come_back(sessions: BrokerHeartbeatManager, now: int, image: MetadataImage, broker: int) -> int:
    sessions.touch(now, broker)
    sessions.dropped(now, broker)
    return sessions.deadline(image) - now


def test_brokers_get_more_time_after_one_was_fenced_and_lived() -> None:
    image, sessions = an_image(), BrokerHeartbeatManager(9_000 * MILLISECOND)
    now = 10 * MINUTE
    assert time_to_come_back(sessions, now, image, 1) == GRACE
    for times in (2, 4, 8, 8):
        sessions.fenced(1)
        assert time_to_come_back(sessions, now, image, 1) == times * GRACE
    sessions.fenced(1)
    sessions.touch(now, 1, new=True)
    assert time_to_come_back(sessions, now + MINUTE, image, 1) == GRACE, "all was well for a while"


def test_a_broker_that_has_died_and_starts_again_changes_nothing() -> None:
    image, sessions = an_image(), BrokerHeartbeatManager(9_000 * MILLISECOND)
    sessions.fenced(1)
    sessions.touch(0, 1, new=True)
    assert time_to_come_back(sessions, 0, image, 1) == GRACE
