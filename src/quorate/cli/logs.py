"""Logging for server processes: one line per event on standard error, in the style of ZooKeeper's log."""

import argparse
import logging
from datetime import datetime

LEVELS = ("debug", "info", "warning", "error")


class _MicrosecondFormatter(logging.Formatter):
    """A formatter whose timestamps are precise enough to order the messages of several members on one machine."""

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:  # noqa: N802
        return f"{datetime.fromtimestamp(record.created):%Y-%m-%d %H:%M:%S,%f}"


def add_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--log-level",
        choices=LEVELS,
        default="info",
        help="the minimum level to log; debug adds the replication messages (default: info)",
    )


def configure(level: str, my_id: int | None) -> None:
    """Log events of ``level`` and above, tagged with the member ID ``my_id`` unless it is None."""
    # Shorten the level names WARNING and CRITICAL, which are too long for the column.
    logging.addLevelName(logging.WARNING, "WARN")
    logging.addLevelName(logging.CRITICAL, "FATAL")
    # The format has no thread or process names, so skip looking them up.
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    handler = logging.StreamHandler()
    mark = "" if my_id is None else f" [myid:{my_id}]"
    formatter = _MicrosecondFormatter if level == "debug" else logging.Formatter
    handler.setFormatter(formatter(f"%(asctime)s{mark} %(levelname)-5s %(name)s: %(message)s"))
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
