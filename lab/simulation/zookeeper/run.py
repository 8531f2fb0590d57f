"""One run of a ZooKeeper ensemble: a phase with faults, a recovery phase without them, and a check of the history."""

from collections.abc import Callable, Mapping
from typing import Any

from lab.checkers import zookeeper as guarantees
from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper import options as swarm
from lab.simulation.zookeeper.clients import ZooKeeperClients
from lab.simulation.zookeeper.configurations import is_quorum
from lab.simulation.zookeeper.faults import Nemesis
from lab.simulation.zookeeper.requests import stat_fields
from lab.simulation.zookeeper.world import World
from quorate.clients.zookeeper.requests import unpack_stat
from quorate.common.time_units import SECOND
from quorate.servers.zookeeper.protocol.txns import CreateSession, unpack_txn

_POLLS_PER_TICK = 50

EVENTS_MAX = 40_000
"""The event limit of the fault phase. A run that reaches it is cut short and does not fail."""


def recovery_timeout(options: Mapping[str, Any], all_up: bool) -> int:
    """Return the time limit for recovery, in nanoseconds.

    It allows syncLimit, in case an election leaves two prospective leaders, a few attempts, and the time that a client
    needs to find a serving member. If all members are up, it does not allow initLimit, because no member has a reason
    to wait that long. Otherwise it does: the others wait for a member that vanished silently, and those that received
    its vote may elect it again.
    """
    ticks = options["sync_limit"] + 1 + 2 * options["session_ticks"]
    if not all_up:
        ticks += 2 * options["init_limit"]
    return int(ticks * options["tick"] + 3 * SECOND)


