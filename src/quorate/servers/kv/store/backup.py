"""Turns the store's state from a backup into the initial state of a new cluster."""

from typing import Final

from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.store.state_machine import KvStateMachine

SKIPPED: Final = 1 << 40
"""The amount by which a restore advances the revision if the clock is behind it.

It is more than the old cluster can have used up after the backup was taken.
"""
_ORIGIN: Final = 1_577_836_800 * SECOND
"""2020-01-01, as the time since 1970."""
_REVISION_INTERVAL: Final = 1 * MICROSECOND
"""A cluster needs more time than this for a revision. Revisions fit in the 53 bits of a JSON number for 285 years."""


def revision_at(wall_ms: int) -> int:
    """Return a revision that no cluster has reached at this time, even one that was restored earlier."""
    return (wall_ms * MILLISECOND - _ORIGIN) // _REVISION_INTERVAL


def restored_revision(saved: int, wall_ms: int) -> int:
    """Return the revision at which a store continues if it is restored from the revision ``saved`` at this time."""
    by_clock = revision_at(wall_ms)
    return by_clock if by_clock > saved else saved + SKIPPED


def renew(machine: KvStateMachine, wall_ms: int) -> None:
    """Advance all counters, so that no number that a client saw in the old cluster is reused with another meaning.

    This covers versions, revisions, lease ids and lock indexes. Sessions and leases end as if they had expired, and the
    history before the backup is compacted.
    """
    machine.apply(commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body(list(machine.sessions))))
    machine.apply(commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body(list(machine.leases))))
    store = machine.store
    revision = store.revision = restored_revision(store.revision, wall_ms)
    store.compact(store.revision)
    for key, item in store.current.items():
        store.current[key] = StoredItem(
            key, item.value, revision, item.created, item.modified, flags=item.flags, lock_index=revision
        )
    machine.next_id = max(machine.next_id, revision)
    machine.lease_revision = store.revision
