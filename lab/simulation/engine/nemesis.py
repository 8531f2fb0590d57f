"""The nemesis: it injects the faults of a run, and heals them at the end.

The nemesis draws the times and kinds of faults from the seed, or replays a given schedule. A schedule is a list of
``[time, kind, *arguments]`` with plain values. The nemesis also records its schedule, so that a failure can be replayed
and shrunk.

Each fault kind has its own random stream and rate, so a new kind does not change the runs that do not enable it. A
protocol adds its own kinds in a subclass: ``_draw_KIND(stream)`` returns the arguments (or None to skip this turn), and
``_KIND(*arguments)`` injects the fault.
"""

from typing import Any, Final

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.byzantine import FaultyPeer
from lab.simulation.engine.cluster import Cluster
from lab.simulation.engine.machine import Machine
from lab.simulation.engine.network import ConnectionEnd
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.world import World
from quorate.common.time_units import MILLISECOND

FAULTS: Final = (
    "crash",
    "crash_at_effect",
    "crash_at_disk",
    "power",
    "blackout",
    "reset",
    "partition",
    "oneway",
    "pause",
    "clock",
    "slow_disk",
    "slow_network",
    "loss",
    "full_disk",
    "failing_sync",
)
"""The fault kinds that apply to every cluster."""
ENABLED_SHARE: Final = 0.4
"""The probability that a fault kind is enabled in a run."""
_HOUR_MS: Final = 3_600_000

_METHOD_NAMES: Final = {"liar": "byzantine", "late_answers": "delayed_replies"}
"""The fault kinds whose methods have another name."""
_STREAM_LABELS: Final = {
    "lost_promise": "word_lost",
    "delayed_leader_messages": "late_words",
    "rogue_client": "stranger",
}
"""The fault kinds whose random streams have another label. A new label changes the runs of the recorded seeds."""

FaultEvent = list[Any]


def enabled(seed: int, faults: tuple[str, ...]) -> list[str]:
    """Return the fault kinds that the seed enables. Each is drawn independently."""
    return [fault for fault in faults if _stream(seed, "with", fault).chance(ENABLED_SHARE)]


def _stream(seed: int, purpose: str, kind: str) -> RandomStream:
    return RandomStream(seed, f"{purpose} {_STREAM_LABELS.get(kind, kind)}")


def _method_name(kind: str) -> str:
    return _METHOD_NAMES.get(kind, kind)


class BaseNemesis:
    """Draws, records and replays faults in any world. Subclasses define the fault kinds."""

    typical_kinds = 8
    """The number of active kinds in a typical run. The option ``faults`` is the number of injections in such a run."""

    def __init__(self, world: World) -> None:
        self.schedule: list[FaultEvent] = []
        """All faults injected so far."""
        self._target = world
        self._options = world.options
        self._active = True

    def start(self) -> None:
        schedule = self._options["schedule"]
        if schedule is not None:
            for fault in schedule:
                self._target.scheduler.at(fault[0], self._replay, fault)
            return
        for kind in self._options["enabled"]:
            if hasattr(self, f"_draw_{_method_name(kind)}"):
                self._next(kind, _stream(self._target.seed, "fault", kind))

    def _next(self, kind: str, stream: RandomStream) -> None:
        mean = self._options["duration"] * self.typical_kinds // max(self._options["faults"], 1)
        self._target.scheduler.after(stream.around(mean), self._draw, kind, stream)

    def _draw(self, kind: str, stream: RandomStream) -> None:
        if self._active:
            arguments = getattr(self, f"_draw_{_method_name(kind)}")(stream)
            if arguments is not None:
                self._inject(kind, arguments)
            self._next(kind, stream)

    def _inject(self, kind: str, arguments: list[Any]) -> None:
        world = self._target
        self.schedule.append([world.scheduler.now, kind, *arguments])
        world.probe(f"fault: {kind}")
        getattr(self, f"_{_method_name(kind)}")(*arguments)

    def _replay(self, fault: FaultEvent) -> None:
        if self._active:
            self._inject(fault[1], fault[2:])


