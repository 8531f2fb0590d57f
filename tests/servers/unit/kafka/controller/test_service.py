"""Tests for ``QuorumController``: responses across leader changes, broker fencing, and snapshots."""

from collections.abc import Hashable
from typing import Any

from tests.servers.unit.kafka.controller.metadata_bench import registration, settings
from tests.support.clock import Clock

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.terms import TermHistory
from quorate.servers.kafka.controller.result_builder import SWEEP_MAX
from quorate.servers.kafka.controller.service import ControllerSettings, QuorumController
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.timings import RECONNECT_GRACE


class Log:
    """A fake ``LogReplica`` that holds proposals until the test commits them."""

    group = 1
    leader = 1
    applied = 0
    history = TermHistory()

    def __init__(self) -> None:
        self.leading = False
        self.proposed: list[bytes] = []
        self.reads: list[Hashable] = []

    def propose(self, payload: bytes) -> None:
        self.proposed.append(payload)

    def read(self, key: Hashable, staleness: int = 0) -> None:
        self.reads.append(key)


class Bench:
    sweep_max = SWEEP_MAX

    def __init__(self) -> None:
        self.env = Clock()
        self.log = Log()
        self.absent: set[int] = set()
        self.entries: list[bytes] = []
        self.deltas: list[MetadataDelta] = []
        self.service = self.controller(self.log)
        self.service.listen(self)

    def controller(self, log: Log) -> QuorumController:
        return QuorumController(
            self.env,
            log,
            ControllerSettings("cluster", settings().get, sweep_max=self.sweep_max),
            lambda broker: 0 if broker in self.absent else None,
            dict,
            lambda found: found(b""),
            lambda: None,
        )

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        self.deltas.append(delta)

    def lead(self, leading: bool = True) -> None:
        self.log.leading = leading
        self.service.role_changed(1, leading)
        self.service.flush()
        self.advance()

    def advance(self, milliseconds: int = 0) -> None:
        """Advance the clock, then commit all proposals."""
        self.env.go(milliseconds)
        while self.log.proposed or self.log.reads:
            proposed, self.log.proposed = self.log.proposed, []
            for payload in proposed:
                self.entries.append(payload)
                self.service.apply(len(self.entries), payload)
            reads, self.log.reads = self.log.reads, []
            for key in reads:
                self.service.read_ready(key)
            self.service.flush()
            self.env.go()

    def submit(self, api: Api, message: Message) -> list[Any]:
        responses: list[Any] = []
        self.service.request(api, message, responses.append)
        self.env.go()
        return responses

    def register(self, broker: int, incarnation: int = 0) -> int:
        (response,) = self.submit_and_commit(Api.BROKER_REGISTRATION, registration(broker, incarnation))
        return int(response["broker_epoch"])

    def submit_and_commit(self, api: Api, message: Message) -> list[Any]:
        responses = self.submit(api, message)
        self.advance()
        return responses

    def heartbeat(self, broker: int, epoch: int, *, stop: bool = False) -> Message:
        message = {
            "broker_id": broker,
            "broker_epoch": epoch,
            "current_metadata_offset": self.service.image.offset,
            "want_fence": False,
            "want_shut_down": stop,
            "offline_log_dirs": [],
        }
        (response,) = self.submit_and_commit(Api.BROKER_HEARTBEAT, message)
        assert isinstance(response, dict)
        return response

    def fenced(self, broker: int) -> bool:
        return self.service.image.brokers[broker].fenced


TOPIC = {
    "validate_only": False,
    "topics": [{"name": "t", "num_partitions": 1, "replication_factor": 2, "assignments": [], "configs": []}],
}


def two_brokers() -> tuple[Bench, int, int]:
    bench = Bench()
    bench.lead()
    first, second = bench.register(1), bench.register(2)
    bench.heartbeat(1, first)
    bench.heartbeat(2, second)
    return bench, first, second


def test_broker_is_unfenced_once_it_has_seen_its_registration() -> None:
    bench = Bench()
    bench.lead()
    epoch = bench.register(1)
    assert bench.fenced(1)
    assert bench.heartbeat(1, epoch) == {
        "error_code": ErrorCode.NONE,
        "is_caught_up": True,
        "is_fenced": False,
        "should_shut_down": False,
        "metadata_offset": epoch,
    }
    assert not bench.fenced(1)


def test_response_waits_for_the_commit() -> None:
    bench, _, _ = two_brokers()
    responses = bench.submit(Api.CREATE_TOPICS, TOPIC)
    again = bench.submit(Api.CREATE_TOPICS, TOPIC)
    assert responses == again == []
    assert not bench.service.image.topics
    bench.advance()
    assert responses[0]["topics"][0]["error_code"] == ErrorCode.NONE
    assert again[0]["topics"][0]["error_code"] == ErrorCode.TOPIC_ALREADY_EXISTS


