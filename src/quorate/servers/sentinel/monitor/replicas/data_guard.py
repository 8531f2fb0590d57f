"""The evidence about which server has the master's data, and the rules that use it.

A server that is pointed at a master loses everything that this master does not have. By default, the evidence only
selects among the ways to recover, so a sentinel acts wherever Redis Sentinel does. With ``protect-data``, it refuses:

* A replica that has not finished its first sync is never promoted (``selection``).
* A server with data is not pointed at a master that has lost that data.
* A server that seems to belong to another deployment (``foreign_servers``) is neither promoted nor reconfigured.

All evidence comes from INFO and is kept in memory. A restart can change the run id and both replication ids, so unknown
ids do not prove that a server has other data.

The ``DataOrigin`` of a replica changes as follows. An INFO shows *our server* if that server is attached to the master,
shares a replication id with it, or is a process that did one of these before.

=================== =================================================== ===================
from                evidence                                            to
=================== =================================================== ===================
(a new record)      the master lists it with an unfinished sync         ``FIRST_SYNC``
(a new record),     the master lists it with a finished sync            ``REPLICATED``
``FIRST_SYNC``
``UNKNOWN``,        its INFO shows our server                           ``REPLICATED``
``FIRST_SYNC``
``REPLICATED``      its INFO shows another process, which started empty ``RESTARTED_EMPTY``
``RESTARTED_EMPTY`` it is attached, or has restarted with data          ``REPLICATED``
=================== =================================================== ===================

Its ``Protection`` changes as follows.

====================== ================================================================= ============
from                   evidence                                                          to
====================== ================================================================= ============
``NONE``               it needs a repair, which would destroy its data                   ``CONFLICT``
``CONFLICT``           it is attached, or a repair would no longer destroy its data      ``NONE``
``NONE``, ``CONFLICT`` its INFO shows another server, with a sign of another deployment  ``FOREIGN``
``FOREIGN``            its INFO shows our server, or no sign after a restart or a flush; ``NONE``
                       or the settings no longer guard foreign servers
====================== ================================================================= ============
"""

from functools import partial
from logging import getLogger

from quorate.servers.sentinel.monitor.events import WARNING, Events
from quorate.servers.sentinel.monitor.instances import (
    NO_REPORT,
    S_DOWN,
    SLAVE,
    DataOrigin,
    Instance,
    Master,
    Protection,
    RedisReplica,
)
from quorate.servers.sentinel.monitor.persistence import Persistence
from quorate.servers.sentinel.monitor.replicaof import FENCE_ADDRESS
from quorate.servers.sentinel.monitor.replicas.foreign_servers import foreign_sign
from quorate.servers.sentinel.monitor.resolver import HostResolver
from quorate.servers.sentinel.protocol.info_parser import NO_OFFSET, ParsedInfo

log = getLogger(__name__)

HISTORIES_MAX = 64
"""The number of replication ids that are remembered per master."""


def has_synced(replica: RedisReplica) -> bool:
    """Return whether the server has a complete copy of the master's data, however old."""
    info = replica.report
    if replica.foreign or info.loading:
        return False
    if info.link_up:
        return True
    replicated = _related(info, replica.master) or info.link_was_up
    if info.has_keys:
        return replicated or replica.origin not in (DataOrigin.FIRST_SYNC, DataOrigin.RESTARTED_EMPTY)
    return replicated and info.offset != NO_OFFSET  # The master's data may be empty, too.


def kept_running(replica: RedisReplica) -> bool:
    """Return whether the server has the data from replication, and not from a file of any age."""
    info = replica.report
    return has_synced(replica) and (info.link_up or info.link_was_up if info.role == SLAVE else info.has_input)


