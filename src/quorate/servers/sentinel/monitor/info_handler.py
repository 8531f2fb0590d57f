"""The processing of INFO replies (``sentinelRefreshInstanceInfo`` in Redis).

It discovers replicas, detects role changes, reboots and promotions, and repairs replicas with a wrong master.

Redis Sentinel repairs a replica after it has reported the master role for four publish-periods (8 s), or has followed
another master for the failover-timeout. This leaves time for a hello with a newer configuration. But an old master that
returns after a failover accepts writes during that time, and then loses them. Quorate demotes it on first contact if
all of these conditions hold:

* The safeguards are on.
* This process saw the switch away from that address.
* The server has not been a replica since.
* The new master is healthy.
* A majority of the sentinels has confirmed the configuration in hellos since the returning server connected. The
  leader of a forced failover does not wait for this right after the promotion.
"""

from collections.abc import Mapping
from functools import partial
from logging import getLogger

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel import timings
from quorate.servers.sentinel.monitor import replicaof
from quorate.servers.sentinel.monitor.events import NOTICE, VERBOSE
from quorate.servers.sentinel.monitor.instances import (
    MASTER,
    MASTER_REBOOT,
    O_DOWN,
    S_DOWN,
    SLAVE,
    WAIT_PROMOTION,
    Following,
    Instance,
    Master,
    Promotion,
    Reconf,
    RedisReplica,
)
from quorate.servers.sentinel.monitor.links import LOST
from quorate.servers.sentinel.monitor.replicas.data_guard import (
    DataGuard,
    has_synced,
    record_discovery,
    record_finished_sync,
)
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.state_machine import MasterStateMachine
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

log = getLogger(__name__)

CONVERT_AFTER = 4
"""The publish-periods for which a replica may report the master role before it is converted."""


