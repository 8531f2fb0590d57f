"""The lease workload: clients hold keys that expire unless they are renewed, and compete for one lock.

The checks use only what a client can know. A renewed lease lives for its TTL, counted from when the client sent the
request. During that time its keys exist, and no other client gets the lock until the lock delay has passed too. The
lease of a silent client may last longer, but not forever.
"""

from collections.abc import Callable
from typing import Final

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.world import World
from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import ACQUIRE, PUT, Write, commit_body, pack_command
from quorate.servers.kv.protocol.results import unpack_result
from quorate.servers.kv.server.service import KvService
from quorate.servers.kv.store.state_machine import CHOSEN_ELSEWHERE

LOCK: Final = b"lock"
HELD: Final = b"held/"
"""The prefix of the keys that expire with their lease."""
TTL_MAX: Final = 4
"""The maximum TTL of a lease, and the maximum lock delay, in election timeouts."""
_RENEWALS: Final = 3
"""The minimum number of requests per TTL."""
_MILLION: Final = 1_000_000


class HeldLease:
    """A lease as its client knows it. It is certain to live until the virtual time ``until``."""

    def __init__(self, number: int, ttl_ms: int, delay_ms: int) -> None:
        self.number = number
        self.ttl_ms = ttl_ms
        self.delay_ms = delay_ms
        self.until = 0
        self.locked = -1
        """The time at which the client learned that it has the lock, or -1."""

    @property
    def key(self) -> bytes:
        return HELD + b"%x" % self.number


