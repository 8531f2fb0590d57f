"""The text of INFO. It has all fields of redis-sentinel 7.0.15, for tools that read them by name.

Some fields describe features that a Quorate sentinel lacks (keys, replication, an allocator). Their value is 0.
"""

from collections.abc import Callable, Iterable

import quorate
from quorate.common import internal_errors
from quorate.common.time_units import SECOND
from quorate.servers.sentinel.monitor.instances import O_DOWN, S_DOWN
from quorate.servers.sentinel.server.connection import SentinelServer

VERSION = "7.0.15"
"""The Redis version whose behaviour is implemented. Clients use it for feature detection."""

Lines = dict[str, str | int]

_NO_CLIENTS = ("blocked_clients", "tracking_clients", "clients_in_timeout_table")
_NO_DATA = (
    *("sync_full", "sync_partial_ok", "sync_partial_err", "expired_keys", "expired_stale_perc"),
    *("expired_time_cap_reached_count", "expire_cycle_cpu_milliseconds", "evicted_keys", "evicted_clients"),
    *("total_eviction_exceeded_time", "current_eviction_exceeded_time", "keyspace_hits", "keyspace_misses"),
)
_NO_MEMORY = (
    *(
        "pubsubshard_channels",
        "latest_fork_usec",
        "total_forks",
        "migrate_cached_sockets",
        "slave_expires_tracked_keys",
    ),
    *("active_defrag_hits", "active_defrag_misses", "active_defrag_key_hits", "active_defrag_key_misses"),
    *("total_active_defrag_time", "current_active_defrag_time"),
    *("tracking_total_keys", "tracking_total_items", "tracking_total_prefixes", "unexpected_error_replies"),
)
_NO_THREADS = (
    *("io_threaded_reads_processed", "io_threaded_writes_processed", "reply_buffer_shrinks", "reply_buffer_expands"),
)


def _none(names: Iterable[str]) -> Lines:
    return {name: "0.00" if name.endswith("_perc") else 0 for name in names}


def _server(server: SentinelServer) -> Lines:
    env, process, config = server.env, server.process, server.config
    uptime = (env.now() - server.started) // SECOND
    return {
        "redis_version": VERSION,
        "quorate_version": quorate.__version__,  # Other Quorate sentinels recognize us by this field.
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": 0,
        "redis_mode": "sentinel",
        "os": process.system,
        "arch_bits": 64,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": "epoll",
        "atomicvar_api": "",
        "gcc_version": "0.0.0",
        "process_id": process.pid,
        "process_supervised": "no",
        "run_id": process.run_id,
        "tcp_port": config.port or config.tls.port,
        "server_time_usec": env.wall_ms() * 1000,
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime // 86400,
        "hz": 10,
        "configured_hz": 10,
        "lru_clock": (env.wall_ms() // 1000) & 0xFFFFFF,
        "executable": process.executable,
        "config_file": process.config_file,
        "io_threads_active": 0,
    }


def _clients(server: SentinelServer) -> Lines:
    lines: Lines = {
        "connected_clients": len(server.connected),
        "cluster_connections": 0,
        "maxclients": server.config.max_clients,
        "client_recent_max_input_buffer": max((one.unread for one in server.connected.values()), default=0),
        "client_recent_max_output_buffer": max((one.unsent for one in server.connected.values()), default=0),
    }
    lines |= _none(_NO_CLIENTS)
    lines["tracking_clients"] = sum(one.tracking is not None for one in server.connected.values())
    return lines


def _stats(server: SentinelServer) -> Lines:
    stats = server.stats
    commands, received, sent = stats.current_rates(server.env.now())
    return {
        "total_connections_received": stats.connections,
        "total_commands_processed": stats.commands,
        "instantaneous_ops_per_sec": int(commands),
        "total_net_input_bytes": stats.input,
        "total_net_output_bytes": stats.output,
        "total_net_repl_input_bytes": 0,
        "total_net_repl_output_bytes": 0,
        "instantaneous_input_kbps": f"{received / 1024:.2f}",
        "instantaneous_output_kbps": f"{sent / 1024:.2f}",
        "instantaneous_input_repl_kbps": "0.00",
        "instantaneous_output_repl_kbps": "0.00",
        "rejected_connections": stats.rejected,
        **_none(_NO_DATA),
        "pubsub_channels": server.channels.channels,
        "pubsub_patterns": server.channels.patterns,
        **_none(_NO_MEMORY),
        "total_error_replies": stats.errors,
        "dump_payload_sanitizations": 0,
        "total_reads_processed": stats.reads,
        "total_writes_processed": stats.writes,
        **_none(_NO_THREADS),
    }


def _cpu(server: SentinelServer) -> Lines:
    system, user, children_system, children_user = server.process.cpu_seconds()
    return {
        "used_cpu_sys": f"{system:.6f}",
        "used_cpu_user": f"{user:.6f}",
        "used_cpu_sys_children": f"{children_system:.6f}",
        "used_cpu_user_children": f"{children_user:.6f}",
        "used_cpu_sys_main_thread": f"{system:.6f}",
        "used_cpu_user_main_thread": f"{user:.6f}",
    }


def _sentinel(server: SentinelServer) -> Lines:
    monitor = server.monitor
    scripts = server.process.scripts
    tilt = monitor.tilt
    since = (server.env.now() - tilt.at) // SECOND if tilt.active else -1
    lines: Lines = {
        "sentinel_masters": len(monitor.masters),
        "sentinel_tilt": int(tilt.active),
        "sentinel_tilt_since_seconds": since,
        "sentinel_total_tilt": tilt.total,
        "sentinel_running_scripts": 0 if scripts is None else scripts.running,
        "sentinel_scripts_queue_length": 0 if scripts is None else len(scripts),
        "sentinel_simulate_failure_flags": monitor.simulated_failure.flags,
    }
    if errors := internal_errors.repeated():
        lines[internal_errors.METRIC] = errors
    for number, master in enumerate(monitor.masters.values()):
        status, more = "ok", ""
        if master.config.strict:
            health = monitor.health(master)
            status, more = "nofailover" if health.blocker else "ok", f",in_sync={';'.join(health.in_sync)}"
        status = "odown" if master.flags & O_DOWN else "sdown" if master.flags & S_DOWN else status
        host = master.address.announced_host(server.config)
        lines[f"master{number}"] = (
            f"name={master.name},status={status},address={host}:{master.address.port},"
            f"slaves={len(master.replicas)},sentinels={len(master.sentinels) + 1}{more}"
        )
    return lines


SECTIONS: dict[str, Callable[[SentinelServer], Lines]] = {
    "Server": _server,
    "Clients": _clients,
    "Stats": _stats,
    "CPU": _cpu,
    "Sentinel": _sentinel,
}
_ALL = {"all", "default", "everything"}


def info_text(server: SentinelServer, sections: Iterable[str]) -> str:
    """Return the text of INFO for the lower-case ``sections``, or for all sections if there are none."""
    selected = set(sections) or _ALL
    return "\r\n".join(
        f"# {name}\r\n" + "".join(f"{key}:{value}\r\n" for key, value in lines(server).items())
        for name, lines in SECTIONS.items()
        if selected & {*_ALL, name.lower()}
    )
