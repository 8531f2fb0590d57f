"""The comparison of the states of two members of the store."""

from hashlib import blake2b

from quorate.servers.kv.protocol.items import pack_item
from quorate.servers.kv.store.state_machine import KvStateMachine


def digest_of(machine: KvStateMachine) -> bytes:
    """Return a hash that is equal for equal states, regardless of how they were reached."""
    hashed = blake2b(digest_size=16)
    store = machine.store
    hashed.update(repr((store.revision, store.compacted, machine.next_id, machine.lease_revision)).encode())
    for key in sorted(store.keys(b"", b"")):
        # A key without readable items is kept only for a snapshot in progress, and is not part of the state.
        if readable := store.readable(key):
            hashed.update(repr([pack_item(item) for item in readable]).encode())
    for id_, session in sorted(machine.sessions.items()):
        hashed.update(repr((id_, session.ttl_ms, session.acked, sorted(session.replies.items()))).encode())
    for id_, lease in sorted(machine.leases.items()):
        state = (id_, lease.ttl_ms, lease.behaviour, lease.lock_delay_ms, lease.meta, lease.created)
        hashed.update(repr((state, sorted(lease.keys), sorted(lease.locks))).encode())
    hashed.update(repr(sorted(machine.delays.items())).encode())
    for name, intent in sorted(machine.locks.intents.items()):
        hashed.update(repr((name, intent.deadline_ms, intent.body)).encode())
    for name, outcome in sorted(machine.outcomes.of.items()):
        hashed.update(repr((name, outcome.kind, outcome.revision, outcome.until_ms)).encode())
    hashed.update(repr(sorted(machine.outcomes.tidied.items())).encode())
    for name, row in sorted(machine.tables.rows.items()):
        hashed.update(repr((name, row[:-1], sorted(row.renewals.items()))).encode())
    hashed.update(repr(sorted(machine.tables.modified.items())).encode())
    hashed.update(repr(sorted([(id_, staged.bodies) for id_, staged in machine.staged.items()])).encode())
    return hashed.digest()
