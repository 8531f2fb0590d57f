"""The state that a container image creates for a new node. ``quorate kafka --first-start`` reads it."""

import json
from dataclasses import asdict, dataclass, field

from quorate.common import properties
from quorate.errors import ConfigError
from quorate.servers.kafka.config.server import InitialTopic, ScramUser


@dataclass
class FirstStart:
    """The cluster id and the users with which empty directories are formatted, and the topics to create."""

    cluster_id: str = ""
    scram_users: list[ScramUser] = field(default_factory=list)
    topics: list[InitialTopic] = field(default_factory=list)

    def encode(self) -> str:
        return json.dumps(asdict(self))


def read(path: str) -> FirstStart:
    """Read a file with the result of ``encode``. Raises ConfigError."""
    try:
        found = json.loads(properties.read(path))
        users = [ScramUser(*each) for each in found["scram_users"]]
        return FirstStart(found["cluster_id"], users, [InitialTopic(*each) for each in found["topics"]])
    except ValueError, TypeError, KeyError:
        raise ConfigError("expected a JSON object with cluster_id, scram_users and topics", path) from None
