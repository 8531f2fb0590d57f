"""ElectLeaders, and the periodic elections: preferred leaders, and unclean ones where the topic allows them."""

from quorate.servers.kafka.controller.partition_change import Election
from quorate.servers.kafka.controller.result_builder import ResultBuilder, result
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

PREFERRED, UNCLEAN = 0, 1
"""The election types of ElectLeaders."""
ELECTIONS_MAX = 1000
"""The maximum number of leaders that one round of balancing moves."""


def elect(builder: ResultBuilder, request: Message) -> Message:
    """Handle ElectLeaders. Without a list it covers all partitions, and omits those that need no election."""
    kind = request["election_type"]
    if kind not in (PREFERRED, UNCLEAN):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown election type {kind}")
    topic_rows = request["topic_partitions"]
    everywhere = topic_rows is None
    if topic_rows is None:
        topic_rows = [
            {"topic": topic.name, "partitions": range(len(topic.partitions))} for topic in builder.image.topics.values()
        ]
    responses = []
    for topic in topic_rows:
        partitions = []
        for number in topic["partitions"]:
            error = _elect(builder, topic["topic"], number, kind)
            if not (everywhere and error is not None and error.code is ErrorCode.ELECTION_NOT_NEEDED):
                partitions.append({"partition_id": number, **result(error)})
        responses.append({"topic": topic["topic"], "partition_result": partitions})
    return {"error_code": ErrorCode.NONE, "replica_election_results": responses}


def _elect(builder: ResultBuilder, name: str, number: int, kind: int) -> KafkaError | None:
    topic = builder.image.topics.get(name)
    if topic is None:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name}")
    if not 0 <= number < len(topic.partitions):
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such partition as {name}-{number}")
    state = topic.partitions[number]
    if kind == UNCLEAN and state.leader >= 0 and (state.recovering or state.possible_loss):
        # The partition has a leader, so the operator only accepts the loss.
        rules = builder.rules(topic, state)
        builder.change(
            topic, number, state, rules, recovering=False, accepts_loss=state.recovering, possible_loss=False
        )
        return None
    if state.leader == state.replicas[0] if kind == PREFERRED else state.leader >= 0:
        return KafkaError(ErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed for topic partition.")
    rules = builder.rules(topic, state, Election.PREFERRED if kind == PREFERRED else Election.UNCLEAN)
    if builder.change(topic, number, state, rules, accepts_loss=kind == UNCLEAN) is not None:
        return None
    if kind == PREFERRED:
        return KafkaError(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "The preferred leader was not available.")
    return KafkaError(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, "Eligible topic partition leaders are not available.")


def balance_leaders(builder: ResultBuilder) -> bool:
    """Move leaderships back to the preferred replicas. Return True if there may be more to move."""
    for topic, number, state in builder.partitions(lambda state: state.leader != state.replicas[0]):
        builder.change(topic, number, state, builder.rules(topic, state, Election.PREFERRED))
        if len(builder.records) >= ELECTIONS_MAX:
            return True
    return False


def elect_missing_leaders(builder: ResultBuilder) -> None:
    """Elect leaders for leaderless partitions. The previous controller may have failed while it unfenced a broker."""
    builder.update_leaders_and_isr(lambda state: state.leader < 0)


def elect_unclean_leaders(builder: ResultBuilder) -> None:
    """Elect leaders for leaderless partitions whose configs now allow an unclean election."""
    for topic, number, state in builder.sweep(lambda state: state.leader < 0):
        if builder.unclean(topic):
            builder.change(topic, number, state, builder.rules(topic, state, Election.UNCLEAN))
