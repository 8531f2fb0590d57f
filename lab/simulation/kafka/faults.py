"""Kafka's own faults. A fault that would exceed Kafka's durability guarantees (see ``world``) is skipped."""

from collections.abc import Callable
from functools import partial
from typing import Any

from lab.simulation.engine import nemesis
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.kafka.client import AdminClient
from lab.simulation.kafka.world import STOPPED, NodeIncarnation, World
from quorate.servers.kafka.log.file_names import LOG, METADATA, parse_folder

_UNCLEAN = ("crash", "crash_at_effect", "full_disk")
"""The faults that end the process but keep the machine running."""


class Nemesis(nemesis.Nemesis):
    """Injects the faults of the Kafka simulation."""

    def __init__(self, world: World, admin: AdminClient) -> None:
        super().__init__(world)
        self._world = world
        self._admin = admin

    def _inject(self, kind: str, arguments: list[Any]) -> None:
        if self._allowed(kind, arguments):
            super()._inject(kind, arguments)

    def _allowed(self, kind: str, arguments: list[Any]) -> bool:
        world = self._world
        if kind in _UNCLEAN:
            return world.may_stop_uncleanly(arguments[0])
        if world.options["fsync"] and kind in ("power", "crash_at_disk", "failing_sync"):
            return world.may_stop_uncleanly(arguments[0])
        if world.options["fsync"] and kind == "blackout":
            return all(map(world.may_stop_uncleanly, world.nodes))
        if kind in ("power", "wipe", "failing_sync", "bit_rot"):
            # A failed sync drops earlier writes.
            return world.may_lose(arguments[0])
        if kind == "crash_at_disk":
            return world.may_stop_uncleanly(arguments[0]) if arguments[2] else world.may_lose(arguments[0])
        return kind != "blackout"

    # ---- wiped disks

    _draw_wipe = nemesis.Nemesis._draw_crash

    def _wipe(self, sid: int, down: int) -> None:
        """Replace the log disk with a new one, and format it."""
        self._cluster.kill(sid, powered=True, reason="its logs are gone")
        self._world.disks[sid].logs.wipe()
        self._world.format(sid, joins=True)
        self._restart_after(sid, down)

    # ---- damaged files

    def _draw_bit_rot(self, stream: RandomStream) -> list[int] | None:
        sid = self._pick_member(stream)
        arguments = [sid, stream.between(0, 1), stream.between(0, 1 << 30), self._downtime(stream)]
        return arguments if sid in self._world.nodes else None

    def _bit_rot(self, sid: int, clean: int, seed: int, down: int) -> None:
        """Stop the broker, cleanly or not, and then damage one file in each of some partitions."""
        world = self._world
        world.unscrubbed = sid

        def damage() -> None:
            files, stream = world.disks[sid].logs, RandomStream(seed, "bit rot")
            for folder in [folder for folder in files.folders if parse_folder(folder) and stream.chance(0.6)]:
                paths = [f"{folder}/{name}" for name in files.list(folder) if name != METADATA]
                logs = [path for path in paths if path.endswith(LOG)]
                if not logs:
                    continue
                path, how = stream.choice(logs if stream.chance(0.6) else paths), stream.between(0, 3)
                files.sync(path)
                if how == 0:
                    files.remove(path)
                    files.sync(folder)
                elif how == 1:
                    files.file(path).resize(stream.between(0, files.size(path)))
                    files.sync(path)
                else:
                    files.flip_bit(stream, path)

        incarnation = world.incarnations.get(sid)
        if clean and incarnation is not None and incarnation.node is not None and not incarnation.stopping:
            self._stop_cleanly(incarnation, down, damage)
        else:
            world.kill(sid, powered=True, reason="its files are damaged")
            damage()
            self._restart_after(sid, down)

    # ---- slow followers

    def _draw_lagging(self, stream: RandomStream) -> list[Any] | None:
        world = self._world
        leader, duration = world.leader(), world.options["lag"] * stream.between(1, 4)
        others = stream.shuffled([sid for sid in world.nodes if sid != leader])
        if stream.chance(0.5):
            others = others[:1]
        return [others, leader, duration, stream.between(0, 2), self._downtime(stream)] if leader else None

    def _lagging(self, slow: list[int], leader: int, duration: int, end: int, down: int) -> None:
        """Slow some log disks until their brokers leave the ISR, which may leave only the leader in it.

        Afterwards the leader is killed if ``end`` is 1, or stopped cleanly if it is 2.
        """
        world = self._world
        for sid in world.nodes:
            world.disks[sid].slow_logs(sid in slow)
        if end == 1:
            world.scheduler.after(duration, self._replay, [0, "crash", leader, down])
        elif end == 2:
            world.scheduler.after(duration, self._restart_next, [leader], down)
        world.scheduler.after(duration, self._keep_up)

    def _keep_up(self) -> None:
        for sid in self._world.nodes:
            self._world.disks[sid].slow_logs(False)

    # ---- administration

    def _draw_rolling(self, stream: RandomStream) -> list[int]:
        return [self._downtime(stream)]

    def _rolling(self, down: int) -> None:
        """Do a rolling restart with controlled shutdowns: the brokers, and then any separate controllers."""
        self._restart_next(list(self._world.member_ids), down)

    def _restart_next(self, rest: list[int], down: int) -> None:
        world = self._world
        if not (self._active and rest):
            return
        incarnation = world.incarnations.get(rest[0])
        then = partial(world.scheduler.after, down + world.time_unit, self._restart_next, rest[1:], down)
        if incarnation is None or incarnation.node is None or incarnation.stopping:
            then()
        else:
            self._stop_cleanly(incarnation, down, then)

    def _stop_cleanly(self, incarnation: NodeIncarnation, down: int, then: Callable[[], None]) -> None:
        """Stop a node cleanly. ``then`` is called when the process has ended, unless another fault ends it first."""
        world = self._world
        assert incarnation.node is not None
        incarnation.stopping = True

        def stopped() -> None:
            world.probe("a node stops cleanly")
            world.scheduler.after(0, ended)

        def ended() -> None:
            if world.incarnations.get(incarnation.sid) is incarnation:
                world.kill(incarnation.sid, powered=True, reason=STOPPED)
                world.scheduler.after(down if self._active else 0, world.start, incarnation.sid)
                then()

        world.machines[incarnation.sid].enter(incarnation.env, incarnation.node.stop, stopped)

    def _draw_reassign(self, stream: RandomStream) -> list[Any]:
        partition = stream.between(0, self._world.options["partitions"] - 1)
        return [partition, stream.shuffled(self._world.nodes)[:3]]

    def _reassign(self, partition: int, replicas: list[int]) -> None:
        self._admin.reassign(partition, replicas)

    def _draw_prefer(self, stream: RandomStream) -> list[int]:
        return []

    def _prefer(self) -> None:
        self._admin.elect_preferred_leaders()
