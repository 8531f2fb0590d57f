"""The known damage of an open log: the records that are corrupt or missing."""

from logging import getLogger

from quorate.servers.kafka.log.damage import Damage, SetAsideSegments
from quorate.servers.kafka.log.file_names import ABORTED, path_of
from quorate.servers.kafka.log.files.segments import LogSegments

logger = getLogger(__name__)


class LogHealth:
    """A log's known losses: corrupt ranges, records missing from its end, and lost transaction markers.

    New damage is reported through ``LogFiles``, which also notifies the replica. The manifest stores ``expected_end``
    and ``unresolved``, because the files do not show them. Other damage is found again after a restart.

    Invariants:
        - ``damage`` and ``unresolved`` end after the log start offset.
        - These two fields are cleared only by a repair, or when their offsets are removed from the log.
        - Only a repair or ``accept_loss`` clears ``expected_end``. A truncation does not.
    """

    __slots__ = (
        "_reported",
        "_segments",
        "checkpointed_end",
        "credible_epoch",
        "damage",
        "expected_end",
        "lacks_records",
        "rejoined",
        "set_aside",
        "unresolved",
    )

    def __init__(self, segments: LogSegments) -> None:
        self._segments = segments
        self.damage: Damage | None = None
        """The known damage with the lowest offset."""
        self.unresolved: Damage | None = None
        """The offset range of the transactions whose markers may have been in a damaged range."""
        self.expected_end = -1
        """If not -1, records were lost from the end, and offsets before this one must not be assigned again."""
        self.checkpointed_end = 0
        """The offset that the log had reached before this start, if it is beyond the end that was found."""
        self.lacks_records = False
        """Whether the log was repaired or created anew after a loss of records, and has not caught up since.

        The manifest stores this too.
        """
        self.credible_epoch: int | None = None
        """The last valid leader epoch if the newer ones are corrupt, or None."""
        self.rejoined = False
        """Whether ``quorate rejoin`` has marked the log with the file ``REJOINED``.

        Such a log may lack records, or have different records in the same leader epochs.
        """
        self.set_aside: tuple[SetAsideSegments, ...] = ()
        """The segments that repairs have set aside since this process started."""
        self._reported: set[tuple[str, int]] = set()
        """The paths and positions of the damage that was logged."""

    def add(self, damage: Damage) -> bool:
        """Record a corrupt range, and return whether it is now the log's first damage. Each location is logged once."""
        if (damage.path, damage.position) not in self._reported:
            self._reported.add((damage.path, damage.position))
            logger.error("%s", damage)
        if self.damage is not None and self.damage.offset <= damage.offset:
            return False
        self.damage = damage
        return True

    def add_unresolved(self, first: int, end: int) -> Damage:
        """Widen ``unresolved`` to the offsets from ``first`` up to ``end``, and return it."""
        if self.unresolved is not None:
            first, end = min(first, self.unresolved.offset), max(end, self.unresolved.end)
        reason = f"transaction markers may be lost, so the outcome of the records before offset {end} is unknown"
        segment = self._segments.containing(first)
        self.unresolved = Damage(path_of(segment.folder, segment.base_offset, ABORTED), 0, first, end, reason)
        return self.unresolved

    def add_incomplete(self, end: int, expected_end: int, reason: str) -> None:
        """Record that the log ends too early.

        Args:
            end: The log end offset.
            expected_end: The offset that the log had reached, as far as is known.
            reason: The evidence for the loss, for the error message.
        """
        segment = self._segments.active
        logger.error("%s ends at byte %d, offset %d, but %s", segment.path, segment.size, end, reason)
        self.expected_end = max(expected_end, end)

    def distrust_epochs_after(self, epoch: int) -> None:
        """Record that the leader epochs after ``epoch`` are a result of ``damage``."""
        self.credible_epoch = epoch

    def add_set_aside(self, segments: SetAsideSegments) -> None:
        """Record the segments that a repair has renamed."""
        self.set_aside += (segments,)

    def take_set_aside(self) -> tuple[SetAsideSegments, ...]:
        """Return ``set_aside``, and clear it."""
        repairs, self.set_aside = self.set_aside, ()
        return repairs

    def forget_before(self, start: int) -> Damage | None:
        """Clear the damage that lies before the log start offset ``start``. Return ``unresolved`` if it was cleared."""
        if self.damage is not None and self.damage.end <= start:
            self.damage = None
        unresolved = self.unresolved
        if unresolved is None or unresolved.end > start:
            return None
        self.unresolved = None
        return unresolved

    def accept_loss(self) -> int:
        """Clear ``lacks_records`` and ``expected_end``, and return the previous value of ``expected_end``."""
        self.lacks_records = False
        expected, self.expected_end = self.expected_end, -1
        return expected

    def reset(self) -> None:
        """Record that all batches were removed, and with them the corrupt ones."""
        self.damage = self.unresolved = None

    def repaired(self) -> None:
        """Clear all damage."""
        self.reset()
        self.expected_end, self.credible_epoch = -1, None
        self._reported.clear()
