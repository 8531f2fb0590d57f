"""The time limits of a transactional id: the transaction timeout, and the expiration of an unused id.

``TransactionShard`` applies both rules periodically to the ids that have no write in flight. All times are in
milliseconds, and ``now`` is the wall clock.
"""

from quorate.servers.kafka.coordinator.transaction.metadata import ONGOING, TransactionMetadata
from quorate.servers.kafka.coordinator.transaction.transitions import ENDING

_NO_TIMEOUT = (1 << 31) - 1
"""The timeout of a transaction that waits for an external coordinator (KIP-939). It never times out."""


def has_timed_out(state: TransactionMetadata, now: int) -> bool:
    """Return whether the transaction has been open for longer than its producer's ``transaction.timeout.ms``.

    The coordinator then aborts it and bumps the producer epoch (``transitions.fence``).
    """
    return state.status == ONGOING and state.timeout != _NO_TIMEOUT and state.started + state.timeout < now


def has_expired(state: TransactionMetadata, now: int, expiration: int) -> bool:
    """Return whether the id has no transaction and was unused for ``transactional.id.expiration.ms``.

    The coordinator then deletes it with a tombstone.
    """
    idle = state.status != ONGOING and state.status not in ENDING
    return idle and state.updated + expiration <= now
