"""A world of cluster members: processes that run the production code, each with its own machine and disks.

A protocol's subclass defines how a member starts (``new_incarnation``), which member leads, and which invariants are
checked. ``nemesis`` has the faults that apply to every cluster.
"""

import logging
from collections.abc import Sequence
from random import Random
from typing import Any, Protocol

from lab.checkers.log_agreement import LogInvariantError
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.byzantine import FaultyPeer
from lab.simulation.engine.disk.volumes import Volumes
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.network import Network, NetworkConditions
from lab.simulation.engine.result import InvariantError
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.world import World
from quorate.errors import QuorateError, StorageError


class Incarnation(Protocol):
    """One process of a member, from its start to its end."""

    sid: int
    env: SimulatedEnvironment

    def begin(self) -> None:
        """Recover and start. This runs inside the process, and raises the errors of recovery."""


_CHECKER_ERRORS = InvariantError | LogInvariantError
"""The errors that a checker raises from inside the production code."""


class Cluster[AnyIncarnation: Incarnation, AnyDisks: Volumes](World):
    """The base class of worlds with several members. It implements ``machine.MachineObserver``.

    Every cluster has the options ``delay``, ``split``, ``batching``, ``drift_ppm``, ``disk_latency`` and ``duration``,
    and those of the nemesis.
    """

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool, time_unit: int) -> None:
        """Create the network, but no member yet.

        Args:
            seed: the run's seed.
            options: the run's options.
            keep_trace: whether to keep the events as well as their digest.
            time_unit: a typical timeout of the protocol, in nanoseconds. Fault durations are scaled by it.
        """
        super().__init__(seed, options, keep_trace)
        self.time_unit = time_unit
        conditions = NetworkConditions(options["delay"], options["split"], 0.0)
        self.network = Network(self.scheduler, RandomStream(seed, "network"), conditions, self.trace)
        self.incarnations: dict[int, AnyIncarnation] = {}
        """The current incarnation of each running member."""
        self.machines: dict[int, Machine] = {}
        self.disks: dict[int, AnyDisks] = {}
        self.client_machines: list[Machine] = []
        self._names: dict[Machine, int] = {}
        self.starts = 0
        """The number of process starts, over all members."""
        self.faulty_peer: FaultyPeer | None = None
        self._drift = RandomStream(seed, "drift")

    # ---- defined by each protocol

    @property
    def member_ids(self) -> Sequence[int]:
        """The ids of all members, running or not."""
        raise NotImplementedError

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> AnyIncarnation:
        raise NotImplementedError

    def leader(self) -> int:
        """Return the id of the leader, or 0 if there is none."""
        raise NotImplementedError

    def start_failed(self, incarnation: AnyIncarnation, error: QuorateError) -> None:
        """Handle a member whose recovery failed. By default this is a violation."""
        self.report_violation(f"recovery: member {incarnation.sid} does not start: {error}")

    def may_stop(self, sid: int) -> bool:
        """Return whether the member has a valid reason to stop by itself."""
        return self.disks[sid].failing or self.disks[sid].unreadable

    # ---- machines

    def machine(self, name: str, address: str, stream: str) -> Machine:
        machine = Machine(name, address, self.scheduler, self.network, RandomStream(self.seed, stream), self)
        machine.batching = self.options["batching"]
        return machine

    def register_member(self, sid: int, machine: Machine, disks: AnyDisks) -> None:
        """Give a member its machine and disks, and draw the drift of its clock."""
        ppm = self.options["drift_ppm"]
        machine.change_clock(0, self._drift.between(-ppm, ppm))
        self.machines[sid] = machine
        self._names[machine] = sid
        self.disks[sid] = disks

    def client_machine(self, number: int) -> Machine:
        """Create a machine for a client."""
        machine = self.machine(f"c{number}", f"10.0.1.{number}", f"machine c{number}")
        machine.batching = 0.0
        self.client_machines.append(machine)
        return machine

    def byzantine_stream(self, sid: int) -> RandomStream | None:
        """Return the stream for the member's forged messages, or None unless it is the faulty peer."""
        return self.faulty_peer.stream if self.faulty_peer is not None and self.faulty_peer.sid == sid else None

    # ---- incarnations

    def start(self, sid: int) -> None:
        """Start the member unless it is running."""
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
        """Kill the member's process. If ``powered`` is False, its machine loses power too."""
        if self.incarnations.pop(sid, None) is None:
            return
        self.note(kinds.CRASH, sid, reason if powered else "power lost")
        self.machines[sid].end(powered)
        self.disks[sid].crash(power_lost=not powered)

    def stopped(self, incarnation: AnyIncarnation, reason: str) -> None:
        """Handle a member that stops by itself: restart it if ``may_stop`` allows that, or report a violation."""
        if not self.may_stop(incarnation.sid):
            self.report_violation(f"member {incarnation.sid} stops: {reason}")
            return
        self.probe("stopped by its disk")
        self.scheduler.after(0, self._stop, incarnation, reason)

    def _stop(self, incarnation: AnyIncarnation, reason: str) -> None:
        if self.incarnations.get(incarnation.sid) is incarnation:
            self.kill(incarnation.sid, powered=True, reason=reason)
            self.scheduler.after(self.time_unit, self.start, incarnation.sid)

    # ---- machine.MachineObserver

    def crashed(self, machine: Machine) -> None:
        self.kill(self._names[machine], powered=True, reason="killed in the middle of an event")

    def failed(self, machine: Machine, error: Exception) -> None:
        self.report_violation(
            str(error) if isinstance(error, _CHECKER_ERRORS) else f"{machine.name}: {describe_error(error)}"
        )
        self.error = error

    def stepped(self, machine: Machine) -> None:
        """Do nothing by default: invariants are checked at the moment of each action."""

    # ---- trace and log

    def note(self, kind: str, sid: int, text: str = "") -> None:
        self.trace.note(self.scheduler.now, kind, self.machines[sid].name, "", text)

    def logged(self, record: logging.LogRecord) -> None:
        """Report a violation if the production code logs an exception."""
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, _CHECKER_ERRORS):
            self.report_violation(str(error))
        elif error is not None:
            self.report_violation(f"{record.getMessage()}: {describe_error(error)}")
            self.error = error


def describe_error(error: BaseException) -> str:
    """Return the failure text for an exception: its type, its message and the function that raised it."""
    frame = error.__traceback__
    while frame is not None and frame.tb_next is not None:
        frame = frame.tb_next
    where = "" if frame is None else f" ({frame.tb_frame.f_code.co_qualname})"
    return f"{type(error).__name__}: {error}{where}"
