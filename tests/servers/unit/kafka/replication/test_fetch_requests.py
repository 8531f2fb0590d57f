"""The requests that a follower sends, and what it does with each response. The test plays the leaders."""

from itertools import pairwise
from typing import Any

import pytest
from tests.servers.unit.kafka.replication.broker_bench import Broker, row, stored_batch

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.replica_fetch import SentRow
from quorate.servers.kafka.replication import replica_fetcher


def following(*records: str, partitions: int = 2, **configs: Any) -> Broker:
    """Return a follower of broker 2 that has a session, and one request that waits at the leader."""
    broker = Broker(**configs)
    for number in range(partitions):
        broker.assign(leader=2, number=number)
    broker.advance(100)
    broker.respond()
    for offset, value in enumerate(records):
        broker.respond(row(stored_batch(offset, value)), wait_ms=50)
    assert len(broker.link.unanswered) == 1
    return broker


def sessions(broker: Broker) -> list[tuple[int, int]]:
    return [(each.session_id, each.session_epoch) for each in broker.link.fetches]


def connects_after(broker: Broker) -> int:
    """Return the milliseconds until the next connection."""
    begun, count = broker.scheduler.now, len(broker.env.links)
    broker.until(lambda: len(broker.env.links) > count)
    return (broker.scheduler.now - begun) // MILLISECOND


# ---- sessions and connections


def test_session_names_only_the_positions_that_have_changed() -> None:
    broker = following()
    assert broker.positions() == {}
    broker.respond(row(stored_batch(0, "a")), row(number=1))
    assert (broker.positions(), broker.forgotten()) == ({0: 1}, [])
    broker.assign(leader=2)
    broker.advance()
    assert sessions(broker) == [(0, 0), (1, 1), (1, 2)]
    assert broker.link.fetches[-1][:3] == (1, 10, 500)
    assert broker.replica.traffic.replicated_in == len(stored_batch(0, "a"))


def test_one_request_is_in_flight_without_a_session_and_two_with_one() -> None:
    broker = Broker()
    for number in range(2):
        broker.assign(leader=2, number=number)
        broker.advance()
    assert sessions(broker) == [(0, 0)]
    broker.respond(session=0)
    assert (sessions(broker), broker.positions()) == ([(0, 0)] * 2, {0: 0, 1: 0})
    broker.respond()
    for number in range(2, 4):
        broker.assign(leader=2, number=number)
        broker.advance()
    assert (len(broker.link.unanswered), broker.positions()) == (2, {2: 0})
    broker.respond()
    assert broker.positions() == {3: 0}


def test_request_does_not_wait_if_more_partitions_follow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_fetcher, "_PARTITIONS_PER_REQUEST", 1)
    broker = following()
    assert ([each.max_wait_ms for each in broker.link.fetches], broker.positions()) == ([0, 500], {1: 0})


@pytest.mark.parametrize("refused", [False, True])
def test_new_connection_starts_a_session_with_all_partitions(refused: bool, caplog: pytest.LogCaptureFixture) -> None:
    broker = following("a", partitions=3)
    if refused:
        broker.respond(row(stored_batch(1, "b")), error=ErrorCode.INVALID_FETCH_SESSION_EPOCH, wait_ms=0)
    else:
        broker.link.abort()
    broker.assign(leader=-1, epoch=1, number=2)
    assert connects_after(broker) == 20
    broker.advance()
    assert (sessions(broker), broker.positions(), broker.forgotten()) == ([(0, 0)], {0: 1, 1: 0}, [])
    assert ("refuses to be followed: INVALID_FETCH_SESSION_EPOCH" in caplog.text) == refused


def test_reconnects_back_off_until_a_response_arrives() -> None:
    broker = following()
    delays = []
    for responds in (False, False, False, True):
        broker.advance()
        if responds:
            broker.respond()
        broker.link.abort()
        delays.append(connects_after(broker))
    assert delays == [20, 40, 80, 20]


@pytest.mark.parametrize("registered", [False, True])
def test_fetcher_waits_for_the_address_of_its_leader(registered: bool) -> None:
    broker = Broker()
    broker.image.brokers[2].listeners.clear()
    if not registered:
        del broker.image.brokers[2]
    broker.assign(leader=2)
    broker.advance(50)
    assert broker.env.links == []
    broker.register(2, 21)
    assert connects_after(broker) == 10


