"""The requests that agents forward to the store: sessions that compete for one lock, and plain writes.

The sessions have no TTL, so one may end only because its client destroys it or its node fails.
"""

import json
import re
from collections import Counter
from functools import partial
from typing import Final

from lab.simulation.agents.liveness import Liveness
from lab.simulation.agents.world import World
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.registry.world import Responded
from quorate.common.net.http.message import Response
from quorate.common.time_units import SECOND
from quorate.servers.consul.kv.json import lease_of

_WRITE: Final = re.compile(rb"write-(\d+)")


class _Session:
    """A session whose creation was acknowledged."""

    def __init__(self, sid: int, id_: str, sent_at: int, created_at: int) -> None:
        self.sid = sid
        self.id = id_
        self.lease = lease_of(id_)
        self.sent_at = sent_at
        self.created_at = created_at
        self.locked = False
        """True from the acknowledgement of the lock until the client starts to release it."""
        self.destroyed = False
        """True once the client has started to destroy the session."""
        self.failed_index = 0
        """A log index at which its node had failed since its creation, or 0."""
        self.index = 0
        """A log index of the store at which the session existed."""


class Locks:
    """The workload and the checker of all hosts. ``poll`` must be called several times per second."""

    def __init__(self, world: World, liveness: Liveness) -> None:
        self.active = True
        self._world = world
        self._liveness = liveness
        self._stream = RandomStream(world.seed, "locks")
        self._sessions: list[_Session] = []
        """The sessions that some server may still have."""
        self._writes = 0
        self._applied: Counter[int] = Counter()
        self.acquired = 0
        """Counts the acquisitions of the lock."""
        world.on_chosen = self._chosen

    def start(self) -> None:
        """Start the clients: one for the lock on each client agent and on one server, and one that writes."""
        for sid in self.hosts:
            self._create(sid)
        self._write()

    @property
    def hosts(self) -> tuple[int, ...]:
        """The hosts that compete for the lock."""
        return self._world.servers[0], *self._world.clients

    def _put(self, sid: int, target: str, body: object, responded: Responded, think: int = 1) -> None:
        """Send a request after a random pause of about ``think`` times the option of that name."""
        world = self._world
        pause = self._stream.around(think * (world.options["think"] if self.active else SECOND // 4))
        world.scheduler.after(pause, world.request, sid, f"PUT /v1/{target}", body, responded)

    # ---- the lock

    def _create(self, sid: int) -> None:
        sent_at = self._world.scheduler.now

        def responded(response: Response | None) -> None:
            if response is None or response.status != 200:
                self._world.scheduler.after(SECOND, self._create, sid)
                return
            session = _Session(sid, json.loads(response.body)["ID"], sent_at, self._world.scheduler.now)
            session.index = self._world.newest
            self._sessions.append(session)
            self._acquire(session)

        self._world.request(sid, "PUT /v1/session/create", {"LockDelay": "0s"}, responded)

    def _acquire(self, session: _Session) -> None:
        def responded(response: Response | None) -> None:
            if response is not None and response.status == 200 and json.loads(response.body):
                self._acquired(session)
            elif response is not None and b"invalid session" in response.body:
                self._destroy(session)
            else:
                self._acquire(session)

        self._put(session.sid, f"kv/lock?acquire={session.id}", None, responded)

    def _acquired(self, session: _Session) -> None:
        world = self._world
        world.probe("lock acquired")
        self.acquired += 1
        session.locked = True
        holders = [world.machines[one.sid].name for one in self._sessions if one.locked and not self._may_end(one)]
        if len(holders) > 1:
            world.report_violation(f"locks: sessions of {' and '.join(holders)} hold the lock")
        world.scheduler.after(self._stream.around(world.options["think"]), self._release, session)

    def _release(self, session: _Session) -> None:
        session.locked = False
        self._put(session.sid, f"kv/lock?release={session.id}", None, lambda _: self._destroy(session), think=0)

    def _destroy(self, session: _Session) -> None:
        def responded(response: Response | None) -> None:
            if response is not None and response.status == 200:
                self._create(session.sid)
            else:
                self._world.scheduler.after(SECOND, self._destroy, session)

        session.destroyed = True
        self._put(session.sid, f"session/destroy/{session.id}", None, responded, think=0)

    def _may_end(self, session: _Session) -> bool:
        return session.destroyed or self._liveness.failed_at[session.sid] >= session.sent_at

    def poll(self) -> None:
        """Check that sessions end in the entry that fails their node, and only then."""
        world = self._world
        stores = [service for sid in world.servers if (service := world.service(sid)) is not None]
        for session in list(self._sessions):
            name, failed_at = world.machines[session.sid].name, self._liveness.failed_at[session.sid]
            if not session.failed_index and failed_at > session.created_at:
                session.failed_index = world.newest
            if any(one.replica.applied >= session.index and session.lease not in one.machine.leases for one in stores):
                self._sessions.remove(session)
                if not self._may_end(session):
                    world.report_violation(f"sessions: a session of {name} has ended, although its node has not failed")
                elif session.failed_index:
                    world.probe("session ended with its node")
            elif any(0 < session.failed_index <= one.replica.applied for one in stores):
                world.report_violation(f"invalidation: a session of {name} outlives the failure of its node")

    # ---- plain writes

    def _write(self) -> None:
        if self.active:
            self._writes += 1
            sid, value = self._stream.choice(self.hosts), f"write-{self._writes}"
            self._put(sid, "kv/value", value, partial(self._written, self._writes), think=0)
            self._world.scheduler.after(self._stream.around(self._world.options["think"] // 2), self._write)

    def _written(self, number: int, response: Response | None) -> None:
        if response is None or response.status != 200:
            self._world.probe("write failed")
        elif not self._applied[number]:
            self._world.report_violation(f"forwarding: write {number} is acknowledged, but not applied")

    def _chosen(self, command: bytes) -> None:
        for number in map(int, _WRITE.findall(command)):
            self._applied[number] += 1
            if self._applied[number] > 1:
                self._world.report_violation(f"forwarding: write {number} is applied twice")