class LeaseHolder:
    """A client that holds one lease after another, with one outstanding request at a time."""

    def __init__(self, world: World, number: int, locks: list[HeldLease]) -> None:
        self.active = True
        self._world = world
        self._number = number
        self._stream = RandomStream(world.seed, f"holder {number}")
        self._locks = locks
        """The leases that have had the lock, shared by all holders."""
        self._leases = 0
        self._lease = self._new_lease()
        self._request: Callable[[KvService, int, int], None] = self._grant
        self._member = 0
        """The member that gets the requests for as long as it responds, or 0."""
        self._attempt = 0
        """The number of the current attempt. Responses to older attempts are ignored."""
        self._first = 0
        """The time of the first attempt of the current request."""

    def _new_lease(self) -> HeldLease:
        self._leases += 1
        time_unit = self._world.time_unit // MILLISECOND
        number = CHOSEN_ELSEWHERE + (self._number << 20) + self._leases
        ttl = time_unit * self._stream.choice((1, 2, TTL_MAX))
        return HeldLease(number, ttl, self._stream.choice((0, 0, ttl)))

    def start(self) -> None:
        self._next(self._grant, self._stream.around(self._world.time_unit))

    # ---- requests

    def _next(self, request: Callable[[KvService, int, int], None], delay: int) -> None:
        self._request = request
        self._first = 0
        self._send(delay)

    def _send(self, delay: int) -> None:
        self._attempt += 1
        self._world.scheduler.after(max(delay, 1), self._attempt_request, self._attempt)

    def _attempt_request(self, attempt: int) -> None:
        world = self._world
        if attempt != self._attempt or not self.active or world.failure:
            return
        now = world.scheduler.now
        self._first = self._first or now
        sid = self._member or world.leader() if self._stream.chance(0.9) else 0
        sid = sid or self._stream.choice(sorted(world.started))
        sid = self._member = world.stranded.get(self._number, sid)
        world.scheduler.after(world.time_unit, self._retry, attempt)
        world.enter(sid, self._dispatch, sid, attempt, now, first=self._number in world.stranded)

    def _dispatch(self, sid: int, attempt: int, sent_at: int) -> None:
        """Send the request inside the member's process."""
        service = self._world.service(sid)
        if service is not None:
            self._request(service, attempt, sent_at)

    def _retry(self, attempt: int) -> None:
        if attempt == self._attempt and self.active:
            self._member = 0
            self._send(self._stream.around(self._world.options["heartbeat"]))

    def _submit(self, service: KvService, attempt: int, command: bytes, done: Callable[[int], None]) -> None:
        """Submit a command, and call ``done`` once with its status."""

        def on_result(result: bytes | None) -> None:
            if result is None:
                self._retry(attempt)
            elif attempt == self._attempt and self.active:
                done(unpack_result(result).status)

        if service.leading:
            service.submit(command, on_result)
        else:
            self._retry(attempt)

    # ---- the lifecycle of a lease

    def _grant(self, service: KvService, attempt: int, sent_at: int) -> None:
        lease = self._lease

        def done(status: int) -> None:
            # An earlier attempt may have started the lease.
            self._extend(sent_at if status == commands.OK else self._first)
            self._next(self._acquire, 1)

        body = commands.grant_lease_body(lease.number, lease.ttl_ms, lock_delay_ms=lease.delay_ms)
        self._submit(service, attempt, pack_command(commands.GRANT_LEASE, body), done)

    def _acquire(self, service: KvService, attempt: int, sent_at: int) -> None:
        """Acquire the lock, and put a key that expires with the lease."""
        lease = self._lease

        def done(status: int) -> None:
            if status == commands.NO_LEASE:
                self._lost("a commit")
            elif status == commands.OK:
                self._world.probe("lock taken")
                lease.locked = self._world.scheduler.now
                self._locks.append(lease)
                self._check_mutual_exclusion()
                self._next(self._renew, self._pause())
            else:
                self._next(self._renew, self._pause())

        writes = [Write(ACQUIRE, LOCK, b"", lease=lease.number), Write(PUT, lease.key, b"", lease=lease.number)]
        self._submit(service, attempt, pack_command(commands.COMMIT, commit_body([], writes)), done)

    def _renew(self, service: KvService, attempt: int, sent_at: int) -> None:
        def on_result(gone: list[int] | None) -> None:
            if gone is None:
                self._retry(attempt)
            elif attempt == self._attempt and self.active:
                if gone:
                    self._lost("a renewal")
                else:
                    self._extend(sent_at)
                    self._choose_next()

        service.keep_alive([self._lease.number], on_result)

    def _choose_next(self) -> None:
        stream, locked = self._stream, self._lease.locked >= 0
        if stream.chance(0.1):
            self._world.probe("lease left to end")
            self._start_new_lease()
        elif stream.chance(0.1):
            self._next(self._revoke, self._pause())
        elif not locked:
            self._next(self._acquire, self._pause())
        else:
            self._next(self._read_key if stream.chance(0.3) else self._renew, self._pause())

    def _read_key(self, service: KvService, attempt: int, sent_at: int) -> None:
        """Check that the lease's key still exists."""
        lease = self._lease

        def ready(fresh: bool) -> None:
            if not fresh:
                self._retry(attempt)
            elif attempt == self._attempt and self.active:
                if lease.key in service.machine.store.current:
                    self._next(self._renew, self._pause())
                else:
                    self._lost("a read of its key")

        service.read(ready)

    def _revoke(self, service: KvService, attempt: int, sent_at: int) -> None:
        lease = self._lease
        # The lease may end at any time after the first attempt.
        lease.until = min(lease.until, self._first)
        command = pack_command(commands.REVOKE_LEASES, commands.numbers_body([lease.number]))
        self._submit(service, attempt, command, lambda status: self._start_new_lease())

    def _start_new_lease(self) -> None:
        self._lease = self._new_lease()
        self._next(self._grant, self._stream.around(self._world.time_unit))

    def _pause(self) -> int:
        return self._stream.between(1, self._lease.ttl_ms * MILLISECOND // _RENEWALS)

    # ---- invariants

    def _min_duration(self, ms: int) -> int:
        """Return the minimum virtual time in which ``ms`` milliseconds can pass on any member's clock."""
        clock_error: int = self._world.options["clock_error"]
        return ms * MILLISECOND * _MILLION // (_MILLION + clock_error)

    def _extend(self, sent_at: int) -> None:
        lease = self._lease
        lease.until = max(lease.until, sent_at + self._min_duration(lease.ttl_ms))
        self._check_mutual_exclusion()

    def _lost(self, what: str) -> None:
        """Handle a lease that is gone. This is a violation before its TTL has passed."""
        lease, now = self._lease, self._world.scheduler.now
        self._world.probe("lease lost")
        if now < lease.until:
            self._world.report_violation(
                f"leases: {what} finds lease {lease.number:#x} of holder {self._number} gone "
                f"{(lease.until - now) / MILLISECOND:.3f} ms too early"
            )
        self._start_new_lease()

    def _check_mutual_exclusion(self) -> None:
        """Check that no two leases held the lock at once, or within the lock delay."""
        mine = self._lease
        if mine.locked < 0:
            return
        for other in self._locks:
            if other is not mine:
                first, second = sorted((mine, other), key=lambda lease: lease.locked)
                free = first.until + self._min_duration(first.delay_ms)
                if second.locked < free:
                    self._world.report_violation(
                        f"locks: lease {second.number:#x} takes the lock {(free - second.locked) / MILLISECOND:.3f} "
                        "ms before"
                        f" lease {first.number:#x} can have lost it"
                    )
                    return


class LeaseWorkload:
    """All lease holders of a run."""

    def __init__(self, world: World) -> None:
        self._world = world
        locks: list[HeldLease] = []
        self._holders = [LeaseHolder(world, number + 1, locks) for number in range(world.options["holders"])]

    def start(self) -> None:
        for holder in self._holders:
            holder.start()

    def stop(self) -> None:
        """Stop all holders. They do not revoke their leases."""
        for holder in self._holders:
            holder.active = False

    def all_expired(self) -> bool:
        """Return whether every lease and every lock delay has expired at the leader."""
        world = self._world
        service = world.service(world.leader())
        return service is not None and not service.machine.leases and not service.machine.delays

    def leftover(self) -> str:
        """Describe a key or lock that outlived its lease, or return "" if there is none."""
        world = self._world
        service = world.service(world.leader())
        assert service is not None
        for key, item in service.machine.store.current.items():
            if key.startswith(HELD) or item.holder:
                return key.decode()
        return ""
