"""Runs three ``Partition`` cores, as ``kafka.replication.replica`` runs one, and a controller.

A Fetch gets its response at once, even if there are no records. The brokers' heartbeats are not shown: the controller's
timeout fences a broker that it cannot reach.
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, cast

from quorate.common.time_units import SECOND
from quorate.demos.events import EntryState, LogItem, NodeState, Text, phrase, term
from quorate.demos.playground.kafka_controller import Controller
from quorate.demos.playground.moves import Move, Verb
from quorate.demos.playground.world import CLIENT, Action, Message, Rule, World, facts
from quorate.demos.replica_log import ReplicaLog as ShownLog
from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.replication.contract import (
    DivergingEpoch,
    FetchPosition,
    FollowerAction,
    ProposeIsr,
    ReplicaLog,
)
from quorate.servers.kafka.replication.partition import Partition

BROKERS: Final = (1, 2, 3)
CONTROLLER: Final = 4
_SESSION_TIMEOUT: Final = 9 * SECOND
_ACKS_ALL: Final = -1
_PARTITION: Final = "servers.kafka.replication.partition:Partition."
_LEADER: Final = "servers.kafka.replication.isr:LeaderState."
_CONTROLLER: Final = "servers.kafka.controller."

APPEND = Rule(
    "The leader appends the record. With acks=all, it responds when the high watermark has passed it.",
    f"{_PARTITION}outcome",
)
APPEND_ALONE = Rule(
    "With acks=1, the leader responds at once, before any follower has the record.", f"{_PARTITION}check_append"
)
REFUSE = Rule(
    "The ISR is smaller than min.insync.replicas, so the leader refuses a record with acks=all.",
    f"{_PARTITION}check_append",
)
FETCH = Rule(
    "A follower asks for the records after its log end. That offset tells the leader what it has stored.",
    f"{_PARTITION}fetch_position",
)
SERVE = Rule("The leader notes the follower's offset, and sends the records that follow it.", f"{_LEADER}on_fetch")
COMMIT = Rule(
    "All in-sync replicas have the records, so the high watermark passes them. Consumers can now read them.",
    f"{_LEADER}advance_high_watermark",
)
EXPAND = Rule(
    "The follower has caught up, so the leader asks the controller to add it to the ISR.", f"{_LEADER}may_join"
)
DIVERGE = Rule(
    "The follower's log ends with records or an epoch that the leader lacks. The leader says where their logs part.",
    "servers.kafka.replication.isr:find_divergence",
)
NOT_SERVED = Rule(
    "A broker serves a Fetch only while it leads, and only for the leader epoch and the process that it knows.",
    f"{_PARTITION}on_fetch",
)
COPY = Rule("The follower appends the records, and learns the high watermark.", f"{_PARTITION}on_fetch_response")
TRUNCATE = Rule(
    "The follower cuts its log back to the part that it shares with the leader.", f"{_PARTITION}_common_end"
)
IGNORE = Rule(
    "The response is outdated or is an error, so the follower fetches again.", f"{_PARTITION}on_fetch_response"
)
SHRINK = Rule(
    "A follower has lagged for 30 seconds. The leader asks the controller to remove it from the ISR.",
    f"{_LEADER}maybe_shrink_isr",
)
KEEP_ISR = Rule(
    "The leader changes nothing: no in-sync follower lags, or its last proposal is still open.",
    f"{_LEADER}maybe_shrink_isr",
)
REPEAT = Rule("The proposal has got no response, so the broker sends it again.", f"{_LEADER}on_alter_partition")
ALTER = Rule(
    "The controller changes the ISR only for the current leader, and adds only a broker that is not fenced.",
    f"{_CONTROLLER}alter_partition:_alter",
)
ADOPT_ISR = Rule("A new ISR counts only after the controller has accepted it.", f"{_LEADER}on_alter_partition")
FENCE = Rule(
    "The controller fences a silent broker, and removes it from the ISR. Only a replica that has all committed records "
    "may take over from it.",
    f"{_CONTROLLER}partition_change:_elect",
)
ADMIT = Rule(
    "The controller admits the broker again. After a crash it may lack records, so it must catch up to rejoin the ISR.",
    f"{_CONTROLLER}brokers:register",
)
ELECT_UNCLEANLY = Rule(
    "An unclean election accepts a replica that may lack committed records, so that the partition has a leader again.",
    f"{_CONTROLLER}leader_election:_elect",
)
TAKE_ROLE = Rule("A broker leads or follows as its latest metadata says.", f"{_PARTITION}state_changed")
COMPARE = Rule(
    "A leader that may lack records first compares logs with its followers. It waits for them until its timeout.",
    "servers.kafka.replication.unclean_recovery:UncleanRecovery.choose",
)
RESTART = Rule("A broker restarts with its log, but has no role until it has registered.", f"{_PARTITION}__init__")


class _Record(NamedTuple):
    epoch: int
    name: str


class _Log:
    """The part of ``ReplicaLog`` that a log needs if it is never damaged."""

    start_offset = checkpointed_end = repair_offset = 0
    damaged = incomplete = lost = rejoined = truncating = False

    def __init__(self) -> None:
        self.records: list[_Record] = []
        self.epochs = LeaderEpochCache()
        self.high_watermark = 0

    @property
    def end_offset(self) -> int:
        return len(self.records)

    durable_offset = end_offset

    @property
    def last_epoch(self) -> int:
        return self.epochs.latest

    def missing_head_end(self) -> int:
        return -1

    def append(self, record: _Record) -> None:
        self.epochs.assign(record.epoch, len(self.records))
        self.records.append(record)

    def truncate(self, offset: int) -> None:
        del self.records[offset:]
        self.epochs.truncate_from_end(offset)


@dataclass
class _Broker:
    """One process of a broker.

    Attributes:
        epoch: Its broker epoch, or -1 until it has seen its registration.
        waiting: The end offset of each record whose client waits for the high watermark.
        proposal: The proposal that has no response yet.
    """

    log: _Log
    core: Partition
    incarnation: int
    epoch: int = -1
    waiting: dict[str, int] = field(default_factory=dict)
    proposal: ProposeIsr | None = None


class _Fetch(NamedTuple):
    position: FetchPosition
    broker_epoch: int


class _Fetched(NamedTuple):
    position: FetchPosition
    error: ErrorCode = ErrorCode.NONE
    high_watermark: int = 0
    records: tuple[_Record, ...] = ()
    diverging: DivergingEpoch | None = None


class _Altered(NamedTuple):
    proposal: ProposeIsr
    result: PartitionState | ErrorCode


class _Metadata(NamedTuple):
    partition: PartitionState
    epochs: dict[int, int]
    own_epoch: int


class _Heartbeat:
    pass


class _Produced(NamedTuple):
    name: str
    state: EntryState


class Kafka(World):
    """A producer, one partition on three brokers, and a controller that never fails.

    Attributes:
        acks: The ``acks`` with which each record was sent.
        results: What the producer knows of each record.
        lost: The acknowledged records that a serving leader of the newest epoch has lacked.
        committed_alone: The records with acks=all that a leader has committed while it was alone in the ISR.
        truncated_own: Whether a broker has removed a record that it had appended as the leader.
        elected_uncleanly: Whether the reader has held an unclean election.
    """

    names = ("producer", "kafka/1", "kafka/2", "kafka/3", "controller")
    disks = BROKERS
    message_verbs = (Verb.DELIVER, Verb.DROP)

    def __init__(self) -> None:
        super().__init__()
        self.acks: dict[str, int] = {}
        self.results: dict[str, EntryState] = {}
        self.lost: set[str] = set()
        self.committed_alone: set[str] = set()
        self.truncated_own = self.elected_uncleanly = False
        self._acks = _ACKS_ALL
        self._origins: dict[str, int] = {}
        self._settings = ReplicationSettings()
        self._controller = Controller(BROKERS)
        self._brokers = {node: self._new_broker(node, _Log(), 0) for node in BROKERS}
        self._shown = {node: ShownLog() for node in BROKERS}
        self._published: dict[int, int] = {}
        """The offset of the metadata that each broker has, or that is on its way there."""
        self._tried: dict[Move, object] = {}
        """The ``_progress`` at the last time that each Fetch or timeout was tried."""
        self._reconcile()
        while self.flight:
            self._receive(self.flight.pop(0))
        self.sent = []

    def acknowledged(self, acks: int) -> set[str]:
        return {name for name, state in self.results.items() if state == "committed" and self.acks[name] == acks}

    def _new_broker(self, node: int, log: _Log, incarnation: int) -> _Broker:
        return _Broker(log, Partition(node, self._settings, cast(ReplicaLog, log)), incarnation)

    def _in_flight(self, node: int, *kinds: type) -> bool:
        return any(isinstance(each.body, kinds) and node in (each.sender, each.receiver) for each in self.flight)

    # ---- Actions

    def actions(self, node: int) -> dict[int, Action]:
        if node == CLIENT:
            acks = 1 if self._acks == _ACKS_ALL else _ACKS_ALL
            return {0: Action(phrase("Set {setting}", setting=_acks_text(acks)), partial(self._set_acks, acks))}
        if node in BROKERS:
            is_fetching = any(
                (isinstance(each.body, _Fetch) and each.sender == node)
                or (isinstance(each.body, _Fetched) and each.receiver == node)
                for each in self.flight
            )
            can_fetch = not is_fetching and self._brokers[node].core.fetch_position() is not None
            return {0: Action(term("Fetch"), partial(self._fetch, node))} if can_fetch else {}
        found = {}
        if not self.writes:  # A later change would race with the leader's commits.
            count = 3 - self._controller.min_isr
            label = phrase("Set {setting}", setting=f"min.insync.replicas={count}")
            found[0] = Action(label, partial(self._set_min_isr, count))
        if self._controller.partition.leader < 0 and self._controller.epochs():
            found[1] = Action(phrase("Unclean election"), self._elect_uncleanly)
        return found

    def _set_acks(self, acks: int) -> None:
        self._acks = acks
        self._step("event", phrase("Now uses {setting}", setting=_acks_text(acks)), CLIENT)

    def _set_min_isr(self, count: int) -> None:
        self._controller.min_isr = self._settings.min_insync_replicas = count
        self._step("event", phrase("Now uses {setting}", setting=f"min.insync.replicas={count}"), CONTROLLER)

    def _elect_uncleanly(self) -> Rule:
        self._step("fault", phrase("Unclean election"), CONTROLLER)
        self.elected_uncleanly = True
        self._controller.elect_uncleanly()
        return ELECT_UNCLEANLY

    def _fetch(self, node: int) -> Rule:
        broker = self._brokers[node]
        position = broker.core.fetch_position()
        assert position is not None
        assert broker.core.state is not None
        self._tried[Move(Verb.ACT, (node, 0))] = self._progress()
        self._step("event", phrase("Sends a Fetch"), node)
        text = "Fetch from offset {offset}, in leader epoch {epoch}"
        described = phrase(text, offset=position.offset, epoch=position.leader_epoch)
        self._send(Message(node, broker.core.state.leader, described, _Fetch(position, broker.epoch)))
        return FETCH

    # ---- The brokers

    def _takes_writes(self, node: int) -> bool:
        return node in BROKERS and node not in self.down and self._brokers[node].core.leading

    def _write(self, node: int, name: str) -> Rule:
        broker = self._brokers[node]
        self.acks[name], self.results[name], self._origins[name] = self._acks, "pending", node
        try:
            broker.core.check_append(self._acks)
        except KafkaError as error:
            self._respond(node, name, error.code)
            return REFUSE
        broker.log.append(_Record(broker.core.leader_epoch, name))
        broker.core.stored(self.clocks[node])
        if self._acks == _ACKS_ALL:
            broker.waiting[name] = broker.log.end_offset
        else:
            self._respond(node, name, ErrorCode.NONE)
        self._drain(node)
        return APPEND if self._acks == _ACKS_ALL else APPEND_ALONE

    def _respond(self, node: int, name: str, error: ErrorCode) -> None:
        if error:
            text = "{error}: record {name} is not acknowledged"
        else:
            text = "OK: record {name} is acknowledged"
        # After any other error, the record may or may not survive.
        states: dict[ErrorCode, EntryState] = {ErrorCode.NONE: "committed", ErrorCode.NOT_ENOUGH_REPLICAS: "discarded"}
        body = _Produced(name, states.get(error, "pending"))
        self._send(Message(node, CLIENT, phrase(text, name=name, error=error.name), body))

    def _drain(self, node: int) -> bool:
        """Carry out a core's events, and return whether it has proposed an ISR."""
        broker = self._brokers[node]
        proposals = [event for event in broker.core.drain() if isinstance(event, ProposeIsr)]
        for broker.proposal in proposals:
            if broker.proposal.damaged:
                text = "AlterPartition: let broker {isr} lead, because its log is more complete"
            else:
                text = "AlterPartition: make the ISR {isr}"
            isr = _listed(tuple(member for member, _ in broker.proposal.isr))
            self._send(Message(node, CONTROLLER, phrase(text, isr=isr), broker.proposal))
        for name, end in list(broker.waiting.items()):
            if (error := broker.core.outcome(end)) is not None:
                del broker.waiting[name]
                if self._controller.partition.isr == (node,):
                    self.committed_alone.add(name)
                self._respond(node, name, error)
        return bool(proposals)

    def _receive(self, message: Message) -> Rule | None:
        node, sender = message.receiver, message.sender
        match message.body:
            case _Produced(name, state):
                self.results[name] = state
                return None
            case _Fetch() as fetch:
                return self._serve(node, sender, fetch)
            case _Fetched() as fetched:
                return self._copy(node, fetched)
            case _Metadata() as metadata:
                return self._take_role(node, metadata)
            case _Altered(proposal, result):
                self._altered(node, proposal, result)
                return ADOPT_ISR
            case ProposeIsr() as proposal:
                result = self._controller.alter(sender, self._brokers[sender].epoch, proposal)
                if isinstance(result, ErrorCode):
                    described = phrase("{error}: the ISR stays", error=result.name)
                else:
                    described = phrase("OK: the ISR is {isr}", isr=_listed(result.isr))
                self._send(Message(CONTROLLER, sender, described, _Altered(proposal, result)))
                return ALTER
        self._controller.admit(sender, self._brokers[sender].incarnation)
        return ADMIT

    def _altered(self, node: int, proposal: ProposeIsr, result: PartitionState | ErrorCode) -> None:
        broker = self._brokers[node]
        if proposal is broker.proposal:
            broker.proposal = None
        broker.core.on_alter_partition(self.clocks[node], proposal, result)
        self._drain(node)

    def _take_role(self, node: int, metadata: _Metadata) -> Rule:
        broker = self._brokers[node]
        broker.epoch = metadata.own_epoch
        if broker.core.state_changed(self.clocks[node], metadata.partition, metadata.epochs.get):
            for name in broker.waiting:
                self._respond(node, name, ErrorCode.NOT_LEADER_OR_FOLLOWER)
            broker.waiting.clear()
        self._drain(node)
        return COMPARE if broker.core.recovering else TAKE_ROLE

    def _serve(self, node: int, follower: int, fetch: _Fetch) -> Rule:
        core, log, position = self._brokers[node].core, self._brokers[node].log, fetch.position
        before = log.high_watermark
        place = position.offset, position.last_fetched_epoch, position.leader_epoch
        try:
            diverging = core.on_fetch(self.clocks[node], follower, fetch.broker_epoch, *place, log_start=0)
        except KafkaError as error:
            rule, response = COMPARE if core.recovering else NOT_SERVED, _Fetched(position, error.code)
        else:
            if diverging is None:
                rule = COMMIT if log.high_watermark > before else SERVE
                response = _Fetched(position, ErrorCode.NONE, log.high_watermark, tuple(log.records[position.offset :]))
            else:
                code = ErrorCode.OFFSET_OUT_OF_RANGE if diverging.out_of_range else ErrorCode.NONE
                rule, response = DIVERGE, _Fetched(position, code, log.high_watermark, diverging=diverging)
        self._send(Message(node, follower, _describe(response), response))
        return EXPAND if self._drain(node) and core.leading else rule

    def _copy(self, node: int, fetched: _Fetched) -> Rule:
        core, log = self._brokers[node].core, self._brokers[node].log
        action, offset = core.on_fetch_response(
            fetched.position, fetched.error, fetched.high_watermark, 0, fetched.diverging
        )
        if action is FollowerAction.WAIT:
            return IGNORE
        if action is FollowerAction.APPEND:
            for record in fetched.records:
                log.append(record)
        else:
            self.truncated_own |= any(self._origins[record.name] == node for record in log.records[offset:])
            log.truncate(offset)
        core.stored(self.clocks[node])
        self._drain(node)
        return COPY if action is FollowerAction.APPEND else TRUNCATE

    # ---- Time and faults

    def _silent_brokers(self) -> list[int]:
        return [node for node in self._controller.epochs() if not self.reaches(node, CONTROLLER)]

    def _deadline(self, node: int) -> int | None:
        if node == CONTROLLER:
            return self.clocks[node] + _SESSION_TIMEOUT if self._silent_brokers() else None
        core = self._brokers[node].core
        return self.clocks[node] + self._settings.lag_time + 1 if core.leading or core.recovering else None

    def _tick(self, node: int) -> Rule:
        if node == CONTROLLER:
            # Followers go first, because one that stays in the ISR could be elected although it is silent.
            self._controller.fence(
                min(self._silent_brokers(), key=lambda each: each == self._controller.partition.leader)
            )
            return FENCE
        broker = self._brokers[node]
        self._tried[Move(Verb.TIMEOUT, (node,))] = self._progress()
        lost = None if self._in_flight(node, ProposeIsr, _Altered) else broker.proposal
        if lost:
            self._altered(node, lost, ErrorCode.REQUEST_TIMED_OUT)
        was_recovering = broker.core.recovering
        broker.core.tick(self.clocks[node])
        proposes = self._drain(node)
        if was_recovering:
            return COMPARE
        return KEEP_ISR if not proposes else REPEAT if broker.proposal is lost else SHRINK

    def _progress(self) -> object:
        """Return a value that changes whenever another Fetch or timeout could have another effect."""
        return [
            (each.log.end_offset, each.log.last_epoch, each.log.high_watermark, each.core.leading, each.core.state)
            for each in self._brokers.values()
        ], self._controller.image.offset

    def next_move(self) -> Move | None:
        if self.flight:
            return super().next_move()
        if self._silent_brokers():
            return Move(Verb.TIMEOUT, (CONTROLLER,))
        possible, progress = self.moves(), self._progress()
        wanted = [*(Move(Verb.ACT, (node, 0)) for node in BROKERS), *(Move(Verb.TIMEOUT, (node,)) for node in BROKERS)]
        return next((move for move in wanted if move in possible and self._tried.get(move) != progress), None)

    def _can_crash(self, node: int) -> bool:
        return node != CONTROLLER

    def _crash(self, node: int) -> None:
        broker = self._brokers[node]
        self._brokers[node] = self._new_broker(node, broker.log, broker.incarnation + 1)

    def _start(self, node: int) -> Rule:
        return RESTART

    def _erase(self, node: int) -> None:
        self._brokers[node] = self._new_broker(node, _Log(), self._brokers[node].incarnation)
        self._shown[node] = ShownLog()

    def _lose(self, message: Message) -> None:
        self._tried.clear()
        if isinstance(message.body, _Metadata):
            self._published.pop(message.receiver, None)

    def _repair(self, one: int, other: int) -> None:
        self._tried.clear()
        if other == CONTROLLER:
            self._published.pop(one, None)

    def _reconcile(self) -> None:
        """Send what the brokers and the controller repeat until it has arrived: heartbeats and metadata."""
        controller = self._controller
        for node, broker in self._brokers.items():
            if not self.reaches(node, CONTROLLER):
                continue
            is_registered = controller.is_registered(node, broker.incarnation)
            if is_registered and self._published.get(node) != controller.image.offset:
                self._published[node] = controller.image.offset
                state = controller.partition
                text = "Metadata: leader {leader}, leader epoch {epoch}, ISR {isr}"
                described = phrase(text, leader=_leader(state), epoch=state.leader_epoch, isr=_listed(state.isr))
                metadata = _Metadata(state, controller.epochs(), controller.image.brokers[node].epoch)
                self._send(Message(CONTROLLER, node, described, metadata))
            if not (is_registered and node in controller.epochs()) and not self._in_flight(node, _Heartbeat):
                if is_registered:
                    text = "BrokerHeartbeat: I am back"
                else:
                    text = "BrokerRegistration: I have restarted"
                self._send(Message(node, CONTROLLER, phrase(text), _Heartbeat()))

    def _check(self) -> Text | None:
        self._reconcile()
        for node, broker in self._brokers.items():
            self._shown[node].update(dict(enumerate(record.name for record in broker.log.records)))
            self._shown[node].committed = broker.log.high_watermark - 1
        state = self._controller.partition
        if not self._takes_writes(state.leader) or self._brokers[state.leader].core.leader_epoch != state.leader_epoch:
            return None
        stored = {record.name for record in self._brokers[state.leader].log.records}
        missing = (self.acknowledged(1) | self.acknowledged(_ACKS_ALL)) - stored
        self.lost |= missing
        if not missing:
            return None
        text = "Record {name} was acknowledged with {acks}, but a leader lacked it afterwards."
        return phrase(text, name=min(missing), acks=_acks_text(self.acks[min(missing)]))

    # ---- The page

    def state(self, node: int) -> NodeState:
        name, controller = self.names[node], self._controller
        if node == CLIENT:
            log = [LogItem(*each) for each in self.results.items()]
            return NodeState(name, facts=facts({"acks": _acks_text(self._acks).removeprefix("acks=")}), log=log)
        if node == CONTROLLER:
            known = {
                "leader": _leader(controller.partition),
                "ISR": _listed(controller.partition.isr),
                "fenced": _listed(tuple(each for each in BROKERS if each not in controller.epochs())),
                "min.insync.replicas": controller.min_isr,
            }
            return NodeState(name, facts=facts(known))
        core = self._brokers[node].core
        role = "leader" if core.leading else "elected" if core.recovering else "follower" if core.state else "starting"
        known = {"leader epoch": core.state.leader_epoch, "ISR": _listed(core.state.isr)} if core.state else {}
        return NodeState(
            name,
            term(role),
            self._takes_writes(node),
            facts=facts({"leader epoch": "–", "ISR": "–"} | known),
            log=self._shown[node].ranges(),
            marker=term("high watermark"),
        )


def _acks_text(acks: int) -> str:
    return "acks=all" if acks == _ACKS_ALL else f"acks={acks}"


def _listed(brokers: tuple[int, ...]) -> Text:
    return term(", ".join(map(str, sorted(brokers))) or "none")


def _leader(state: PartitionState) -> Text:
    return _listed((state.leader,) if state.leader >= 0 else ())


def _describe(response: _Fetched) -> Text:
    if response.diverging:
        return phrase("FetchResponse: our logs part at offset {end} or before", end=response.diverging.end_offset)
    if response.error:
        return phrase("FetchResponse: {error}", error=response.error.name)
    listed = term(", ".join(record.name for record in response.records) or "none")
    return phrase("FetchResponse: records {listed}, high watermark {end}", listed=listed, end=response.high_watermark)