def deadlocked(master: Master, resolver: HostResolver) -> bool:
    """Return whether all servers, even the master, are replicas that wait for each other, and the master has all data.

    A replica that does not respond may have more.
    """
    replicas = [replica for replica in master.replicas.values() if not replica.foreign]
    if not replicas:
        return False  # They may be undiscovered, as after SENTINEL RESET: a master in this state lists none.
    others = [replica for replica in replicas if not _supersedes(master, replica)]
    if any(replica.flags & S_DOWN for replica in replicas) or any(map(has_synced, others)):
        return False
    if master.report.started_empty and any(map(_has_old_keys, others)):
        return False  # The origin of those keys is unknown, but they may be the only copy.
    servers = [master, *replicas]
    addresses = [FENCE_ADDRESS, *[server.address for server in servers]]
    return all(
        server.link.connected_since(server.info_at)
        and server.report.link_down
        and not server.report.loading
        and any(resolver.same(address, server.report.master_host, server.report.master_port) for address in addresses)
        for server in servers
    )


def _supersedes(master: Master, replica: RedisReplica) -> bool:
    """Return whether a master with the replica role has every write that ``replica`` has replicated."""
    info, other, last = master.report, replica.report, master.writable_report
    if not info.intact:
        return False
    if set(info.histories).isdisjoint(other.histories):
        # The replica has restarted from a file without a comparable offset. That file cannot be newer than its source.
        is_source = info.runid == last.runid and info.replid == last.replid == replica.source_replid
        return is_source and not other.link_was_up and not would_lose_data(replica, master)
    ends = {info.replid2: info.branched_at - 1, info.replid: info.offset}
    return other.intact and other.offset <= ends.get(other.replid, -1)


def report_unsynced(master: Master) -> None:
    """Log the replicas that ``protect-data`` excludes from a failover, and how to continue."""
    for replica in master.replicas.values():
        if replica.info_at and not replica.foreign and not replica.report.loading and not has_synced(replica):
            log.warning(
                "%s is not promoted: it has not finished its first sync with %s. Restore the master, or set "
                "protect-data to no on every sentinel to continue without the data",
                replica.address,
                master.name,
            )


def would_lose_data(replica: RedisReplica, target: Instance) -> bool:
    """Return whether following ``target`` would replace the server's data by that of a master that has lost it."""
    info = replica.report
    if not _has_old_keys(replica) or not set(info.histories).isdisjoint(target.report.histories):
        return False
    recovered = isinstance(target, RedisReplica) and target.has_lost_data
    if replica.has_lost_data and not recovered:
        return True
    # If this sentinel has watched both servers and seen no loss, it was clients that emptied the master.
    watched = replica.member_report is not NO_REPORT and _related(target.report, replica.master)
    # A failover promotes a replica, so a master that has never replicated has restarted since.
    restarted = replica.master.config_epoch > 0 and target.report.never_replicated
    return not watched and (target.report.started_empty if restarted else not target.report.has_keys)


def spared(replica: RedisReplica, target: Instance) -> bool:
    """Return whether ``protect-data`` forbids pointing the server at ``target``."""
    return replica.master.config.protect_data and (replica.foreign or would_lose_data(replica, target))


def record_discovery(replica: RedisReplica, synced: bool) -> None:
    """Set the origin of a new record. ``synced`` is True if the master lists the replica with a finished sync."""
    replica.origin = DataOrigin.REPLICATED if synced else DataOrigin.FIRST_SYNC


def record_finished_sync(replica: RedisReplica) -> None:
    """Update the origin of a known replica that the master lists with a finished sync."""
    if replica.origin is DataOrigin.FIRST_SYNC:
        replica.origin = DataOrigin.REPLICATED


def _next_origin(origin: DataOrigin, info: ParsedInfo, *, restarted: bool, attached: bool, ours: bool) -> DataOrigin:
    """Return the origin after the server's own INFO."""
    if origin is DataOrigin.RESTARTED_EMPTY and not restarted and not attached:
        return origin
    if ours:
        return DataOrigin.REPLICATED
    if origin in (DataOrigin.UNKNOWN, DataOrigin.FIRST_SYNC):
        return origin
    return DataOrigin.RESTARTED_EMPTY if info.started_empty else DataOrigin.REPLICATED


def _has_old_keys(replica: RedisReplica) -> bool:
    """Return whether the server has keys that may be more than stray writes after an empty start."""
    return replica.report.has_keys and replica.origin is not DataOrigin.RESTARTED_EMPTY


