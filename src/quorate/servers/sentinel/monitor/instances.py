"""The records of monitored masters, replicas and other sentinels (``sentinelRedisInstance`` in Redis).

These classes hold only data. The rules are in the modules that update them. Names that end in ``_at`` are times in
nanoseconds of ``Environment.now()``, and names that end in ``_ms`` are durations in milliseconds. Zero means never or
unknown. ``commands.replies`` formats the fields for SENTINEL MASTERS, REPLICAS and SENTINELS.
"""

from enum import Enum, auto

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import MasterConfig
from quorate.servers.sentinel.monitor.links import Link
from quorate.servers.sentinel.monitor.resolver import Endpoint, HostResolver
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo

MASTER, SLAVE, SENTINEL = "master", "slave", "sentinel"
"""The kinds of instances, as flags and events spell them."""

S_DOWN = 1 << 0
O_DOWN = 1 << 1
MASTER_DOWN = 1 << 2
"""Set on a sentinel that reports the master as down."""
FORCE_FAILOVER = 1 << 3
"""Set on a master whose failover was requested by SENTINEL FAILOVER, so that it does not depend on an election."""
SCRIPT_KILL_SENT = 1 << 4
MASTER_REBOOT = 1 << 5
"""Set on a master that came back with another run id, and may be empty."""

NO_FAILOVER = ""
WAIT_START = "wait_start"
SELECT_SLAVE = "select_slave"
SEND_SLAVEOF_NOONE = "send_slaveof_noone"
WAIT_PROMOTION = "wait_promotion"
RECONF_SLAVES = "reconf_slaves"
"""The failover states in their order, as SENTINEL MASTER shows them."""

NO_REPORT = ParsedInfo("")


class DataOrigin(Enum):
    """The origin of a replica's data, as far as this sentinel has seen it. ``data_guard`` has the transitions."""

    UNKNOWN = auto()
    """The record comes from the configuration file or from a switch, and no INFO has shown the origin yet."""
    FIRST_SYNC = auto()
    """The master listed the replica before its first sync ended. Any keys that it has are its own."""
    REPLICATED = auto()
    """A server at this address has had the master's data. After a restart, its keys come from its files."""
    RESTARTED_EMPTY = auto()
    """The server has restarted without that data, and has not synchronized since. Any keys are stray writes."""


class Following(Enum):
    """The evidence that a server follows the master. ``info_handler`` makes the transitions.

    A record starts at ``NEVER``, and does not return there. The old master gets a new record in a switch.
    """

    NEVER = auto()
    """No INFO has shown the replica role."""
    UNCONFIRMED = auto()
    """An INFO has shown that role. A restart, or an INFO with the master role, leads back here from ``CONFIRMED``."""
    CONFIRMED = auto()
    """An INFO has also shown a working link to the master, or the master's replication id."""


class Protection(Enum):
    """The reason why ``protect-data`` leaves a server alone. ``data_guard`` has the transitions."""

    NONE = auto()
    CONFLICT = auto()
    """The server is not reconfigured, because that would destroy data that the master has lost."""
    FOREIGN = auto()
    """The server seems to be another deployment's. It is neither reconfigured, promoted, saved nor shown to clients."""


class Promotion(Enum):
    """The progress of the selected replica. It advances in this order, and starts again with each selection."""

    PENDING = auto()
    """No order was sent. A switchover stays here during the handover, although its state is ``wait_promotion``."""
    ORDERED = auto()
    """SLAVEOF NO ONE was sent."""
    ANNOUNCED = auto()
    """The master has the new address, and only replicas remain to be reconfigured (``reconf_slaves``)."""


class Reconf(Enum):
    """The progress of another replica in ``reconf_slaves``. The values are the flags that replies show.

    It advances in this order, but a replica that ignores the order goes from ``SENT`` to ``DONE``. The end of the
    failover resets it.
    """

    NONE = ""
    SENT = "reconf_sent"
    """SLAVEOF was sent."""
    IN_PROGRESS = "reconf_inprog"
    """The replica names the new master."""
    DONE = "reconf_done"
    """Its link to the new master is up, or it is no longer waited for."""


class Handover(Enum):
    """The way in which the old master stops its writes in a switchover. The values are phrases for the log.

    A switchover tries ``PAUSED``, and else ``DEMOTED``. With ``COORDINATED``, ``FENCED`` follows ``PAUSED`` once the
    replica has caught up. A rejected SLAVEOF undoes the last step.
    """

    PAUSED = "with its writes paused"
    DEMOTED = "after it was made a replica"
    FENCED = "with its writes paused, and after it was made a replica"


class SwitchoverMode(Enum):
    """The part of the old master in SENTINEL FAILOVER. The only transition is from ``BEST_EFFORT`` to ``FORCED``."""

    BEST_EFFORT = auto()
    """The old master hands over if it can."""
    FORCED = auto()
    """The handover has failed, and the failover continues without the old master."""
    COORDINATED = auto()
    """The old master must hand over: the failover loses no write, or is aborted."""


