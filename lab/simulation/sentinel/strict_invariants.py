"""The safety invariants of strict mode, which are those of lab/spec/InSyncSet.tla.

The checker follows the agreed value, and compares it with the true state of the servers. Only SENTINEL RECOVER may lose
a write that WAIT acknowledged. So may a REPLICAOF NO ONE by hand, if that server later becomes the master.
"""

from typing import Final, Protocol

from lab.simulation.sentinel.redis import RedisConnection, RedisServer
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, Position, SetMember
from quorate.servers.sentinel.monitor.strict.orders import EPOCH_SETTING, Claim, parse_claim

_DEPOSED: Final = -1
_EPOCH_SETTING: Final = EPOCH_SETTING.encode()


class CheckedServers(Protocol):
    """The parts of ``world.World`` that the checker uses."""

    addresses_by_name: dict[str, str]

    def running_servers(self) -> dict[str, RedisServer]: ...

    def probe(self, name: str, /) -> None: ...

    def report_violation(self, text: str, /) -> None: ...


class StrictInvariants:
    """The invariants of the in-sync set, which are checked at each commit and at each acknowledged write."""

    def __init__(self, world: CheckedServers) -> None:
        self.agreed = InSyncSet()
        """The newest value that any sentinel has seen."""
        self.confirmed: dict[bytes, None] = {}
        """The keys that WAIT has acknowledged since the last override."""
        self.promoted_by_hand: set[str] = set()
        """The run ids of the servers that were sent REPLICAOF NO ONE by an operator."""
        self._world = world
        self._values: dict[tuple[str, int], bytes] = {}
        self._groups: dict[str, int] = {}
        """The order in which the groups have appeared."""
        self._newest = (0, 0)
        self._overrides = 0
        self._recovery_hosts: set[str] = set()
        """The IP addresses that SENTINEL RECOVER has named, and that have not become the master since."""
        self._members: set[str] = set()
        """The run ids of all members so far."""
        self._deposed: set[str] = set()
        """The members from before an override that have not joined again. They may still replicate to each other."""
        self._claims: dict[RedisConnection, Claim] = {}
        """The group and epoch of each connection on which a leader has claimed a server."""
        self._data: dict[RedisServer, dict[bytes, bytes]] = {}
        """The data of each server. A full resync replaces the dictionary."""

    def allow_recovery(self, host: str) -> None:
        self._recovery_hosts.add(host)

    def server_of(self, member: SetMember | None) -> RedisServer | None:
        """Return the member's server, or None if that run has ended."""
        servers = self._world.running_servers().values()
        return next((server for server in servers if member is not None and server.run_id == member.runid), None)

    # ---- Commits

    def stepped(self, sid: int, agreement: Agreement) -> None:
        """Check the value that a sentinel knows. This runs after each event."""
        key = agreement.group, agreement.version
        known = self._values.get(key)
        if known is None and agreement.version:
            self._values[key] = agreement.value
            rank = self._groups.setdefault(agreement.group, len(self._groups)), agreement.version
            value = InSyncSet.decode(agreement.value)
            if rank > self._newest and value.master is not None:
                self._newest = rank
                self._committed(value, value.master)
        elif known is not None and known != agreement.value:
            self._world.report_violation(f"agreement: sentinel {sid} has another value for version {key[1]}")

    def _committed(self, value: InSyncSet, master: SetMember) -> None:
        changed, self.agreed = master != self.agreed.master, value
        host = self._world.addresses_by_name.get(master.host, master.host)
        if changed and not value.replicas and host in self._recovery_hosts:
            self._world.probe("overridden by SENTINEL RECOVER")
            self._recovery_hosts.remove(host)
            self._deposed = set(self._members)
            self._override()
        elif changed and master.runid in self.promoted_by_hand:
            self._override()
        members = {member.runid for member in value.members}
        self._members |= members
        self._deposed -= members
        self.check_links()
        if changed and (server := self.server_of(master)):
            lost = [key for key in self.confirmed if key not in server.disk.data]
            if lost:
                self._world.report_violation(
                    f"loss: the new master {master} lacks {len(lost)} writes that WAIT acknowledged, "
                    f"the first is {lost[0].decode()}"
                )

    def _override(self) -> None:
        self._overrides += 1
        self.confirmed.clear()

    def check_links(self) -> None:
        """Check that every replication link leads from a member to the agreed master.

        So WAIT counts no other replica, and a master that has restarted cannot overwrite the data of the members. A
        replica that a failover has frozen may keep its link, because it applies no write.
        """
        if self.agreed.master is None:
            return
        servers, members = self._world.running_servers(), {member.runid: member for member in self.agreed.members}
        for host, replica in servers.items():
            if replica.master is None or replica.link is None or not replica.link.up:
                continue
            source = replica.master[0]
            upstream = servers.get(source)
            if upstream is None or upstream.run_id in self._deposed or not upstream.streams_to(host):
                continue
            if replica.run_id not in members:
                if not replica.paused:
                    self._world.report_violation(f"in-sync set: {host} is no member, but replicates {source}")
            elif members[replica.run_id].cut_off:
                self._world.report_violation(f"in-sync set: {host} is cut off, but replicates {source}")
            elif upstream is not self.server_of(self.agreed.master):
                self._world.report_violation(f"in-sync set: {host} replicates {source}, which is not the agreed master")

    # ---- Servers

    def transaction(self, server: RedisServer, session: RedisConnection, requests: list[list[bytes]]) -> None:
        """Check that no order of a leader runs after a later leader has claimed the server."""
        for request in requests:
            if request[1:3] == [b"SET", _EPOCH_SETTING]:
                self._claims[session] = parse_claim(request[3].decode(), server.run_id)
        own = self._claims.get(session, Claim())
        last = parse_claim(server.settings[_EPOCH_SETTING].decode(), server.run_id)
        if own.group == last.group and own.epoch < last.epoch:
            self._world.report_violation(f"epochs: an order of epoch {own.epoch} runs in the epoch {last.epoch}")

    def server_stepped(self, server: RedisServer) -> None:
        """Check that no full resync takes an acknowledged write from a member. This runs after each event."""
        data = server.disk.data
        before = self._data.setdefault(server, data)
        if before is not data:
            self._data[server] = data
            lost = next((key for key in self.confirmed if key in before and key not in data), None)
            if lost and any(member.runid == server.run_id for member in self.agreed.members):
                self._world.report_violation(f"loss: a full resync takes {lost.decode()} from a member")

    # ---- Writes

    def era(self, host: str) -> int:
        """Return the value to pass to ``acknowledged`` for a write that is now sent to ``host``."""
        server = self._world.running_servers().get(host) if self._deposed else None
        return _DEPOSED if server is not None and server.run_id in self._deposed else self._overrides

    def acknowledged(self, key: bytes, era: int) -> None:
        """Check that the agreed master has a write that WAIT acknowledged, even if another server accepted it."""
        if era == self._overrides:
            self.confirmed[key] = None
            server = self.server_of(self.agreed.master)
            if server is None:
                self.check_links()
            elif key not in server.disk.data:
                self._world.report_violation(
                    f"loss: WAIT acknowledges {key.decode()}, which the master {self.agreed.master} lacks"
                )

    # ---- Availability

    def needs_recovery(self) -> bool:
        """Return whether the master is lost for good, and no server can be shown to have all acknowledged writes."""
        value, servers = self.agreed, self._world.running_servers().values()
        if value.master is None or self.server_of(value.master) is not None or any(one.loading for one in servers):
            return False
        bounds, offsets = [value.floor], []
        for member in value.replicas:
            server = self.server_of(member)
            if server is None or server.master is None:
                if member.ceiling is None or member.loading:
                    return True
                bounds.append(member.ceiling)
            elif server.backlog.id != member.foreign:
                bounds.append(Position(server.backlog.offset, server.backlog.id))
                if server.resumable:
                    offsets.append(server.backlog.offset)
                elif member.ceiling is None:
                    return True
                else:
                    bounds.append(member.ceiling)
        highest = [bound for bound in bounds if bound.offset == max(bounds).offset]
        return highest[0].offset not in offsets and not any(_has(one, bound) for one in servers for bound in highest)


def _has(server: RedisServer, position: Position) -> bool:
    """Return whether the server's data and replication ids reach ``position``."""
    backlog = server.backlog
    ends = {backlog.id2: backlog.until2, backlog.id: backlog.offset}
    return (server.master is None or server.resumable) and ends.get(position.replid, -1) >= position.offset
