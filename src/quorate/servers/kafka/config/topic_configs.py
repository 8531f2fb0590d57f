"""The effective settings of each topic.

In order of precedence, they come from the topic, this broker, all brokers, the configuration file and Kafka's defaults.
"""

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.metadata.image import BROKER, TOPIC, MetadataDelta, MetadataImage


class TopicSettings:
    """The settings for a topic's logs and for its replicas."""

    def __init__(self, log: LogConfig, replication: ReplicationSettings) -> None:
        self.log = log
        self.replication = replication


class TopicConfigs:
    """A cache of the topics' settings. All topics with the same overrides share one ``TopicSettings``.

    It implements ``MetadataListener``, and must be registered before the listeners that read from it.
    """

    def __init__(self, config: ServerConfig, image: MetadataImage) -> None:
        self._config = config
        self._image = image
        self._lag: int = config.get("replica.lag.time.max.ms") * MILLISECOND
        self._found: dict[tuple[frozenset[tuple[str, str]], bool], TopicSettings] = {}
        """The settings by the topic's overrides, and by whether the topic is in the image."""

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.configs or delta.is_snapshot:
            self._found.clear()

    def of(self, topic: str) -> TopicSettings:
        """Return the topic's settings according to the current metadata image."""
        key = frozenset(self._image.config(TOPIC, topic).items()), topic in self._image.topics
        found = self._found.get(key)
        if found is None:
            found = self._found[key] = self._make(topic)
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