class Instance:
    """The fields that masters, replicas and sentinels have in common."""

    def __init__(
        self, kind: str, name: str, address: Endpoint, link: InstanceLink, now: int, down_after_ms: int
    ) -> None:
        self.kind = kind
        self.is_sentinel = kind == SENTINEL
        self.name = name
        """A master's configured name, a replica's ``ip:port``, or a sentinel's run id."""
        self.address = address
        self.link = link
        """The connections and PING times. All records of one sentinel process share a link."""
        self.runid = ""
        """The run id (40 hex digits). It is empty until INFO or a hello reports it."""
        self.flags = 0
        self.down_after_ms = down_after_ms
        self.s_down_at = 0
        """The time at which the instance entered SDOWN."""
        self.o_down_at = 0
        self.info = ""
        """The full text of the last INFO, for SENTINEL INFO-CACHE."""
        self.report = NO_REPORT
        """The fields of the last INFO."""
        self.member_report = NO_REPORT
        """The last INFO from this address that showed a server with this master's replication history."""
        self.info_at = 0
        """The time at which the last INFO reply arrived."""
        self.info_sent_at = 0
        """The time at which that INFO was requested. It can be much earlier after a network partition."""
        self.role_reported = MASTER if kind == MASTER else SLAVE
        """The role in the last INFO: ``master`` or ``slave``."""
        self.role_reported_at = now
        """The time since which the instance has reported this role."""
        self.replid = ""
        """The replication id of the history that ``report.offset`` refers to."""
        self.branched_from = ""
        """The replication id before the last promotion (master_replid2). It is empty if there is none."""
        self.branched_at = 0
        """The first offset of the new history (second_repl_offset)."""

    @property
    def carries_hellos(self) -> bool:
        """False if the instance may be a foreign server, whose sentinels must not mix with ours."""
        return True

    @property
    def master_config(self) -> MasterConfig:
        """The settings of the master that this instance belongs to."""
        raise NotImplementedError

    def flag_names(self) -> list[str]:
        """Return the names of the flags, in the order of Redis Sentinel's replies."""
        flags = self.flags
        names = []
        if flags & S_DOWN:
            names.append("s_down")
        if flags & O_DOWN:
            names.append("o_down")
        names.append(self.kind)
        if self.link.disconnected:
            names.append("disconnected")
        if flags & MASTER_DOWN:
            names.append("master_down")
        return names + self._failover_flags() + [name for flag, name in _FLAG_NAMES if flags & flag]

    def _failover_flags(self) -> list[str]:
        return []


InstanceLink = Link[Instance]

_FLAG_NAMES = (
    (FORCE_FAILOVER, "force_failover"),
    (SCRIPT_KILL_SENT, "script_kill_sent"),
    (MASTER_REBOOT, "master_reboot"),
)


class RedisReplica(Instance):
    """A replica of ``master``."""

    def __init__(self, master: Master, address: Endpoint, link: InstanceLink, now: int) -> None:
        super().__init__(SLAVE, f"{address.ip}:{address.port}", address, link, now, master.down_after_ms)
        self.master = master
        self.replica_report = NO_REPORT
        """The last INFO in which the server had the replica role."""
        self.conf_changed_at = now
        """The time since which the replica has reported this master."""
        self.attached_at = now
        """The time of the last INFO that showed a working link to the master, or else of the discovery."""
        self.following = Following.NEVER
        self.rejections = 0
        """The number of demotions that the server has rejected since it started or last was a replica."""
        self.convert_at = 0
        """The earliest time for the next demotion, if there are ``rejections``."""
        self.reconf = Reconf.NONE
        self.reconf_sent_at = 0
        self.polls = 0
        """The number of extra INFO requests since the last REPLICAOF."""
        self.origin = DataOrigin.UNKNOWN
        """The origin of our own server's data. It is kept while a foreign server has the address."""
        self.examined_runid = ""
        """The run id of the process that ``origin`` and ``protection`` were last updated for."""
        self.source_replid = ""
        """The replication id with which the replica was last seen attached to the master."""
        self.protection = Protection.NONE
        self.has_lost_data = False
        """True if the master has lost its data, and this server has not synchronized since. It may still have it."""

    @property
    def foreign(self) -> bool:
        return self.protection is Protection.FOREIGN

    @property
    def master_config(self) -> MasterConfig:
        return self.master.config

    @property
    def carries_hellos(self) -> bool:
        return not self.master.guards_foreign_servers or (not self.foreign and self.link.connected_since(self.info_at))

    def _failover_flags(self) -> list[str]:
        if self is self.master.promoted:
            return ["promoted"]
        return [] if self.reconf is Reconf.NONE else [self.reconf.value]

    def follows(self, address: Endpoint, resolver: HostResolver) -> bool:
        """Return whether the last INFO of this replica named ``address`` as its master."""
        return resolver.same(address, self.replica_report.master_host, self.replica_report.master_port)

    @property
    def is_former_master(self) -> bool:
        """True if the server was the master before the last switch, and has not been demoted yet."""
        return self.address == self.master.former_address and self.following is Following.NEVER


