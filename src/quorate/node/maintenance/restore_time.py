"""Chooses the time of a restore, from which the new cluster's zxids and revisions are derived.

A later restore has a later time, so it cannot repeat the numbers of an earlier one. All members of one cluster need the
same numbers, but each is restored by its own command, so the operator passes the same time to each. Times are in Unix
seconds.

A zxid's epoch becomes the seconds since 2020. The store's revision, lease ids, versions and lock indexes become the
microseconds since 2020. These grow faster than a cluster uses them. A single member, the admin server, and Consul's
snapshots and ``peers.json`` use their own clock. Members that were given different times have different histories, and
refuse each other.
"""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.common.time_units import MINUTE, SECOND
from quorate.errors import UsageError
from quorate.runtime.disk import atomic_write

FILE: Final = "quorate.restored"
"""The file in the data directory that has the time of its last restore, as text."""
_AGE_MAX: Final = 15 * MINUTE
"""The time that the operator has to begin on all members. An older time probably comes from an earlier restore."""
_CLOCK_ERROR: Final = 1 * MINUTE


def choose(given: int | None, members: int, data_dir: str) -> int:
    """Return the time of this restore.

    Args:
        given: The value of ``--time``, if any.
        members: The number of members of the new cluster.
        data_dir: The data directory of the member that is restored.

    Raises:
        UsageError: The time is missing although there are several members, or it may be that of an earlier restore.
    """
    now = time.time()
    remedy = f"Restore every member with --time {int(now) + 1}"
    if given is None and members > 1:
        raise UsageError(f"all {members} members must continue with the same numbers, which come from a time. {remedy}")
    chosen = int(now) + 1 if given is None else given
    if not -_CLOCK_ERROR <= (now - chosen) * SECOND <= _AGE_MAX:
        raise UsageError(f"--time {chosen} is not within the last {_AGE_MAX // MINUTE} minutes. {remedy}")
    if chosen <= (last := _last(data_dir)):
        raise UsageError(
            f"{data_dir} was already restored with the time {last}, so the time {chosen} could repeat its numbers."
            f" {remedy if now >= last else 'Check the clock of this machine'}"
        )
    # Wait until the time has come, so that the next restore gets a later one.
    time.sleep(max(chosen - now, 0))
    return chosen


def require_after_backup(is_later: bool, backup: str) -> None:
    """Raise UsageError unless the numbers of this restore are above those in the backup."""
    if not is_later:
        raise UsageError(
            f"{backup} has numbers from a later time than this restore. Check the clock, and use the current time"
        )


def record(data_dir: str, chosen: int) -> None:
    """Note that the directory has been restored with this time. Raises OSError."""
    atomic_write.replace(str(Path(data_dir, FILE)), b"%d\n" % chosen, 0o600)


def _last(data_dir: str) -> int:
    with suppress(OSError, ValueError):
        return int(Path(data_dir, FILE).read_bytes())
    return 0
