"""AlterPartitionReassignments (versions 0 and 1) and ListPartitionReassignments (version 0), from KIP-455.

The new replicas are added first, and fetch the whole log. When all of them are in the ISR, the old ones are removed
(``partition_change``).
"""

from typing import Any

from quorate.servers.kafka.controller.result_builder import ResultBuilder, duplicates, result
from quorate.servers.kafka.controller.topics import check_assignment
from quorate.servers.kafka.metadata.image import TopicImage
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message


def alter(builder: ResultBuilder, request: Message) -> Message:
    """Handle AlterPartitionReassignments. A partition without a replica list cancels its reassignment."""
    responses = []
    may_resize = request["allow_replication_factor_change"]
    repeated = duplicates(
        [(topic["name"], row["partition_index"]) for topic in request["topics"] for row in topic["partitions"]]
    )
    for topic in request["topics"]:
        partitions = []
        for partition_row in topic["partitions"]:
            number = partition_row["partition_index"]
            error = None
            try:
                if (topic["name"], number) in repeated:
                    # Each record is a difference from the same old state, so two records cannot be combined.
                    raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate partition.")
                _alter(builder, topic["name"], number, partition_row["replicas"], may_resize)
            except KafkaError as raised:
                error = raised
            partitions.append({"partition_index": number, **result(error)})
        responses.append({"name": topic["name"], "partitions": partitions})
    return {**result(), "allow_replication_factor_change": may_resize, "responses": responses}


def _alter(builder: ResultBuilder, name: str, number: int, replicas: list[int] | None, may_resize: bool) -> None:
    topic = builder.image.topics.get(name)
    if topic is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Unable to find a topic named {name}.")
    if not 0 <= number < len(topic.partitions):
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Unable to find partition {name}:{number}.")
    state = topic.partitions[number]
    if replicas is None:
        target = _cancelled(builder, topic, number, state)
    else:
        check_assignment(builder, replicas, None)
        before = len(state.replicas) - len(state.removing)
        if not may_resize and len(replicas) != before:
            raise KafkaError(
                ErrorCode.INVALID_REPLICATION_FACTOR,
                f"The replication factor is changed from {before} to {len(replicas)}",
            )
        removing = sorted(set(state.replicas).difference(replicas))
        adding = sorted(set(replicas).difference(state.replicas))
        if state.adding:
            # The replicas that a replaced reassignment was adding still have to catch up.
            adding = sorted({*adding, *set(state.adding).intersection(replicas)})
        target = {"replicas": [*replicas, *removing], "removing": removing, "adding": adding}
    builder.change(topic, number, state, builder.rules(topic, state), **target)


def _cancelled(builder: ResultBuilder, topic: TopicImage, number: int, state: PartitionState) -> dict[str, Any]:
    """Return the target that restores the replicas from before the reassignment."""
    if not state.adding and not state.removing:
        raise KafkaError(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS)
    replicas = [replica for replica in state.replicas if replica not in state.adding]
    isr = [replica for replica in state.isr if replica not in state.adding]
    if not replicas:
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT, "Invalid replica assignment: addingReplicas contains all replicas."
        )
    # Without a leader, the ISR is empty, and the ELR or the last known leader has the committed records.
    complete = state.isr or state.elr or state.last_known_elr
    if complete and set(complete).isdisjoint(replicas):
        if not builder.unclean(topic):
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"Unable to revert partition assignment for {topic.name}:{number} because it would require an "
                "unclean leader election.",
            )
        isr = replicas[:1] if state.isr else []
    return {"isr": isr, "replicas": replicas, "removing": (), "adding": ()}


def list_(builder: ResultBuilder, request: Message) -> Message:
    """Handle ListPartitionReassignments, for all topics or for those in the request."""
    image = builder.image
    topic_rows = request["topics"]
    if topic_rows is None:
        by_topic: dict[str, list[int]] = {}
        for name, number in sorted(image.reassigning):
            by_topic.setdefault(name, []).append(number)
        topic_partitions = [(image.topics[name], numbers) for name, numbers in by_topic.items()]
    else:
        topic_partitions = [
            (image.topics[topic["name"]], topic["partition_indexes"])
            for topic in topic_rows
            if topic["name"] in image.topics
        ]
    responses = []
    for topic, numbers in topic_partitions:
        partitions = []
        for number in numbers:
            state = image.partition(topic.name, number)
            if state is not None and (state.adding or state.removing):
                partitions.append(
                    {
                        "partition_index": number,
                        "replicas": list(state.replicas),
                        "adding_replicas": list(state.adding),
                        "removing_replicas": list(state.removing),
                    }
                )
        if partitions:
            responses.append({"name": topic.name, "partitions": partitions})
    return {**result(), "topics": responses}
