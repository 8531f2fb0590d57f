"""The leader's expiry of leases, sessions and lock delays."""

from quorate.kv.protocol import commands
from quorate.kv.server.expiry import ExpiryTracker
from quorate.kv.store.state_machine import KvStateMachine

_MS = 1_000_000


def machine_with(ttl_ms: int) -> tuple[KvStateMachine, int, int]:
    machine = KvStateMachine()
    machine.apply(commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, ttl_ms)))
    machine.apply(commands.pack_command(commands.OPEN_SESSION, commands.open_session_body(2 * ttl_ms)))
    return machine, next(iter(machine.leases)), next(iter(machine.sessions))


def test_lease_and_session_expire_once_without_keepalive() -> None:
    machine, lease, session = machine_with(100)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    assert expiry.deadline() == 100 * _MS
    assert expiry.due(99 * _MS) == []
    assert expiry.keep_alive(99 * _MS, lease)
    assert expiry.due(150 * _MS) == []
    (revoke,) = expiry.due(199 * _MS)
    assert revoke == commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([lease]))
    assert expiry.due(199 * _MS) == [], "the revocation has already been proposed"
    assert not expiry.keep_alive(199 * _MS, lease), "the lease has expired"
    machine.apply(revoke)
    expiry.start_timers(199 * _MS)
    (close,) = expiry.due(200 * _MS)
    machine.apply(close)
    expiry.start_timers(200 * _MS)
    assert not machine.leases
    assert not machine.sessions
    assert not expiry.keep_alive(200 * _MS, session)
    assert expiry.due(10**12) == []


def test_new_leader_restarts_all_ttls() -> None:
    machine, lease, _ = machine_with(100)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    expiry.due(90 * _MS)
    expiry.end()
    expiry.begin(1000 * _MS)
    assert expiry.due(1099 * _MS) == []
    assert expiry.keep_alive(1099 * _MS, lease)


def test_lock_delay_ends_after_lease_is_revoked() -> None:
    machine = KvStateMachine()
    machine.apply(
        commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(7, 0, commands.RELEASE_LOCKS, 50))
    )
    write = commands.Write(commands.ACQUIRE, b"lock", lease=7)
    machine.apply(commands.pack_command(commands.COMMIT, commands.commit_body([], [write])))
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    assert expiry.deadline() == -1, "a lease without a TTL lives until it is revoked"
    machine.apply(commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([7])))
    expiry.start_timers(10 * _MS)
    assert expiry.due(59 * _MS) == []
    (end,) = expiry.due(60 * _MS)
    machine.apply(end)
    assert machine.delays == {}


def test_regranted_lease_gets_a_new_timer() -> None:
    """The revocation and the new grant can be in one batch, so the leader never sees the lease absent."""
    machine = KvStateMachine()
    grant = commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(7, 100))
    machine.apply(grant)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    (revoke,) = expiry.due(100 * _MS)
    machine.apply(revoke + grant)
    expiry.start_timers(110 * _MS)
    assert expiry.keep_alive(110 * _MS, 7)
    assert expiry.due(209 * _MS) == []
    assert expiry.due(210 * _MS) == [revoke]
    # A client revokes the lease long before it expires.
    machine.apply(revoke + grant)
    expiry.start_timers(220 * _MS)
    machine.apply(revoke + commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(7, 10_000)))
    expiry.start_timers(230 * _MS)
    assert expiry.due(330 * _MS) == [], "the new lease has its own TTL"
    assert expiry.due(10_230 * _MS) == [revoke]


def test_lock_delay_restarts_when_lock_is_lost_again_in_one_batch() -> None:
    machine = KvStateMachine()
    grant = commands.grant_lease_body(7, 0, commands.RELEASE_LOCKS, 50)
    acquire = commands.commit_body([], [commands.Write(commands.ACQUIRE, b"lock", lease=7)])
    revoke = commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([7]))
    lost = commands.pack_command(commands.GRANT_LEASE, grant) + commands.pack_command(commands.COMMIT, acquire) + revoke
    machine.apply(lost)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    (end,) = expiry.due(50 * _MS)
    machine.apply(end + lost)
    expiry.start_timers(60 * _MS)
    assert expiry.due(110 * _MS) == [end]


def test_many_leases_expire_in_steps() -> None:
    machine = KvStateMachine()
    machine.apply(commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, 100)) * 2500)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    left = []
    while expiry.deadline() == 100 * _MS:
        machine.apply(b"".join(expiry.due(100 * _MS)))
        left.append(len(machine.leases))
    assert left == [1500, 500, 0]


def test_new_leader_starts_many_timers_in_steps() -> None:
    machine = KvStateMachine()
    machine.apply(commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, 100)) * 12_000)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    for now in (10 * _MS, 20 * _MS):
        assert expiry.deadline() == 0, "timers are left to start"
        expiry.start_timers(now)
    left = []
    for now in (99 * _MS, 100 * _MS, 110 * _MS, 120 * _MS):
        while 0 <= expiry.deadline() <= now:
            machine.apply(b"".join(expiry.due(now)))
        left.append(len(machine.leases))
    assert left == [12_000, 7000, 2000, 0]
