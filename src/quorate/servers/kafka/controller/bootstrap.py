"""The first records of a new cluster, and the supported features.

A *feature* is a capability that all nodes must support before any may use it. Its finalized level is in the metadata.
The names and levels are Kafka's.
"""

from quorate.servers.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR, ResultBuilder
from quorate.servers.kafka.metadata.image import BROKER, MetadataImage
from quorate.servers.kafka.metadata.snapshot import records_of

METADATA_VERSION = "metadata.version"
SUPPORTED = {METADATA_VERSION: (7, 33), ELR_FEATURE: (0, 1), "group.version": (0, 1), "transaction.version": (0, 2)}
"""The lowest and highest supported level of each feature. metadata.version ranges from 3.3-IV3 to 4.4-IV2."""


def first_records(builder: ResultBuilder, formatted: MetadataImage) -> None:
    """Add the features and users that ``kafka-storage format`` wrote, or every feature at its highest level.

    With eligible leader replicas, ``min.insync.replicas`` becomes a cluster default, because all controllers and
    brokers must agree on it.
    """
    if METADATA_VERSION not in formatted.features:
        formatted.features = {name: level for name, (_, level) in SUPPORTED.items()}
    builder.records += records_of(formatted)
    if ELR_FEATURE not in formatted.features:
        return
    value = str(builder.get(MIN_ISR))
    builder.add("ConfigRecord", {"resource_type": BROKER, "resource_name": "", "name": MIN_ISR, "value": value})
