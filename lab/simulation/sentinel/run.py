"""One run from one seed.

It has up to five phases: random faults; recovery, in which all must agree on one master; a crash of that master, which
must cause exactly one failover; a check of the acknowledged writes; and a test of the health checks.
"""

from collections.abc import Callable
from typing import Any

from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.sentinel import options as swarm
from lab.simulation.sentinel.faults import Nemesis
from lab.simulation.sentinel.health_check import HealthCheck
from lab.simulation.sentinel.persistence import RedisDisk
from lab.simulation.sentinel.recovery import Operator
from lab.simulation.sentinel.world import MASTER, World
from quorate.common.time_units import MILLISECOND, SECOND

EVENTS_MAX = 200_000
"""The event limit of the first phase. A run that reaches it is shortened, and does not fail."""
_INITIAL_SYNC = 5 * SECOND
"""The time for the replicas to synchronize. A sentinel only discovers replicas that are connected to the master."""
_DISCOVERY = 3 * SECOND
"""The time for the sentinels to discover each other, and to see that all replicas are healthy."""
_DEMOTION = 11 * SECOND
"""The time in which Redis Sentinel makes a returning master a replica, once that has loaded its data."""
_QUIET_PERIOD = 5 * SECOND
"""The time after a failover in which no second one may happen."""


