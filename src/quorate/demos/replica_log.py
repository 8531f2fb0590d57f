"""A replica's log as the page shows it: ranges of entries, the commit point, and the entries that it has lost."""

from collections.abc import Callable, Mapping
from itertools import groupby

from quorate.demos.events import EntryState, LogItem
from quorate.demos.narration import Demo, Value
from quorate.errors import QuorateError


class ReplicaLog:
    """Tracks a log that is read repeatedly. An entry counts as discarded if it disappears between two readings.

    Args:
        number_format: The format specification of a position.

    Attributes:
        entries: The label of each entry, by its position.
        committed: The position of the last committed entry.
    """

    def __init__(self, number_format: str = "d") -> None:
        self.entries: dict[int, str] = {}
        self.committed = -1
        self._discarded: list[tuple[int, str]] = []
        self._format = number_format

    def update(self, found: Mapping[int, str], last: int | None = None) -> list[int]:
        """Record the entries ``found``, except new ones after ``last``. Return the positions of discarded entries."""
        gone = [position for position, label in self.entries.items() if found.get(position) != label]
        self._discarded += [(position, self.entries.pop(position)) for position in gone]
        self.entries |= {position: label for position, label in found.items() if last is None or position <= last}
        return gone

    def ranges(self) -> list[LogItem]:
        """Return the log, with one entry for each run of consecutive positions that have the same label and state."""
        rows: list[tuple[int, str, EntryState]] = [(*entry, "discarded") for entry in sorted(self._discarded)]
        for position, label in sorted(self.entries.items()):
            rows.append((position, label, "committed" if position <= self.committed else "pending"))
        runs = []
        # Group by ``position - row``, which is constant within a run of consecutive positions.
        keyed = ((position, (position - row, label, state)) for row, (position, label, state) in enumerate(rows))
        for (_, label, state), run in groupby(keyed, key=lambda each: each[1]):
            first, *others = (position for position, _ in run)
            span = "-".join(format(position, self._format) for position in (first, *others[-1:]))
            runs.append((first, LogItem(f"{span} {label}".strip(), state)))
        return [entry for _, entry in sorted(runs, key=lambda run: run[0])]


def read_live(demo: Demo, read: Callable[[], Value], error: type[Exception] = QuorateError) -> Value:
    """Return the result of ``read``. Retry if it raises ``error``, because a running server may be writing the file."""

    def attempt() -> list[Value]:
        try:
            return [read()]
        except error:
            return []

    return demo.wait_for(attempt, "a node's state")[0]