class Nemesis(BaseNemesis):
    """The nemesis with the faults that apply to every cluster."""

    def __init__(self, world: Cluster[Any, Any]) -> None:
        super().__init__(world)
        self._cluster = world

    def stop(self, up: tuple[int, ...]) -> None:
        """Stop injecting faults and heal everything. Start the members in ``up``, and power off all others."""
        self._active = False
        world = self._cluster
        world.faulty_peer = None
        world.network.heal()
        for machine in world.client_machines:
            machine.resume()
        for sid in world.member_ids:
            world.disks[sid].heal()
            machine = world.machines[sid]
            machine.effects_left = -1
            if sid not in up:
                world.kill(sid, powered=False, reason="stays down")
            elif machine.alive:
                machine.resume()
        for sid in up:
            world.start(sid)

    # ---- random choices

    def _pick_member(self, stream: RandomStream) -> int:
        leader = self._cluster.leader()
        if leader and stream.chance(0.3):
            return leader
        return stream.choice(self._cluster.member_ids)

    def _downtime(self, stream: RandomStream) -> int:
        return stream.log_uniform(MILLISECOND, 10 * self._cluster.time_unit)

    def _cut_duration(self, stream: RandomStream) -> int:
        return stream.log_uniform(5 * MILLISECOND, 20 * self._cluster.time_unit)

    def _pick_sides(self, stream: RandomStream) -> tuple[list[int], list[int]]:
        """Return two sides of a partition.

        Sometimes they are one member and some of the others (a partial partition).
        """
        members = stream.shuffled(self._cluster.member_ids)
        if len(members) == 1:
            return members, []
        size = stream.between(1, len(members) - 1)
        one, other = members[:size], members[size:]
        if stream.chance(0.3):
            one, other = one[:1], other[: stream.between(1, len(other))]
        return one, other

    # ---- process and machine faults; ``down`` is the downtime in nanoseconds

    def _draw_crash(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), self._downtime(stream)]

    def _crash(self, sid: int, down: int) -> None:
        self._cluster.kill(sid, powered=True)
        self._restart_after(sid, down)

    _draw_power = _draw_crash

    def _power(self, sid: int, down: int) -> None:
        self._cluster.kill(sid, powered=False)
        self._restart_after(sid, down)

    def _draw_blackout(self, stream: RandomStream) -> list[int]:
        return [self._downtime(stream)]

    def _blackout(self, down: int) -> None:
        """Cut the power of all machines at once, so that every member may lose unsynced data."""
        for sid in self._cluster.member_ids:
            self._power(sid, down)

    def _draw_crash_at_effect(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.between(0, 30), self._downtime(stream)]

    def _crash_at_effect(self, sid: int, effects: int, down: int) -> None:
        machine = self._cluster.machines[sid]
        if machine.alive:
            machine.effects_left = effects
            self._restart_after(sid, down + self._cluster.time_unit)

    def _draw_crash_at_disk(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.between(0, 40), int(stream.chance(0.5)), self._downtime(stream)]

    def _crash_at_disk(self, sid: int, operations: int, power: int, down: int) -> None:
        world = self._cluster

        def crash() -> None:
            if self._active:
                world.kill(sid, powered=bool(power), reason="killed at a write")
                self._restart_after(sid, down)

        world.disks[sid].crash_after(operations, crash)

    def _restart_after(self, sid: int, down: int) -> None:
        self._cluster.scheduler.after(down, self._restart, sid)

    def _restart(self, sid: int) -> None:
        if self._active:
            self._cluster.start(sid)

    def _draw_pause(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), self._downtime(stream)]

    def _pause(self, sid: int, duration: int) -> None:
        world = self._cluster
        world.note(kinds.PAUSE, sid, f"{duration / MILLISECOND:.3f} ms")
        world.machines[sid].pause(world.scheduler.now + duration)
        world.scheduler.after(duration, world.note, kinds.RESUME, sid)

    def _draw_clock(self, stream: RandomStream) -> list[int]:
        jump = stream.log_uniform(MILLISECOND, 20 * self._cluster.time_unit) if stream.chance(0.5) else 0
        drift = self._options["drift_ppm"] or 200
        return [self._pick_member(stream), jump, stream.between(-drift, drift), self._wall_clock_jump(stream)]

    def _wall_clock_jump(self, stream: RandomStream) -> int:
        """Return a jump of up to an hour, a day or a year, in milliseconds. Half of the results are 0."""
        if not stream.chance(0.5):
            return 0
        within = stream.between(-_HOUR_MS, _HOUR_MS)
        return within * (1, 24, 8760)[within % 3]

    def _clock(self, sid: int, jump: int, drift_ppm: int, wall_ms: int) -> None:
        """Move the monotonic clock forward, change its drift, and shift the wall clock."""
        machine = self._cluster.machines[sid]
        machine.change_clock(jump, drift_ppm)
        machine.wall_offset_ms += wall_ms

    # ---- network faults

    def _draw_reset(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1 << 20)]

    def _reset(self, which: int) -> None:
        network = self._cluster.network
        ends = [end for end in network.ends if end.open]
        if ends:
            network.reset(ends[which % len(ends)])

    def _draw_partition(self, stream: RandomStream) -> list[Any]:
        one, other = self._pick_sides(stream)
        return [one, other, 1, self._cut_duration(stream), stream.between(0, 1 << 20)]

    def _partition(self, one: list[int], other: list[int], both: int, duration: int, resets: int) -> None:
        """Block the traffic from ``one`` to ``other``, and the reverse direction if ``both``.

        TCP resets some of the affected connections meanwhile. ``resets`` seeds that choice; 0 means no resets.
        """
        world = self._cluster
        network, scheduler, machines = world.network, world.scheduler, world.machines
        pairs = [(a, b) for a in one for b in other]
        if both:
            pairs += [(b, a) for a, b in pairs]
        for source, target in pairs:
            self._cut(machines[source], machines[target], duration)
        stream = RandomStream(resets, "resets")
        for end in network.ends if resets else ():
            cut = any(end.machine is machines[b] and end.other.machine is machines[a] for a, b in pairs)
            if end.open and cut and stream.chance(0.3):
                scheduler.after(stream.between(0, duration), self._reset_if_open, end)

    def _reset_if_open(self, end: ConnectionEnd) -> None:
        if self._active and end.open:
            self._cluster.network.reset(end)

    def _cut(self, a: Machine, b: Machine, duration: int) -> None:
        world = self._cluster
        world.network.block(a, b)
        world.trace.note(world.scheduler.now, kinds.FAULT, a.name, b.name, f"cut for {duration / MILLISECOND:.1f} ms")
        world.scheduler.after(duration, self._unblock, a, b)

    def _unblock(self, a: Machine, b: Machine) -> None:
        world = self._cluster
        world.network.unblock(a, b)
        world.trace.note(world.scheduler.now, kinds.FAULT, a.name, b.name, "cut ends")

    def _draw_oneway(self, stream: RandomStream) -> list[Any]:
        one, other = self._pick_sides(stream)
        if stream.chance(0.5):
            one, other = other, one
        return [one, other, 0, self._cut_duration(stream), stream.between(0, 1 << 20)]

    _oneway = _partition

    def _draw_slow_network(self, stream: RandomStream) -> list[int]:
        return [stream.choice((1, 1, 5, 50))]

    def _slow_network(self, factor: int) -> None:
        self._cluster.network.conditions.slowdown = factor

    def _draw_loss(self, stream: RandomStream) -> list[int]:
        return [stream.choice((0, 1, 5, 20))]

    def _loss(self, percent: int) -> None:
        self._cluster.network.conditions.loss = percent / 100

    # ---- Byzantine faults, for the protocols that have the kind "liar"

    def _draw_byzantine(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.between(0, 1 << 20), self._cluster.time_unit * stream.between(1, 6)]

    def _byzantine(self, sid: int, seed: int, duration: int) -> None:
        world = self._cluster
        world.faulty_peer = FaultyPeer(sid, RandomStream(seed, "liar"))
        self._continue_byzantine(world.faulty_peer, world.scheduler.now + duration)

    def _continue_byzantine(self, faulty_peer: FaultyPeer, ends: int) -> None:
        world = self._cluster
        if world.faulty_peer is not faulty_peer:
            return
        if world.scheduler.now >= ends:
            world.faulty_peer = None
        else:
            world.scheduler.after(self._byzantine_turn(faulty_peer), self._continue_byzantine, faulty_peer, ends)

    def _byzantine_turn(self, faulty_peer: FaultyPeer) -> int:
        """Let the faulty peer send a forged message, if the protocol has any.

        Return the nanoseconds until its next turn.
        """
        return self._cluster.time_unit

    # ---- disk faults

    def _draw_slow_disk(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.choice((1, 10, 100, 1000))]

    def _slow_disk(self, sid: int, factor: int) -> None:
        self._cluster.disks[sid].slow(factor)

    def _draw_full_disk(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), self._downtime(stream)]

    def _full_disk(self, sid: int, duration: int) -> None:
        """Fill the disk for a while. The member stops at its next write, and is restarted when there is space."""
        self._cluster.disks[sid].fill()
        self._cluster.scheduler.after(duration, self._free, sid)

    def _free(self, sid: int) -> None:
        self._cluster.disks[sid].free()
        if self._active:
            self._restart_after(sid, self._cluster.time_unit)

    def _draw_failing_read(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.between(1, 3), int(stream.chance(0.5)), self._downtime(stream)]

    def _failing_read(self, sid: int, count: int, restart: int, down: int) -> None:
        """Make the member's next ``count`` reads fail. With ``restart``, these are the reads of its recovery."""
        self._cluster.disks[sid].fail_reads(count)
        if restart:
            self._crash(sid, down)

    def _draw_failing_sync(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), self._downtime(stream)]

    def _failing_sync(self, sid: int, down: int) -> None:
        self._cluster.disks[sid].fail_next_sync()
        self._restart_after(sid, down + self._cluster.time_unit)
