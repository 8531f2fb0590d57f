"""The first records of a new cluster, and the supported features.

A *feature* is a capability that all nodes must support before any may use it. Its finalized level is in the metadata.
The names and levels are Kafka's.
"""

from quorate.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR, ResultBuilder
from quorate.kafka.metadata.image import BROKER

METADATA_VERSION = "metadata.version"
SUPPORTED = {METADATA_VERSION: (7, 33), ELR_FEATURE: (0, 1), "group.version": (0, 1), "transaction.version": (0, 2)}
"""The lowest and highest supported level of each feature. metadata.version ranges from 3.3-IV3 to 4.4-IV2."""


def first_records(builder: ResultBuilder) -> None:
    """Finalize every feature at its highest level, and make ``min.insync.replicas`` a cluster default.

    With eligible leader replicas, all controllers must agree on that value.
    """
    for name, (_, level) in SUPPORTED.items():
        builder.add("FeatureLevelRecord", {"name": name, "feature_level": level})
    value = str(builder.get(MIN_ISR))
    builder.add("ConfigRecord", {"resource_type": BROKER, "resource_name": "", "name": MIN_ISR, "value": value})
