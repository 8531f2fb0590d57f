"""The problems of partitions that ``quorate status`` reports. It names no topic, because it needs no ACL."""

from collections.abc import Collection

from quorate.kafka.config.topic_configs import TopicConfigs
from quorate.kafka.metadata.image import NO_LEADER, MetadataImage


def partition_problems(image: MetadataImage, topics: TopicConfigs, node: int) -> list[str]:
    """Describe the partitions that refuse writes, and those whose replica on ``node`` is out of sync."""
    offline = refusing = behind = 0
    missing: set[int] = set()
    for topic in image.topics.values():
        min_isr = topics.of(topic.name).replication.min_insync_replicas
        for state in topic.partitions:
            if state.leader == NO_LEADER:
                offline += 1
                missing.update(state.replicas)
            elif len(state.isr) < min(min_isr, len(state.replicas)):
                refusing += 1
                missing.update(state.replicas)
            # A reassignment takes no redundancy away while its new replicas catch up.
            behind += node in state.replicas and node not in state.isr and node not in state.adding
    stopped = [broker for broker in sorted(missing) if image.broker_epoch(broker) is None]
    counts = (
        (offline, "without a leader", _remedy(stopped)),
        (refusing, "below min.insync.replicas", _remedy(stopped)),
        (behind, f"whose replica on broker {node} is out of sync", _remedy(()) + ". Stop no other broker meanwhile"),
    )
    return [f"partitions {what}: {count}. {remedy}" for count, what, remedy in counts if count]


def _remedy(stopped: Collection[int]) -> str:
    if stopped:
        return f"Start {' and '.join(f'broker {broker}' for broker in stopped)}, or check the network"
    return "Wait until the replicas have caught up, or look for a failed directory in the brokers' logs"
