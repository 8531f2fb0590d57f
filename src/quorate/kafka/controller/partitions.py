"""Who is in sync, and who leads: AlterPartition, ElectLeaders, and the periodic return of preferred leaders."""

from quorate.kafka.controller.partition_change import Election
from quorate.kafka.controller.result_builder import Draft, result
from quorate.kafka.metadata.image import Topic
from quorate.kafka.metadata.partition_state import DAMAGED, PartitionState
from quorate.kafka.protocol import ErrorCode, KafkaError, Message

ANY_EPOCH = -1
PREFERRED, UNCLEAN = 0, 1
"""Types of elections that a client may ask for."""
ELECTIONS_MAX = 1000
"""Leaders that one turn of the periodic balance moves."""


def alter(draft: Draft, request: Message) -> Message:
    """AlterPartition (versions 2 and 3): leaders tell who is in sync. Raises KafkaError for a broker that is not this one any more."""
    broker = draft.broker(request["broker_id"], request["broker_epoch"]).id
    answers = []
    for wanted in request["topics"]:
        topic = draft.image.topic_ids.get(wanted["topic_id"])
        partitions = []
        for partition in wanted["partitions"]:
            number = partition["partition_index"]
            try:
                if topic is None:
                    raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
                partitions.append(_alter(draft, broker, topic, partition))
            except KafkaError as error:
                partitions.append({"partition_index": number, "error_code": error.code})
        answers.append({"topic_id": wanted["topic_id"], "partitions": partitions})
    return {"error_code": ErrorCode.NONE, "topics": answers}


def _alter(draft: Draft, broker: int, topic: Topic, wanted: Message) -> Message:
    number = wanted["partition_index"]
    if not 0 <= number < len(topic.partitions):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    state = topic.partitions[number]
    members = [(member["broker_id"], member["broker_epoch"]) for member in wanted["new_isr_with_epochs"]]
    members = members or [(member, ANY_EPOCH) for member in wanted["new_isr"]]
    isr = tuple(member for member, _ in members)
    recovering = wanted["leader_recovery_state"] == 1
    damaged = wanted["leader_recovery_state"] == DAMAGED
    _check(state, broker, wanted, isr, recovering, damaged)
    for member, epoch in members:
        known = draft.image.brokers.get(member)
        if known is None or not known.active or epoch not in (ANY_EPOCH, known.epoch):
            raise KafkaError(ErrorCode.INELIGIBLE_REPLICA)
        if member not in state.isr and not known.is_online(state):
            raise KafkaError(ErrorCode.INELIGIBLE_REPLICA)
    if damaged:
        new = _remove_damaged(draft, topic, number, broker, isr)
    else:
        new = draft.change(topic, number, state, draft.rules(topic, state), isr=isr, recovering=recovering) or state
        if new.leader != broker:
            # the end of a reassignment took the lead from it: it has to learn who leads
            raise KafkaError(ErrorCode.NEW_LEADER_ELECTED)
    return {
        "partition_index": number,
        "error_code": ErrorCode.NONE,
        "leader_id": new.leader,
        "leader_epoch": new.leader_epoch,
        "isr": list(new.isr),
        "leader_recovery_state": int(new.recovering),
        "partition_epoch": new.partition_epoch,
    }


def _remove_damaged(draft: Draft, topic: Topic, number: int, broker: int, successor: tuple[int, ...]) -> PartitionState:
    """Take a damaged replica out of the ISR and the eligible replicas, unless no other replica could lead then.

    A leader that is alone in sync may name its ``successor``. A new leader epoch begins in any case, so that the leader
    forgets how far the damaged replica had come.
    """
    state = topic.partitions[number]
    isr = tuple(replica for replica in state.isr if replica != broker) or successor
    eligible = [replica for replica in state.elr if replica != broker]
    if draft.unclean(topic):
        # while they are away, any replica would be elected
        eligible = [replica for replica in eligible if draft.is_active(replica)]
    rules = draft.rules(topic, state, Election.ONLINE)
    if not isr and state.elr and not rules.elr:
        # The feature was disabled, so they cannot be elected. This change drops them, and the broker stops waiting.
        draft.change(topic, number, state, rules)
        eligible = []
    if not isr and not eligible:
        raise KafkaError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE)
    recovering = state.recovering and broker != state.leader
    new = draft.change(topic, number, state, rules, isr=isr, recovering=recovering, crashed=(broker,), new_epoch=True)
    assert new is not None
    return new


