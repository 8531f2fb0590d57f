"""The units of time.

A duration is an integer of nanoseconds, like Go's ``time.Duration``, and is written with a unit: ``5 * SECOND``. Divide
it only where it passes into code that has another unit: ``/ SECOND`` for the standard library and the public Python
APIs, and ``// MILLISECOND`` for wire formats, disk formats and the settings of the originals.
"""

from typing import Final

MICROSECOND: Final = 1_000
MILLISECOND: Final = 1_000 * MICROSECOND
SECOND: Final = 1_000 * MILLISECOND
MINUTE: Final = 60 * SECOND
HOUR: Final = 60 * MINUTE
DAY: Final = 24 * HOUR
