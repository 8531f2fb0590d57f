"""The relay's shares, pauses and costs, in virtual time. The world also checks loss and order in each scenario."""

import pytest
from tests.support.simulation_seeds import passed

from lab.simulation.engine.run import Run
from lab.simulation.outbox.relay import Relay
from lab.simulation.outbox.world import World
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.outbox.core.lanes import Lanes, Limits
from quorate.outbox.core.messages import Failure, Key, Page, Row, SeriesOutcome

KEY, NEIGHBOR, OTHER = ("order", "1"), ("order", "2"), ("payment", "1")


class Scenario(Run[World]):
    def __init__(self, relays: int = 1, **limits: int) -> None:
        super().__init__(World(1, {"query_time": MILLISECOND, "long_polls": True}, False), {})
        self.relays = []
        for number in range(relays):
            self.relays.append(Relay(self.world, f"relay{number}", Limits(**limits)))
            self.advance(0.1)

    def advance(self, seconds: float) -> None:
        self.run_until(self.world.scheduler.now + round(seconds * SECOND))
        assert not self.world.failure

    def trickle(self, key: Key, seconds: int) -> None:
        for _ in range(seconds * 5):
            self.world.add([key])
            self.advance(0.2)

    def waiting(self) -> set[Key]:
        return {event.key for event in self.world.database.rows.values()}


def many_keys(count: int) -> list[Key]:
    return [("order", f"key {number}") for number in range(count)]


@pytest.mark.slow
def test_fixed_seeds_violate_no_invariant() -> None:
    probes = passed("outbox", range(1, 13)).probes
    assert {"duplicate", "produce: denied", "produce: too large", "produce: timed out"} <= set(probes)


@pytest.mark.slow
def test_busy_key_holds_up_neither_its_topic_nor_another() -> None:
    scenario = Scenario(batch_events=10)
    scenario.world.add([KEY] * 5000 + [NEIGHBOR, OTHER])
    scenario.advance(0.5)
    assert scenario.waiting() == {KEY}


def drain(lanes: Lanes, key: Key, now: int = 0, size: int = 0) -> int:
    """Publish three full pages of a key, and return the length of the last."""
    for _ in range(3):
        read = lanes.read(lanes.find(key), 0, now)
        events = [Row(number + 1, "", key, size) for number in range(read.limit)]
        lanes.on_page(read, Page(events, True, ""), 0, now)
        lanes.on_outcome(SeriesOutcome(events, len(events), None), now)
    return len(events)


@pytest.mark.parametrize("other", [NEIGHBOR, OTHER])
def test_busy_key_gets_large_batches_only_while_it_is_alone(other: Key) -> None:
    lanes = Lanes(Limits(batch_events=20), SECOND)
    assert [drain(lanes, key) for key in (KEY, other, KEY)] == [200, 20, 20]
    assert drain(lanes, KEY, now=3 * SECOND) == 200


def test_large_events_get_no_large_batches() -> None:
    assert drain(Lanes(Limits(batch_events=20), SECOND), KEY, size=100_000) == 20


def test_large_batches_end_after_kafka_has_refused_one() -> None:
    lanes = Lanes(Limits(batch_events=20), SECOND)
    events = [Row(number + 1, "", KEY, 0) for number in range(drain(lanes, KEY))]
    lanes.on_page(lanes.read(lanes.find(KEY), 0, 0), Page(events, True, ""), 0, 0)
    lanes.on_outcome(SeriesOutcome(events, 2, Failure("too large", batch_refused=True)), 0)
    assert drain(lanes, KEY) == 11


@pytest.mark.parametrize("fault", ["refused-key", "unavailable-key"])
@pytest.mark.slow
def test_stuck_key_holds_up_no_other_and_recovers(fault: str) -> None:
    scenario = Scenario()
    scenario.world.faults[fault, KEY] = 1
    scenario.world.add([KEY] * 2000)
    scenario.trickle(NEIGHBOR, 60)
    assert (scenario.waiting(), scenario.world.longest_wait[NEIGHBOR] < SECOND) == ({KEY}, True)
    assert scenario.world.probes["produce: too large"] < 15
    assert scenario.world.probes["RecordError"] == 1
    scenario.world.faults.clear()
    scenario.advance(20)
    assert not scenario.waiting()


@pytest.mark.slow
def test_denied_topic_has_a_bounded_share_and_recovers_quickly() -> None:
    scenario = Scenario(batch_events=50, children=200)
    scenario.world.faults["denied-topic", "order"] = 1
    scenario.world.add(many_keys(1000))
    scenario.trickle(OTHER, 30)
    assert scenario.world.longest_wait[OTHER] < SECOND
    assert scenario.world.probes["produce: denied"] <= 2 * 200 + 30
    scenario.world.faults.clear()
    scenario.advance(2.5)
    assert not scenario.waiting()


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["topic_bytes", "total_bytes"])
def test_bytes_in_flight_are_bounded(limit: str) -> None:
    scenario = Scenario(batch_events=10, **{limit: 20_000})
    scenario.world.faults["isolated-relay", "relay0"] = 1
    scenario.world.add(many_keys(1000))
    scenario.advance(7)
    assert scenario.world.probes["produce: timed out"] == 20


