"""The faults that are specific to Sentinel.

They include manual failovers, manual REPLICAOF commands, lagging replicas, isolated masters that clients still reach,
servers that restart from an older state, DNS failures, and messages from unrelated senders. The default mode also faces
repeated restarts and replaced hosts. Strict mode faces sentinels that lose their file, orders that arrive late,
replicas that are gone or load for long, and restarts of all servers in turn.
"""

from functools import partial
from typing import Any

from lab.simulation.engine import nemesis
from lab.simulation.engine.byzantine import FaultyPeer
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.sentinel import byzantine, redis
from lab.simulation.sentinel.persistence import RedisDisk
from lab.simulation.sentinel.world import MASTER, World, address_of
from quorate.common.time_units import MILLISECOND, SECOND

_CHANNEL = "__sentinel__:hello"
_STEPS = ("+elected-leader", "+selected-slave", "+promoted-slave", "+slave-reconf-sent")
_STRICT_STEPS = ("+elected-leader", "+promoted-slave", "+in-sync", "-in-sync")
_ORDERS = ("quorate-", "masteruser", "resetpass", "127.0.0.1", "ONE", "PAUSE")
"""Words in the orders of a strict leader: any claim or login, attach, admit, detach, promote and pause."""


class Nemesis(nemesis.Nemesis):
    """Injects the faults of the Sentinel simulation."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._world = world
        self._send = world.send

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
        hold = stream.choice(("WRITE", "ALL", "hang", "none"))
        duration, delay = stream.between(10, 8000), stream.log_uniform(world.options["delay"], SECOND)
        return [world.leader(), hold, duration, delay, stream.choice(world.sentinels), stream.between(0, 3)]

    def _handover(self, master: int, hold: str, duration_ms: int, delay: int, sentinel: int, variant: int) -> None:
        """Stall the master and request a failover. Odd variants are COORDINATED, and 2 and 3 stall the master last."""
        world = self._world

        def stall() -> None:
            if hold == "hang":
                self._replay([0, "pause", master, duration_ms * MILLISECOND])
            elif hold in ("WRITE", "ALL"):
                self._send(master, "CLIENT", "PAUSE", duration_ms, hold)

        def request() -> None:
            self._switchover(sentinel, *["COORDINATED"] * (variant % 2))

        first, second = (stall, request) if variant < 2 else (request, stall)
        first()
        world.scheduler.after(delay, lambda: second() if self._active else None)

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
        return [
            world.leader(),
            planned,
            stream.choice(_STRICT_STEPS if world.options["strict"] else _STEPS),
            company,
            delay,
            duration,
        ]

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
        if master != replica and self._is_known(replica):
            if not master and (server := self._world.server(replica)):
                self._world.strict.promoted_by_hand.add(server.run_id)
            self._send(replica, "REPLICAOF", *((address_of(master), redis.PORT) if master else ("NO", "ONE")))

    def _draw_rollback(self, stream: RandomStream) -> list[int]:
        world = self._world
        sid = world.leader() if stream.chance(0.6) else stream.choice(world.servers)
        down = stream.log_uniform(MILLISECOND, 2 * world.options["down_after"])
        return [sid, down, stream.choice((1, 1, 2, 5, 1000)), int(stream.chance(0.5))]

    def _rollback(self, sid: int, down: int, age: int, snapshot: int) -> None:
        """Restart a server with its data of ``age`` seconds ago, mostly before it is marked down."""
        self._power(sid, down)
        self._world.redis_disks[sid].roll_back(age, bool(snapshot))

    def _draw_restarts(self, stream: RandomStream) -> list[int] | None:
        world = self._world
        if world.options["strict"]:
            return None
        sid = world.leader() if stream.chance(0.6) else stream.choice(world.servers)
        return [sid, self._downtime(stream), stream.log_uniform(MILLISECOND, 2 * SECOND), stream.between(1, 3)]

    def _restarts(self, sid: int, down: int, uptime: int, count: int) -> None:
        """Restart a server ``count`` times from a fresh snapshot, as an upgrade and a configuration tool do."""
        self._world.shut_down(sid)
        self._restart_after(sid, down)
        if count > 1:
            self._world.scheduler.after(down + uptime, self._restarts_again, sid, uptime, count - 1)

    def _restarts_again(self, sid: int, uptime: int, count: int) -> None:
        if self._active:
            self._restarts(sid, MILLISECOND, uptime, count)

    def _draw_replacement(self, stream: RandomStream) -> list[int] | None:
        world = self._world
        if world.options["strict"]:
            return None
        return [stream.choice(world.servers), self._downtime(stream), int(stream.chance(0.5))]

    def _replacement(self, sid: int, down: int, as_replica: int) -> None:
        """Replace a server's host by an empty one, whose file names the current master or none.

        The sentinels must know it first, or it would be lost.
        """
        world = self._world
        if sid == world.leader() or self._is_known(sid):
            self._power(sid, down)
            follows = as_replica and sid != world.leader()
            world.redis_disks[sid] = RedisDisk(world.address(world.leader()) if follows else None)

    def _is_known(self, replica: int) -> bool:
        monitors = [self._world.monitor(sid) for sid in self._world.sentinels]
        name = f"{address_of(replica)}:{redis.PORT}"
        return all(monitor and name in monitor.masters[MASTER].replicas for monitor in monitors)

    def _draw_amnesia(self, stream: RandomStream) -> list[int] | None:
        world = self._world
        return [stream.choice((0, *world.sentinels)), self._downtime(stream)] if world.options["strict"] else None

    def _amnesia(self, sid: int, down: int) -> None:
        """Restart a sentinel, or the leader if ``sid`` is 0, with its initial file.

        This waits until all sentinels are voters, because the loss of a majority needs SENTINEL RESET-VOTERS.
        """
        world = self._world
        agreements = world.agreements()
        replicas = [one.replica for one in agreements.values() if one.replica is not None and one.version]
        voters = {replica.voter.sid for replica in replicas}
        if len(replicas) == len(world.sentinels) and all(
            set(one.log.sids) == voters and one.log.members_at <= one.log.decided for one in replicas
        ):
            sid = sid or max(agreements, key=lambda one: agreements[one].leading)
            world.probe("a sentinel lost its file")
            self._power(sid, down)
            world.disks[sid].wipe()
            world.invariants.wiped(sid)

    def _draw_late_order(self, stream: RandomStream) -> list[Any] | None:
        world = self._world
        if not world.options["strict"]:
            return None
        delay = stream.log_uniform(10 * MILLISECOND, 10 * SECOND)
        cause = stream.choice((*world.member_ids, world.leader()))
        return [stream.choice(world.servers), stream.choice(_ORDERS), delay, stream.between(0, 2), cause]

    def _late_order(self, sid: int, word: str, delay: int, fate: int, cause: int) -> None:
        """Delay the next order to a server that contains ``word``. It arrives even if its sender has given up.

        The sender goes on (``fate`` 0), crashes (1) or hangs (2). To cause orders, the server ``cause`` is isolated, or
        the sentinel ``cause`` is asked for a failover.
        """
        world, server = self._world, self._world.server(sid)
        if server is None:
            return

        def delay_of(session: redis.RedisConnection, data: bytes) -> int:
            if session.connection is None or b"MULTI" not in data or word.encode() not in data:
                return 0
            server.delay_of = None
            if not self._active:
                return 0
            world.probe("an order is late")
            if fate:
                sender = int(session.connection.peer[0].rpartition(".")[2])
                world.scheduler.after(0, self._replay, [0, "crash" if fate == 1 else "pause", sender, delay // 2])
            return delay

        server.delay_of = delay_of
        if cause in world.sentinels:
            self._switchover(cause)
        else:
            self._isolated(cause, 3 * world.options["down_after"], 0)

    def _draw_absence(self, stream: RandomStream) -> list[int] | None:
        world = self._world
        if not world.options["strict"]:
            return None
        apart, together = [world.options["down_after"] * stream.between(5, 50) // 10 for _ in range(2)]
        return [world.leader(), self._replica(stream), apart, together, stream.between(0, 2)]

    def _absence(self, master: int, replica: int, apart: int, together: int, kind: int) -> None:
        """Isolate a replica, which keeps running and keeps its password. Then let the master fail too.

        The master crashes (``kind`` 0), or is isolated with the replica, whose link was cut (1) or never was (2).
        """
        world = self._world
        others = [sid for sid in world.member_ids if sid not in (master, replica)]
        self._partition([replica], others, 1, apart + together, 0)
        if kind < 2:
            self._partition([replica], [master], 1, apart, 0)
        fault = ["partition", [master], others, 1, together, 0] if kind else ["crash", master, together]
        world.scheduler.after(apart, self._replay, [0, *fault])

    def _draw_unseen(self, stream: RandomStream) -> list[int] | None:
        return self._draw_isolated(stream) if self._world.options["strict"] else None

    def _unseen(self, master: int, duration: int, resets: int) -> None:
        """Partition the master from the sentinels only, so that its replicas acknowledge writes during the failover."""
        self._partition([master], list(self._world.sentinels), 1, duration, resets)

    def _draw_long_load(self, stream: RandomStream) -> list[int] | None:
        world = self._world
        if not world.options["strict"]:
            return None
        times = [world.options["down_after"] * stream.between(2, 40) // 10 for _ in range(2)]
        return [world.leader(), self._replica(stream), stream.between(0, 1), *times, stream.between(0, 1)]

    def _long_load(self, master: int, replica: int, restarts: int, before: int, after: int, crashes: int) -> None:
        """Give a replica a full resync, because it restarts empty or lacks its position, and let the master fail.

        The load lasts for ``before`` and ``after`` that. The master crashes, or only the sentinels cannot reach it.
        """
        world = self._world
        disk, server = world.redis_disks[replica], world.server(replica)
        disk.slow = True
        if restarts:
            self._rollback(replica, MILLISECOND, 1000, 0)
        elif server is not None and server.link is not None and server.link.up:
            server.resumable = False
            server.env.call_soon(partial(server.link.closed, "its buffer has overflowed"))
        fault = ["crash", master, after] if crashes else ["unseen", master, 3 * after, 0]
        world.scheduler.after(before, self._replay, [0, *fault])
        world.scheduler.after(before + after, setattr, disk, "slow", False)

    def _draw_upgrade(self, stream: RandomStream) -> list[Any] | None:
        world = self._world
        if not world.options["strict"]:
            return None
        order = sorted(world.servers, key=lambda _: stream.between(0, 1000))
        return [order, [stream.choice((0, 0, 0, 1, 2)) for _ in order], stream.log_uniform(MILLISECOND, SECOND)]

    def _upgrade(self, order: list[int], ages: list[int], down: int) -> None:
        """Restart the servers in turn, each from a snapshot that is ``ages`` seconds old."""
        if not order or not self._active:
            return
        if ages[0]:
            self._rollback(order[0], down, ages[0], 1)
        else:
            self._restarts(order[0], down, 0, 1)
        self._world.scheduler.after(down + 1, self._upgrade, order[1:], ages[1:], down)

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

    def _draw_rogue_client(self, stream: RandomStream) -> list[int]:
        return [stream.choice(self._world.member_ids), stream.between(0, 4), stream.choice(self._world.sentinels)]

    def _rogue_client(self, sid: int, kind: int, pretended: int) -> None:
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