class Run(run.Run[World]):
    """One run of the Sentinel simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.logged = self.world.logged
        self.nemesis = Nemesis(self.world)
        self._operator = Operator(self.world)

    def execute(self) -> Result:
        world = self.world
        self._start()
        world.start_writers()
        self.nemesis.start()
        self.run_until(self.options["duration"], EVENTS_MAX)
        if foreign := {host for host, _ in world.invariants.addresses.values()} - {*world.addresses_by_name.values()}:
            world.report_violation(f"configuration: {min(foreign)} was the master, but is not one of the servers")
        self._phase("faults end, all are up")
        self.nemesis.stop(tuple(world.member_ids))
        unpinned = [writer for writer in world.writers if not writer.pinned_server]
        healed, before = world.scheduler.now, [len(writer.acknowledged) for writer in unpinned]

        def stalled() -> str | None:
            now = [len(writer.acknowledged) for writer in unpinned]
            return None if all(map(int.__gt__, now, before, strict=False)) else "some writer does not succeed"

        self._until(lambda: world.disagreement() or self._outside_set() or stalled(), "the sentinels do not recover")
        self._operator.stop()
        self.recovery = world.scheduler.now - healed
        if not world.failure and self.options["again"]:
            rolling = self.options["strict"] and self.options["ending"] == swarm.ROLLING_RESTART
            (self._restart_in_turn if rolling else self._kill_master_again)()
        self._phase("writers end")
        for writer in world.writers:
            writer.stop()
        self._until(lambda: world.disagreement() or world.data_mismatch(), "the data of the servers does not converge")
        if not world.failure:
            self._check_writes()
        if not world.failure and self.options["damage"]:
            self._phase("the health checks are tested")
            HealthCheck(self).execute(self.options["damage"])
        machines = [*world.machines.values(), *world.client_machines]
        return self.result(
            self.nemesis.schedule, sum(writer.count for writer in world.writers), [machine.name for machine in machines]
        )

    def _start(self) -> None:
        """Start all processes. In strict mode, only the sentinels can attach the replicas."""
        world = self.world
        for sid in world.servers:
            world.start(sid)
        if not self.options["strict"]:
            self.run_until(_INITIAL_SYNC)
        for sid in world.sentinels:
            world.start(sid)
        if self.options["strict"]:
            if not self.options["cold"]:
                self._until(world.disagreement, "the replicas are not attached")
            self._operator.start()

    def _outside_set(self) -> str | None:
        """Describe how the in-sync set differs from the running servers, or return None."""
        members = {member.runid for member in self.world.strict.agreed.members}
        running = {server.run_id for server in self.world.running_servers().values()}
        if not self.options["strict"] or members == running:
            return None
        return f"the in-sync set lacks {len(running - members)} servers, and has {len(members - running)} dead ones"

    def _phase(self, text: str) -> None:
        self.world.trace.note(self.world.scheduler.now, kinds.PHASE, "", text=text)

    def _until(self, wrong: Callable[[], str | None], what: str) -> None:
        """Wait until ``wrong``, which describes what is still wrong, returns None."""
        self.wait_until(
            lambda: not wrong(), self.world.recovery_timeout(), 20 * MILLISECOND, lambda: f"{what}: {wrong()}"
        )

    def _kill_master_again(self) -> None:
        """Crash the master while all other processes are healthy and known to be."""
        world = self.world
        self.run_until(world.scheduler.now + _DISCOVERY)
        self._until(world.disagreement, "the sentinels no longer agree")
        master, epochs = world.leader(), len(world.invariants.addresses)
        dead, ending = [master], self.options["ending"] if self.options["strict"] else swarm.CRASH
        default_ending = swarm.RETURNS if self.options["strict"] else self.options["default_ending"]
        if ending == swarm.REPLICA_GONE and len(world.servers) > 2:
            self._phase("a replica dies")
            dead.append([sid for sid in world.servers if sid != master][world.seed % 2])
            world.kill(dead[1], powered=False)
            self._until(self._outside_set, "a dead replica stays in the set")
        loading = self._begin_long_load(master) if ending == swarm.REPLICA_LOADING and len(world.servers) > 2 else []
        self._phase("the master dies")
        if default_ending == swarm.RESTARTS_TWICE:
            world.shut_down(master)
        world.kill(master, powered=True)
        if ending == swarm.QUICK_RESTART:
            world.redis_disks[master].data = {}
            world.start(master)
        if default_ending == swarm.REPLICAS_EMPTY:
            for sid in world.servers:
                if sid != master:
                    self._restart_empty(sid)
        self._until(
            lambda: "no other master" if world.leader() == master else world.disagreement(*dead, *loading),
            "there is no failover",
        )
        for sid in loading:
            world.redis_disks[sid].slow = False
        self.run_until(world.scheduler.now + _QUIET_PERIOD)
        if not world.failure and len(world.invariants.addresses) != epochs + 1:
            world.report_violation(
                f"double failover: {len(world.invariants.addresses) - epochs} for one crash: "
                f"{world.invariants.addresses}"
            )
        if default_ending == swarm.SUCCESSOR_EMPTY:
            self._restart_empty(world.leader())
        if default_ending == swarm.ADDRESS_REUSED:
            self._reuse_address(master)
        for sid in dead:
            world.start(sid)
        if default_ending == swarm.RESTARTS_TWICE:
            world.shut_down(master)  # No sentinel has seen the first start, so both replication ids are unknown.
            world.start(master)
        if not self.options["strict"]:
            self._await_demotion(master)
        self._until(world.disagreement, "the old master does not become a replica")

    def _begin_long_load(self, master: int) -> list[int]:
        """Restart a replica empty, and return it once it has been loading for as long as a failure takes to detect."""
        world = self.world
        self._phase("a replica loads a snapshot")
        sid = [sid for sid in world.servers if sid != master][world.seed % 2]
        world.redis_disks[sid].slow = True
        self._restart_empty(sid)
        self.run_until(world.scheduler.now + self.options["loading"] + 1)
        self._until(lambda: None if (one := world.server(sid)) and one.loading else "it does not load", "a new replica")
        self.run_until(world.scheduler.now + self.options["down_after"] + self._reaction_time())
        return [sid]

    def _reaction_time(self) -> int:
        """Return a time in which the leader can commit a few changes of the in-sync set."""
        return int(50 * MILLISECOND + 60 * self.options["delay"] + 20 * self.options["disk_latency"])

    def _restart_in_turn(self) -> None:
        """Restart all servers as sentinel.md says. No operator helps, and no confirmed write may be lost.

        A server with a snapshot is restarted as soon as the previous one responds. Others wait until it is attached.
        """
        world, stream = self.world, RandomStream(self.world.seed, "rolling restart")
        self.run_until(world.scheduler.now + _DISCOVERY)
        self._phase("all servers restart in turn")
        for turn, sid in enumerate(sorted(world.servers, key=lambda _: stream.between(0, 1000))):
            if not turn or not self.options["keeps_data"]:
                self._until(lambda: world.disagreement() or self._outside_set(), "a restarted server is not attached")
            world.shut_down(sid)
            self.run_until(world.scheduler.now + self._reaction_time())
            world.start(sid)
            self.run_until(world.scheduler.now + self.options["loading"] + 1)
        self._until(lambda: world.disagreement() or self._outside_set(), "a rolling restart needs an operator")

    def _restart_empty(self, sid: int) -> None:
        world = self.world
        world.kill(sid, powered=False)
        world.redis_disks[sid].data = {}
        world.start(sid)

    def _reuse_address(self, sid: int) -> None:
        """Run a server of another deployment in place of a dead one, and check that ``protect-data`` spares it."""
        world = self.world
        self._protect_data("yes")
        own, foreign = world.redis_disks[sid], RedisDisk(None)
        foreign.data, foreign.position = {b"foreign": b"1"}, ("f" * 40, 1 << 30)
        world.redis_disks[sid] = foreign
        world.start(sid)
        self.run_until(world.scheduler.now + _DEMOTION + self.options["loading"])
        if foreign.master is not None:
            world.report_violation(f"loss: the server of another deployment at the address of {sid} is made a replica")
        world.kill(sid, powered=True)
        world.redis_disks[sid] = own
        self._protect_data("no")

    def _protect_data(self, value: str) -> None:
        for sid in self.world.sentinels:
            self.world.send(sid, "SENTINEL", "SET", MASTER, "protect-data", value)
        self.run_until(self.world.scheduler.now + SECOND)

    def _await_demotion(self, sid: int) -> None:
        """Check that a second master stops accepting writes no later than with Redis Sentinel."""
        world = self.world

        def demoted() -> bool:
            server = world.server(sid)
            return sid == world.leader() or (server is not None and server.master is not None)

        timeout = _DEMOTION + self.options["loading"]
        self.wait_until(demoted, timeout, 20 * MILLISECOND, lambda: f"the old master {sid} stays a writable master")

    def _check_writes(self) -> None:
        """Check that no write that WAIT acknowledged is lost. In a calm run, check all acknowledged writes."""
        world, options = self.world, self.options
        data = world.redis_disks[world.leader()].data
        lost = [key.decode() for key in world.strict.confirmed if key not in data]
        if lost and options["strict"]:
            world.report_violation(f"loss: {len(lost)} writes that WAIT acknowledged, the first is {lost[0]}")
        for writer in world.writers:
            if any(key not in data for key in writer.promised):
                world.probe("lost what WAIT promised")
            lost = [key.decode() for key in writer.acknowledged if key not in data]
            if lost:
                world.probe("lost what was acknowledged")
                if options["enabled"] == swarm.CALM and not options["again"] and not world.forced:
                    world.report_violation(f"loss: {len(lost)} writes in planned failovers, the first is {lost[0]}")


SIMULATION = run.ProtocolSimulation(Run, swarm)
