"""UpdateFeatures (KIP-584): changes of finalized feature levels. Mirrors Kafka's ``FeatureControlManager``."""

from quorate.servers.kafka.controller.bootstrap import METADATA_VERSION, SUPPORTED
from quorate.servers.kafka.controller.configs import clear_elr
from quorate.servers.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR, ResultBuilder, result
from quorate.servers.kafka.metadata.image import BROKER
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE = 1, 2, 3


def update_features(builder: ResultBuilder, request: Message) -> Message:
    """Handle UpdateFeatures. Either all updates are applied, or none."""
    kept = len(builder.records)
    try:
        for row in request["feature_updates"]:
            _update_feature(builder, row["feature"], row["max_version_level"], row["upgrade_type"])
    except KafkaError as error:
        del builder.records[kept:]
        text = f"The update failed for all features since the following feature had an error: {error.message}"
        return {"error_code": error.code, "error_message": text, "results": []}
    done = [
        {"feature": row["feature"], "error_code": ErrorCode.NONE, "error_message": "NONE"}
        for row in request["feature_updates"]
    ]
    return {**result(), "results": done}


def _update_feature(builder: ResultBuilder, name: str, level: int, kind: int) -> None:
    reason = None
    current = builder.image.features.get(name, 0)
    min_level, max_level = SUPPORTED.get(name, (0, 0))
    if kind not in (UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE):
        reason = "The controller does not support the given upgrade type."
    elif level < 0:
        reason = "A feature version cannot be less than 0."
    elif name not in SUPPORTED:
        reason = f"Local controller {builder.get('node.id')} does not support this feature."
    elif not min_level <= level <= max_level:
        reason = f"Local controller {builder.get('node.id')} only supports versions {min_level}-{max_level}"
    elif level < current and kind == UPGRADE:
        reason = (
            "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe "
            "downgrade."
        )
    elif level > current and kind != UPGRADE:
        reason = "Can't downgrade to a newer version."
    elif level < current and name == METADATA_VERSION:
        raise KafkaError(
            ErrorCode.INVALID_UPDATE_VERSION,
            f"Unsupported metadata.version downgrade from {current} to {level}. "
            "Refusing to perform the requested downgrade because it might delete metadata information.",
        )
    for broker in builder.image.brokers.values():
        min_level, max_level = broker.features.get(name, (0, 0))
        if not reason and not min_level <= level <= max_level:
            reason = f"Broker {broker.id} only supports versions {min_level}-{max_level}"
    if reason:
        raise KafkaError(
            ErrorCode.INVALID_UPDATE_VERSION, f"Invalid update version {level} for feature {name}. {reason}"
        )
    if level != current:
        builder.add("FeatureLevelRecord", {"name": name, "feature_level": level})
        if name == ELR_FEATURE and level:
            _unify_min_isr(builder)


def _unify_min_isr(builder: ResultBuilder) -> None:
    """Give the cluster one default ``min.insync.replicas``, as Kafka does.

    Leaders and controllers must agree on which replicas are eligible.
    """
    image = builder.image
    record = {"resource_type": BROKER, "name": MIN_ISR}
    if MIN_ISR not in image.config(BROKER, ""):
        builder.add("ConfigRecord", {**record, "resource_name": "", "value": str(builder.get(MIN_ISR))})
    for (type_, name), values in image.configs.items():
        if type_ == BROKER and name and MIN_ISR in values:
            builder.add("ConfigRecord", {**record, "resource_name": name, "value": None})
    clear_elr(builder, "", None)
