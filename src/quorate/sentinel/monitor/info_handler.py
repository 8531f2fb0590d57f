"""What follows from INFO: new replicas, roles that changed, restarts, a promotion that took place; and replicas that follow the wrong master.

**Repairs.** The original gives a replica back to its master when it has claimed to be a master for four publish-periods (8 s), or followed another one for the
failover-timeout: time enough for the hello of a newer configuration. An old master that comes back after a failover takes writes all that time, and loses them.

Ours demotes it at the first contact, if nothing can speak against it: this process saw the switch away from that address, the server has not been a replica since,
the new master is well, and a majority of the sentinels has confirmed the configuration by a hello that is no older than the returning server's connection.
"""

from collections.abc import Mapping
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.config.debug_parameters import Parameters
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor import replicaof, replication_ids
from quorate.sentinel.monitor.events import NOTICE, VERBOSE, Events
from quorate.sentinel.monitor.heartbeat import Heartbeat
from quorate.sentinel.monitor.instances import (
    FAILOVER_IN_PROGRESS,
    MASTER,
    MASTER_REBOOT,
    O_DOWN,
    PROMOTED,
    RECONF,
    S_DOWN,
    SLAVE,
    WAIT_PROMOTION,
    Instance,
    Master,
    RedisReplica,
)
from quorate.sentinel.monitor.persistence import Persistence
from quorate.sentinel.monitor.resolver import Endpoint, HostResolver
from quorate.sentinel.monitor.state_machine import MasterStateMachine
from quorate.sentinel.monitor.strict import FENCED_MOST, NOWHERE, FenceGuard
from quorate.sentinel.monitor.tilt import Tilt
from quorate.sentinel.monitor.topology import Topology
from quorate.sentinel.protocol.info_parser import Report
from quorate.sentinel.protocol.resp import Value

log = getLogger(__name__)

LOADING_AGAIN = 200
"""Milliseconds between INFO of a server that still loads its data."""
SWITCHING = 1000 * MILLISECOND
"""A server that connects so long after the switch had no part in it."""
CONVERT_AFTER = 4
"""Publish-periods for which a replica may claim to be a master."""


