"""The formatting of masters, replicas, sentinels and clients in replies.

The fields and their order are those of Redis Sentinel, because some clients count them.
"""

from quorate.common.address import join_host_port
from quorate.common.time_units import SECOND
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.instances import (
    NO_FAILOVER,
    Instance,
    Master,
    RedisReplica,
    Sentinel,
    age_ms,
)
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.protocol.resp import Value, to_bulk
from quorate.servers.sentinel.server.connection import Client


def address(endpoint: Endpoint, config: SentinelConfig) -> list[Value]:
    """Return the host and port that clients connect to."""
    return [to_bulk(endpoint.announced_host(config)), to_bulk(endpoint.port)]


def instance(one: Instance, config: SentinelConfig, now: int) -> dict[Value, Value]:
    """Return an instance's map for SENTINEL MASTERS, REPLICAS or SENTINELS."""
    link = one.link
    fields: dict[str, str | int] = {
        "name": one.name,
        "ip": one.address.announced_host(config),
        "port": one.address.port,
        "runid": one.runid,
        "flags": ",".join(one.flag_names()),
        "link-pending-commands": link.pending,
        "link-refcount": len(link.users),
    }
    if isinstance(one, Master) and one.failover_state != NO_FAILOVER:
        fields["failover-state"] = one.failover_state
    fields |= {
        "last-ping-sent": age_ms(now, link.ping_since),
        "last-ok-ping-reply": age_ms(now, link.last_ok_at),
        "last-ping-reply": age_ms(now, link.last_pong_at),
    }
    if one.s_down_at:
        fields["s-down-time"] = age_ms(now, one.s_down_at)
    if one.o_down_at:
        fields["o-down-time"] = age_ms(now, one.o_down_at)
    fields["down-after-milliseconds"] = one.down_after_ms
    if isinstance(one, Master | RedisReplica):
        fields |= {
            "info-refresh": age_ms(now, one.info_at),
            "role-reported": one.role_reported,
            "role-reported-time": age_ms(now, one.role_reported_at),
        }
    if isinstance(one, Master):
        fields |= _master(one)
    elif isinstance(one, RedisReplica):
        fields |= _replica(one)
    elif isinstance(one, Sentinel):
        fields |= {
            "last-hello-message": age_ms(now, one.hello_at),
            "voted-leader": one.leader or "?",
            "voted-leader-epoch": one.leader_epoch,
        }
    return {name.encode(): to_bulk(value) for name, value in fields.items()}


def _master(master: Master) -> dict[str, str | int]:
    config = master.config
    fields: dict[str, str | int] = {
        "config-epoch": master.config_epoch,
        "num-slaves": len(master.replicas),
        "num-other-sentinels": len(master.sentinels),
        "quorum": config.quorum,
        "failover-timeout": config.failover_timeout_ms,
        "parallel-syncs": config.parallel_syncs,
    }
    if config.notification_script:
        fields["notification-script"] = config.notification_script
    if config.client_reconfig_script:
        fields["client-reconfig-script"] = config.client_reconfig_script
    return fields


def _replica(replica: RedisReplica) -> dict[str, str | int]:
    info = replica.replica_report
    return {
        "master-link-down-time": replica.report.link_down_ms,
        "master-link-status": "ok" if info.link_up else "err",
        "master-host": info.master_host or "?",
        "master-port": info.master_port,
        "slave-priority": info.priority,
        "slave-repl-offset": replica.report.offset,
        "replica-announced": int(info.announced),
    }


def client_line(client: Client) -> str:
    """Return a client's line for CLIENT LIST. The fields for Redis's internal buffer parts are 0."""
    now = client.server.env.now()
    subscribed = bool(client.channels or client.patterns)
    tracking = client.tracking
    flags = "P" * subscribed
    if tracking is not None:
        flags += "t" + "B" * ("bcast" in tracking.modes)
    flags += "e" * client.no_evict
    fields: dict[str, str | int] = {
        "id": client.id,
        "addr": join_host_port(*client.address),
        "laddr": join_host_port(*client.local),
        "fd": -1,
        "name": client.name.decode("utf-8", "surrogateescape"),
        "age": (now - client.connected_at) // SECOND,
        "idle": (now - client.last_request_at) // SECOND,
        "flags": flags or "N",
        "db": 0,
        "sub": len(client.channels),
        "psub": len(client.patterns),
        "ssub": 0,
        "multi": -1,
        "qbuf": client.unread,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": 0,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": 0,
        "omem": client.unsent,
        "tot-mem": client.unread + client.unsent,
        "events": "r",
        "cmd": client.last_command,
        "user": client.username,
        "redir": -1 if tracking is None else tracking.redirect,
        "resp": client.protocol,
    }
    fields |= {name.decode(): value.decode("utf-8", "surrogateescape") for name, value in client.library.items()}
    return " ".join(f"{name}={value}" for name, value in fields.items())
