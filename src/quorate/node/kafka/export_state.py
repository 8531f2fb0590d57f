"""The files that show how far an export has come, and keep the wrong program from starting (``export``).

Apache Kafka knows nothing of Quorate's metadata log. It would start on its own old metadata, or on none, and set the
newer topics aside. But it stops at a ``.log`` file in ``__cluster_metadata-0`` whose name is not an offset, and prints
that name. ``GUARD`` and the staged snapshot are such files.
"""

import logging
import os
import re

from quorate.errors import UsageError
from quorate.node.kafka import export_offers
from quorate.runtime.process import syscalls
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.quorum import kraft_import

log = logging.getLogger(__name__)

_STAGED = re.compile(r"quorate-kafka-export-is-unfinished\.(\d+)\.(\d+)\.log")


def staged_name(end: int, epoch: int) -> str:
    """Return the name that the chosen snapshot has until the last step of the export."""
    return f"quorate-kafka-export-is-unfinished.{end}.{epoch}.log"


def staged(root: str) -> tuple[int, int] | None:
    """Return the end offset and the epoch of the staged snapshot in this metadata directory, if there is one."""
    try:
        names = os.listdir(f"{root}/{kraft_import.FOLDER}")
    except OSError:
        return None  # Either the directory is new, or the code that reads it next will report the error.
    return next(((int(found[1]), int(found[2])) for found in map(_STAGED.fullmatch, names) if found), None)


def require_no_export(root: str) -> None:
    """Raise UsageError if an export has begun in this metadata directory, and is not finished."""
    unfinished = "the export to Apache Kafka is not finished: run quorate kafka --export again"
    if staged(root) is not None:
        raise UsageError(f"{root}/{kraft_import.FOLDER}: {unfinished}. Either program can start afterwards")
    if os.path.isdir(offers := f"{root}/{export_offers.FOLDER}"):
        raise UsageError(
            f"{offers}: {unfinished}. Either program can start afterwards. To cancel the export instead, remove this"
            " folder on every controller, but only if all of them still have it, and none has a file"
            f" {kraft_import.FOLDER}/quorate-kafka-export-is-unfinished.*"
        )


class Guard:
    """A ``MetadataListener`` that creates ``GUARD`` in the metadata directory ``root`` once there is metadata."""

    def __init__(self, root: str) -> None:
        self._folder = f"{root}/{kraft_import.FOLDER}"
        self._done = False

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._done or image.offset < 0:
            return
        self._done = True
        path = f"{self._folder}/{kraft_import.GUARD}"
        try:
            if not os.path.exists(path):
                os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644))
                folder = os.open(self._folder, os.O_RDONLY)
                try:
                    syscalls.fsync(folder)
                finally:
                    os.close(folder)
        except OSError as error:
            log.warning("%s: %s; Apache Kafka could start here without an export", path, error.strerror)
