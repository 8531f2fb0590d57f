"""The operator: a client that sends random reconfig requests, and checks what each one has changed."""

from functools import partial
from random import Random
from typing import NamedTuple

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.roster import SUPER_USER, Roster, server_line
from lab.simulation.zookeeper.world import World
from quorate.clients.zookeeper import Client, Reply, requests
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.configuration import Configuration, PeerType, ServerSpec
from quorate.servers.zookeeper.protocol.constants import Code
from quorate.servers.zookeeper.server.reconfig import ANY_VERSION

_VOTERS_MAX = 5


class Change(NamedTuple):
    """One request. It replaces the whole list with ``members``, or is incremental if that is None."""

    joining: tuple[ServerSpec, ...] = ()
    leaving: tuple[int, ...] = ()
    members: Configuration | None = None
    version: int = ANY_VERSION

    def arguments(self) -> tuple[str | None, str | None, str | None, int]:
        joining = ",".join([f"server.{server.id}={server}" for server in self.joining])
        members = None if self.members is None else ",".join(self.members.lines())
        return joining or None, ",".join(map(str, self.leaving)) or None, members, self.version

    def applied_to(self, old: Configuration) -> Configuration:
        """Return the expected result, without a version."""
        kept = {server.id: server for server in old.servers if server.id not in self.leaving}
        servers = kept | {server.id: server for server in self.joining}
        return self.members or Configuration(tuple(sorted(servers.values())))


class ReconfigOperator:
    """The operator of one run, on its own machine."""

    def __init__(self, world: World, roster: Roster) -> None:
        options = world.options
        self._world = world
        self._roster = roster
        self._machine = world.client_machine(options["clients"] + 1)
        self._env = self._machine.start(Random(f"{world.seed}/operator"))
        timeout_ms = options["session_ticks"] * options["tick"] // MILLISECOND
        self._client = Client(
            self._env, world.client_addresses(), timeout_ms=timeout_ms, credentials=[("digest", SUPER_USER.encode())]
        )
        self._unrefused = 0
        """The number of requests that were sent and not refused."""
        self._active = True

    def start(self) -> None:
        self._client.start()

    def stop(self) -> None:
        self._active = False
        self._machine.enter(self._env, self._client.stop)

    @property
    def idle(self) -> bool:
        return self._client.session.outstanding == 0

    def burst(self, seed: int) -> None:
        """Send up to four requests: all at once, or each as soon as the one before it has succeeded."""
        stream = RandomStream(seed, "burst")
        count = stream.choice((1, 1, 2, 3, 4))
        at_once = stream.chance(0.3)
        for _ in range(count if at_once else 1):
            self._machine.enter(self._env, self._send, stream, 0 if at_once else count - 1)

    def _send(self, stream: RandomStream, more: int) -> None:
        world, client = self._world, self._client
        if not self._active or not client.ready:
            return
        current = world.configurations.current
        change = stream.choice((self._replace, self._bulk, self._bulk, self._edit, self._remove_leader))(stream)
        # With a damaged disk among few voters, a loss would not be the ensemble's fault.
        if any(not world.disks[sid].trusted for sid in change.applied_to(current).voters):
            return
        if stream.chance(0.3):
            change = change._replace(version=stream.choice(world.configurations.committed[-2:]).version)
        world.trace.note(world.scheduler.now, kinds.CLIENT, self._machine.name, "", f"reconfig {change.arguments()}")
        self._unrefused += 1
        client.send(requests.reconfig(*change.arguments()), partial(self._replied, change, stream, more))

    # ---- checks

    def _replied(self, change: Change, stream: RandomStream, more: int, reply: Reply) -> None:
        world = self._world
        world.probe(f"reconfig: {Code(reply.code).name}")
        if reply.code == Code.OK:
            self._check_accepted(change, reply.zxid, reply.value[0])
            if more:
                self._env.call_soon(lambda: self._send(stream, more - 1))
        elif not reply.unknown:
            self._unrefused -= 1
            if world.configurations.reconfigs > self._unrefused:
                world.report_violation(f"reconfig: {change.arguments()} is refused, but a leader has proposed it")

    def _check_accepted(self, change: Change, version: int, text: bytes) -> None:
        world, committed = self._world, self._world.configurations.committed
        versions = [configuration.version for configuration in committed]
        if version not in versions:
            world.report_violation(f"reconfig: {change.arguments()} is acknowledged, but no member has activated it")
            return
        old, new = committed[versions.index(version) - 1], committed[versions.index(version)]
        expected = change.applied_to(old).with_version(version).text
        if change.version not in (ANY_VERSION, old.version):
            world.report_violation(f"reconfig: {change.arguments()} succeeds, but the ensemble had {old}")
        elif not new.text == text == expected:
            world.report_violation(f"reconfig: the reply is {text!r} for {new.text!r}, expected {expected!r}")
        if set(old.voters).isdisjoint(new.voters):
            world.probe("reconfig: all voters replaced")
        if new.groups:
            world.probe("reconfig: groups")

    # ---- changes

    def _line(self, stream: RandomStream, sid: int, role: PeerType) -> ServerSpec:
        return server_line(sid, role, stream.chance(0.2), sid == self._roster.mover and stream.chance(0.5))

    def _draw_servers(self, stream: RandomStream) -> tuple[ServerSpec, ...]:
        """Return a new list. Half of the lists prefer machines without a vote, so that the quorums can be disjoint."""
        world = self._world
        order = [sid for sid in stream.shuffled(world.members) if world.disks[sid].trusted]
        if stream.chance(0.5):
            order.sort(key=lambda sid: sid in world.voters)
        voters = stream.choice((1, 2, 3, 3, 3, 4, _VOTERS_MAX))
        lines = [self._line(stream, sid, PeerType.PARTICIPANT) for sid in order[:voters]]
        lines += [self._line(stream, sid, PeerType.OBSERVER) for sid in order[voters:] if stream.chance(0.3)]
        return tuple(sorted(lines))

    def _replace(self, stream: RandomStream) -> Change:
        servers = self._draw_servers(stream)
        listed = {server.id for server in servers}
        return Change(servers, tuple([sid for sid in self._world.members if sid not in listed]))

    def _bulk(self, stream: RandomStream) -> Change:
        plain = Configuration(self._draw_servers(stream))
        if stream.chance(0.6):
            return Change(members=plain)
        count = stream.between(1, 3)
        group_of = {sid: stream.between(1, count) for sid in plain.voters}
        groups = [
            (group, tuple([sid for sid in group_of if group_of[sid] == group]))
            for group in sorted(set(group_of.values()))
        ]
        weights = [(sid, stream.choice((0, 1, 1, 1, 2, 3))) for sid in plain.voters]
        return Change(members=Configuration(plain.servers, 0, tuple(groups), tuple(weights)))

    def _edit(self, stream: RandomStream) -> Change:
        """Add or remove one member, or change its role or its ports."""
        sid = stream.choice(self._world.members)
        if stream.chance(0.3):
            return Change(leaving=(sid,))
        return Change((self._line(stream, sid, PeerType.OBSERVER if stream.chance(0.3) else PeerType.PARTICIPANT),))

    def _remove_leader(self, stream: RandomStream) -> Change:
        return Change(leaving=(self._world.leader() or stream.choice(self._world.voters),))