def test_uncommitted_change_is_discarded_on_leader_change() -> None:
    bench, _, _ = two_brokers()
    responses = bench.submit(Api.CREATE_TOPICS, TOPIC)
    bench.log.proposed.clear()
    bench.lead(False)
    assert isinstance(responses[0], KafkaError)
    assert responses[0].code == ErrorCode.NOT_CONTROLLER
    assert bench.submit_and_commit(Api.CREATE_TOPICS, TOPIC)[0].code == ErrorCode.NOT_CONTROLLER
    bench.lead()
    assert bench.submit_and_commit(Api.CREATE_TOPICS, TOPIC)[0]["topics"][0]["error_code"] == ErrorCode.NONE


def test_broker_is_fenced_after_its_session_timeout() -> None:
    bench, first, _ = two_brokers()
    bench.advance(8_000)
    bench.heartbeat(1, first)
    bench.advance(999)
    assert not bench.fenced(2)
    bench.advance(1)
    assert bench.fenced(2)
    assert not bench.fenced(1)


def test_disconnected_broker_is_fenced_early_unless_it_heartbeats() -> None:
    bench, first, _ = two_brokers()
    bench.service.dropped(1)
    bench.service.dropped(2)
    bench.heartbeat(1, first)
    bench.advance(RECONNECT_GRACE // MILLISECOND)
    assert bench.fenced(2)
    assert not bench.fenced(1)


def test_new_leader_renews_sessions_except_for_absent_brokers() -> None:
    bench, _, _ = two_brokers()
    bench.lead(False)
    bench.advance(60_000)
    assert not bench.fenced(1)
    bench.absent.add(2)
    bench.lead()
    bench.advance(RECONNECT_GRACE // MILLISECOND)
    assert bench.fenced(2)
    bench.advance(8_000)
    assert not bench.fenced(1)


def test_broker_id_can_be_reused_after_its_process_dies() -> None:
    bench, _, _ = two_brokers()
    (response,) = bench.submit_and_commit(Api.BROKER_REGISTRATION, registration(1, 1))
    assert response.code == ErrorCode.DUPLICATE_BROKER_REGISTRATION
    bench.service.dropped(1)
    assert bench.register(1, 1) > 0


def test_controlled_shutdown_waits_for_leadership_to_move() -> None:
    bench, first, second = two_brokers()
    bench.submit_and_commit(Api.CREATE_TOPICS, TOPIC)
    state = bench.service.image.partition("t", 0)
    assert state is not None
    leader, epoch = (1, first) if state.leader == 1 else (2, second)
    assert not bench.heartbeat(leader, epoch, stop=True)["should_shut_down"]
    state = bench.service.image.partition("t", 0)
    assert state is not None
    assert state.leader == 3 - leader
    assert bench.heartbeat(leader, epoch, stop=True)["should_shut_down"]
    assert bench.fenced(leader)


def test_log_replay_and_snapshot_give_the_same_image() -> None:
    bench, first, _ = two_brokers()
    bench.submit_and_commit(Api.CREATE_TOPICS, TOPIC)
    quota = {
        "entity": [{"entity_type": "user", "entity_name": None}],
        "ops": [{"key": "producer_byte_rate", "value": 5.0, "remove": False}],
    }
    bench.submit_and_commit(Api.ALTER_CLIENT_QUOTAS, {"entries": [quota], "validate_only": False})
    bench.submit_and_commit(Api.ALLOCATE_PRODUCER_IDS, {"broker_id": 1, "broker_epoch": first})
    user = {"name": "u", "mechanism": 1, "iterations": 4096, "salt": b"s", "salted_password": b"p"}
    bench.submit_and_commit(Api.ALTER_USER_SCRAM_CREDENTIALS, {"deletions": [], "upsertions": [user]})
    follower = bench.controller(Log())
    for index, entry in enumerate(bench.entries):
        follower.apply(index, bytes(entry))
    restored = bench.controller(Log())
    restorer = restored.restorer()
    whole = b"".join(bench.service.snapshot())
    for at in range(0, len(whole), 100):
        restorer.feed(whole[at : at + 100])
    restorer.finish()
    restored.adopt(restorer)
    assert to_plain_data(follower.image) == to_plain_data(bench.service.image) == to_plain_data(restored.image)


def to_plain_data(item: Any) -> Any:
    """Convert an object to nested dicts and lists, so that its whole content can be compared."""
    if isinstance(item, dict):
        return {key: to_plain_data(value) for key, value in item.items()}
    if isinstance(item, list | tuple):
        return [to_plain_data(part) for part in item]
    names = getattr(type(item), "__slots__", None) or getattr(item, "__dict__", None)
    return {name: to_plain_data(getattr(item, name)) for name in names} if names else item
