"""What a sentinel knows of the servers it watches: masters, their replicas, and the other sentinels of each master.

Plain data with a few views on it; the rules live in the modules that write it. Names ending in ``_at`` are instants in nanoseconds of
``Environment.now()``, names ending in ``_ms`` are durations in milliseconds, 0 stands for never or not known.

The maps of SENTINEL MASTERS, REPLICAS and SENTINELS show these fields; the order there is the original's (``sentinel.commands.replies``).
"""

from quorate.common.environment import MILLISECOND
from quorate.sentinel.config.model import MasterConfig
from quorate.sentinel.monitor.links import Link
from quorate.sentinel.monitor.resolver import Endpoint, HostResolver

MASTER, SLAVE, SENTINEL = "master", "slave", "sentinel"
"""Kinds of instances, as in flags and events."""

S_DOWN = 1 << 0
O_DOWN = 1 << 1
MASTER_DOWN = 1 << 2
"""On a sentinel: it told us that it takes the master for down."""
FAILOVER_IN_PROGRESS = 1 << 3
"""On a master."""
PROMOTED = 1 << 4
"""On the replica that a failover chose."""
RECONF_SENT = 1 << 5
RECONF_INPROG = 1 << 6
RECONF_DONE = 1 << 7
FORCE_FAILOVER = 1 << 8
"""On a master: somebody asked for the failover, so no election is needed."""
SCRIPT_KILL_SENT = 1 << 9
MASTER_REBOOT = 1 << 10
"""On a master: it came back with another run id, and may be empty."""

RECONF = RECONF_SENT | RECONF_INPROG | RECONF_DONE

NO_FAILOVER = ""
WAIT_START = "wait_start"
SELECT_SLAVE = "select_slave"
SEND_SLAVEOF_NOONE = "send_slaveof_noone"
WAIT_PROMOTION = "wait_promotion"
RECONF_SLAVES = "reconf_slaves"
UPDATE_CONFIG = "update_config"
"""States of a failover, as SENTINEL MASTER shows them."""
FAILOVER_STATES = (
    NO_FAILOVER,
    WAIT_START,
    SELECT_SLAVE,
    SEND_SLAVEOF_NOONE,
    WAIT_PROMOTION,
    RECONF_SLAVES,
    UPDATE_CONFIG,
)
"""In the order they are gone through."""


class Instance:
    """What is common to all three kinds."""

    __slots__ = (
        "address",
        "branched_at",
        "branched_from",
        "down_after_ms",
        "flags",
        "info",
        "info_at",
        "info_requested_at",
        "is_sentinel",
        "kind",
        "link",
        "name",
        "o_down_at",
        "offset",
        "replid",
        "restarted",
        "role_reported",
        "role_reported_at",
        "runid",
        "s_down_at",
        "version",
    )

    def __init__(
        self, kind: str, name: str, address: Endpoint, link: "InstanceLink", now: int, down_after_ms: int
    ) -> None:
        self.kind = kind
        self.is_sentinel = kind == SENTINEL
        self.name = name
        """A master's configured name, a replica's ``ip:port``, a sentinel's run id."""
        self.address = address
        self.link = link
        """Has link-pending-commands, link-refcount and all times of pings; sentinels that are the same process share one over all masters."""
        self.runid = ""
        """40 hex digits; empty until INFO or a hello told it."""
        self.flags = 0
        self.down_after_ms = down_after_ms
        self.s_down_at = 0
        """Since when it is subjectively down."""
        self.o_down_at = 0
        self.info = ""
        """The last INFO, whole; SENTINEL INFO-CACHE shows it."""
        self.info_at = 0
        """When the last INFO came."""
        self.info_requested_at = 0
        """When it was asked for. After a cut of the network that can be much earlier."""
        self.role_reported = MASTER if kind == MASTER else SLAVE
        """``master`` or ``slave``, by its last INFO."""
        self.role_reported_at = now
        """Since when it reports this role."""
        self.offset = 0
        """How far its data was in the stream of writes at its last INFO (slave-repl-offset)."""
        self.replid = ""
        """Which history of writes that offset counts in."""
        self.branched_from = ""
        """The history that this one continues, since a promotion; empty if there is none."""
        self.branched_at = 0
        """The first offset that is the new history's."""
        self.restarted = False
        """It has started anew as a replica, and is not known to be as far again as it was."""
        self.version = ""
        """Server and version by its INFO, for example ``redis 7.0.15``."""

    @property
    def master_config(self) -> MasterConfig:
        """The settings of the master that this instance belongs to."""
        raise NotImplementedError

    def flag_names(self) -> list[str]:
        """The flags as the replies show them, in their order."""
        flags = self.flags
        names = []
        if flags & S_DOWN:
            names.append("s_down")
        if flags & O_DOWN:
            names.append("o_down")
        names.append(self.kind)
        if self.link.disconnected:
            names.append("disconnected")
        names += [name for flag, name in _FLAG_NAMES if flags & flag]
        return names


