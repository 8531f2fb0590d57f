"""How a new cluster's metadata begins, and which features we have.

A *feature* is something that all nodes must be able to do before one may; its finalized level is in the metadata. The names and levels are Kafka's.
"""

from quorate.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR, ResultBuilder
from quorate.kafka.metadata.image import BROKER

METADATA_VERSION = "metadata.version"
SUPPORTED = {METADATA_VERSION: (7, 33), ELR_FEATURE: (0, 1), "group.version": (0, 1), "transaction.version": (0, 2)}
"""The least and greatest level of each feature that this program supports: metadata.version from 3.3-IV3 to 4.4-IV2."""


def first_records(builder: ResultBuilder) -> None:
    """``min.insync.replicas`` becomes a setting of the cluster, for with eligible leader replicas all controllers must agree on it."""
    for name, (_, level) in SUPPORTED.items():
        builder.add("FeatureLevelRecord", {"name": name, "feature_level": level})
    value = str(builder.get(MIN_ISR))
    builder.add("ConfigRecord", {"resource_type": BROKER, "resource_name": "", "name": MIN_ISR, "value": value})
