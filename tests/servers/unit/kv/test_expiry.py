"""The leader's expiry of leases, sessions and lock delays."""

from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.server.expiry import ExpiryTracker
from quorate.servers.kv.store.state_machine import KvStateMachine


def machine_with(ttl_ms: int) -> tuple[KvStateMachine, int, int]:
    machine = KvStateMachine()
    machine.apply(commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, ttl_ms)))
    machine.apply(commands.pack_command(commands.OPEN_SESSION, commands.open_session_body(2 * ttl_ms)))
    return machine, next(iter(machine.leases)), next(iter(machine.sessions))


def test_lease_and_session_expire_once_without_keepalive() -> None:
    machine, lease, session = machine_with(100)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    assert expiry.deadline() == 100 * MILLISECOND
    assert expiry.due(99 * MILLISECOND) == []
    assert expiry.keep_alive(99 * MILLISECOND, lease)
    assert expiry.due(150 * MILLISECOND) == []
    (revoke,) = expiry.due(199 * MILLISECOND)
    assert revoke == commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([lease]))
    assert expiry.due(199 * MILLISECOND) == [], "the revocation has already been proposed"
    assert not expiry.keep_alive(199 * MILLISECOND, lease), "the lease has expired"
    machine.apply(revoke)
    expiry.start_timers(199 * MILLISECOND)
    (close,) = expiry.due(200 * MILLISECOND)
    machine.apply(close)
    expiry.start_timers(200 * MILLISECOND)
    assert not machine.leases
    assert not machine.sessions
    assert not expiry.keep_alive(200 * MILLISECOND, session)
    assert expiry.due(10**12) == []


def test_new_leader_restarts_all_ttls() -> None:
    machine, lease, _ = machine_with(100)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    expiry.due(90 * MILLISECOND)
    expiry.end()
    expiry.begin(1000 * MILLISECOND)
    assert expiry.due(1099 * MILLISECOND) == []
    assert expiry.keep_alive(1099 * MILLISECOND, lease)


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
    expiry.start_timers(10 * MILLISECOND)
    assert expiry.due(59 * MILLISECOND) == []
    (end,) = expiry.due(60 * MILLISECOND)
    machine.apply(end)
    assert machine.delays == {}


def test_regranted_lease_gets_a_new_timer() -> None:
    """The revocation and the new grant can be in one batch, so the leader never sees the lease absent."""
    machine = KvStateMachine()
    grant = commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(7, 100))
    machine.apply(grant)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    (revoke,) = expiry.due(100 * MILLISECOND)
    machine.apply(revoke + grant)
    expiry.start_timers(110 * MILLISECOND)
    assert expiry.keep_alive(110 * MILLISECOND, 7)
    assert expiry.due(209 * MILLISECOND) == []
    assert expiry.due(210 * MILLISECOND) == [revoke]
    # A client revokes the lease long before it expires.
    machine.apply(revoke + grant)
    expiry.start_timers(220 * MILLISECOND)
    machine.apply(revoke + commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(7, 10_000)))
    expiry.start_timers(230 * MILLISECOND)
    assert expiry.due(330 * MILLISECOND) == [], "the new lease has its own TTL"
    assert expiry.due(10_230 * MILLISECOND) == [revoke]


def test_lock_delay_restarts_when_lock_is_lost_again_in_one_batch() -> None:
    machine = KvStateMachine()
    grant = commands.grant_lease_body(7, 0, commands.RELEASE_LOCKS, 50)
    acquire = commands.commit_body([], [commands.Write(commands.ACQUIRE, b"lock", lease=7)])
    revoke = commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body([7]))
    lost = commands.pack_command(commands.GRANT_LEASE, grant) + commands.pack_command(commands.COMMIT, acquire) + revoke
    machine.apply(lost)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    (end,) = expiry.due(50 * MILLISECOND)
    machine.apply(end + lost)
    expiry.start_timers(60 * MILLISECOND)
    assert expiry.due(110 * MILLISECOND) == [end]


def test_many_leases_expire_in_steps() -> None:
    machine = KvStateMachine()
    machine.apply(commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, 100)) * 2500)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    left = []
    while expiry.deadline() == 100 * MILLISECOND:
        machine.apply(b"".join(expiry.due(100 * MILLISECOND)))
        left.append(len(machine.leases))
    assert left == [1500, 500, 0]


def test_new_leader_starts_many_timers_in_steps() -> None:
    machine = KvStateMachine()
    machine.apply(commands.pack_command(commands.GRANT_LEASE, commands.grant_lease_body(0, 100)) * 12_000)
    expiry = ExpiryTracker(machine)
    expiry.begin(0)
    for now in (10 * MILLISECOND, 20 * MILLISECOND):
        assert expiry.deadline() == 0, "timers are left to start"
        expiry.start_timers(now)
    left = []
    for now in (99 * MILLISECOND, 100 * MILLISECOND, 110 * MILLISECOND, 120 * MILLISECOND):
        while 0 <= expiry.deadline() <= now:
            machine.apply(b"".join(expiry.due(now)))
        left.append(len(machine.leases))
    assert left == [12_000, 7000, 2000, 0]
