"""What follows from INFO: new replicas, roles that changed, restarts, a promotion that took place; and replicas that follow the wrong master.

**Repairs.** The original gives a replica back to its master when it has claimed to be a master for four publish-periods (8 s), or followed another one for the
failover-timeout: time enough for the hello of a newer configuration. An old master that comes back after a failover takes writes all that time, and loses them.

Ours demotes it at the first contact, if nothing can speak against it: this process saw the switch away from that address, the server has not been a replica since,
the new master is well, and a majority of the sentinels has confirmed the configuration by a hello that is no older than the returning server's connection.
"""

from collections.abc import Mapping
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.config.debug_parameters import DebugParameters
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
from quorate.sentinel.monitor.strict import FENCE_ADDRESS, FENCE_DURATION_MAX, FenceGuard
from quorate.sentinel.monitor.tilt import Tilt
from quorate.sentinel.monitor.topology import Topology
from quorate.sentinel.protocol.info_parser import ParsedInfo
from quorate.sentinel.protocol.resp import Value

log = getLogger(__name__)

LOADING_INFO_PERIOD = 200
"""Milliseconds between INFO of a server that still loads its data."""
SWITCH_WINDOW = 1000 * MILLISECOND
"""A server that connects so long after the switch had no part in it."""
CONVERT_AFTER = 4
"""Publish-periods for which a replica may claim to be a master."""