@pytest.mark.slow
@pytest.mark.parametrize("blocked", [False, True])
def test_polls_read_neither_history_nor_blocked_events(blocked: bool) -> None:
    scenario, events = Scenario(), 10_000
    scenario.world.faults["refused-key", KEY] = blocked
    scenario.world.add([KEY] * events)
    scenario.advance(3)
    before = scenario.world.database.scanned
    scenario.trickle(NEIGHBOR if blocked else KEY, 4)
    assert scenario.world.database.scanned - before < 3 * events


@pytest.mark.slow
def test_open_transaction_makes_the_polls_rarer_instead_of_endless() -> None:
    scenario = Scenario()
    scenario.world.add([KEY], 60 * SECOND)
    scenario.world.add([KEY] * 20_000, commit=False)
    scenario.trickle(OTHER, 2)
    assert scenario.world.probes["Read"] < 35


def test_long_polls_find_rare_events_and_end_when_the_outbox_is_idle() -> None:
    scenario = Scenario()
    for _ in range(5):
        scenario.world.add([KEY])
        scenario.advance(0.93)
    assert 0 < scenario.world.longest_wait[KEY] < 25 * MILLISECOND
    scenario.advance(10)
    scenario.world.probes.clear()
    scenario.advance(1)
    assert not scenario.world.probes["LongPoll"]
    assert scenario.world.probes["Read"] <= 10


@pytest.mark.parametrize("obstacle", ["failing key", "slow query", "no support"])
def test_relay_pauses_if_a_long_poll_is_unsuitable(obstacle: str) -> None:
    scenario = Scenario()
    scenario.world.faults["refused-key", KEY] = obstacle == "failing key"
    scenario.world.options["query_time"] *= 50 if obstacle == "slow query" else 1
    scenario.world.options["long_polls"] = obstacle != "no support"
    scenario.world.add([KEY])
    scenario.advance(0.2)
    scenario.world.probes.clear()
    scenario.advance(1)
    assert not scenario.world.probes["LongPoll"]


def test_numbers_that_are_reused_without_notice_are_found() -> None:
    """MySQL's ``truncate`` does that."""
    scenario = Scenario()
    scenario.trickle(KEY, 3)
    scenario.world.database.reuse_numbers(new_source=False)
    scenario.world.add([KEY])
    scenario.advance(1)
    assert not scenario.waiting()
    scenario.trickle(OTHER, 2)
    assert scenario.world.longest_wait[OTHER] < 200 * MILLISECOND


def test_relay_that_cannot_reach_kafka_lets_another_publish() -> None:
    scenario = Scenario(relays=2)
    scenario.world.faults["isolated-relay", "relay0"] = 1
    scenario.trickle(KEY, 8)
    assert not scenario.waiting()


@pytest.mark.slow
def test_relays_take_turns_with_a_key_that_always_fails() -> None:
    scenario, turns = Scenario(relays=2), set()
    scenario.world.faults["refused-key", KEY] = 1
    scenario.world.add([KEY])
    for _ in range(5):
        scenario.trickle(OTHER, 13)
        turns.add(tuple(bool(relay.core.problems(scenario.world.scheduler.now)) for relay in scenario.relays))
    assert turns == {(True, False), (False, True)}
    assert scenario.world.probes["duplicate"] < 5
    assert scenario.world.longest_wait[OTHER] < SECOND


@pytest.mark.slow
def test_batches_shrink_after_kafka_has_refused_one() -> None:
    """A topic's ``max.message.bytes`` can be smaller than a batch."""
    lanes = Lanes(Limits(), SECOND)
    events = [Row(number, str(number), KEY, 0) for number in range(1, 101)]
    lanes.on_page(lanes.read(lanes.find(()), 0, 0), Page(events, False, ""), 0, 0)
    lanes.on_outcome(SeriesOutcome(events, 2, Failure("too large", batch_refused=True)), 0)
    assert [lanes.read(lanes.find(key), 0, 0).limit for key in (KEY, NEIGHBOR, OTHER)] == [1, 50, 500]


@pytest.mark.slow
def test_retries_leave_room_for_the_healthy_keys_of_their_topic() -> None:
    scenario, keys = Scenario(batch_events=10, topic_bytes=20_000), many_keys(60)
    scenario.world.faults.update(("unavailable-key", key) for key in keys)
    scenario.world.add(keys)
    scenario.advance(34)
    scenario.trickle(NEIGHBOR, 10)
    assert 0 < scenario.world.longest_wait[NEIGHBOR] < SECOND


@pytest.mark.slow
def test_stuck_topics_cannot_use_up_the_share_of_another() -> None:
    scenario = Scenario(total_bytes=1)
    scenario.world.faults["unavailable-key", KEY] = 1
    scenario.world.add([KEY])
    scenario.trickle(OTHER, 2)
    assert scenario.waiting() == {KEY}