class InfoHandler:
    """Updates the instance records from INFO replies, and acts on the changes."""

    def __init__(self, services: Services, topology: Topology, machines: Mapping[Master, MasterStateMachine]) -> None:
        self._env = services.env
        self._config = services.config
        self._parameters = services.parameters
        self._events = services.events
        self._persistence = services.persistence
        self._resolver = services.resolver
        self._tilt = services.tilt
        self._heartbeat = topology.heartbeat
        self._topology = topology
        self._machines = machines
        self._guard = DataGuard(services.events, services.persistence, services.resolver)

    def received(self, instance: Instance, data: bytes, info_sent_at: int) -> None:
        """Process an INFO reply."""
        text = data.decode("utf-8", "surrogateescape")
        info = ParsedInfo(text)
        now = self._env.now()
        instance.info, instance.report = text, info
        instance.info_at, instance.info_sent_at = now, info_sent_at
        instance.replid = info.replid
        instance.branched_from, instance.branched_at = info.replid2 if info.branched_at > 0 else "", info.branched_at
        self._guard.record(instance)
        self._check_reboot(instance, info, now)
        if isinstance(instance, Master):
            self._track_replicas(instance, info)
        elif isinstance(instance, RedisReplica):
            if info.role == SLAVE:
                _record_replica_report(instance, info, now)
            if info.link_up and instance.follows(instance.master.address, self._resolver):
                instance.attached_at = now
            if info.link_down:
                # SENTINEL FAILOVER is refused until this sentinel sees the end of a first sync.
                syncing = not has_synced(instance) and not instance.master.flags & S_DOWN
                self._heartbeat.request_info_in(
                    instance,
                    timings.LOADING_INFO_PERIOD if syncing else timings.INFO_PERIOD_FAST,
                )
            if instance.foreign:
                # If the operator attaches it, only an INFO from before the master's failure can show that.
                self._heartbeat.request_info_in(instance, timings.INFO_PERIOD_FAST)
            elif instance.address == instance.master.former_address:
                # These replicas followed the old master, and the failover did not know of them.
                self._track_replicas(instance.master, info)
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
            self._heartbeat.request_info_in(instance, timings.LOADING_INFO_PERIOD)  # A loading server rejects SLAVEOF.
        elif isinstance(instance, RedisReplica) and not instance.foreign:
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
                instance.rejections = 0
                _doubt_data(instance)
            if isinstance(instance, Master) and instance.config.reboot_down_after_ms:
                instance.flags |= MASTER_REBOOT
                instance.reboot_at = now
                self._heartbeat.arm(instance.link)
        instance.runid = info.runid

    def _track_replicas(self, master: Master, info: ParsedInfo) -> None:
        topology = self._topology
        for host, port in info.replicas:
            replica, synced = topology.find_replica(master, host, port), (host, port) in info.synced
            if replica is None:
                self._resolver.find(host, port, partial(self._add_replica, master, synced))
            elif synced:
                record_finished_sync(replica)

    def _add_replica(self, master: Master, synced: bool, address: Endpoint | None) -> None:
        if (
            address is None
            or self._topology.masters.get(master.name) is not master
            or master.address == address
            or self._topology.find_replica(master, address.host, address.port) is not None
        ):
            return
        replica = self._topology.add_replica(master, address)
        if replica is not None:
            record_discovery(replica, synced)
            self._events.emit_for(NOTICE, "+slave", replica)
            self._persistence.changed(master)

    # ---- Replicas

    def _claims_to_be_master(self, replica: RedisReplica, now: int) -> None:
        master = replica.master
        if replica is master.promoted:
            # If another client promoted it during a handover, the old master may still accept writes.
            if master.failover_state == WAIT_PROMOTION and master.promotion is Promotion.ORDERED:
                self._machines[master].replica_promoted(replica)
            return
        _doubt_data(replica)
        if master.config.strict or not self._may_repair(replica, now):
            return
        if replica.rejections and now < replica.convert_at:
            self._heartbeat.request_info_in(replica, ((replica.convert_at - now) // MILLISECOND + 1) * MILLISECOND)
            return
        wait = CONVERT_AFTER * self._parameters.publish_period * MILLISECOND
        waited = now - replica.role_reported_at > wait and _up_for(replica, now) > wait
        urgent = replica.is_former_master and self._config.guards(master.config)
        replaced = urgent and (_just_replaced(replica, now) or self._confirmed(master, replica))
        if waited or replaced:
            self._convert(replica)
            self._heartbeat.request_info_in(replica, SECOND if replica.report.failing_over else 100 * MILLISECOND)
        elif urgent:
            self._heartbeat.request_info_in(replica, 100 * MILLISECOND)

    def _convert(self, replica: RedisReplica) -> None:
        """Demote the server. INFO goes in the same write as SLAVEOF, to get the server's final offset."""
        last: list[Value] = []

        def done(error: ReplyError | None) -> None:
            if error is LOST:
                return
            if error is not None:
                delay = min(
                    timings.CONVERT_RETRY_FIRST // MILLISECOND << min(replica.rejections, 20),
                    self._parameters.info_period,
                )
                replica.rejections += 1
                replica.convert_at = self._env.now() + delay * MILLISECOND
                return
            self._events.emit_for(NOTICE, "+convert-to-slave", replica)
            if isinstance(last[0], bytes):
                replicaof.log_divergence(replica, ParsedInfo(last[0].decode("utf-8", "surrogateescape")))

        replica.link.hold()
        replica.link.send(last.append, "INFO")
        replicaof.follow(self._config, replica, replica.master.address, done)
        replica.link.flush()

    def _follows(self, replica: RedisReplica, now: int) -> None:
        master = replica.master
        replica.rejections = 0
        attached = replica.replica_report.link_up and replica.follows(master.address, self._resolver)
        if attached or (replica.replid and replica.replid == master.replid):
            replica.following = Following.CONFIRMED
        elif replica.following is Following.NEVER:
            replica.following = Following.UNCONFIRMED
        if replica.link.paused and replica.follows(master.address, self._resolver):
            replica.link.paused = not replica.link.send(None, "CLIENT", "UNPAUSE")  # Its handover was not completed.
        if _just_replaced(replica, now) and not replica.follows(master.address, self._resolver):
            if self._guard.may_reconfigure(replica):
                replicaof.follow(self._config, replica, master.address)
            self._heartbeat.request_info_in(replica, 100 * MILLISECOND)
        elif replica.reconf is not Reconf.NONE:
            self._machines[master].replica_reported(replica)
        elif master.config.strict:
            return  # Only the leader of a strict master gives orders.
        elif not replica.follows(master.address, self._resolver) and self._may_repair(replica, now):
            wait = master.config.failover_timeout_ms * MILLISECOND
            waited = now - replica.conf_changed_at > wait and _up_for(replica, now) > wait
            missed = self._config.guards(master.config) and self._missed_failover(master, replica, now)
            left_behind = missed or self._left_fenced(replica, now)
            due = waited or (left_behind and self._confirmed(master, replica))
            if due:
                if replicaof.follow(self._config, replica, master.address):
                    replica.conf_changed_at = now
                    self._events.emit_for(NOTICE, "+fix-slave-config", replica)
            elif left_behind:
                self._heartbeat.request_info_in(replica, 200 * MILLISECOND)

    def _may_repair(self, replica: RedisReplica, now: int) -> bool:
        """Return whether a server with a wrong role or master may be repaired. It is polled often until it is."""
        self._heartbeat.request_info_in(replica, timings.INFO_PERIOD_FAST)
        return self._master_looks_sane(replica.master, now) and self._guard.may_reconfigure(replica)

    def _missed_failover(self, master: Master, replica: RedisReplica, now: int) -> bool:
        """Return whether the replica follows the old master because it was disconnected during the failover.

        The leader reconfigures the replicas that were connected.
        """
        connected_at = now - replica.link.commands_age_ms() * MILLISECOND
        away = connected_at > master.switched_at + timings.SWITCH_WINDOW
        return away and master.former_address is not None and replica.follows(master.former_address, self._resolver)

    def _left_fenced(self, replica: RedisReplica, now: int) -> bool:
        """Return whether a leader detached the server and then stopped."""
        return (
            replica.follows(replicaof.FENCE_ADDRESS, self._resolver)
            and now - replica.conf_changed_at > timings.FENCE_DURATION_MAX
        )

    def _confirmed(self, master: Master, replica: RedisReplica) -> bool:
        """Return whether a majority of the sentinels has confirmed this master since ``replica`` connected."""
        since = self._env.now() - replica.link.commands_age_ms() * MILLISECOND
        return master.failover_state != WAIT_PROMOTION and master.confirmed(since)

    def _master_looks_sane(self, master: Master, now: int) -> bool:
        """Return whether the master is healthy enough to be given replicas (``sentinelMasterLooksSane``)."""
        return (
            master.role_reported == MASTER
            and not master.flags & (S_DOWN | O_DOWN)
            and now - master.info_at < 2 * self._parameters.info_period * MILLISECOND
        )


def _just_replaced(replica: RedisReplica, now: int) -> bool:
    """Return whether this sentinel has just replaced ``replica`` as the master in a forced failover."""
    master = replica.master
    # Between the promotion and the switch, ``former_address`` still belongs to the failover before.
    switched = master.switched_at >= master.forced_at
    return switched and replica.address == master.former_address and 0 < master.forced_at > now - timings.SWITCH_WINDOW


def _doubt_data(replica: RedisReplica) -> None:
    """Record that the server may no longer have the master's data."""
    if replica.following is Following.CONFIRMED:
        replica.following = Following.UNCONFIRMED


def _record_replica_report(replica: RedisReplica, info: ParsedInfo, now: int) -> None:
    before, replica.replica_report = replica.replica_report, info
    if (info.master_host, info.master_port) != (before.master_host, before.master_port):
        replica.conf_changed_at = now


def _up_for(instance: Instance, now: int) -> int:
    """Return the nanoseconds since the instance last entered SDOWN or ODOWN, or a huge number if it never did."""
    last = max(instance.s_down_at, instance.o_down_at)
    return now - last if last else 1 << 62
