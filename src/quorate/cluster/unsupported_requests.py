"""Finds the lines in the brokers' logs that explain why a client's request was not served."""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from quorate.cluster.member import LOG
from quorate.common.health import UNSUPPORTED_REQUEST
from quorate.common.time_units import MILLISECOND, SECOND

_POLL_INTERVAL: Final = 500 * MILLISECOND
_MAX_LINES: Final = 10
"""The maximum number of explanations to report. There could be many if each client uses a different ID."""


def explanations(lines: Iterable[str]) -> list[str]:
    """Return the distinct explanations in these lines of a log."""
    return list(dict.fromkeys(filter(None, (line.partition(UNSUPPORTED_REQUEST)[2] for line in lines))))


@contextmanager
def reported(data_dir: str, report: Callable[[str], None]) -> Iterator[None]:
    """Call ``report`` once for each distinct explanation that a broker logs during the block.

    A thread polls the logs while the block runs, because the client may retry forever and never let the block end.
    """
    offsets = {path: path.stat().st_size for path in Path(data_dir).glob(f"kafka/*/{LOG}")}
    shown: set[str] = set()
    ended = threading.Event()

    def poll() -> None:
        for path, offset in offsets.items():
            with suppress(OSError), path.open("rb") as file:  # `quorate down` removes a temporary directory.
                file.seek(offset)
                lines, newline, _ = file.read().rpartition(b"\n")
                offsets[path] += len(lines) + len(newline)
                for text in explanations(lines.decode(errors="replace").splitlines()):
                    if text not in shown and len(shown) < _MAX_LINES:
                        shown.add(text)
                        report(text)

    def follow() -> None:
        while not ended.wait(_POLL_INTERVAL / SECOND):
            poll()

    thread = threading.Thread(target=follow, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
        poll()
