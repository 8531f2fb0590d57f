"""The cluster's metrics: kafka.controller on controller nodes, and the state of the metadata quorum on every node."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from quorate.common.metrics import Family, counter, gauge, labels
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.quorum.member import ControllerMember

if TYPE_CHECKING:
    from quorate.servers.kafka.node import KafkaNode


class UncleanElectionCounter:
    """A metadata listener that counts unclean elections, whose leaders may lack acknowledged records."""

    def __init__(self) -> None:
        self.count = 0
        self._epochs: dict[tuple[bytes, int], int] = {}
        """The leader epoch of each partition that is recovering from an unclean election."""

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        changed = (
            {name: range(len(topic.partitions)) for name, topic in image.topics.items()}
            if delta.is_snapshot
            else delta.topics
        )
        for name, numbers in changed.items():
            topic = image.topics.get(name)
            for number in numbers if topic is not None else ():
                assert topic is not None
                state, key = topic.partitions[number], (topic.id, number)
                if not state.recovering:
                    self._epochs.pop(key, None)
                elif self._epochs.get(key) != state.leader_epoch:
                    self._epochs[key] = state.leader_epoch
                    # An election in the first image happened before this node began to count.
                    self.count += not delta.is_snapshot


def families(node: KafkaNode, elections: UncleanElectionCounter) -> Iterator[Family]:
    """Yield the metric families of the controller and the metadata quorum."""
    image, leader, own = node.metadata.image, node.metadata.leader, node.config.node_id
    if node.config.controller:
        yield from _cluster(image, leader == own)
        name = "kafka_controller_controllerstats_uncleanleaderelections_total"
        yield counter(name, "Unclean leader elections", elections.count)
    role = "leader" if leader == own else "follower" if node.config.controller else "observer"
    prefix = "kafka_server_raftmetrics_"
    state = [(labels(current_state=role), 1)]
    yield Family(f"{prefix}current_state", "gauge", "1 for this node's role in the metadata quorum", state)
    if isinstance(node.metadata, ControllerMember):
        yield gauge(f"{prefix}current_epoch", "Epoch of the metadata quorum", node.metadata.quorum.epoch)
    yield gauge(f"{prefix}current_leader", "Id of the active controller, -1 if none is known", leader)
    yield gauge(f"{prefix}high_watermark", "Committed metadata records that this node has applied", image.offset + 1)


def _cluster(image: MetadataImage, active: bool) -> Iterator[Family]:
    offline = not_preferred = partitions = 0
    for topic in image.topics.values():
        partitions += len(topic.partitions)
        for state in topic.partitions:
            offline += state.leader < 0 or state.recovering
            not_preferred += state.leader != state.replicas[0]
    fenced = sum(broker.fenced for broker in image.brokers.values())
    prefix = "kafka_controller_kafkacontroller_"
    yield gauge(f"{prefix}activecontrollercount", "1 if this is the active controller", int(active))
    yield gauge(f"{prefix}offlinepartitionscount", "Partitions without a leader that serves", offline)
    yield gauge(
        f"{prefix}preferredreplicaimbalancecount", "Partitions not led by their preferred replica", not_preferred
    )
    yield gauge(f"{prefix}globaltopiccount", "Topics of the cluster", len(image.topics))
    yield gauge(f"{prefix}globalpartitioncount", "Partitions of the cluster", partitions)
    yield gauge(f"{prefix}activebrokercount", "Unfenced brokers", len(image.brokers) - fenced)
    yield gauge(f"{prefix}fencedbrokercount", "Fenced brokers", fenced)
