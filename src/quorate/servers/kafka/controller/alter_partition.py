"""AlterPartition (versions 2 and 3; KIP-497, KIP-903): the controller commits the ISR changes that leaders propose.

Leaders decide to shrink or expand the ISR in ``kafka.replication.isr``.
"""

from quorate.servers.kafka.controller.partition_change import Election
from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.metadata.image import TopicImage
from quorate.servers.kafka.metadata.partition_state import DAMAGED, RECORDS_LOST, PartitionState
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

ANY_EPOCH = -1


def alter(builder: ResultBuilder, request: Message) -> Message:
    """Handle AlterPartition. Raises KafkaError (STALE_BROKER_EPOCH) unless the sender is the registered process."""
    broker = builder.broker(request["broker_id"], request["broker_epoch"]).id
    responses = []
    for topic_row in request["topics"]:
        topic = builder.image.topic_ids.get(topic_row["topic_id"])
        partitions = []
        for partition in topic_row["partitions"]:
            number = partition["partition_index"]
            try:
                if topic is None:
                    raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
                partitions.append(_alter(builder, broker, topic, partition))
            except KafkaError as error:
                partitions.append({"partition_index": number, "error_code": error.code})
        responses.append({"topic_id": topic_row["topic_id"], "partitions": partitions})
    return {"error_code": ErrorCode.NONE, "topics": responses}


def _alter(builder: ResultBuilder, broker: int, topic: TopicImage, proposal: Message) -> Message:
    number = proposal["partition_index"]
    if not 0 <= number < len(topic.partitions):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    state = topic.partitions[number]
    members = [(member["broker_id"], member["broker_epoch"]) for member in proposal["new_isr_with_epochs"]]
    members = members or [(member, ANY_EPOCH) for member in proposal["new_isr"]]
    isr = tuple(member for member, _ in members)
    recovering = proposal["leader_recovery_state"] == 1
    lost = proposal["leader_recovery_state"] == RECORDS_LOST
    damaged = proposal["leader_recovery_state"] == DAMAGED or (lost and isr != (broker,))
    _check(state, broker, proposal, isr, recovering, damaged)
    for member, epoch in members:
        known = builder.image.brokers.get(member)
        if known is None or not known.active or epoch not in (ANY_EPOCH, known.epoch):
            raise KafkaError(ErrorCode.INELIGIBLE_REPLICA)
        if member not in state.isr and not known.is_online(state):
            raise KafkaError(ErrorCode.INELIGIBLE_REPLICA)
    if damaged:
        new = _remove_damaged(builder, topic, number, broker, isr, lost)
    else:
        rules = builder.rules(topic, state)
        new = builder.change(topic, number, state, rules, isr=isr, recovering=recovering or lost) or state
        if new.leader != broker:
            # The change completed a reassignment that moved the leadership. The broker has to learn the new leader.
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


def _remove_damaged(
    builder: ResultBuilder, topic: TopicImage, number: int, broker: int, successor: tuple[int, ...], lost: bool
) -> PartitionState:
    """Remove a damaged replica from the ISR and the ELR, unless no other replica could lead then.

    A leader that is alone in the ISR may name its ``successor``. The leader epoch is bumped in any case, so that the
    leader forgets the damaged replica's position. With ``lost``, the successor is not known to be complete either.
    """
    state = topic.partitions[number]
    isr = tuple(replica for replica in state.isr if replica != broker) or successor
    eligible = [replica for replica in state.elr if replica != broker]
    if builder.unclean(topic):
        # While the eligible replicas are inactive, any replica would be elected.
        eligible = [replica for replica in eligible if builder.is_active(replica)]
    rules = builder.rules(topic, state, Election.ONLINE)
    if not isr and state.elr and not rules.elr:
        # The feature was disabled, so they cannot be elected. This change drops them, and the broker stops waiting.
        builder.change(topic, number, state, rules)
        eligible = []
    if not isr and not eligible:
        raise KafkaError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE)
    recovering = lost or (state.recovering and broker != state.leader)
    new = builder.change(
        topic,
        number,
        state,
        rules,
        isr=isr,
        recovering=recovering,
        crashed=(broker,),
        new_epoch=True,
        accepts_loss=state.loss_accepted and bool(successor),
        possible_loss=state.possible_loss or lost,
    )
    assert new is not None
    return new


def _check(
    state: PartitionState, broker: int, proposal: Message, isr: tuple[int, ...], recovering: bool, damaged: bool
) -> None:
    """Validate the request as Kafka's ``validateAlterPartitionData`` does.

    The order of the checks matters, because the error determines the leader's next step.
    """
    leader_epoch, partition_epoch = proposal["leader_epoch"], proposal["partition_epoch"]
    if leader_epoch > state.leader_epoch or partition_epoch > state.partition_epoch:
        # The broker has newer state than this controller, which must have lost its leadership.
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