@pytest.mark.parametrize("connected", [False, True])
def test_stopped_fetchers_never_connect_again(connected: bool) -> None:
    broker = following()
    if not connected:
        broker.link.abort()
        broker.advance()
    broker.fetchers.stop()
    broker.assign(leader=2, epoch=1)
    broker.assign(leader=3, epoch=1, number=1)
    broker.advance(100)
    assert [each.open for each in broker.env.links] == [False]


# ---- metadata changes


def test_connection_follows_the_leader_and_ends_with_its_last_partition() -> None:
    broker = following(partitions=1)
    for epoch, (leader, hosts) in enumerate([(3, ["b3"]), (2, ["b2"]), (-1, []), (2, ["b2"]), (1, [])], 1):
        broker.assign(leader, epoch)
        broker.advance(50)
        assert [each.host for each in broker.env.links if each.open] == hosts
    broker.assign(2, 9)
    broker.advance()
    broker.delete_topic()
    broker.advance(50)
    assert not any(each.open for each in broker.env.links)


def test_recovering_leader_does_not_fetch_from_itself() -> None:
    broker = following("a", partitions=1)
    broker.log.report_incomplete("a test says so")
    broker.assign(leader=1, epoch=1, isr=(1,))
    broker.advance()
    assert (broker.replica.partition.recovering, [each.open for each in broker.env.links]) == (True, [False])


def test_partition_with_another_leader_leaves_the_session_and_ignores_late_records() -> None:
    broker = following()
    broker.assign(leader=1, epoch=1)
    broker.advance()
    assert (broker.positions(), broker.forgotten()) == ({}, [0])
    broker.respond(row(stored_batch(0, "late")))
    broker.respond()
    assert (broker.log.end_offset, broker.forgotten()) == (0, [])


def test_partition_that_leaves_before_its_first_request_is_never_named() -> None:
    broker = following()
    broker.assign(leader=2, number=2)
    broker.assign(leader=-1, epoch=1, number=2)
    broker.advance()
    assert len(broker.link.fetches) == 2


def test_new_leader_epoch_restarts_the_partition_and_voids_earlier_responses() -> None:
    broker = following()
    broker.assign(leader=2, epoch=1)
    broker.advance()
    assert (broker.positions(), broker.forgotten()) == ({0: 0}, [0])
    broker.respond(row(stored_batch(0, "earlier")))
    broker.respond(row(stored_batch(0, "current", epoch=1)))
    assert broker.stored() == ["current"]


# ---- responses


def test_no_request_acknowledges_records_before_they_are_stored() -> None:
    broker = following()
    broker.disks[0].slowdown = 1_000_000
    broker.respond(row(stored_batch(0, "a")), wait_ms=100)
    assert broker.link.unanswered == []
    broker.disks[0].restore_speed()
    broker.advance()
    assert broker.positions() == {0: 1}


@pytest.mark.parametrize("wait_ms", [0, 15])
def test_second_response_with_the_same_records_causes_no_backoff(wait_ms: int) -> None:
    broker = following()
    broker.assign(leader=2, number=2)
    broker.advance()
    broker.respond(row(stored_batch(0, "a")), wait_ms=wait_ms)
    broker.respond(row(stored_batch(0, "a")))
    assert (broker.stored(), broker.positions(), broker.forgotten()) == (["a"], {0: 1}, [])


def test_high_watermark_in_the_response_to_an_earlier_position_counts() -> None:
    """The leader does not send it again."""
    broker = following()
    broker.assign(leader=2, number=2)
    broker.advance()
    broker.respond(row(stored_batch(0, "a")))
    broker.respond(row(high_watermark=1))
    assert broker.log.high_watermark == 1


