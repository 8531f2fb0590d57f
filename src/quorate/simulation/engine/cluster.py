"""A world of members: processes that run the production code, each on a machine and disks of its own, and their lives.

A protocol says how a member is made (``new_incarnation``), who leads, and what it judges. ``nemesis`` has the faults that any cluster can have.
"""

import logging
from collections.abc import Sequence
from random import Random
from typing import Any, Generic, Protocol, TypeVar

from quorate.errors import QuorateError, StorageError
from quorate.simulation.engine import trace as kinds
from quorate.simulation.engine.byzantine import FaultyPeer
from quorate.simulation.engine.disk.volumes import Volumes
from quorate.simulation.engine.machine import Machine, SimulatedEnvironment
from quorate.simulation.engine.network import Network, NetworkConditions
from quorate.simulation.engine.result import InvariantError
from quorate.simulation.engine.scheduler import RandomStream
from quorate.simulation.engine.world import World
from quorate.verification.checkers.log_agreement import LogInvariantError


class Incarnation(Protocol):
    """A process from its start to its end."""

    sid: int
    env: SimulatedEnvironment

    def begin(self) -> None:
        """In the process. Raises what recovery raises."""


_CHECKER_ERRORS = InvariantError | LogInvariantError
"""What a judge raises in the midst of the production code."""
AnyIncarnation = TypeVar("AnyIncarnation", bound=Incarnation)
AnyDisks = TypeVar("AnyDisks", bound=Volumes)


class Cluster(World, Generic[AnyIncarnation, AnyDisks]):
    """Implements machine.Watcher. Options that every cluster has: ``delay``, ``split``, ``batching``, ``drift_ppm``, ``disk_latency``, ``duration``, and
    those of the nemesis."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool, time_unit: int) -> None:
        """``time_unit``: the protocol's unit of time in nanoseconds, such as an election timeout; faults last so long."""
        super().__init__(seed, options, keep_trace)
        self.time_unit = time_unit
        conditions = NetworkConditions(options["delay"], options["split"], 0.0)
        self.network = Network(self.scheduler, RandomStream(seed, "network"), conditions, self.trace)
        self.incarnations: dict[int, AnyIncarnation] = {}
        """The running process of each member that runs."""
        self.machines: dict[int, Machine] = {}
        self.disks: dict[int, AnyDisks] = {}
        self.client_machines: list[Machine] = []
        self._names: dict[Machine, int] = {}
        self.starts = 0
        """Of all members."""
        self.faulty_peer: FaultyPeer | None = None
        self._drift = RandomStream(seed, "drift")

    # ---- what a protocol says

    @property
    def member_ids(self) -> Sequence[int]:
        """The members that there are, running or not."""
        raise NotImplementedError

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> AnyIncarnation:
        raise NotImplementedError

    def leader(self) -> int:
        """The member that leads, 0 if none does."""
        raise NotImplementedError

    def start_failed(self, incarnation: AnyIncarnation, error: QuorateError) -> None:
        """The member does not start."""
        self.report_violation(f"recovery: member {incarnation.sid} does not start: {error}")

    def may_stop(self, sid: int) -> bool:
        """Whether the member is right to stop by itself."""
        return self.disks[sid].failing or self.disks[sid].unreadable

    # ---- machines

    def machine(self, name: str, address: str, stream: str) -> Machine:
        machine = Machine(name, address, self.scheduler, self.network, RandomStream(self.seed, stream), self)
        machine.batching = self.options["batching"]
        return machine

    def register_member(self, sid: int, machine: Machine, disks: AnyDisks) -> None:
        """Give a member its machine, whose clock has a rate of its own, and its disks."""
        ppm = self.options["drift_ppm"]
        machine.change_clock(0, self._drift.between(-ppm, ppm))
        self.machines[sid] = machine
        self._names[machine] = sid
        self.disks[sid] = disks

    def client_machine(self, number: int) -> Machine:
        """One more, for a client."""
        machine = self.machine(f"c{number}", f"10.0.1.{number}", f"machine c{number}")
        machine.batching = 0.0
        self.client_machines.append(machine)
        return machine

    def byzantine_stream(self, sid: int) -> RandomStream | None:
        """The stream of the member's lies, while it is the liar."""
        return self.faulty_peer.stream if self.faulty_peer is not None and self.faulty_peer.sid == sid else None

    # ---- lives

    def start(self, sid: int) -> None:
        """Start the member if it does not run."""
        if sid in self.incarnations or self.failure:
            return
        self.note(kinds.START, sid)
        self.probe("start")
        self.starts += 1
        machine = self.machines[sid]
        env = machine.start(Random(f"{self.seed}/process {self.starts}"))
        self.disks[sid].open(env)
        incarnation = self.incarnations[sid] = self.new_incarnation(sid, env)
        machine.enter(env, self._begin, incarnation)

    def _begin(self, incarnation: AnyIncarnation) -> None:
        try:
            incarnation.begin()
        except QuorateError as error:
            if isinstance(error, StorageError) and self.disks[incarnation.sid].unreadable:
                self.probe("refused to start after a failed read")
                self.scheduler.after(0, self._stop, incarnation, f"does not start: {error}")
            else:
                self.start_failed(incarnation, error)

    def kill(self, sid: int, powered: bool, reason: str = "killed") -> None:
        """End the process; with it the machine, unless ``powered``."""
        if self.incarnations.pop(sid, None) is None:
            return
        self.note(kinds.CRASH, sid, reason if powered else "power lost")
        self.machines[sid].end(powered)
        self.disks[sid].crash(power_lost=not powered)

    def stopped(self, incarnation: AnyIncarnation, reason: str) -> None:
        """The member stops by itself: right only because of its disk. It is started again."""
        if not self.may_stop(incarnation.sid):
            self.report_violation(f"member {incarnation.sid} stops: {reason}")
            return
        self.probe("stopped by its disk")
        self.scheduler.after(0, self._stop, incarnation, reason)

    def _stop(self, incarnation: AnyIncarnation, reason: str) -> None:
        if self.incarnations.get(incarnation.sid) is incarnation:
            self.kill(incarnation.sid, powered=True, reason=reason)
            self.scheduler.after(self.time_unit, self.start, incarnation.sid)

    # ---- machine.Watcher

    def crashed(self, machine: Machine) -> None:
        self.kill(self._names[machine], powered=True, reason="killed in the middle of an event")

    def failed(self, machine: Machine, error: Exception) -> None:
        self.report_violation(
            str(error) if isinstance(error, _CHECKER_ERRORS) else f"{machine.name}: {describe_error(error)}"
        )
        self.error = error

    def stepped(self, machine: Machine) -> None:
        """What is judged is judged when it happens."""

    # ---- what happened

    def note(self, kind: str, sid: int, text: str = "") -> None:
        self.trace.note(self.scheduler.now, kind, self.machines[sid].name, "", text)

    def logged(self, record: logging.LogRecord) -> None:
        """The production code says that something is wrong with itself."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, _CHECKER_ERRORS):
            self.report_violation(str(error))
        elif error is not None:
            self.report_violation(f"{record.getMessage()}: {describe_error(error)}")
            self.error = error


def describe_error(error: BaseException) -> str:
    """An exception as the failure of a run: what, and where in our code."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        frame = frame.tb_next
    where = "" if frame is None else f" ({frame.tb_frame.f_code.co_qualname})"
    return f"{type(error).__name__}: {error}{where}"
