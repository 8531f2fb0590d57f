"""When a follower's session responds, and with which rows. The test plays the requests of broker 2."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
from tests.servers.unit.kafka.client_requests import batch, values
from tests.servers.unit.kafka.replication.broker_bench import LAG_MS, Broker

from quorate.common.disk import Write
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.kafka.log.reader import FileSlice
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.replica_fetch import ReceivedRow, ReplicaFetch, read_response
from quorate.servers.kafka.replication import follower_session
from quorate.servers.kafka.replication.follower_session import FollowerSession


class Fetch:
    """The part of a request that a session uses. ``parts`` is its response."""

    header = SimpleNamespace(correlation_id=1)

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        self.allowed = True
        self.parts: list[bytes | FileSlice] = []
        self.error = ErrorCode.NONE
        self.force_complete: Callable[[], None] = lambda: None

    def authorize(self, *resource: object) -> bool:
        return self.allowed

    def send(self, parts: list[bytes | FileSlice]) -> None:
        assert not self.parts, "a request gets one response"
        self.parts = parts

    def fail(self, error: ErrorCode) -> None:
        self.error = error

    def _bytes(self, part: bytes | FileSlice) -> bytes:
        if isinstance(part, bytes):
            return part
        results: list[bytes | StorageError] = []
        part.file.read(part.position, part.length, results.append)
        self.broker.until(lambda: results)
        assert not isinstance(results[0], StorageError)
        return results[0]

    def rows(self) -> dict[int, ReceivedRow]:
        """Return the rows by partition. The response must not take as long as the request may wait."""
        self.broker.advance(0 if self.parts else 15)
        assert self.parts, "the request still waits"
        code, _, rows = read_response(b"".join(map(self._bytes, self.parts))[4:])
        self.error = ErrorCode(code)
        return {row[0][1]: row for row in rows}

    def records(self) -> dict[int, list[str]]:
        return {number: values(bytes(row[5])) for number, row in self.rows().items() if row[5]}

    def high_watermarks(self) -> dict[int, int]:
        return {number: row[2] for number, row in self.rows().items()}

    def errors(self) -> dict[int, int]:
        return {number: row[1] for number, row in self.rows().items()}

    def waits(self, milliseconds: float = 15) -> bool:
        self.broker.advance(milliseconds)
        return not self.parts


class Leader(Broker):
    """The leader of some partitions, with a session in which the follower has fetched each from offset 0."""

    def __init__(self, partitions: int = 2, eager: bool = False, refresh_ms: int = 10_000) -> None:
        super().__init__()
        for number in range(partitions):
            self.assign(number=number)
        self.topic_id = self.image.topics["t"].id
        self.advance(50)
        self.connect(eager, refresh_ms)
        assert self.fetch(dict.fromkeys(range(partitions), 0)).high_watermarks() == dict.fromkeys(range(partitions), 0)

    def connect(self, eager: bool = False, refresh_ms: int = 10_000) -> None:
        self.session = FollowerSession(self.replicas, eager, refresh_ms * MILLISECOND)
        self.session_epoch = 0

    def fetch(self, offsets: dict[int, int] | None = None, leader_epoch: int = 0, **options: Any) -> Fetch:
        rows = [(number, leader_epoch, offset, -1, 0, 1 << 20) for number, offset in (offsets or {}).items()]
        fetch = ReplicaFetch(2, 20, 100, 1, 1 << 20, 1, self.session_epoch, [(self.topic_id, rows)], ())
        self.session_epoch += 1
        request = Fetch(self)
        self.session.fetch(cast(Request, request), fetch._replace(**options))
        return request

    def write(self, *partitions: int, value: str = "x") -> None:
        for number in partitions:
            self.replicas.get("t", number).append(batch(value), 0, 0, lambda result: None)
        self.advance()

    def restart(self) -> None:
        """Restart, so that the records must be read from the disk."""
        self.stop()
        self.start()
        self.connect()


# ---- waiting


def test_each_idle_request_waits_for_its_own_timeout() -> None:
    leader = Leader()
    for pause in (50, 0, 200):
        leader.advance(pause)
        request = leader.fetch()
        assert (request.waits(99), request.waits(2), request.rows()) == (True, False, {})
    assert leader.fetch(max_wait_ms=0).parts


def test_next_request_of_the_connection_completes_the_waiting_one() -> None:
    leader = Leader()
    request = leader.fetch()
    request.force_complete()
    assert request.parts


def test_request_that_is_completed_during_a_read_gets_its_records_and_the_next_one_waits() -> None:
    leader = Leader(1)
    leader.write(0)
    leader.restart()
    request = leader.fetch({0: 0}, min_bytes=1000)
    assert not request.parts
    request.force_complete()
    assert request.records() == {0: ["x"]}
    assert leader.fetch().waits()


def test_records_count_once_towards_the_minimum_size() -> None:
    leader = Leader(1)
    request = leader.fetch(min_bytes=3 * len(batch("x")))
    leader.write(0)
    leader.write(0)
    assert request.waits()
    leader.write(0)
    assert request.records() == {0: ["x"] * 3}
    assert leader.fetch().waits()
    traffic = leader.replica.traffic
    assert (traffic.fetches, traffic.replicated_out) == (1, 3 * len(batch("x")))


def test_change_during_a_long_poll_is_not_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follower_session, "_PARTITIONS_PER_TURN", 1)
    leader = Leader(3)
    request = leader.fetch({0: 0, 1: 0, 2: 0})
    leader.assign(leader=2, epoch=1)
    assert request.errors() == {0: ErrorCode.FENCED_LEADER_EPOCH}


def test_response_checks_the_permission_again() -> None:
    leader = Leader()
    request = leader.fetch()
    request.allowed = False
    leader.write(0)
    assert (request.parts, request.error, leader.replica.followers) == ([], ErrorCode.TOPIC_AUTHORIZATION_FAILED, {})


# ---- positions


def test_position_acknowledges_a_write_at_once() -> None:
    leader = Leader()
    write = leader.append(acks=-1)
    assert leader.fetch().records() == {0: ["x"]}
    leader.advance()
    leader.fetch({0: 1})
    assert write == [0]


def test_follower_without_new_positions_stays_in_the_isr() -> None:
    """The first write after a long pause must not find the follower's last position out of date."""
    leader = Leader(refresh_ms=LAG_MS // 6)
    for _ in range(20):
        assert not leader.fetch().waits(101)
    leader.write(0)
    leader.replica.tick()
    leader.advance()
    assert leader.requests[Api.ALTER_PARTITION] == []


def test_records_that_were_not_acknowledged_are_sent_again_at_the_refresh() -> None:
    leader = Leader(refresh_ms=200)
    leader.write(0)
    assert leader.fetch().records() == {0: ["x"]}
    leader.advance(200)
    assert leader.fetch().records() == {0: ["x"]}


def test_rejected_position_gets_no_records_and_leaves_the_session() -> None:
    leader = Leader()
    leader.write(0)
    request = leader.fetch({0: 0}, leader_epoch=1)
    assert (request.errors(), request.records()) == ({0: ErrorCode.UNKNOWN_LEADER_EPOCH}, {})
    assert leader.replica.followers == {}
    leader.write(0)
    assert leader.fetch().waits()


def test_deposed_leader_rejects_a_position_that_it_had_accepted() -> None:
    leader = Leader()
    request = leader.fetch()
    leader.assign(leader=3, epoch=1)
    assert request.errors() == {0: ErrorCode.FENCED_LEADER_EPOCH}


def test_position_of_a_new_epoch_applies_a_pending_metadata_change(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    monkeypatch.setattr("quorate.servers.kafka.replication.replica_manager._UPDATES_PER_TURN", 1)
    leader.assign(epoch=1, publish=False)
    leader.assign(epoch=1, number=1)
    rows = leader.fetch({0: 0, 1: 0}, leader_epoch=1, max_wait_ms=0).errors()
    assert not any(rows.values())


def test_session_follows_the_replica_that_a_move_has_opened() -> None:
    leader = Leader()
    old = leader.replica
    leader.replicas.detach(old)
    leader.replicas.attach("t", 0)
    request = leader.fetch()
    leader.write(0)
    assert (request.records(), old.followers) == ({0: ["x"]}, {})


@pytest.mark.parametrize("new_session", [False, True])
def test_forgotten_partition_gets_no_more_rows(new_session: bool) -> None:
    leader = Leader()
    leader.write(0)
    leader.fetch().rows()
    leader.fetch({0: 1}, max_wait_ms=0).rows()
    leader.write(0)
    forgotten = [(leader.topic_id, 0), (leader.topic_id, 7)]
    request = leader.fetch({1: 0}, session_epoch=0) if new_session else leader.fetch(forgotten=forgotten)
    request.waits(101)
    assert (0 in request.rows(), leader.replica.followers) == (False, {})


def test_request_with_a_wrong_epoch_acknowledges_nothing() -> None:
    leader = Leader()
    leader.write(0)
    request = leader.fetch({0: 1}, session_epoch=9)
    assert (request.rows(), request.error, leader.log.high_watermark) == ({}, ErrorCode.INVALID_FETCH_SESSION_EPOCH, 0)


@pytest.mark.parametrize("stage", ["waiting", "woken", "reading"])
def test_closed_session_sends_nothing(stage: str) -> None:
    leader = Leader(1)
    leader.write(0)
    leader.restart()
    if stage != "reading":
        leader.fetch({0: 1}).rows()
    request = leader.fetch({0: 0} if stage == "reading" else {})
    if stage == "woken":
        leader.assign(epoch=1)
    leader.session.close()
    assert (request.waits(200), leader.replica.followers) == (True, {})


def test_new_session_has_nothing_of_the_request_that_it_replaces() -> None:
    leader = Leader()
    leader.write(0, 1)
    leader.restart()
    old = leader.fetch({0: 0, 1: 0})
    assert (leader.fetch({1: 0}, session_epoch=0).records(), old.parts) == ({1: ["x"]}, [])
    leader.session_epoch = 1
    leader.write(1)
    assert leader.fetch({1: 1}, min_bytes=1000).waits()
    assert leader.fetch({0: 1}, session_epoch=0).high_watermarks() == {0: 1}


# ---- high watermarks


def committed(partitions: int, eager: bool = False) -> Leader:
    """Return a leader whose follower has one record of each partition, and has not acknowledged it."""
    leader = Leader(partitions, eager)
    leader.write(*range(partitions))
    assert len(leader.fetch().records()) == partitions
    return leader


def test_high_watermark_is_sent_once_and_at_most_once_for_each_wait() -> None:
    leader = committed(2)
    assert leader.fetch({0: 1}, max_wait_ms=50, min_bytes=0).high_watermarks() == {0: 1}
    assert leader.fetch({1: 1}, max_wait_ms=0).high_watermarks() == {}
    leader.advance(50)
    assert leader.fetch(max_wait_ms=0).high_watermarks() == {1: 1}
    assert leader.fetch({0: 1, 1: 1}, max_wait_ms=0).high_watermarks() == {}


@pytest.mark.parametrize("eager", [False, True])
def test_follower_learns_what_the_other_follower_has_committed(eager: bool) -> None:
    leader = committed(1, eager)
    leader.assign(isr=(1, 2, 3))
    assert leader.fetch({0: 1}, max_wait_ms=0).high_watermarks() == {0: 0}
    request = leader.fetch()
    assert request.waits()
    leader.acknowledge(1, follower=3)
    assert request.waits() != eager
    leader.advance(100)
    assert request.high_watermarks() == {0: 1}
    assert leader.fetch({0: 1}).waits()


def test_high_watermark_neither_replaces_records_nor_follows_those_in_flight() -> None:
    leader = committed(1)
    leader.assign(isr=(1, 2, 3))
    leader.write(0)
    leader.acknowledge(1, follower=3)
    assert leader.fetch({0: 1}, max_wait_ms=0).records() == {0: ["x"]}
    leader.register(2, 20, fenced=True)
    leader.register(3, 30, fenced=True)
    leader.assign(isr=(1,))
    assert (leader.log.high_watermark, leader.fetch(max_wait_ms=0).rows()) == (2, {})


def test_many_high_watermarks_are_sent_in_several_responses_without_a_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = committed(4)
    monkeypatch.setattr(follower_session, "_ROWS_MAX", 1)
    assert leader.fetch(dict.fromkeys(range(4), 1), min_bytes=0).high_watermarks() == {0: 1}
    assert [leader.fetch().high_watermarks() for _ in range(2)] == [{1: 1}, {2: 1}]
    assert leader.fetch().waits()


# ---- limits and reads


@pytest.mark.parametrize("limit", ["rows", "bytes", "part of a batch", "files"])
def test_full_response_is_sent_at_once_and_the_rest_follows(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    leader.write(0, 1)
    leader.restart()
    if limit in ("rows", "files"):
        monkeypatch.setattr(follower_session, *(("_ROWS_MAX", 1) if limit == "rows" else ("SCARCE_FILES_MAX", 0)))
    max_bytes = {"bytes": 1, "part of a batch": len(batch("x")) + 1}.get(limit, 1 << 20)
    assert leader.fetch({0: 0, 1: 0}, min_bytes=1000, max_bytes=max_bytes).records() == {0: ["x"]}
    assert leader.fetch().records() == {1: ["x"]}


def test_records_of_several_partitions_are_read_from_the_disk_for_one_response() -> None:
    leader = Leader()
    leader.write(0)
    leader.write(1, value="y" * 40_000)
    leader.restart()
    request = leader.fetch({0: 0, 1: 0})
    assert request.records() == {0: ["x"], 1: ["y" * 40_000]}
    assert sum(isinstance(part, FileSlice) and part.length > 40_000 for part in request.parts) == 1


@pytest.mark.parametrize(
    ("isr", "error"), [((1, 2), ErrorCode.KAFKA_STORAGE_ERROR), ((1,), ErrorCode.CORRUPT_MESSAGE)], ids=["yes", "no"]
)
def test_error_for_damaged_records_says_whether_another_replica_may_have_them(
    isr: tuple[int, ...], error: ErrorCode
) -> None:
    leader = Leader(1)
    leader.write(0)
    leader.assign(isr=isr)
    path = leader.log.segments.active.path
    leader.restart()
    leader.files[0].execute(Write(path, len(batch("x")) - 2, [b"!"]))
    assert (leader.fetch({0: 0}).errors(), leader.replica.traffic.failed_fetches) == ({0: error}, 0)


def test_read_of_a_deleted_log_keeps_its_own_error() -> None:
    leader = Leader(1)
    leader.write(0)
    leader.restart()
    leader.directories[0].delete(leader.log)
    assert leader.fetch({0: 0}).errors() == {0: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}


def test_failed_read_is_counted() -> None:
    leader = Leader(1)
    leader.write(0)
    leader.fail(0)
    assert (leader.fetch().errors(), leader.replica.traffic.failed_fetches) == ({0: ErrorCode.KAFKA_STORAGE_ERROR}, 1)


def test_read_of_a_replaced_request_adds_nothing_to_the_next_one() -> None:
    leader = Leader()
    leader.write(0)
    leader.restart()
    leader.fetch({0: 0})
    request = leader.fetch({1: 0}, session_epoch=0)
    assert request.high_watermarks() == {1: 0}
    leader.session_epoch = 1
    assert leader.fetch().waits(50)


def test_omitted_partition_is_not_sent_twice() -> None:
    leader = Leader()
    leader.write(0, 1)
    assert [leader.fetch(max_bytes=1).records() for _ in range(2)] == [{0: ["x"]}, {1: ["x"]}]
    assert leader.fetch().waits()


def test_records_in_flight_are_not_sent_again_after_a_later_write() -> None:
    leader = Leader(1)
    request = leader.fetch(min_bytes=1000)
    leader.write(0)
    leader.append("y", acks=0)
    leader.until(lambda: leader.log.written_offset == 2)
    request.force_complete()
    assert request.records()
    assert leader.fetch().waits()


def test_record_larger_than_the_response_limit_is_sent() -> None:
    leader = Leader(1)
    leader.write(0)
    assert leader.fetch(max_bytes=0).records() == {0: ["x"]}


@pytest.mark.parametrize(
    ("last_epoch", "error", "diverging"), [(-1, ErrorCode.OFFSET_OUT_OF_RANGE, None), (0, ErrorCode.NONE, (0, 1))]
)
def test_position_beyond_the_log_leaves_the_session(
    last_epoch: int, error: ErrorCode, diverging: tuple[int, int] | None
) -> None:
    leader = committed(1)
    leader.fetch({0: 1}, max_wait_ms=0)
    row = leader.fetch(topics=[(leader.topic_id, [(0, 0, 5, last_epoch, 0, 100)])]).rows()[0]
    assert (row[1], row[4], leader.replica.followers) == (error, diverging, {})