def _check(
    state: PartitionState, broker: int, wanted: Message, isr: tuple[int, ...], recovering: bool, damaged: bool
) -> None:
    """The order matters: it tells a leader what to do next. Source: ``validateAlterPartitionData``."""
    leader_epoch, partition_epoch = wanted["leader_epoch"], wanted["partition_epoch"]
    if leader_epoch > state.leader_epoch or partition_epoch > state.partition_epoch:
        # it knows more than this controller, which must have lost its lead
        error = ErrorCode.NOT_CONTROLLER
    elif leader_epoch < state.leader_epoch:
        error = ErrorCode.FENCED_LEADER_EPOCH
    elif broker != state.leader and (isr or not damaged or broker not in state.replicas):
        error = ErrorCode.INVALID_REQUEST
    elif partition_epoch < state.partition_epoch:
        error = ErrorCode.INVALID_UPDATE_VERSION
    elif (
        len(set(isr)) < len(isr)
        or not set(isr) <= set(state.replicas)
        or (broker in isr or len(isr) > 1 if damaged else broker not in isr)
        or (recovering and (len(isr) > 1 or not state.recovering))
    ):
        error = ErrorCode.INVALID_REQUEST
    else:
        return
    raise KafkaError(error)


def elect(draft: Draft, request: Message) -> Message:
    """ElectLeaders. Without a list all partitions are meant, and those that need no election are left out of the answer."""
    kind = request["election_type"]
    if kind not in (PREFERRED, UNCLEAN):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown election type {kind}")
    wanted = request["topic_partitions"]
    everywhere = wanted is None
    if wanted is None:
        wanted = [
            {"topic": topic.name, "partitions": range(len(topic.partitions))} for topic in draft.image.topics.values()
        ]
    answers = []
    for topic in wanted:
        partitions = []
        for number in topic["partitions"]:
            error = _elect(draft, topic["topic"], number, kind)
            if not (everywhere and error is not None and error.code is ErrorCode.ELECTION_NOT_NEEDED):
                partitions.append({"partition_id": number, **result(error)})
        answers.append({"topic": topic["topic"], "partition_result": partitions})
    return {"error_code": ErrorCode.NONE, "replica_election_results": answers}


def _elect(draft: Draft, name: str, number: int, kind: int) -> KafkaError | None:
    topic = draft.image.topics.get(name)
    if topic is None:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name}")
    if not 0 <= number < len(topic.partitions):
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such partition as {name}-{number}")
    state = topic.partitions[number]
    if state.leader == state.replicas[0] if kind == PREFERRED else state.leader >= 0:
        return KafkaError(ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed for topic partition.")
    rules = draft.rules(topic, state, Election.PREFERRED if kind == PREFERRED else Election.UNCLEAN)
    if draft.change(topic, number, state, rules) is not None:
        return None
    if kind == PREFERRED:
        return KafkaError(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "The preferred leader was not available.")
    return KafkaError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, "Eligible topic partition leaders are not available.")


def balance(draft: Draft) -> bool:
    """Give partitions back to their preferred leaders. True if there may be more to do."""
    for topic, number, state in draft.partitions(lambda state: state.leader != state.replicas[0]):
        draft.change(topic, number, state, draft.rules(topic, state, Election.PREFERRED))
        if len(draft.records) >= ELECTIONS_MAX:
            return True
    return False


def rescue(draft: Draft) -> None:
    """Elect leaders for partitions that have none, where settings have changed to allow it."""
    for topic, number, state in draft.partitions(lambda state: state.leader < 0):
        if draft.unclean(topic):
            draft.change(topic, number, state, draft.rules(topic, state, Election.UNCLEAN))