@pytest.mark.parametrize(
    "response",
    [
        row(error=ErrorCode.UNKNOWN_LEADER_EPOCH),
        row(error=ErrorCode.CORRUPT_MESSAGE),
        row(stored_batch(0, "too new", epoch=1)),
        row(stored_batch(0, "corrupt")[:-1] + b"!"),
    ],
    ids=["error", "damaged leader", "later epoch", "corrupt"],
)
def test_partition_backs_off_until_a_response_can_be_applied(response: SentRow[bytes]) -> None:
    broker = following(partitions=1)
    times = [broker.scheduler.now]
    for each in (response, response, response, row(), response):
        broker.respond(each, wait_ms=0)
        if each is response:
            broker.advance()
            broker.replica.stored()
            broker.advance(1)
            assert (broker.positions(), broker.forgotten()) == ({}, [0])
            broker.respond(row(stored_batch(0, "late")), wait_ms=0)
        broker.until(lambda: broker.link.unanswered)
        times.append(broker.scheduler.now)
    assert [(end - begin) // MILLISECOND for begin, end in pairwise(times)] == [20, 40, 80, 0, 20]
    assert (broker.log.end_offset, broker.positions()) == (0, {0: 0})


def test_new_metadata_ends_the_backoff() -> None:
    broker = following()
    broker.respond(row(error=ErrorCode.FENCED_LEADER_EPOCH), wait_ms=1)
    broker.assign(leader=2, epoch=1)
    broker.advance(30)
    broker.respond()
    assert (broker.positions(), len(broker.link.unanswered)) == ({0: 0}, 1)
    broker.respond(row(error=ErrorCode.FENCED_LEADER_EPOCH), wait_ms=21)
    assert broker.positions() == {0: 0}, "the backoff starts at its minimum again"
    broker.respond()
    broker.respond(row(error=ErrorCode.FENCED_LEADER_EPOCH), wait_ms=1)
    broker.assign(leader=2, epoch=2)
    broker.advance(1)
    broker.respond()
    broker.respond(row(stored_batch(0, "a")))
    assert broker.positions() == {0: 1}


def test_partition_that_leaves_during_its_backoff_does_not_return() -> None:
    broker = following()
    broker.respond(row(error=ErrorCode.NOT_LEADER_OR_FOLLOWER))
    broker.assign(leader=-1, epoch=1)
    broker.advance(50)
    broker.respond()
    assert (broker.positions(), broker.forgotten()) == ({}, [])


def test_new_session_omits_a_partition_that_backs_off() -> None:
    broker = Broker()
    for number in range(2):
        broker.assign(leader=2, number=number)
    broker.advance()
    broker.respond(row(error=ErrorCode.NOT_LEADER_OR_FOLLOWER), session=0)
    assert (broker.positions(), broker.forgotten()) == ({1: 0}, [])


@pytest.mark.parametrize(
    ("response", "start", "end"),
    [
        (row(diverging=(0, 1)), 0, 1),
        (row(diverging=(0, 3)), 0, 3),
        (row(error=ErrorCode.OFFSET_OUT_OF_RANGE, log_start=9), 9, 9),
        (row(high_watermark=3, log_start=2), 2, 3),
        (row(high_watermark=1, log_start=2), 1, 3),
    ],
    ids=["diverged", "nothing to truncate", "behind the log start", "deleted", "deleted but not committed"],
)
def test_follower_reports_its_offsets_after_it_has_adopted_the_leaders(
    response: SentRow[bytes], start: int, end: int
) -> None:
    broker = following("a", "b", "c")
    broker.respond(response, wait_ms=0)
    broker.until(lambda: broker.link.unanswered)
    ((_, (position,)),) = broker.link.fetches[-1].topics
    assert (position[4], position[2], broker.forgotten()) == (start, end, [])


def test_repeated_divergence_gets_the_longest_backoff() -> None:
    broker = following("a", partitions=1)
    broker.respond(row(diverging=(0, 1)))
    broker.respond(row(diverging=(0, 1)), wait_ms=900)
    assert broker.positions() == {}
    broker.respond()
    broker.advance(100)
    assert broker.positions() == {0: 1}


def test_follower_sets_its_rejoined_log_aside_when_the_leader_refuses_it() -> None:
    broker = following("a", partitions=1)
    broker.log.health.rejoined = True
    broker.respond(row(error=ErrorCode.INCONSISTENT_CLUSTER_ID), wait_ms=50)
    assert (broker.folders(), broker.positions()) == (["t-0", "t-0-stray"], {0: 0})


def damaged_follower() -> Broker:
    """Return a follower outside the ISR whose second record is damaged, and that has asked for it."""
    broker = following("a", "b", "c", partitions=1, segment_bytes=100)
    broker.stop()
    broker.start(publish=False)
    log = broker.directories[0].logs["t", 0]
    log.report(Damage(log.segments.containing(1).path, 0, 1, 2, "a bit has flipped"))
    broker.assign(leader=2, isr=(2,))
    broker.advance()
    assert broker.positions() == {0: 1}
    return broker


@pytest.mark.parametrize("full", [False, True])
def test_damaged_follower_repairs_its_log_unless_the_disk_is_full(full: bool) -> None:
    broker = damaged_follower()
    broker.directories[0].set_full(full)
    broker.respond(row(stored_batch(1, "b")), wait_ms=100)
    assert (broker.log.damaged, broker.log.end_offset) == ((True, 3) if full else (False, 1))


def repaired_follower() -> Broker:
    broker = damaged_follower()
    broker.respond(row(), wait_ms=100)
    broker.respond()
    assert (broker.positions(), len(broker.link.unanswered)) == ({0: 1}, 1)
    return broker


@pytest.mark.parametrize(
    ("error", "epoch", "restored"),
    [
        (ErrorCode.CORRUPT_MESSAGE, 0, True),
        (ErrorCode.CORRUPT_MESSAGE, 1, False),
        (ErrorCode.KAFKA_STORAGE_ERROR, 0, False),
    ],
)
def test_records_that_were_set_aside_return_only_if_the_current_leader_has_lost_them(
    error: ErrorCode, epoch: int, restored: bool
) -> None:
    broker = repaired_follower()
    broker.assign(leader=2, epoch=epoch, isr=(2,))
    broker.respond(row(error=error), wait_ms=100)
    assert (broker.log.end_offset > 1) == restored


@pytest.mark.parametrize(
    ("isr", "damaged", "kept"), [((1, 2), False, False), ((2,), False, True), ((1, 2), True, True)]
)
def test_files_that_were_set_aside_stay_until_the_log_is_intact_and_in_sync(
    isr: tuple[int, ...], damaged: bool, kept: bool
) -> None:
    broker = repaired_follower()
    broker.respond(row(stored_batch(1, "b", "c")))
    if damaged:
        broker.damage(broker.log)
    broker.assign(leader=2, isr=isr)
    assert bool(broker.log.health.set_aside) == kept


def test_partition_without_a_leader_does_not_connect_and_can_get_one_later() -> None:
    broker = following(partitions=2)
    for epoch, leader in enumerate((-1, -1, 2), 1):
        broker.assign(leader, epoch)
        broker.advance()
    broker.respond()
    assert (len(broker.env.links), broker.positions()) == (1, {0: 0})


def test_fetcher_that_stops_before_its_first_request_does_not_connect() -> None:
    broker = Broker()
    broker.assign(leader=2)
    broker.fetchers.stop()
    broker.advance()
    assert broker.env.links == []


def test_damaged_follower_fetches_as_soon_as_the_controller_has_released_it() -> None:
    broker = following("a")
    broker.damage(broker.log)
    broker.assign(leader=2, epoch=1, isr=(2,))
    broker.advance()
    broker.respond()
    assert broker.positions() == {}
    state = {"leader_id": 2, "leader_epoch": 1, "partition_epoch": 1, "isr": [2], "leader_recovery_state": 0}
    topics = [{"topic_id": broker.log.topic_id, "partitions": [{"partition_index": 0, "error_code": 0, **state}]}]
    broker.requests[Api.ALTER_PARTITION][0].respond({"error_code": 0, "topics": topics})
    broker.advance(110)
    assert broker.positions() == {0: 0}


def test_records_for_an_unchanged_position_count_although_it_was_sent_again() -> None:
    broker = following()
    broker.replica.stored()
    broker.advance()
    broker.respond(row(stored_batch(0, "a")))
    assert broker.log.end_offset == 1


def test_follower_without_its_oldest_segment_reports_where_its_records_begin() -> None:
    broker = following("a", "b", "c", partitions=1, segment_bytes=100)
    path = broker.log.segments.all[0].path
    broker.stop()
    broker.files[0].remove(path)
    broker.assign(leader=2, isr=(2,), publish=False)
    broker.start()
    broker.advance()
    ((_, (position,)),) = broker.link.fetches[-1].topics
    assert (position[2], position[4]) == (0, 1)
