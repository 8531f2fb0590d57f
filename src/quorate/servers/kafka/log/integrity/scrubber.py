"""The scrubber reads all logs of a directory in the background, to find damage before a consumer reaches it."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.reader import read_aborted, read_verified, retry_until_stable
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.volume import Steps, Volume
from quorate.servers.kafka.protocol import KafkaError

_STEP_BYTES: Final = 1 << 18


class Scrubber:
    """The scrubber of one directory.

    ``rate`` is the maximum read rate in bytes per second. ``bytes_read`` and ``passes`` count its progress.
    """

    def __init__(self, volume: Volume, logs: Mapping[tuple[str, int], PartitionLog], rate: int) -> None:
        self._volume = volume
        self._logs = logs
        self._rate = rate
        self.bytes_read = 0
        self.passes = 0

    def run(self, delay_ms: int, interval_ms: int) -> Steps:
        """Run the first pass after ``delay_ms``, and wait ``interval_ms`` after each pass."""
        volume = self._volume
        yield volume.sleep(delay_ms)
        while volume.error is None:
            logs = [log for log in self._logs.values() if log.segments.size]
            # Shuffle the logs, so that a broker that restarts before a pass completes does not always read the same
            # ones.
            volume.env.random.shuffle(logs)
            for log in logs:
                yield from self._scrub(log)
            self.passes += 1
            yield volume.sleep(interval_ms)

    def _scrub(self, log: PartitionLog) -> Steps:
        """Verify one log. ``retry_until_stable`` reports any damage to the log."""
        volume = self._volume
        offset, end = 0, log.written_offset
        while (offset := max(offset, log.start_offset)) < min(end, log.written_offset) and volume.error is None:
            try:
                found = yield from retry_until_stable(log, partial(read_verified, log, offset, _STEP_BYTES, end, True))
            except DamageError as error:
                offset = max(error.damage.end, offset + 1)
                continue
            except KafkaError:
                return  # the log was deleted or truncated
            offset = found.end if found.length else end
            self.bytes_read += found.length
            yield volume.sleep(found.length * 1000 // self._rate + 1)
        for segment in [segment for segment in log.segments.all if segment.aborted]:
            try:
                yield from retry_until_stable(log, partial(_verify_aborted, log, segment))
            except KafkaError:
                return


def _verify_aborted(log: PartitionLog, segment: LogSegment) -> Steps:
    if segment in log.segments.all and log.volume.error is None:
        yield from read_aborted(log, segment, lambda entries: None)