class Sentinel(Instance):
    """Another sentinel that monitors ``master``."""

    def __init__(self, master: Master, runid: str, address: Endpoint, link: InstanceLink, now: int) -> None:
        super().__init__(SENTINEL, runid, address, link, now, master.down_after_ms)
        self.master = master
        self.runid = runid
        self.hello_at = now
        """The time of its last hello (last-hello-message)."""
        self.leader = ""
        """The run id that it last reported voting for. It is empty if there is none, which replies show as ``?``."""
        self.leader_epoch = 0
        """The epoch of that vote."""
        self.master_down_reply_at = 0
        self.replied_epoch = 0
        """The last epoch in which it replied to our vote request."""
        self.leading_epoch = 0
        """The epoch in which it reports being the leader or a candidate, or 0. Only Quorate sentinels report this."""
        self.leading_at = 0
        """The time at which it first reported that epoch."""
        self.config_epoch = 0
        """The highest config epoch among its hellos that confirmed our address of the master."""

    @property
    def master_config(self) -> MasterConfig:
        return self.master.config


class Master(Instance):
    """A monitored master with its replicas, its other sentinels and its failover state."""

    def __init__(self, config: MasterConfig, address: Endpoint, link: InstanceLink, now: int) -> None:
        super().__init__(MASTER, config.name, address, link, now, config.down_after_ms)
        self.config = config
        """The settings (quorum, failover-timeout, parallel-syncs, scripts, passwords). They are read at each use."""
        self.replicas: dict[str, RedisReplica] = {}
        """The replicas by ``ip:port``, in the order of discovery."""
        self.sentinels: dict[str, Sentinel] = {}
        """The other sentinels by run id. Their count is num-other-sentinels."""
        self.config_epoch = config.config_epoch
        """The epoch of the election that made this address the master."""
        self.leader = ""
        """The run id that this sentinel voted for in ``leader_epoch``. It is empty if unknown."""
        self.leader_epoch = config.leader_epoch
        """The last epoch in which this sentinel voted on a failover of this master."""
        self.abstention = (0, "")
        """The last epoch in which this sentinel abstained, and the run id of the candidate that had asked."""
        self.writable_report = NO_REPORT
        """The last INFO in which the server had the master role."""
        self.failover_state = NO_FAILOVER
        self.failover_epoch = 0
        """The epoch of the failover that this sentinel leads or stands for."""
        self.failover_start_at = 0
        """The time at which this sentinel last started a failover."""
        self.failover_state_changed_at = 0
        self.requesting_votes = False
        """True if this sentinel is a candidate in ``failover_epoch`` and its own vote is durable."""
        self.voted_at = 0
        """The time of this sentinel's last vote, or 0 once that failover has ended."""
        self.retry_at = 0
        """The earliest time for the next failover attempt."""
        self.attempts = 0
        """The number of aborted failovers since the last successful one."""
        self.lost_votes = 0
        """The number of consecutive lost elections. Sentinels that are short of CPU need longer slots."""
        self.promoted: RedisReplica | None = None
        """The selected replica while a failover is in progress."""
        self.promotion = Promotion.PENDING
        self.handover: Handover | None = None
        self.histories: tuple[str, ...] = ()
        """The latest replication ids that this master and its predecessors have had."""
        self.switchover_mode = SwitchoverMode.BEST_EFFORT
        self.forced_at = 0
        """The time at which this sentinel last promoted a replica in a forced failover."""
        self.switched_at = 0
        """The time at which this process last saw the master's address change."""
        self.former_address: Endpoint | None = None
        """The master's address before the last switch that this process saw."""
        self.reboot_at = 0
        """The time at which the ``MASTER_REBOOT`` flag was set."""

    @property
    def master_config(self) -> MasterConfig:
        return self.config

    def _failover_flags(self) -> list[str]:
        return [] if self.failover_state == NO_FAILOVER else ["failover_in_progress"]

    @property
    def guards_foreign_servers(self) -> bool:
        """True if servers that seem to belong to another deployment are left alone. Strict mode has its own rules."""
        return self.config.protect_data and not self.config.strict

    @property
    def current(self) -> Endpoint:
        """The master's address for clients. In ``reconf_slaves``, it is that of the promoted replica."""
        if self.promoted is not None and self.failover_state == RECONF_SLAVES:
            return self.promoted.address
        return self.address

    def confirmed(self, since: int = 0) -> bool:
        """Return whether a majority of the sentinels has this configuration, by the hellos received since ``since``."""
        others = self.sentinels.values()
        agree = sum([1 for one in others if one.hello_at >= since and one.config_epoch == self.config_epoch])
        return agree + 1 > (len(others) + 1) // 2


def age_ms(now: int, at: int) -> int:
    """Return the whole milliseconds since ``at``, or 0 if ``at`` is 0."""
    return (now - at) // MILLISECOND if at else 0