class InfoHandler:
    def __init__(
        self,
        env: Environment,
        config: SentinelConfig,
        parameters: DebugParameters,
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

    def received(self, instance: Instance, data: bytes, info_requested_at: int) -> None:
        """Take in the answer to INFO."""
        text = data.decode("utf-8", "surrogateescape")
        info = ParsedInfo(text)
        now = self._env.now()
        instance.info = text
        instance.info_at, instance.info_requested_at = now, info_requested_at
        instance.version = info.version
        replication_ids.record_info(instance, info)
        self._check_reboot(instance, info, now)
        if info.no_config_file and not instance.link.warned_no_config_file and instance.master_config.strict:
            instance.link.warned_no_config_file = True
            replicaof.warn_unsaved(instance, "it has no config file")
        if isinstance(instance, Master):
            self._add_unknown(instance, info)
        elif isinstance(instance, RedisReplica):
            _update(instance, info, now)
            if instance.address == instance.master.former_address:
                # they followed the old master, and the failover did not know them
                self._add_unknown(instance.master, info)
        if info.role and info.role != instance.role_reported:
            instance.role_reported = info.role
            instance.role_reported_at = now
            if isinstance(instance, RedisReplica) and info.role == SLAVE:
                instance.conf_changed_at = now
            event = "+role-change" if info.role == instance.kind else "-role-change"
            self._events.emit_for(VERBOSE, event, instance, f" new reported role is {info.role}")
        if not self._tilt.beat():
            return
        if info.loading:
            self._heartbeat.request_info_in(instance, LOADING_INFO_PERIOD)  # it takes no orders yet
        elif isinstance(instance, RedisReplica):
            if info.role == MASTER:
                self._claims_to_be_master(instance, now)
            elif info.role == SLAVE:
                self._follows(instance, now)

    def _check_reboot(self, instance: Instance, info: ParsedInfo, now: int) -> None:
        if not info.runid or info.runid == instance.runid:
            return
        if instance.runid:
            self._events.emit_for(NOTICE, "+reboot", instance)
            if isinstance(instance, RedisReplica):
                instance.has_master_data = False
            if isinstance(instance, Master) and instance.config.reboot_down_after_ms:
                instance.flags |= MASTER_REBOOT
                instance.reboot_at = now
                self._heartbeat.arm(instance.link)
        instance.runid = info.runid

    def _add_unknown(self, master: Master, info: ParsedInfo) -> None:
        topology = self._topology
        for host, port in info.replicas:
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
            self._events.emit_for(NOTICE, "+slave", replica)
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
        replica.has_master_data = False
        if not self._master_looks_sane(master, now):
            return
        wait = CONVERT_AFTER * self._parameters.publish_period * MILLISECOND
        waited = now - replica.role_reported_at > wait and _up_for(replica, now) > wait
        current = not master.config.strict or self._fences.current(master)
        if (waited and current) or (replica.is_former_master and self._confirmed(master, replica)):
            self._convert(replica)
            self._heartbeat.request_info_in(replica, 100)
        elif replica.is_former_master:
            self._heartbeat.request_info_in(replica, 100)

    def _convert(self, replica: RedisReplica) -> None:
        """INFO goes out in one write with the order, because clients have written more since the last one."""
        last: list[Value] = []

        def done(error: str) -> None:
            if error:
                return
            self._events.emit_for(NOTICE, "+convert-to-slave", replica)
            if isinstance(last[0], bytes):
                _log_divergence(replica, ParsedInfo(last[0].decode("utf-8", "surrogateescape")))

        replica.link.hold()
        replica.link.send(last.append, "INFO")
        replicaof.follow(self._config, replica, replica.master.address, done)
        replica.link.flush()

    def _follows(self, replica: RedisReplica, now: int) -> None:
        master = replica.master
        replica.has_followed = True
        following = replica.master_link_up and replica.follows(master.address, self._resolver)
        if following or (replica.replid and replica.replid == master.replid):
            replica.has_master_data = True
        if replica.flags & RECONF:
            self._machines[master].replica_reported(replica)
        elif not replica.follows(master.address, self._resolver) and self._master_looks_sane(master, now):
            wait = master.config.failover_timeout_ms * MILLISECOND
            waited = now - replica.conf_changed_at > wait and _up_for(replica, now) > wait
            left_behind = self._missed_failover(master, replica, now) or self._left_fenced(replica, now)
            due = waited or (left_behind and self._confirmed(master, replica))
            if due and (not master.config.strict or self._fences.may_follow(replica)):
                if replicaof.follow(self._config, replica, master.address):
                    replica.conf_changed_at = now
                    self._events.emit_for(NOTICE, "+fix-slave-config", replica)
            elif due or left_behind:
                self._heartbeat.request_info_in(replica, 200)

    def _missed_failover(self, master: Master, replica: RedisReplica, now: int) -> bool:
        """Whether it follows the old master because it was away during the failover. Those that were there get their turn from the leader."""
        connected_at = now - replica.link.commands_age_ms() * MILLISECOND
        away = connected_at > master.switched_at + SWITCH_WINDOW
        return away and master.former_address is not None and replica.follows(master.former_address, self._resolver)

    def _left_fenced(self, replica: RedisReplica, now: int) -> bool:
        """Whether a leader in strict mode has fenced it, and ended before it could do more."""
        return replica.follows(FENCE_ADDRESS, self._resolver) and now - replica.conf_changed_at > FENCE_DURATION_MAX

    def _confirmed(self, master: Master, replica: RedisReplica) -> bool:
        """Whether a majority of the sentinels has named this master since ``replica`` was connected."""
        since = self._env.now() - replica.link.commands_age_ms() * MILLISECOND
        return master.failover_state != WAIT_PROMOTION and master.confirmed(since)

    def _master_looks_sane(self, master: Master, now: int) -> bool:
        """Whether the master is well enough to give it replicas."""
        return (
            master.role_reported == MASTER
            and not master.flags & (S_DOWN | O_DOWN)
            and now - master.info_at < 2 * self._parameters.info_period * MILLISECOND
        )


def _log_divergence(replica: RedisReplica, last: ParsedInfo) -> None:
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


def _update(replica: RedisReplica, info: ParsedInfo, now: int) -> None:
    replica.master_link_down_ms = info.link_down_ms
    if info.role != SLAVE:
        return
    if (info.master_host, info.master_port) != (replica.master_host, replica.master_port):
        replica.master_host, replica.master_port = info.master_host, info.master_port
        replica.conf_changed_at = now
    replica.master_link_up = info.link_up
    replica.priority = info.priority
    replica.announced = info.announced


def _up_for(instance: Instance, now: int) -> int:
    """Nanoseconds since it was last taken for down, or since for ever."""
    last = max(instance.s_down_at, instance.o_down_at)
    return now - last if last else 1 << 62
