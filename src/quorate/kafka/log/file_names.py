"""Names of folders and files, as Kafka has them."""

import re
from typing import Final

LOG: Final = ".log"
INDEX: Final = ".index"
TIME_INDEX: Final = ".timeindex"
ABORTED: Final = ".txnindex"
SNAPSHOT: Final = ".snapshot"
SEGMENT_FILES: Final = (LOG, INDEX, TIME_INDEX, ABORTED)

DELETED: Final = ".deleted"
"""To be removed: nothing needs the file any more, but for who reads it just now."""
REPLACED: Final = ".old" + DELETED
"""As ``DELETED``, for a segment that was compacted or truncated. Only retention leaves ``.log.deleted``."""
CLEANED: Final = ".cleaned"
"""Written by a compaction that has not ended."""
SWAP: Final = ".swap"
"""A whole compacted segment, about to take the place of the segments it was made from."""
TEMPORARY: Final = ".tmp"

EPOCHS: Final = "leader-epoch-checkpoint"
METADATA: Final = "partition.metadata"
MANIFEST: Final = "quorate-manifest" + DELETED
"""Apache Kafka removes files with this suffix when it opens a log. So a manifest never outlives Kafka's changes."""
WRITTEN_EPOCH: Final = "quorate-epoch" + DELETED
"""Evidence for the fields of a batch that no CRC covers: the last leader epoch, and the end of the last gap."""

CLEAN_SHUTDOWN: Final = ".kafka_cleanshutdown"
HIGH_WATERMARKS: Final = "replication-offset-checkpoint"
RECOVERY_POINTS: Final = "recovery-point-offset-checkpoint"
START_OFFSETS: Final = "log-start-offset-checkpoint"
CLEANED_OFFSETS: Final = "cleaner-offset-checkpoint"
METADATA_OFFSET: Final = "quorate-metadata-offset"
"""Not one of Kafka's files: the highest offset of the cluster's metadata that was applied to the directory's logs."""
TOPIC_IDS: Final = "quorate-topic-ids"
"""Not one of Kafka's files: the topic id to which each entry of the other checkpoints belongs."""

DELETE: Final = "-delete"
"""Ends the name of a partition's folder that is to be removed."""
STRAY: Final = "-stray"
"""Ends the name of a partition's folder that is set aside. Only the operator removes it."""
_DELETED_FOLDER: Final = re.compile(rf".+-\d+\.[0-9a-f]{{32}}{DELETE}")


def folder_of(topic: str, partition: int) -> str:
    return f"{topic}-{partition}"


def retired_folder(folder: str, unique: str, ending: str) -> str:
    """As long as a file name may be: the topic's name gives way (a name has 249 characters at most)."""
    topic, _, partition = folder.rpartition("-")
    suffix = f"-{partition}.{unique}{ending}"
    return f"{topic[: 255 - len(suffix)]}{suffix}"


def is_deleted(folder: str) -> bool:
    return _DELETED_FOLDER.fullmatch(folder) is not None


def parse_folder(folder: str) -> tuple[str, int] | None:
    """Topic and partition; None if it is no partition's folder."""
    topic, _, partition = folder.rpartition("-")
    if not topic or not partition.isascii() or not partition.isdigit() or partition != str(int(partition)):
        return None
    return topic, int(partition)


def path_of(folder: str, base: int, suffix: str) -> str:
    return f"{folder}/{base:020d}{suffix}"


def damaged_path(path: str, now_ms: int) -> str:
    """The name under which a segment's file, or a part of it, is set aside."""
    return f"{path}.{now_ms}.damaged"


def base_of(name: str) -> int | None:
    """The offset in a file's name."""
    digits = name[:20]
    return int(digits) if len(digits) == 20 and digits.isascii() and digits.isdigit() and name[20:21] == "." else None