InstanceLink = Link[Instance]

_FLAG_NAMES = (
    (MASTER_DOWN, "master_down"),
    (FAILOVER_IN_PROGRESS, "failover_in_progress"),
    (PROMOTED, "promoted"),
    (RECONF_SENT, "reconf_sent"),
    (RECONF_INPROG, "reconf_inprog"),
    (RECONF_DONE, "reconf_done"),
    (FORCE_FAILOVER, "force_failover"),
    (SCRIPT_KILL_SENT, "script_kill_sent"),
    (MASTER_REBOOT, "master_reboot"),
)


class RedisReplica(Instance):
    """One replica of ``master``."""

    __slots__ = (
        "acknowledged_bound",
        "announced",
        "conf_changed_at",
        "has_followed",
        "has_master_data",
        "history_at",
        "master",
        "master_host",
        "master_link_down_ms",
        "master_link_up",
        "master_port",
        "polls",
        "priority",
        "reconf_sent_at",
        "replid_as_master",
    )

    def __init__(self, master: "Master", address: Endpoint, link: "InstanceLink", now: int) -> None:
        super().__init__(SLAVE, f"{address.ip}:{address.port}", address, link, now, master.down_after_ms)
        self.master = master
        self.announced = True
        """replica-announced: whether clients are shown it."""
        self.master_host = ""
        """Which master it follows, by its INFO; empty if not known (shown as ``?``)."""
        self.master_port = 0
        self.master_link_up = False
        """master-link-status ``ok`` or ``err``."""
        self.master_link_down_ms = 0
        """For how long its link to the master was down at its last INFO."""
        self.priority = 100
        """slave-priority; 0 is never promoted."""
        self.conf_changed_at = now
        """Since when it reports this master."""
        self.has_master_data = False
        """It has been seen with the master's data, and has not been a master by itself since."""
        self.replid_as_master = ""
        """The ``replid`` under which we last saw it as a master."""
        self.history_at = 0
        """When it first reported its present ``replid`` and ``runid``."""
        self.acknowledged_bound = ("", 0)
        """The master's ``replid`` and offset when first asked after that. Before, the replica had acknowledged nothing beyond."""
        self.reconf_sent_at = 0
        self.polls = 0
        """How often INFO was asked out of turn since the last REPLICAOF."""
        self.has_followed = False
        """It has reported to be a replica since the last switch."""

    @property
    def master_config(self) -> MasterConfig:
        return self.master.config

    def follows(self, address: Endpoint, resolver: HostResolver) -> bool:
        """Return whether the last INFO of this replica named ``address`` as its master."""
        return resolver.same(address, self.master_host, self.master_port)

    @property
    def is_former_master(self) -> bool:
        """Whether it was the master before the last switch, and nobody has told it so far."""
        return self.address == self.master.former_address and not self.has_followed


class Sentinel(Instance):
    """Another sentinel that watches ``master``."""

    __slots__ = (
        "config_epoch",
        "hello_at",
        "leader",
        "leader_epoch",
        "leading_epoch",
        "master",
        "master_down_reply_at",
        "replied_epoch",
    )

    def __init__(self, master: "Master", runid: str, address: Endpoint, link: "InstanceLink", now: int) -> None:
        super().__init__(SENTINEL, runid, address, link, now, master.down_after_ms)
        self.master = master
        self.runid = runid
        self.hello_at = now
        """When its last hello came (last-hello-message)."""
        self.leader = ""
        """Its vote as it last told us: a run id, empty if none (shown as ``?``)."""
        self.leader_epoch = 0
        """The epoch of that vote."""
        self.master_down_reply_at = 0
        self.replied_epoch = 0
        """The last epoch in which it answered our request for a vote."""
        self.leading_epoch = 0
        """The epoch of the failover that it says to lead or to stand for; 0 if it says of none. Only ours do."""
        self.config_epoch = 0
        """The highest of its hellos that confirmed the same address for the master as we have."""

    @property
    def master_config(self) -> MasterConfig:
        return self.master.config


