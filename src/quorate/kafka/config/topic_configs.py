"""What the configs say of each topic: its own settings, else those of this broker, of all brokers, of the configuration file, else Kafka's defaults."""

from quorate.common.environment import MILLISECOND
from quorate.kafka.config import definitions
from quorate.kafka.config.replication import ReplicationSettings
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.log import LogConfig
from quorate.kafka.metadata.image import BROKER, TOPIC, MetadataDelta, MetadataImage


class TopicSettings:
    """For the logs of a topic, and for its replicas."""

    __slots__ = ("log", "replication")

    def __init__(self, log: LogConfig, replication: ReplicationSettings) -> None:
        self.log = log
        self.replication = replication


class TopicConfigs:
    """A controller.MetadataListener, to be told before whoever asks it. A topic's settings are made out once for all of its partitions."""

    def __init__(self, config: ServerConfig, image: MetadataImage) -> None:
        self._config = config
        self._image = image
        self._lag: int = config.get("replica.lag.time.max.ms") * MILLISECOND
        self._found: dict[str, TopicSettings] = {}

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.configs or delta.is_snapshot or delta.deleted:
            self._found.clear()
        for topic in delta.topics:
            if topic in self._found and not self._found[topic].log.known:
                del self._found[topic]

    def of(self, topic: str) -> TopicSettings:
        """As the image has it now."""
        found = self._found.get(topic)
        if found is None:
            found = self._found[topic] = self._make(topic)
        return found

    def log(self, topic: str) -> LogConfig:
        return self.of(topic).log

    def _make(self, topic: str) -> TopicSettings:
        config, image = self._config, self._image
        cluster = {**image.config(BROKER, ""), **image.config(BROKER, str(config.node_id))}
        known = definitions.topic()
        values = {
            row["name"]: known[row["name"]].parse(row["value"])
            for row in definitions.topic_entries(image.config(TOPIC, topic), cluster, config.get)
            if row["value"] is not None
        }
        replication = ReplicationSettings(
            values["min.insync.replicas"], self._lag, values["unclean.leader.election.enable"]
        )
        return TopicSettings(LogConfig(values, topic in image.topics), replication)