class Run(run.Run[World]):
    """One run of the ZooKeeper simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.logged = self.world.logged
        self.clients = ZooKeeperClients(self.world)
        self.nemesis = Nemesis(self.world)
        self._core = RandomStream(seed, "core")

    def execute(self) -> Result:
        world = self.world
        self._run_faults()
        if not world.failure:
            self._recover()
        if not world.failure and self.options["expiry"]:
            self._expire()
        if not world.failure:
            self._check_history()
        machines = [*world.machines.values(), *world.client_machines]
        lanes = [machine.name for machine in machines]
        return self.result(self.nemesis.schedule, len(self.clients.history.operations), lanes)

    # ---- phases

    def _run_faults(self) -> None:
        world, options = self.world, self.options
        for sid in world.members:
            world.start(sid)
        self.clients.start()
        self.nemesis.start()
        self.run_until(options["duration"], EVENTS_MAX)

    def _recover(self) -> None:
        world, options = self.world, self.options
        if options["core_only"] and world.roster is not None:
            # An unfinished reconfig also needs the old members, so only a finished one is tested with a bare quorum.
            self.nemesis.stop(world.members)
            self._recovered(world.members)
        if options["core_only"] and len(world.members) > 1 and not world.failure:
            order, current = self._core.shuffled(world.voters), world.configurations.current
            size = next(size for size in range(1, len(order) + 1) if is_quorum(current, order[:size]))
            core = tuple(sorted(order[:size]))
            # A member with a damaged disk abstains, so it does not count toward a quorum.
            if world.damaged.isdisjoint(core):
                world.trace.note(world.scheduler.now, kinds.PHASE, "", text=f"only {core} stay up")
                self.nemesis.stop(core)
                self._recovered(core)
        if not world.failure:
            world.trace.note(world.scheduler.now, kinds.PHASE, "", text="faults end, all members are up")
            self.nemesis.stop(world.members)
            self._recovered(world.members)

    def _recovered(self, members: tuple[int, ...]) -> None:
        """Wait until a client's write succeeds and the members converge, and compare their trees."""
        world = self.world
        healed = world.scheduler.now
        self.clients.quiesce()
        write = self.clients.write()
        self._until(write, "no write succeeds", members)
        self.recovery = max(self.recovery, world.scheduler.now - healed)
        operator = self.nemesis.operator
        self._until(
            lambda: self.clients.idle() and (operator is None or operator.idle) and world.converged(members),
            "the members do not converge",
            members,
        )
        if not world.failure:
            world.compare_trees(members)

    def _expire(self) -> None:
        """Check that abandoned sessions expire, and that the others survive lost connections and a leader failure."""
        world = self.world
        world.trace.note(world.scheduler.now, kinds.PHASE, "", text="sessions without a client expire")
        clients, before = self.clients, self.clients.chunks_received()
        # A client notices a connection to a dead process only when it sends.
        self._until(
            lambda: (
                all(now > then for now, then in zip(clients.chunks_received(), before, strict=True)) and clients.idle()
            ),
            "a client receives nothing",
            world.members,
        )
        held, expiries, before = clients.sessions(), clients.expiries, clients.chunks_received()
        local = self.options["local_sessions"]
        if local:
            held &= self._sessions()  # local sessions end when their client moves, or at an election
            held -= self._unseen_upgrades()
        for end in [end for end in world.network.ends if end.open and end.machine in world.client_machines]:
            world.network.reset(end)
        self._until(
            lambda: (
                all(now > then for now, then in zip(clients.chunks_received(), before, strict=True)) and clients.idle()
            ),
            "clients do not reconnect",
            world.members,
        )
        self._until(
            lambda: self._local_sessions() <= clients.sessions(),
            "local sessions without a client do not expire",
            world.members,
        )
        leader = world.leader()
        if leader and len(world.listed(world.members)) > 2:
            world.kill(leader, powered=True)
            world.scheduler.after(self.options["tick"], world.start, leader)
        self._until(
            lambda: (
                self._sessions() | self._local_sessions() == (clients.sessions() if local else held)
                and clients.idle()
                and world.converged(world.members)
            ),
            "sessions without a client do not expire",
            world.members,
        )
        if not world.failure and ((clients.expiries != expiries and not local) or not held <= clients.sessions()):
            world.report_violation("sessions: a client lost its session, though it could have reconnected in time")

    def _sessions(self) -> set[int]:
        """Return the sessions that the leader knows."""
        leader = self.world.member(self.world.leader())
        return set() if leader is None else set(leader.server.tree.sessions)

    def _unseen_upgrades(self) -> set[int]:
        """Return the global sessions that a stale read-only member may report as expired, as Apache's does.

        Their clients have seen no zxid since the upgrade, so that member cannot tell them from local sessions.
        """
        seen = self.clients.read_only_zxids()
        txns = [unpack_txn(payload) for _, payload in self.world.checker.log()]
        return {
            txn.session
            for txn in txns
            if isinstance(txn.record, CreateSession) and txn.session in seen and seen[txn.session] < txn.zxid
        }

    def _local_sessions(self) -> set[int]:
        """Return the local sessions of all running members."""
        members = [member for sid in self.world.members if (member := self.world.member(sid)) is not None]
        return {session for member in members for session in member.server.local_sessions.timeouts()}

    def _until(self, condition: Callable[[], bool], failure: str, members: tuple[int, ...]) -> None:
        def describe() -> str:
            states = [
                f"{sid}: {member.role!r} {member.core.reason}"
                if (member := self.world.member(sid)) is not None
                else f"{sid}: down"
                for sid in members
            ]
            return f"{failure}: {'; '.join(states)}; clients: {self.clients.state()}"

        all_up = members == self.world.members
        self.wait_until(
            condition, recovery_timeout(self.options, all_up), self.options["tick"] // _POLLS_PER_TICK, describe
        )

    # ---- the final check

    def _check_history(self) -> None:
        world = self.world
        log = [(zxid, unpack_txn(payload)) for zxid, payload in world.checker.log()]
        history = self.clients.history
        replay = guarantees.Replay(history, log, self.options["local_sessions"])
        violations = [*guarantees.check(history, replay), *guarantees.differences(replay.tree, self._visible_tree())]
        if violations:
            more = f" (and {len(violations) - 1} more)" if len(violations) > 1 else ""
            world.report_violation(f"{violations[0]}{more}")

    def _visible_tree(self) -> dict[str, tuple[bytes, dict[str, int]]]:
        """Return a member's tree as a client would see it."""
        member = self.world.member(self.world.voters[0])
        assert member is not None
        nodes = member.server.tree.nodes
        return {path: (node.data or b"", stat_fields(unpack_stat(node.stat()))) for path, node in nodes.items()}


SIMULATION = run.ProtocolSimulation(Run, swarm)
