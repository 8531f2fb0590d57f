"""The faults of an ensemble: damaged disks, silent or partitioned clients, lagging members, and the sniper.

The sniper is targeted fault injection. It hits members and links during discovery, synchronization and writes, which
random timing rarely does.

No fault destroys the last copies of acknowledged data: a disk is wiped or corrupted only while enough other voters hold
everything on it. Any data loss is therefore a bug.
"""

from typing import Any, Final

from lab.simulation.engine import nemesis
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.reconfigs import ReconfigOperator
from lab.simulation.zookeeper.world import World
from quorate.servers.consensus.zab.messages import (
    AckEpoch,
    Acks,
    Activate,
    Diff,
    LeaderInfo,
    Message,
    NewLeader,
    Snap,
    Trunc,
    UpToDate,
)
from quorate.servers.consensus.zab.replica import Append, StoreConfiguration, WriteRequest

SYNC_MESSAGES: Final = (AckEpoch, LeaderInfo, Diff, Trunc, Snap, NewLeader, UpToDate, Activate)
_CONFIGURATION_STEPS: Final = 30
"""About the number of disk steps that activate a configuration."""


class Nemesis(nemesis.Nemesis):
    """Injects the faults of the ZooKeeper simulation."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._world = world
        self._stream = RandomStream(world.seed, "sniper")
        self.operator: ReconfigOperator | None = None

    def start(self) -> None:
        if self._world.roster is not None:
            self.operator = ReconfigOperator(self._world, self._world.roster)
            self.operator.start()
        super().start()
        if self._options["schedule"] is None and "sniper" in self._options["enabled"]:
            self._world.sniper = self

    def stop(self, up: tuple[int, ...]) -> None:
        self._world.faults_active = False
        self._world.sniper = None
        super().stop(up)
        if self.operator is not None:
            self.operator.stop()

    def _may_destroy(self, sid: int) -> bool:
        """Return whether the member's data is redundant, and no request is under way that may change that."""
        return (self.operator is None or self.operator.idle) and self._world.is_redundant(sid)

    # ---- reconfiguration

    def _next(self, kind: str, stream: RandomStream) -> None:
        if kind == "reconfig":
            mean = self._options["duration"] // max(self._options["reconfigs"], 1)
            self._world.scheduler.after(stream.around(mean), self._draw, kind, stream)
        else:
            super()._next(kind, stream)

    def _draw_reconfig(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1 << 30)]

    def _reconfig(self, seed: int) -> None:
        if self.operator is not None:
            self.operator.burst(seed)

    # ---- disks

    def _draw_bit_flip(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.between(0, 1 << 30)]

    def _bit_flip(self, sid: int, draw: int) -> None:
        world = self._world
        if self._may_destroy(sid):
            stream = RandomStream(draw, "bit")
            for _ in range(RandomStream(draw, "bits").choice((1, 1, 8))):
                what = world.disks[sid].flip_bit(stream)
                if what:
                    world.damaged.add(sid)
                    world.note(kinds.FAULT, sid, f"bit flipped: {what}")

    def _draw_wipe(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), self._downtime(stream)]

    def _wipe(self, sid: int, down: int) -> None:
        world = self._world
        if self._may_destroy(sid):
            world.kill(sid, powered=True)
            world.wipe(sid)
            self._restart_after(sid, down)

    # ---- clients

    def _draw_silent_client(self, stream: RandomStream) -> list[int]:
        return [
            stream.between(0, 1 << 20),
            stream.log_uniform(self._options["tick"], 30 * self._options["tick"]),
        ]

    def _silent_client(self, which: int, duration: int) -> None:
        clients = self._world.client_machines
        clients[which % len(clients)].pause(self._world.scheduler.now + duration)

    def _draw_cut_client(self, stream: RandomStream) -> list[Any]:
        """Choose a client, the members to partition it from, and one or both directions."""
        members = self._world.members
        some = stream.shuffled(members)[: stream.between(1, len(members))]
        return [stream.between(0, 1 << 20), some, stream.between(0, 2), self._cut_duration(stream)]

    def _cut_client(self, which: int, sids: list[int], direction: int, duration: int) -> None:
        world = self._world
        client = world.client_machines[which % len(world.client_machines)]
        for sid in sids:
            member = world.machines[sid]
            pairs = [(client, member), (member, client)]
            for a, b in pairs if direction == 2 else pairs[direction : direction + 1]:
                self._cut(a, b, duration)

    def _draw_lagging(self, stream: RandomStream) -> list[int]:
        tick = self._options["tick"]
        return [
            self._pick_member(stream),
            stream.log_uniform(tick // 10, self._options["sync_limit"] * tick),
            stream.between(0, 1 << 20),
        ]

    def _lagging(self, sid: int, duration: int, moves: int) -> None:
        """Make a serving member lag by blocking the leader's messages to it, and move clients to it meanwhile."""
        world = self._world
        leader = world.leader()
        if leader and leader != sid:
            self._cut(world.machines[leader], world.machines[sid], duration)
            world.scheduler.after(duration // 2, self._move_clients, sid, moves)

    def _move_clients(self, sid: int, moves: int) -> None:
        world = self._world
        stream = RandomStream(moves, "moves")
        away = world.machines[sid]
        for end in list(world.network.ends):
            if (
                end.open
                and end.machine in world.client_machines
                and end.other.machine is not away
                and stream.chance(0.7)
            ):
                self._reset_if_open(end)

    # ---- the sniper (world.Sniper)

    def sent(self, sid: int, channel: int, messages: list[Message]) -> None:
        for message in messages:
            critical = isinstance(message, SYNC_MESSAGES) or (
                isinstance(message, Acks) and not message.last & 0xFFFFFFFF
            )
            if critical and self._stream.chance(self._options["sniper"]):
                self._aim(sid)

    def written(self, sid: int, write: WriteRequest) -> None:
        # Appends are frequent and have few failure modes.
        share = 0.1 if isinstance(write, Append) else 1.0
        if self._stream.chance(self._options["sniper"] * share):
            self._aim(sid)
        elif isinstance(write, StoreConfiguration) and self._stream.chance(self._options["sniper"]):
            self._aim_at_configuration(sid)

    def _aim_at_configuration(self, sid: int) -> None:
        """Split the ensemble in the middle of a reconfig, or crash the member at any step of its file writes."""
        stream = self._stream
        if stream.chance(0.3):
            delay = stream.around(4 * max(self._options["delay"], self._options["disk_latency"]))
            self._later(delay, "partition", *self._draw_partition(stream))
            return
        steps, down = stream.between(0, _CONFIGURATION_STEPS), self._downtime(stream)
        self._later(0, "crash_at_disk", sid, steps, int(stream.chance(0.7)), down)
        if stream.chance(0.5):
            # The next process has read what the killed one left in the page cache.
            self._later(down + stream.around(20 * self._options["disk_latency"]), "power", sid, self._downtime(stream))

    def _later(self, delay: int, kind: str, *arguments: object) -> None:
        # Never inject in the same instant: a schedule records the time, but not the order within an instant.
        self._world.scheduler.after(max(delay, 1), self._replay, [0, kind, *arguments])

    def _aim(self, sid: int) -> None:
        """Schedule an imminent fault for this member or for a connection."""
        if not self._active:
            return
        stream = self._stream
        self._world.probe("fault: sniper")
        delay = stream.around(4 * max(self._options["delay"], self._options["disk_latency"]))
        kind = stream.choice(("crash", "power", "reset", "crash_at_disk", "crash_at_effect"))
        if kind == "reset":
            self._later(delay, kind, stream.between(0, 1 << 20))
        elif kind == "crash_at_disk":
            self._later(0, kind, sid, stream.between(0, 6), int(stream.chance(0.5)), self._downtime(stream))
        elif kind == "crash_at_effect":
            self._later(0, kind, sid, stream.between(0, 6), self._downtime(stream))
        else:
            self._later(delay, kind, sid, self._downtime(stream))
