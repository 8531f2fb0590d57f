"""The faults of a Paxos group: crashes during log adoption, lost or late messages, stale leaders and reconfiguration.

After each fault the checker issues its own reads, preferably at a member that could serve a stale one.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from lab.simulation.engine import nemesis
from lab.simulation.engine.byzantine import FaultyPeer
from lab.simulation.engine.machine import Machine
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos import byzantine
from lab.simulation.paxos.byzantine import REPLAY_BUFFER_SIZE
from lab.simulation.paxos.lease_workload import TTL_MAX
from lab.simulation.paxos.world import AcceptorPromises, Image, World
from quorate.common.disk import Sync, Write
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.consensus.paxos.messages import Accepted, AdoptLog, Promise, StorePromise
from quorate.servers.consensus.paxos.peer import PaxosOutput

_READ_CHECKS = 3
"""The number of checker reads after each fault."""
_STALE_READ_CHECKS = 12
"""The number of checker reads after a fault that aims at a stale read."""


class Nemesis(nemesis.Nemesis):
    """Injects the faults of the Paxos simulation."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._world = world
        self._images: dict[int, list[Image]] = {sid: [] for sid in world.sids}
        """The contents of ``World.unmounted``."""
        self._read_stream = RandomStream(world.seed, "spies")

    def _inject(self, kind: str, arguments: list[Any]) -> None:
        super()._inject(kind, arguments)
        for _ in range(_READ_CHECKS):
            self._world.scheduler.after(self._read_stream.between(1, 2 * self._world.time_unit), self._check_read)

    def stop(self, up: tuple[int, ...]) -> None:
        self._world.snipers.clear()
        self._world.on_next_start.clear()
        self._world.stranded.clear()
        super().stop(up)

    def _check_read(self) -> None:
        """Read at a random member, preferably a deposed leader that may not know it yet."""
        world = self._world
        former = [
            sid
            for sid, incarnation in sorted(world.incarnations.items())
            if incarnation.host is not None and incarnation.host.group.leading and sid != world.leader()
        ]
        world.check_read(self._read_stream.choice(former or sorted(world.started)))

    def _check_stale_reads(self, sid: int, duration: int) -> None:
        """Schedule checker reads over ``duration``, most of them early, while old responses are still trusted."""
        for part in range(1, _STALE_READ_CHECKS + 1):
            self._world.scheduler.after(duration * part**2 // _STALE_READ_CHECKS**2, self._world.check_read, sid)

    def _draw_clock(self, stream: RandomStream) -> list[int]:
        # Leases assume bounded drift and no clock jumps.
        jump = stream.log_uniform(MILLISECOND, 4 * self._world.time_unit) if stream.chance(0.3) else 0
        bound = self._options["clock_error"] // 3
        return [
            self._pick_member(stream),
            0 if self._options["lease"] or self._options["holders"] else jump,
            stream.between(-bound, bound),
            self._wall_clock_jump(stream),
        ]

    def _draw_crash_at_adoption(self, stream: RandomStream) -> list[int]:
        return [stream.choice(sorted(self._world.started)), stream.between(0, 3), self._downtime(stream)]

    def _crash_at_adoption(self, sid: int, operations: int, down: int) -> None:
        """Cut the power while the member replaces chosen entries of its log with a leader's identical entries."""

        def sniper(drained: PaxosOutput, promises: AcceptorPromises) -> None:
            if any(isinstance(write, AdoptLog) and write.first <= promises.chosen for write in drained.writes):
                del self._world.snipers[sid]
                self._crash_at_disk(sid, operations, 0, down)

        self._world.snipers[sid] = sniper

    def _draw_lost_promise(self, stream: RandomStream) -> list[int]:
        heartbeat = self._options["heartbeat"]
        return [
            stream.choice(sorted(self._world.started)),
            stream.between(0, 2),
            stream.between(0, heartbeat),
            self._downtime(stream),
        ]

    def _lost_promise(self, sid: int, operations: int, down: int, outage: int) -> None:
        """Try to make a member lose a promise or an acceptance that it has announced.

        The process dies while it writes the record. It restarts, finds the record in the page cache, and is slow to
        sync it. The power fails as soon as it sends a Promise or Accepted.
        """

        def sniper(drained: PaxosOutput, promises: AcceptorPromises) -> None:
            if any(isinstance(write, StorePromise | AdoptLog) for write in drained.writes):
                del self._world.snipers[sid]
                self._crash_at_disk(sid, operations, 1, down)
                self._world.on_next_start[sid] = lambda: self._await_promise(sid, outage)

        self._world.snipers[sid] = sniper

    def _await_promise(self, sid: int, outage: int) -> None:
        def sniper(drained: PaxosOutput, promises: AcceptorPromises) -> None:
            if any(isinstance(message, Promise | Accepted) for sent in drained.messages.values() for message in sent):
                del self._world.snipers[sid]
                self._world.scheduler.after(2 * self._options["delay"], self._lose_power, sid, outage)

        if self._active:
            self._world.snipers[sid] = sniper
            self._slow_disk(sid, 100)

    def _lose_power(self, sid: int, down: int) -> None:
        if self._active:
            self._slow_disk(sid, 1)
            self._power(sid, down)

    # ---- stale leaders

    def _pick_leader(self, stream: RandomStream) -> tuple[int, list[int]]:
        """Return the leader (0 if there is none or it is alone), and the other members in random order."""
        world = self._world
        leader = world.leader()
        host = world.host(leader)
        others = [] if host is None else [sid for sid in host.group.peer.acceptor.log.sids if sid != leader]
        return leader if others else 0, stream.shuffled(others)

    def _draw_deaf_leader(self, stream: RandomStream) -> list[Any]:
        leader, others = self._pick_leader(stream)
        timeout = self._options["election_timeout"]
        to = others[0] if leader and stream.chance(0.6) else 0
        delay = stream.between(0, 4 * self._options["delay"])
        return [leader, others, to, delay, stream.between(timeout // 4, 3 * timeout)]

    def _deaf_leader(self, leader: int, others: list[int], to: int, delay: int, duration: int) -> None:
        """Block all messages to the leader, but not from it.

        If ``to`` is set, first start a handover to that member.
        """
        world = self._world
        host = world.host(leader)
        if host is None:
            return
        if to:
            world.enter(leader, host.hand_over, to, lambda error: world.probe(f"handed over: {error is None}"))
        world.scheduler.after(delay, self._partition, others, [leader], 0, duration, 0)
        self._check_stale_reads(leader, duration)

    def _draw_delayed_replies(self, stream: RandomStream) -> list[Any]:
        timeout = self._options["election_timeout"]
        return [*self._pick_leader(stream), stream.between(timeout // 2, timeout * 7 // 8)]

    def _delayed_replies(self, leader: int, others: list[int], late: int) -> None:
        """Delay the followers' replies until the leader has long been cut off, and deliver nothing after them."""
        if leader:
            after, options = self._world.scheduler.after, self._options
            silent = late + 3 * options["election_timeout"]
            self._partition(others, [leader], 0, late, 0)
            after(options["heartbeat"], self._silence, [leader], others, silent)
            after(late + 4 * options["delay"], self._silence, others, [leader], silent)
            self._check_stale_reads(leader, silent)

    def _draw_stranded(self, stream: RandomStream) -> list[Any] | None:
        timeout, count = self._options["election_timeout"], self._options["holders"]
        leader = self._pick_leader(stream)
        if not count or not leader[0]:
            return None
        holders = stream.shuffled(range(1, count + 1))[: stream.between(1, count)]
        late = stream.between(timeout // 2, timeout * 7 // 8) if stream.chance(0.3) else 0
        # This lasts until the next leader has expired the unrenewed leases, or is about to.
        duration = stream.choice((1, 2, TTL_MAX)) * timeout + stream.between(timeout, 3 * timeout)
        return [*leader, late, holders, duration]

    def _stranded(self, leader: int, others: list[int], late: int, holders: list[int], duration: int) -> None:
        """Let some lease holders reach only a stale leader, which is paused or gets its replies after ``late``."""
        self._world.stranded.update(dict.fromkeys(holders, leader))
        if late:
            self._delayed_replies(leader, others, late)
        else:
            self._sleeping_leader(leader, duration)
        self._world.scheduler.after(duration, self._reconnect, holders)

    def _reconnect(self, holders: list[int]) -> None:
        for holder in holders:
            self._world.stranded.pop(holder, None)

    def _silence(self, some: list[int], others: list[int], duration: int) -> None:
        if self._active:
            self._partition(some, others, 0, duration, 0)

    def _draw_delayed_leader_messages(self, stream: RandomStream) -> list[Any]:
        leader, others = self._pick_leader(stream)
        return [leader, others, self._options["election_timeout"] * stream.between(2, 5)]

    def _delayed_leader_messages(self, leader: int, others: list[int], duration: int) -> None:
        """Hold back the leader's messages to each follower until that follower sends a Promise to a new leader."""
        if not leader:
            return
        world = self._world
        source = world.machines[leader]
        for other in others:
            held = [world.machines[other]]
            world.network.block(source, held[0])

            def release(held: list[Machine] = held) -> None:
                if held:
                    world.network.unblock(source, held.pop())

            def sniper(
                drained: PaxosOutput,
                promises: AcceptorPromises,
                sid: int = other,
                release: Callable[[], None] = release,
            ) -> None:
                if any(isinstance(message, Promise) for sent in drained.messages.values() for message in sent):
                    del world.snipers[sid]
                    release()

            world.snipers[other] = sniper
            world.scheduler.after(duration, release)

    def _draw_sleeping_leader(self, stream: RandomStream) -> list[int]:
        leader, _ = self._pick_leader(stream)
        timeout = self._options["election_timeout"]
        return [leader, stream.between(timeout // 2, 4 * timeout)]

    def _sleeping_leader(self, leader: int, duration: int) -> None:
        """Pause the leader, and make a read the first event that it handles afterwards."""
        world = self._world
        if leader:
            self._pause(leader, duration)
            world.scheduler.after(duration - 1, world.check_read, leader, True)
            self._check_stale_reads(leader, 2 * duration)

    def _draw_forgetful_voter(self, stream: RandomStream) -> list[Any]:
        leader, others = self._pick_leader(stream)
        timeout = self._options["election_timeout"]
        when = stream.between(timeout // 2, 3 * timeout)
        return [leader, others, when, stream.between(MILLISECOND, timeout // 4)]

    def _forgetful_voter(self, leader: int, others: list[int], when: int, down: int) -> None:
        """Partition all followers but one from the leader. Later restart that one, and partition it too."""
        if not leader:
            return
        world, timeout = self._world, self._options["election_timeout"]
        voter, lost = others[0], others[1:]
        self._partition([leader], lost, 1, when + 3 * timeout, 0)
        world.scheduler.after(when, self._forget, voter, leader, down)
        world.scheduler.after(when, self._check_stale_reads, leader, timeout)

    def _forget(self, voter: int, leader: int, down: int) -> None:
        if self._active:
            self._partition([leader], [voter], 1, down + 2 * self._options["election_timeout"], 0)
            self._crash(voter, down)

    # ---- Byzantine faults

    def _draw_byzantine(self, stream: RandomStream) -> list[int]:
        duration = self._options["election_timeout"] * stream.between(1, 6)
        return [stream.choice(sorted(self._world.started)), stream.between(0, 1 << 20), duration]

    def _byzantine(self, sid: int, seed: int, duration: int) -> None:
        self._world.recently_sent = {sid: deque(maxlen=REPLAY_BUFFER_SIZE)}
        super()._byzantine(sid, seed, duration)

    def _byzantine_turn(self, faulty_peer: FaultyPeer) -> int:
        world = self._world
        host = world.host(faulty_peer.sid)
        found = (
            None if host is None else byzantine.forge(faulty_peer.stream, host, world.recently_sent[faulty_peer.sid])
        )
        if host is not None and found is not None:
            to, message = found
            world.enter(faulty_peer.sid, host.links.send, to, wire.frame(wire.pack(message)))
        return int(self._options["heartbeat"] // 4)

    # ---- operator actions

    def _draw_members(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1), stream.between(0, 1 << 20)]

    def _members(self, add: int, which: int) -> None:
        """Add a member to the group, or remove one. A member id is never reused."""
        world = self._world
        leader = world.leader()
        host = world.host(leader)
        if host is None:
            return
        sids = host.group.peer.acceptor.log.sids
        timeout = 20 * self._options["election_timeout"]
        if add:
            fresh = [sid for sid in world.sids if sid not in world.started]
            others = [sid for sid in sorted(world.started) if sid not in sids and sid not in world.first]
            sid = others[which % len(others)] if others else fresh[0] if fresh else 0
            if not sid or len(sids) >= 5:
                return
            if sid not in world.started:
                world.started.add(sid)
                world.start(sid)
            world.enter(
                leader,
                host.add_member,
                world.member(sid),
                timeout,
                lambda error: world.probe(f"added: {error is None}"),
            )
        elif len(sids) > max(2, self._options["accept_quorum"] + 1):
            sid = sids[which % len(sids)]
            world.enter(
                leader, host.remove_member, sid, timeout, lambda error: world.probe(f"removed: {error is None}")
            )

    def _draw_swap_disk(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1 << 20), stream.between(0, 1), stream.between(0, 2), self._downtime(stream)]

    def _swap_disk(self, which: int, old: int, cut: int, down: int) -> None:
        """Give a member a new disk that is formatted for a joiner, or with ``old`` the disk that it had before.

        The operator waits until all other members are admitted. With ``cut``, the leader is killed (1) or paused (2)
        at the same moment, so that the others must elect one.
        """
        world = self._world
        leader = world.leader()
        host = world.host(leader)
        if host is None or host.group.peer.changing or len(host.group.peer.members) == 1:
            return
        members = host.group.peer.members
        waiting = [member.sid for member in members if member.journal != world.promises[member.sid].journal]
        sid = waiting[0] if waiting else members[which % len(members)].sid
        if len(waiting) > 1:
            return
        world.kill(sid, powered=False)
        world.on_next_start.pop(sid, None)
        images, unmounted = self._images[sid], world.unmounted[sid]
        images.append(world.image(sid))
        unmounted.append(world.promises[sid])
        if old and len(images) > 1:
            world.probe("old disk returns")
            world.mount(sid, images.pop(-2))
            world.promises[sid] = unmounted.pop(-2)
        else:
            world.probe("disk replaced")
            for files in world.volumes(sid):
                files.wipe()
            for operation in (Write(JOINING, 0, [b""]), Sync(JOINING), Sync("")):
                world.volumes(sid)[0].execute(operation)
            world.promises[sid] = AcceptorPromises()
        world.scheduler.after(self._options["delay"], world.start, sid)
        if cut and leader != sid:
            (self._crash if cut == 1 else self._pause)(leader, down)

    def _draw_hand_over(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1 << 20)]

    def _hand_over(self, which: int) -> None:
        world = self._world
        leader = world.leader()
        host = world.host(leader)
        if host is not None:
            sids = [sid for sid in host.group.peer.acceptor.log.sids if sid != leader]
            if sids:
                sid = sids[which % len(sids)]
                world.enter(leader, host.hand_over, sid, lambda error: world.probe(f"handed over: {error is None}"))
