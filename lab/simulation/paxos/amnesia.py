"""The last phase of some runs: a quorum starts on empty or old volumes while one member with the real log is down.

Paxos cannot tolerate that, so the world's invariants are off. These are checked instead (``consensus.terms``):

- A quorum that needs an empty member beside others elects no leader.
- If a quorum has made a second history, the conflict is detected when the intact member returns.
- With the right volumes back, all members have the first history, and nothing of the second.
"""

from functools import partial

from lab.simulation.engine.run import Run
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.world import CONFLICT, World
from quorate.servers.consensus.superblock import DELAY
from quorate.servers.kv.protocol.commands import COMMIT, PUT, Write, commit_body, pack_command

KINDS = ("empty", "old", "one empty")
"""The volumes that the quorum gets. With ``one empty``, the others have old ones."""
_KEPT, _LOST = b"first history", b"second history"


class Amnesia:
    """Runs the phase in a world without faults, whose members have converged."""

    def __init__(self, run: Run[World]) -> None:
        self._run = run
        self._world = run.world
        self._timeout: int = run.options["election_timeout"]

    def execute(self, kind: str) -> None:
        world = self._world
        host = world.host(world.leader())
        if host is None:
            return
        sids = host.group.peer.acceptor.log.sids
        intact, *others = RandomStream(world.seed, "amnesia").shuffled(sids)
        quorum = host.group.peer.settings.quorums(len(sids))[0]
        if not 1 < quorum <= len(others):
            return
        world.probe(f"amnesia: {kind}")
        old = {sid: world.image(sid) for sid in others}
        self._write(_KEPT)
        self._wait(3 * DELAY + self._timeout)
        world.forgetful = True
        self._stop_all()
        current = {sid: world.image(sid) for sid in others}
        for sid in others:
            world.mount(sid, old[sid])
        for sid in {"empty": others, "one empty": others[:1]}.get(kind, ()):
            for files in world.volumes(sid):
                files.wipe()
        for sid in others[:quorum] if kind == "one empty" else others:
            world.start(sid)
        self._wait(20 * self._timeout)
        if world.leader():
            if kind == "one empty":
                world.report_violation("amnesia: a quorum with an empty member elects a leader")
            self._write(_LOST)
            self._meet(intact)
        self._stop_all()
        for sid in others:
            world.mount(sid, current[sid])
        self._check_first_history(sids)

    def _meet(self, intact: int) -> None:
        """Start the intact member beside the second history."""
        world = self._world
        world.start(intact)
        self._wait(10 * self._timeout)
        if intact in world.first and CONFLICT not in world.probes:
            world.report_violation(f"amnesia: a second history goes on although member {intact} has returned")

    def _check_first_history(self, sids: tuple[int, ...]) -> None:
        world = self._world
        for sid in sids:
            world.start(sid)
        self._run.wait_until(
            partial(world.converged, sids), 60 * self._timeout, self._timeout, lambda: "no recovery after the amnesia"
        )
        for sid in () if world.failure else sids:
            if not self._has(sid, _KEPT) or self._has(sid, _LOST):
                world.report_violation(f"amnesia: member {sid} lacks the first history, or has a part of the second")

    def _has(self, sid: int, key: bytes) -> bool:
        service = self._world.service(sid)
        return service is not None and key in service.machine.store.current

    def _write(self, key: bytes) -> None:
        world = self._world
        command = pack_command(COMMIT, commit_body([], [Write(PUT, key, b"")]))

        def submit(sid: int) -> None:
            service = world.service(sid)
            if service is not None and service.leading:
                service.submit(command, lambda result: None)

        def is_written() -> bool:
            leader = world.leader()
            if not self._has(leader, key):
                world.enter(leader, submit, leader)
            return self._has(leader, key)

        self._run.wait_until(is_written, 60 * self._timeout, self._timeout, lambda: f"{key!r} is not written")

    def _wait(self, duration: int) -> None:
        self._run.run_until(self._world.scheduler.now + duration)

    def _stop_all(self) -> None:
        """Kill all members, and then those that a service manager has restarted meanwhile."""
        for _ in range(2):
            for sid in list(self._world.incarnations):
                self._world.kill(sid, powered=True)
            self._wait(self._timeout + 1)