def _related(info: ParsedInfo, master: Master) -> bool:
    return any(replid in master.histories for replid in info.histories)


def _extended(histories: tuple[str, ...], info: ParsedInfo) -> tuple[str, ...]:
    new = [replid for replid in info.histories if replid not in histories]
    return (*histories, *new)[-HISTORIES_MAX:] if new else histories


class DataGuard:
    """Tracks where each server's data comes from, and reports the servers that are left alone."""

    def __init__(self, events: Events, persistence: Persistence, resolver: HostResolver) -> None:
        self._events = events
        self._persistence = persistence
        self._resolver = resolver

    def record(self, server: Instance) -> None:
        """Process the INFO that has just arrived from ``server``."""
        info = server.report
        if isinstance(server, RedisReplica) and not server.master.guards_foreign_servers:
            self._mark(server, None)  # The settings may have changed.
        if server.master_config.strict or info.loading:
            return
        if isinstance(server, RedisReplica):
            self._record_replica(server, info)
        elif isinstance(server, Master):
            other_process = info.runid != server.member_report.runid
            if other_process and server.histories and info.started_empty and not _related(info, server):
                for replica in server.replicas.values():
                    replica.has_lost_data = True
            server.member_report = info
            if info.role != SLAVE:
                server.writable_report = info
            server.histories = _extended(server.histories, info)

    def _record_replica(self, replica: RedisReplica, info: ParsedInfo) -> None:
        master, before = replica.master, replica.member_report
        restarted = info.runid != replica.examined_runid
        replica.examined_runid = info.runid
        attached = info.link_up and self._resolver.same(master.address, info.master_host, info.master_port)
        related = _related(info, master)
        ours = attached or related or info.runid == before.runid
        replica.origin = _next_origin(replica.origin, info, restarted=restarted, attached=attached, ours=ours)
        # Only the master's own INFO may introduce the history of a new process, which may have started empty.
        if related or (attached and master.link.connected_since(master.info_at)):
            master.histories = _extended(master.histories, info)
        if attached:
            replica.source_replid = info.replid
            if replica.protection is Protection.CONFLICT:
                replica.protection = Protection.NONE
            if info.replid == master.replid:
                replica.has_lost_data = False
        if ours:
            replica.member_report = info
            self._mark(replica, None)
            return
        # A server remains foreign until it restarts or is emptied, even if the sign disappears.
        if (
            master.guards_foreign_servers
            and master.histories
            and (not replica.foreign or restarted or not info.has_keys)
        ):
            self._mark(replica, foreign_sign(info, before, partial(self._known, master)))

    def _known(self, master: Master, host: str, port: int) -> bool:
        members = (master, *[replica for replica in master.replicas.values() if not replica.foreign])
        return any(self._resolver.same(one.address, host, port) for one in members)

    def _mark(self, replica: RedisReplica, sign: str | None) -> None:
        """Record that the server is foreign because of ``sign``, or that it is not if that is None."""
        if sign or replica.foreign:
            replica.protection = Protection.FOREIGN if sign else Protection.NONE
            self._persistence.changed(replica.master)
        if sign:
            self._events.emit_for(WARNING, "+foreign-server", replica)
            log.warning(
                "%s does not seem to be a server of %s: it has unrelated data, and %s. protect-data leaves it alone. "
                "Run SENTINEL RESET to forget it, or REPLICAOF on it to discard its data",
                replica.address,
                replica.master.name,
                sign,
            )

    def may_reconfigure(self, replica: RedisReplica) -> bool:
        """Return whether a server that is not foreign may be pointed at its master. A refusal is reported once."""
        master = replica.master
        conflict = spared(replica, master)
        if conflict and replica.protection is Protection.NONE:
            self._events.emit_for(WARNING, "+data-conflict", replica)
            log.warning(
                "%s is not made a replica of %s: that master of %s is empty or has restarted empty, and this server "
                "may have the only copy of the data. Run REPLICAOF on it to discard its data, or monitor it instead",
                replica.address,
                master.address,
                master.name,
            )
        replica.protection = Protection.CONFLICT if conflict else Protection.NONE
        return not conflict
