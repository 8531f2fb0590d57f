"""The table of the supported Docker images, with the ``Server`` class that handles each.

The variables of Kafka's and ZooKeeper's images are not interpreted here. Their rules are in ``kafka.config.variables``
and ``zookeeper.config.environment``. The servers also use those rules when they start inside Quorate's own images.
"""

import re
from typing import Final, NamedTuple

from quorate.cluster.compose.images.consul import Consul
from quorate.cluster.compose.images.eureka import Eureka
from quorate.cluster.compose.images.kafka import Kafka
from quorate.cluster.compose.images.mysql import MySql
from quorate.cluster.compose.images.postgres import Postgres
from quorate.cluster.compose.images.redis import Redis
from quorate.cluster.compose.images.redpanda import Redpanda
from quorate.cluster.compose.images.zookeeper import ZooKeeper
from quorate.cluster.compose.server import Server


class Image(NamedTuple):
    """A family of images. ``names`` matches the last part of a name, so any registry and mirror may precede it."""

    names: str
    server: type[Server]
    notice: str = ""


IMAGES: Final = (
    Image(r"kafka(-native|-kraft)?|cp-(enterprise-)?kafka|cp-server|confluent-local", Kafka),
    Image(r"redpanda", Redpanda, "a Kafka broker replaces Redpanda, without its schema registry and HTTP APIs"),
    Image(r"(cp-)?zookeeper", ZooKeeper),
    Image(r"(redis|valkey)(-sentinel)?", Redis),
    Image(r"redis-stack(-server)?", Redis, "the installed Redis runs, without the modules of Redis Stack"),
    Image(r"consul", Consul),
    Image(r"eureka(-?server)?", Eureka),
    Image(r"postgres(ql)?", Postgres),
    Image(r"postgis|pgvector|timescaledb(-ha)?", Postgres, "the installed PostgreSQL runs, with its own extensions"),
    Image(r"mysql(-server)?|mariadb", MySql),
)
_PROGRAMS: Final = {"consul": "consul", Redis.SIGNATURE: "redis"}
"""The server programs that are recognized by their command line in an unknown image, each with its usual image."""


def running(command: str) -> Image | None:
    """Return the entry for a command that starts with a server's program, for an image that is not in the table."""
    program = command.partition(" ")[0].rpartition("/")[2]
    return next((find(name) for pattern, name in _PROGRAMS.items() if re.fullmatch(pattern, program)), None)


def find(name: str) -> Image | None:
    """Return the entry for an image such as ``docker.io/bitnami/kafka:3.9``."""
    last = re.split("[:@]", name.rpartition("/")[2])[0]
    # Remove the publisher's prefix. A registry without nested names has "bitnami-kafka" for "bitnami/kafka".
    last = re.sub(r"^(quorate|bitnami|confluentinc|apache|library)-", "", last)
    return next((image for image in IMAGES if re.fullmatch(image.names, last)), None)