class Master(Instance):
    """One watched master with its replicas, sentinels, and the failover that is under way."""

    __slots__ = (
        "abstained_epoch",
        "attempts",
        "config",
        "config_epoch",
        "failover_epoch",
        "failover_start_at",
        "failover_state",
        "failover_state_changed_at",
        "former_address",
        "handover",
        "leader",
        "leader_epoch",
        "lost_votes",
        "promoted",
        "promotion_ordered",
        "reboot_at",
        "replicas",
        "requesting_votes",
        "retry_at",
        "saved_epoch",
        "sentinels",
        "switched",
        "switched_at",
        "voted_at",
    )

    def __init__(self, config: MasterConfig, address: Endpoint, link: "InstanceLink", now: int) -> None:
        super().__init__(MASTER, config.name, address, link, now, config.down_after_ms)
        self.config = config
        """quorum, failover-timeout, parallel-syncs, scripts and passwords are read from here at each use."""
        self.replicas: dict[str, RedisReplica] = {}
        """By ``ip:port``, in the order they were found."""
        self.sentinels: dict[str, Sentinel] = {}
        """The others, by run id; num-other-sentinels is their number."""
        self.config_epoch = config.config_epoch
        """The epoch of the election that made this address the master."""
        self.saved_epoch = config.config_epoch
        """The ``config_epoch`` that our file has."""
        self.leader = ""
        """The run id we voted for in ``leader_epoch``; empty if not known."""
        self.leader_epoch = config.leader_epoch
        """The last epoch in which we voted for this master's failover."""
        self.abstained_epoch = 0
        """The last epoch in which we gave our vote to nobody."""
        self.failover_state = NO_FAILOVER
        self.failover_epoch = 0
        """The epoch of the failover that we lead or try to lead."""
        self.failover_start_at = 0
        """When a failover was last started, by us or by the sentinel we voted for."""
        self.failover_state_changed_at = 0
        self.requesting_votes = False
        """We stand for election in ``failover_epoch``, and our own vote is on disk."""
        self.voted_at = 0
        """When we gave our last vote; 0 once that failover has ended."""
        self.retry_at = 0
        """Before this instant we start no failover again."""
        self.attempts = 0
        """Failovers that we had to give up since the last one that succeeded."""
        self.lost_votes = 0
        """In a row, as a candidate: sentinels that get little CPU need longer turns."""
        self.promoted: RedisReplica | None = None
        """The chosen replica while a failover is under way."""
        self.switched = False
        """In ``reconf_slaves``: the new address is announced already, and only replicas are still to be pointed to it."""
        self.promotion_ordered = False
        """We have told the chosen replica to become a master. A planned failover does so after the handover."""
        self.handover = ""
        """In a planned failover: by which command the old master gives up its role."""
        self.switched_at = 0
        """When this process last saw the master change its address."""
        self.former_address: Endpoint | None = None
        """Where the master was before the last switch that this process saw."""
        self.reboot_at = 0
        """Since when it has the flag MASTER_REBOOT."""

    @property
    def master_config(self) -> MasterConfig:
        return self.config

    @property
    def current(self) -> Endpoint:
        """Where clients find the master: the promoted replica from ``reconf_slaves`` on."""
        if self.promoted is not None and self.failover_state in (RECONF_SLAVES, UPDATE_CONFIG):
            return self.promoted.address
        return self.address

    @property
    def confirmed_locally(self) -> bool:
        """Whether this sentinel counts for the configuration's majority. In strict mode it must have saved the configuration."""
        return not self.config.strict or self.saved_epoch == self.config_epoch

    def confirmed(self, since: int = 0) -> bool:
        """Whether a majority of the sentinels has this configuration, by hellos that came at ``since`` or later."""
        others = self.sentinels.values()
        agree = sum([1 for one in others if one.hello_at >= since and one.config_epoch == self.config_epoch])
        return agree + int(self.confirmed_locally) > (len(others) + 1) // 2


def age_ms(now: int, at: int) -> int:
    """Whole milliseconds since ``at``; 0 if it never was."""
    return (now - at) // MILLISECOND if at else 0