class InfoHandler:
    def __init__(
        self,
        env: Environment,
        config: SentinelConfig,
        parameters: Parameters,
        events: Events,
        persistence: Persistence,
        resolver: HostResolver,
        tilt: Tilt,
        heartbeat: Heartbeat,
        topology: Topology,
        fences: FenceGuard,
        machines: Mapping[Master, MasterStateMachine],
    ) -> None:
        self._env = env
        self._config = config
        self._parameters = parameters
        self._events = events
        self._persistence = persistence
        self._resolver = resolver
        self._tilt = tilt
        self._heartbeat = heartbeat
        self._topology = topology
        self._fences = fences
        self._machines = machines

    def received(self, instance: Instance, data: bytes, asked_at: int) -> None:
        """Take in the answer to INFO."""
        text = data.decode("utf-8", "surrogateescape")
        report = Report(text)
        now = self._env.now()
        instance.info = text
        instance.info_at, instance.asked_at = now, asked_at
        instance.version = report.version
        replication_ids.note(instance, report)
        self._identity(instance, report, now)
        if report.fileless and not instance.link.warned_fileless and instance.master_config.strict:
            instance.link.warned_fileless = True
            replicaof.warn_unsaved(instance, "it has no config file")
        if isinstance(instance, Master):
            self._add_unknown(instance, report)
        elif isinstance(instance, RedisReplica):
            _update(instance, report, now)
            if instance.address == instance.master.former:
                # they followed the old master, and the failover did not know them
                self._add_unknown(instance.master, report)
        if report.role and report.role != instance.role_reported:
            instance.role_reported = report.role
            instance.role_reported_at = now
            if isinstance(instance, RedisReplica) and report.role == SLAVE:
                instance.conf_changed_at = now
            event = "+role-change" if report.role == instance.kind else "-role-change"
            self._events.about(VERBOSE, event, instance, f" new reported role is {report.role}")
        if not self._tilt.beat():
            return
        if report.loading:
            self._heartbeat.ask_info_in(instance, LOADING_AGAIN)  # it takes no orders yet
        elif isinstance(instance, RedisReplica):
            if report.role == MASTER:
                self._claims_to_be_master(instance, now)
            elif report.role == SLAVE:
                self._follows(instance, now)

    def _identity(self, instance: Instance, report: Report, now: int) -> None:
        if not report.runid or report.runid == instance.runid:
            return
        if instance.runid:
            self._events.about(NOTICE, "+reboot", instance)
            if isinstance(instance, RedisReplica):
                instance.in_step = False
            if isinstance(instance, Master) and instance.config.reboot_down_after_ms:
                instance.flags |= MASTER_REBOOT
                instance.reboot_at = now
                self._heartbeat.arm(instance.link)
        instance.runid = report.runid

    def _add_unknown(self, master: Master, report: Report) -> None:
        topology = self._topology
        for host, port in report.replicas:
            if topology.find_replica(master, host, port) is not None:
                continue
            self._resolver.find(host, port, lambda address: self._add_replica(master, address))

    def _add_replica(self, master: Master, address: Endpoint | None) -> None:
        if (
            address is None
            or self._topology.masters.get(master.name) is not master
            or master.address == address
            or self._topology.find_replica(master, address.host, address.port) is not None
        ):
            return
        replica = self._topology.add_replica(master, address)
        if replica is not None:
            self._events.about(NOTICE, "+slave", replica)
            self._persistence.changed(master)

    # ---- replicas

    def _claims_to_be_master(self, replica: RedisReplica, now: int) -> None:
        master = replica.master
        if replica.flags & PROMOTED:
            # if somebody else has promoted it during a handover, the old master may still take writes
            if (
                master.flags & FAILOVER_IN_PROGRESS
                and master.failover_state == WAIT_PROMOTION
                and master.promotion_ordered
            ):
                self._machines[master].replica_promoted(replica)
            return
        replica.in_step = False
        if not self._sane(master, now):
            return
        wait = CONVERT_AFTER * self._parameters.publish_period * MILLISECOND
        patient = now - replica.role_reported_at > wait and _up_for(replica, now) > wait
        current = not master.config.strict or self._fences.current(master)
        if (patient and current) or (replica.is_former and self._confirmed(master, replica)):
            self._convert(replica)
            self._heartbeat.ask_info_in(replica, 100)
        elif replica.is_former:
            self._heartbeat.ask_info_in(replica, 100)

    def _convert(self, replica: RedisReplica) -> None:
        """INFO goes out in one write with the order, because clients have written more since the last one."""
        last: list[Value] = []

        def done(problem: str) -> None:
            if problem:
                return
            self._events.about(NOTICE, "+convert-to-slave", replica)
            if isinstance(last[0], bytes):
                _tell_diverged(replica, Report(last[0].decode("utf-8", "surrogateescape")))

        replica.link.hold()
        replica.link.send(last.append, "INFO")
        replicaof.follow(self._config, replica, replica.master.address, done)
        replica.link.flush()

    def _follows(self, replica: RedisReplica, now: int) -> None:
        master = replica.master
        replica.has_followed = True
        following = replica.master_link_up and replica.follows(master.address, self._resolver)
        if following or (replica.replid and replica.replid == master.replid):
            replica.in_step = True
        if replica.flags & RECONF:
            self._machines[master].replica_reported(replica)
        elif not replica.follows(master.address, self._resolver) and self._sane(master, now):
            wait = master.config.failover_timeout_ms * MILLISECOND
            patient = now - replica.conf_changed_at > wait and _up_for(replica, now) > wait
            left_behind = self._came_late(master, replica, now) or self._forgotten(replica, now)
            due = patient or (left_behind and self._confirmed(master, replica))
            if due and (not master.config.strict or self._fences.may_follow(replica)):
                if replicaof.follow(self._config, replica, master.address):
                    replica.conf_changed_at = now
                    self._events.about(NOTICE, "+fix-slave-config", replica)
            elif due or left_behind:
                self._heartbeat.ask_info_in(replica, 200)

    def _came_late(self, master: Master, replica: RedisReplica, now: int) -> bool:
        """Whether it follows the old master because it was away during the failover. Those that were there get their turn from the leader."""
        connected_at = now - replica.link.commands_age_ms() * MILLISECOND
        away = connected_at > master.switched_at + SWITCHING
        return away and master.former is not None and replica.follows(master.former, self._resolver)

    def _forgotten(self, replica: RedisReplica, now: int) -> bool:
        """Whether a leader in strict mode has fenced it, and ended before it could do more."""
        return replica.follows(NOWHERE, self._resolver) and now - replica.conf_changed_at > FENCED_MOST

    def _confirmed(self, master: Master, replica: RedisReplica) -> bool:
        """Whether a majority of the sentinels has named this master since ``replica`` was connected."""
        since = self._env.now() - replica.link.commands_age_ms() * MILLISECOND
        return master.failover_state != WAIT_PROMOTION and master.confirmed(since)

    def _sane(self, master: Master, now: int) -> bool:
        """Whether the master is well enough to give it replicas."""
        return (
            master.role_reported == MASTER
            and not master.flags & (S_DOWN | O_DOWN)
            and now - master.info_at < 2 * self._parameters.info_period * MILLISECOND
        )


def _tell_diverged(replica: RedisReplica, last: Report) -> None:
    """Say which part of the stream an old master had alone, and loses now."""
    master = replica.master
    if last.replid and last.replid == master.branched_from and last.offset >= master.branched_at > 0:
        log.warning(
            "%s had gone on by itself as the master of %s: its writes from offset %d to %d are lost",
            replica.address,
            master.name,
            master.branched_at,
            last.offset,
        )


def _update(replica: RedisReplica, report: Report, now: int) -> None:
    replica.master_link_down_ms = report.link_down_ms
    if report.role != SLAVE:
        return
    if (report.master_host, report.master_port) != (replica.master_host, replica.master_port):
        replica.master_host, replica.master_port = report.master_host, report.master_port
        replica.conf_changed_at = now
    replica.master_link_up = report.link_up
    replica.priority = report.priority
    replica.announced = report.announced


def _up_for(instance: Instance, now: int) -> int:
    """Nanoseconds since it was last taken for down, or since for ever."""
    last = max(instance.s_down_at, instance.o_down_at)
    return now - last if last else 1 << 62
