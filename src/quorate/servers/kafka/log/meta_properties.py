"""A log directory's ``meta.properties``, and the ``.kafka_cleanshutdown`` file that a clean shutdown leaves."""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from datetime import UTC, datetime
from typing import Final

from quorate.common import properties
from quorate.common.disk import Disk
from quorate.errors import UsageError
from quorate.servers.kafka.log.file_names import CLEAN_SHUTDOWN

PROPERTIES: Final = "meta.properties"


class MetaProperties:
    """The identity of a log directory.

    ``cluster_id`` is the text from the file. ``directory_id`` has 16 bytes, which the file holds as 22 characters of
    URL-safe Base64. It is empty if Kafka before 3.7 wrote the file. ``version`` is 0 if a broker with ZooKeeper wrote
    it; ``node_id`` may then be -1 for unknown.
    """

    def __init__(self, node_id: int, cluster_id: str, directory_id: bytes, version: int = 1) -> None:
        self.node_id = node_id
        self.cluster_id = cluster_id
        self.directory_id = directory_id
        self.version = version


def read_meta_properties(disk: Disk) -> MetaProperties | None:
    """Read ``meta.properties``, or return None if the directory was never formatted.

    Raises:
        StorageError: The file cannot be read.
        UsageError: The file is malformed.
    """
    if not disk.exists(PROPERTIES):
        return None
    text = disk.read(PROPERTIES).decode("latin-1")
    values = {found.key: found.value for found in properties.parse(text, PROPERTIES)}
    version = values.get("version", "0")
    if version not in ("0", "1"):
        raise UsageError(f"{PROPERTIES}: version is {version}, expected 0 or 1")
    try:
        node_id = int(values["node.id"] if version == "1" else values.get("broker.id", "-1"))
        directory = id_from(values["directory.id"]) if "directory.id" in values else b""
        # Kafka replaces the reserved ids, which are the numbers below 100.
        directory = directory if int.from_bytes(directory) >= 100 else b""
        return MetaProperties(node_id, values["cluster.id"], directory, int(version))
    except KeyError as error:
        raise UsageError(f"{PROPERTIES}: {error.args[0]} is missing") from None
    except ValueError as error:
        raise UsageError(f"{PROPERTIES}: {error}") from None


def pack_meta_properties(identity: MetaProperties, now_ms: int) -> bytes:
    date = datetime.fromtimestamp(now_ms // 1000, UTC).strftime("%a %b %d %H:%M:%S UTC %Y")
    return (
        f"#\n#{date}\nnode.id={identity.node_id}\ndirectory.id={id_text(identity.directory_id)}\n"
        f"version=1\ncluster.id={properties.escape(identity.cluster_id)}\n"
    ).encode()


def id_text(value: bytes) -> str:
    """Format a 16-byte id as Kafka's ``Uuid`` does."""
    return urlsafe_b64encode(value)[:22].decode()


def id_from(text: str) -> bytes:
    """Parse an id in the format of ``id_text``. Raises ValueError."""
    value = urlsafe_b64decode(f"{text}==") if len(text) == 22 else b""
    if len(value) != 16:
        raise ValueError(f"'{text}' is not a valid id, expected 22 characters of Base64")
    return value


def read_clean_shutdown(disk: Disk) -> int | None:
    """Return the broker epoch of the previous shutdown, or None if that was not clean. Raises StorageError.

    The result is -1 if the file does not contain an epoch.
    """
    if not disk.exists(CLEAN_SHUTDOWN):
        return None
    try:
        return int(json.loads(disk.read(CLEAN_SHUTDOWN))["brokerEpoch"])
    except ValueError, KeyError, TypeError:
        return -1


def pack_clean_shutdown(broker_epoch: int) -> bytes:
    return json.dumps({"version": 0, "brokerEpoch": broker_epoch}, separators=(",", ":")).encode()
