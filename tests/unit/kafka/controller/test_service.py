"""A controller that gets and loses the lead: what it answers, whom it fences and when, and that a snapshot is the whole image."""

from collections.abc import Hashable
from typing import Any

from tests.support.clock import Clock
from tests.unit.kafka.controller.metadata import registration, settings

from quorate.common.environment import MILLISECOND
from quorate.kafka.controller.broker_heartbeats import GRACE
from quorate.kafka.controller.service import QuorumController
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message


class Log:
    """A LogReplica that chooses what is proposed when the test says so."""

    group = 1
    leader = 1
    applied = 0

    def __init__(self) -> None:
        self.leading = False
        self.proposed: list[bytes] = []
        self.reads: list[Hashable] = []

    def propose(self, payload: bytes) -> None:
        self.proposed.append(payload)

    def read(self, key: Hashable, staleness: int = 0) -> None:
        self.reads.append(key)


class Bench:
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
            "cluster",
            settings().get,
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
        self.go()

    def go(self, milliseconds: int = 0) -> None:
        """Let time pass; then everything that was proposed is chosen."""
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

    def request(self, api: Api, message: Message) -> list[Any]:
        answers: list[Any] = []
        self.service.request(api, message, answers.append)
        self.env.go()
        return answers

    def register(self, broker: int, life: int = 0) -> int:
        (answer,) = self.asked(Api.BROKER_REGISTRATION, registration(broker, life))
        return int(answer["broker_epoch"])

    def asked(self, api: Api, message: Message) -> list[Any]:
        answers = self.request(api, message)
        self.go()
        return answers

    def beat(self, broker: int, epoch: int, *, stop: bool = False) -> Message:
        message = {
            "broker_id": broker,
            "broker_epoch": epoch,
            "current_metadata_offset": self.service.image.offset,
            "want_fence": False,
            "want_shut_down": stop,
            "offline_log_dirs": [],
        }
        (answer,) = self.asked(Api.BROKER_HEARTBEAT, message)
        assert isinstance(answer, dict)
        return answer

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
    bench.beat(1, first)
    bench.beat(2, second)
    return bench, first, second


def test_a_broker_serves_once_it_has_seen_its_registration() -> None:
    bench = Bench()
    bench.lead()
    epoch = bench.register(1)
    assert bench.fenced(1)
    assert bench.beat(1, epoch) == {
        "error_code": ErrorCode.NONE,
        "is_caught_up": True,
        "is_fenced": False,
        "should_shut_down": False,
        "metadata_offset": epoch,
    }
    assert not bench.fenced(1)


def test_an_answer_waits_for_the_log() -> None:
    bench, _, _ = two_brokers()
    answers = bench.request(Api.CREATE_TOPICS, TOPIC)
    again = bench.request(Api.CREATE_TOPICS, TOPIC)
    assert answers == again == []
    assert not bench.service.image.topics
    bench.go()
    assert answers[0]["topics"][0]["error_code"] == ErrorCode.NONE
    assert again[0]["topics"][0]["error_code"] == ErrorCode.TOPIC_ALREADY_EXISTS


def test_what_was_not_chosen_leaves_no_trace() -> None:
    bench, _, _ = two_brokers()
    answers = bench.request(Api.CREATE_TOPICS, TOPIC)
    bench.log.proposed.clear()
    bench.lead(False)
    assert isinstance(answers[0], KafkaError)
    assert answers[0].code == ErrorCode.NOT_CONTROLLER
    assert bench.asked(Api.CREATE_TOPICS, TOPIC)[0].code == ErrorCode.NOT_CONTROLLER
    bench.lead()
    assert bench.asked(Api.CREATE_TOPICS, TOPIC)[0]["topics"][0]["error_code"] == ErrorCode.NONE


def test_a_silent_broker_is_fenced() -> None:
    bench, first, _ = two_brokers()
    bench.go(8_000)
    bench.beat(1, first)
    bench.go(999)
    assert not bench.fenced(2)
    bench.go(1)
    assert bench.fenced(2)
    assert not bench.fenced(1)


def test_a_broker_whose_connection_ended_is_fenced_sooner_unless_it_speaks() -> None:
    bench, first, _ = two_brokers()
    bench.service.dropped(1)
    bench.service.dropped(2)
    bench.beat(1, first)
    bench.go(GRACE // MILLISECOND)
    assert bench.fenced(2)
    assert not bench.fenced(1)


def test_a_new_leader_gives_everybody_time_but_not_the_absent() -> None:
    bench, _, _ = two_brokers()
    bench.lead(False)
    bench.go(60_000)
    assert not bench.fenced(1)
    bench.absent.add(2)
    bench.lead()
    bench.go(GRACE // MILLISECOND)
    assert bench.fenced(2)
    bench.go(8_000)
    assert not bench.fenced(1)


def test_a_number_is_free_when_its_process_is_dead() -> None:
    bench, _, _ = two_brokers()
    (answer,) = bench.asked(Api.BROKER_REGISTRATION, registration(1, 1))
    assert answer.code == ErrorCode.DUPLICATE_BROKER_REGISTRATION
    bench.service.dropped(1)
    assert bench.register(1, 1) > 0


def test_a_broker_stops_when_others_have_taken_over() -> None:
    bench, first, second = two_brokers()
    bench.asked(Api.CREATE_TOPICS, TOPIC)
    state = bench.service.image.partition("t", 0)
    assert state is not None
    leader, epoch = (1, first) if state.leader == 1 else (2, second)
    assert not bench.beat(leader, epoch, stop=True)["should_shut_down"]
    state = bench.service.image.partition("t", 0)
    assert state is not None
    assert state.leader == 3 - leader
    assert bench.beat(leader, epoch, stop=True)["should_shut_down"]
    assert bench.fenced(leader)


def test_every_member_gets_the_same_image_from_the_log_and_from_a_snapshot() -> None:
    bench, first, _ = two_brokers()
    bench.asked(Api.CREATE_TOPICS, TOPIC)
    quota = {
        "entity": [{"entity_type": "user", "entity_name": None}],
        "ops": [{"key": "producer_byte_rate", "value": 5.0, "remove": False}],
    }
    bench.asked(Api.ALTER_CLIENT_QUOTAS, {"entries": [quota], "validate_only": False})
    bench.asked(Api.ALLOCATE_PRODUCER_IDS, {"broker_id": 1, "broker_epoch": first})
    user = {"name": "u", "mechanism": 1, "iterations": 4096, "salt": b"s", "salted_password": b"p"}
    bench.asked(Api.ALTER_USER_SCRAM_CREDENTIALS, {"deletions": [], "upsertions": [user]})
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
    assert described(follower.image) == described(bench.service.image) == described(restored.image)


def described(thing: Any) -> Any:
    """All that is in it, to be compared."""
    if isinstance(thing, dict):
        return {key: described(value) for key, value in thing.items()}
    if isinstance(thing, list | tuple):
        return [described(part) for part in thing]
    slots = getattr(type(thing), "__slots__", None)
    return {name: described(getattr(thing, name)) for name in slots} if slots else thing
