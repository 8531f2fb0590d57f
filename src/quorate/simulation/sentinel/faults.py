"""The faults that are specific to Sentinel.

They include manual failovers, manual REPLICAOF commands, lagging replicas, isolated masters that clients still reach,
DNS failures, and messages from unrelated senders.
"""

from typing import Any

from quorate.sentinel.protocol.resp import command
from quorate.simulation.engine import nemesis
from quorate.simulation.engine.byzantine import FaultyPeer
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.sentinel import byzantine, redis
from quorate.simulation.sentinel.client import RedisCall
from quorate.simulation.sentinel.world import MASTER, World, address_of

_CHANNEL = "__sentinel__:hello"
_STEPS = ("+elected-leader", "+selected-slave", "+promoted-slave", "+slave-reconf-sent")


class Nemesis(nemesis.Nemesis):
    """Injects the faults of the Sentinel simulation."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._world = world

    def _send(self, sid: int, *words: str | int) -> None:
        """Send a command as an operator, and ignore the reply."""
        world = self._world
        call = RedisCall(world.operator, world.address(sid), SECOND)
        call.request([command(*words)], lambda replies: call.close())

    def _replica(self, stream: RandomStream) -> int:
        return stream.choice([sid for sid in self._world.servers if sid != self._world.leader()])

    def _draw_switchover(self, stream: RandomStream) -> list[int]:
        return [stream.choice(self._world.sentinels)]

    def _switchover(self, sentinel: int, *options: str) -> None:
        """Send SENTINEL FAILOVER once the sentinel knows the others. Until then it is a majority alone, as in Redis."""
        monitor = self._world.monitor(sentinel)
        if monitor is not None and len(monitor.masters[MASTER].sentinels) >= len(self._world.sentinels) - 1:
            self._send(sentinel, "SENTINEL", "FAILOVER", MASTER, *options)

    def _draw_handover(self, stream: RandomStream) -> list[Any]:
        world = self._world
        obstacle = stream.choice(("WRITE", "ALL", "hang", "none"))
        duration, delay = stream.between(10, 8000), stream.log_uniform(world.options["delay"], SECOND)
        return [world.leader(), obstacle, duration, delay, stream.choice(world.sentinels), stream.between(0, 3)]

    def _handover(self, master: int, obstacle: str, duration_ms: int, delay: int, sentinel: int, variant: int) -> None:
        """Stall the master and request a failover. Odd variants are COORDINATED, and 2 and 3 stall the master last."""
        world = self._world

        def stall() -> None:
            if obstacle == "hang":
                self._replay([0, "pause", master, duration_ms * MILLISECOND])
            elif obstacle in ("WRITE", "ALL"):
                self._send(master, "CLIENT", "PAUSE", duration_ms, obstacle)

        def request() -> None:
            self._switchover(sentinel, *["COORDINATED"] * (variant % 2))

        first, second = (stall, request) if variant < 2 else (request, stall)
        first()
        world.scheduler.after(delay, lambda: second() if self._active else None)

    def discard_conflicting_data(self) -> None:
        """Act as the operator whom a sentinel asks to decide about a server's data: point it at the master."""
        world = self._world
        for monitor in filter(None, map(world.monitor, world.sentinels)):
            for replica in monitor.masters[MASTER].replicas.values():
                sid = int(replica.address.ip.rpartition(".")[2]) if replica.has_conflict else 0
                server = world.server(sid)
                if server is not None and sid != world.leader() and server.master != world.address(world.leader()):
                    self._send(sid, "REPLICAOF", *world.address(world.leader()))

    def _draw_lagging(self, stream: RandomStream) -> list[int]:
        duration, down = stream.log_uniform(50 * MILLISECOND, 5 * SECOND), self._downtime(stream)
        return [self._world.leader(), self._replica(stream), duration, down, int(stream.chance(0.4))]

    def _lagging(self, master: int, replica: int, duration: int, down: int, alone: int) -> None:
        """Crash the master while the replica lags.

        With ``alone``, also crash all other servers that have the writes.
        """
        world = self._world
        self._cut(world.machines[master], world.machines[replica], duration)
        for sid in world.servers if alone else (master,):
            if sid != replica:
                world.scheduler.after(duration // 2, self._replay, [0, "crash", sid, down])

    def _draw_isolated(self, stream: RandomStream) -> list[int]:
        return [
            self._world.leader(),
            self._world.options["down_after"] * stream.between(1, 10),
            stream.between(0, 1 << 20),
        ]

    def _isolated(self, master: int, duration: int, resets: int) -> None:
        """Partition the master from all sentinels and replicas, but not from clients."""
        self._partition([master], [sid for sid in self._world.member_ids if sid != master], 1, duration, resets)

    def _draw_reunion(self, stream: RandomStream) -> list[int]:
        world = self._world
        apart = stream.log_uniform(50 * MILLISECOND, 5 * SECOND)
        together = world.options["down_after"] * stream.between(1, 10)
        return [world.leader(), self._replica(stream), apart, together]

    def _reunion(self, master: int, replica: int, apart: int, together: int) -> None:
        """Crash the replica. When it restarts, partition it and its master from all others."""
        others = [sid for sid in self._world.member_ids if sid not in (master, replica)]
        self._crash(replica, apart)
        self._world.scheduler.after(apart, self._replay, [0, "partition", [master, replica], others, 1, together, 0])

    def _draw_ambush(self, stream: RandomStream) -> list[Any]:
        world = self._world
        company = [sid for sid in world.servers if stream.chance(0.4)]
        delay, duration = stream.between(0, 4 * world.options["delay"]), stream.between(SECOND, 15 * SECOND)
        planned = stream.choice(world.sentinels) if stream.chance(0.3) else 0
        return [world.leader(), planned, stream.choice(_STEPS), company, delay, duration]

    def _ambush(self, master: int, planned: int, step: str, company: list[int], delay: int, duration: int) -> None:
        """Start a failover, and partition its leader and the servers in ``company`` after the event ``step``.

        The failover is requested at the sentinel ``planned``, or caused by briefly isolating the master if that is 0.
        """
        world = self._world

        def cut_off(leader: int) -> None:
            side = [leader, *company]
            others = [sid for sid in world.member_ids if sid not in side]
            world.scheduler.after(delay, self._replay, [0, "partition", side, others, 1, duration, 0])

        world.event_triggers[step] = cut_off
        if planned:
            self._switchover(planned)
        else:
            self._isolated(master, 2 * world.options["down_after"], 0)

    def _draw_misled(self, stream: RandomStream) -> list[int]:
        return [self._replica(stream), stream.choice((0, *self._world.servers))]

    def _misled(self, replica: int, master: int) -> None:
        """Promote a replica by hand, or point it at any server.

        The sentinels must know it first, or it would be lost.
        """
        monitors = [self._world.monitor(sid) for sid in self._world.sentinels]
        name = f"{address_of(replica)}:{redis.PORT}"
        if master != replica and all(monitor and name in monitor.masters[MASTER].replicas for monitor in monitors):
            self._world.manually_reconfigured = True
            self._send(replica, "REPLICAOF", *((address_of(master), redis.PORT) if master else ("NO", "ONE")))

    def _draw_resolver(self, stream: RandomStream) -> list[int] | None:
        if not self._world.options["hostnames"]:
            return None
        return [
            stream.log_uniform(MILLISECOND, 10 * SECOND),
            int(stream.chance(0.7)),
            stream.log_uniform(SECOND, 20 * SECOND),
        ]

    def _resolver(self, delay: int, failing: int, duration: int) -> None:
        """Make DNS lookups take ``delay``, and then fail or succeed."""
        world = self._world
        world.dns.behave(delay, bool(failing))
        world.scheduler.after(duration, world.dns.behave, world.options["delay"], False)

    def _draw_byzantine(self, stream: RandomStream) -> list[int]:
        return [stream.choice(self._world.sentinels), *super()._draw_byzantine(stream)[1:]]

    def _byzantine_turn(self, faulty_peer: FaultyPeer) -> int:
        world = self._world
        monitor = world.monitor(faulty_peer.sid)
        if monitor is not None:
            env = world.incarnations[faulty_peer.sid].env
            env.machine.enter(env, byzantine.send_invalid, faulty_peer.stream, monitor, monitor.masters[MASTER])
        return world.time_unit // 4

    def _draw_stranger(self, stream: RandomStream) -> list[int]:
        return [stream.choice(self._world.member_ids), stream.between(0, 4), stream.choice(self._world.sentinels)]

    def _stranger(self, sid: int, kind: int, pretended: int) -> None:
        """Send a Sentinel protocol message to a server or sentinel.

        The sender is a client that is not a sentinel of this master.
        """
        world = self._world
        master, epoch = address_of(world.leader()), max(world.invariants.addresses)
        id_ = next(id_ for id_, of in world.ids.items() if of == pretended)
        words: tuple[Any, ...] = (
            ("PUBLISH", _CHANNEL, "nothing,of,this"),
            ("PUBLISH", _CHANNEL, f"10.0.1.99,26379,{'5' * 40},{epoch},another,10.0.1.98,6379,{epoch + 100}"),
            ("PUBLISH", _CHANNEL, f"10.0.1.99,26379,{id_},0,{MASTER},10.0.1.98,6379,0"),
            ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", master, redis.PORT, epoch + 1, "5" * 40),
            ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", master, redis.PORT, "x" * 30, "*"),
        )[kind]
        self._send(sid, *words)
