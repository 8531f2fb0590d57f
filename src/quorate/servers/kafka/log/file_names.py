"""The names of the subdirectories and files in a log directory (Kafka's ``LogFileUtils``)."""

import re
from typing import Final

LOG: Final = ".log"
INDEX: Final = ".index"
TIME_INDEX: Final = ".timeindex"
ABORTED: Final = ".txnindex"
SNAPSHOT: Final = ".snapshot"
SEGMENT_FILES: Final = (LOG, INDEX, TIME_INDEX, ABORTED)

DELETED: Final = ".deleted"
"""The suffix of a file that awaits deletion. Only reads in progress still need it."""
REPLACED: Final = ".old" + DELETED
"""The same for a segment that was compacted or truncated. Only retention creates ``.log.deleted`` files."""
CLEANED: Final = ".cleaned"
"""The suffix of the output of an unfinished compaction."""
SWAP: Final = ".swap"
"""The suffix of a complete cleaned segment that is about to replace its source segments."""
TEMPORARY: Final = ".tmp"

EPOCHS: Final = "leader-epoch-checkpoint"
METADATA: Final = "partition.metadata"
MANIFEST: Final = "quorate-manifest" + DELETED
"""The name of the manifest file.

Apache Kafka deletes files with this suffix when it opens a log, so no outdated manifest remains after Kafka has changed
the log.
"""
WRITTEN_EPOCH: Final = "quorate-epoch" + DELETED
"""The file that records the last leader epoch, and the end of the last gap between offsets.

It is used to verify the batch fields that no CRC covers.
"""
REJOINED: Final = "quorate-rejoined"
"""The empty file with which ``quorate rejoin`` marks a log that was written under another history of the metadata."""
UNEXPECTED: Final = "quorate-unexpected"
"""An empty file that marks a stray directory as unexpected: no deletion or reassignment explains its records."""
DAMAGED: Final = ".damaged"
"""The suffix of a file that is *set aside*: its records are removed from the log, but kept on disk."""
TAIL: Final = ".tail" + DAMAGED
"""The suffix of a log's tail that was set aside, if a crash or a failover explains its removal.

Such records were not synced, or were not known to be committed.
"""

CLEAN_SHUTDOWN: Final = ".kafka_cleanshutdown"
HIGH_WATERMARKS: Final = "replication-offset-checkpoint"
RECOVERY_POINTS: Final = "recovery-point-offset-checkpoint"
START_OFFSETS: Final = "log-start-offset-checkpoint"
CLEANED_OFFSETS: Final = "cleaner-offset-checkpoint"
METADATA_POSITION: Final = "quorate-metadata-position"
"""A file that only Quorate has: the position of the newest metadata that was applied to the directory's logs."""
TOPIC_IDS: Final = "quorate-topic-ids"
"""A file that only Quorate has: the topic id for each entry of the other checkpoints."""

DELETE: Final = "-delete"
"""The suffix of a partition directory that awaits deletion."""
STRAY: Final = "-stray"
"""The suffix of a partition directory that is set aside. Only the operator deletes it."""
FUTURE: Final = "-future"
"""The suffix of the copy that a move between log directories writes."""
_FUTURE_FOLDER: Final = re.compile(rf"(.+)\.[0-9a-f]{{32}}{FUTURE}")
_DELETED_FOLDER: Final = re.compile(rf".+-\d+\.[0-9a-f]{{32}}{DELETE}")


def folder_of(topic: str, partition: int) -> str:
    return f"{topic}-{partition}"


def retired_folder(folder: str, unique: str, ending: str) -> str:
    """Return the name for a deleted, stray or future directory. The topic is cut to fit into 255 characters."""
    topic, _, partition = folder.rpartition("-")
    suffix = f"-{partition}.{unique}{ending}"
    return f"{topic[: 255 - len(suffix)]}{suffix}"


def is_deleted(folder: str) -> bool:
    return _DELETED_FOLDER.fullmatch(folder) is not None


def parse_folder(folder: str) -> tuple[str, int] | None:
    """Return the topic and partition in a directory name, or None if it is not a partition directory."""
    topic, _, partition = folder.rpartition("-")
    if not topic or not partition.isascii() or not partition.isdigit() or partition != str(int(partition)):
        return None
    return topic, int(partition)


def parse_future(folder: str) -> tuple[str, int] | None:
    """Return the topic and partition in the name of a move's copy, or None for any other name."""
    match = _FUTURE_FOLDER.fullmatch(folder)
    return parse_folder(match[1]) if match else None


def path_of(folder: str, base: int, suffix: str) -> str:
    return f"{folder}/{base:020d}{suffix}"


def base_of(name: str) -> int | None:
    """Return the base offset in a file name, or None if it has none."""
    digits = name[:20]
    return int(digits) if len(digits) == 20 and digits.isascii() and digits.isdigit() and name[20:21] == "." else None
