"""The AdminServer's commands: the data of the four-letter words, as JSON over HTTP (server/admin/Commands.java).

As in Apache ZooKeeper 3.10, errors have status 200 and an ``error`` field, and commands that change state use GET. The
field names are also Apache's. ``/metrics`` is served on the same port. ``privileged_commands`` has the other commands.
"""

from collections.abc import Callable, Sequence

from quorate.common.address import join_host_port
from quorate.common.metrics import CONTENT_TYPE
from quorate.common.net.http.message import Request, Response, json_response, method_not_allowed, not_found
from quorate.servers.consensus.zab.configuration import PeerType
from quorate.servers.zookeeper.admin.four_letter_words import NOT_SERVING, environment
from quorate.servers.zookeeper.admin.member_status import MemberStatus
from quorate.servers.zookeeper.admin.metrics import exposition, monitor
from quorate.servers.zookeeper.server.stats import OPERATIONS, TIME_SCALE, BufferStats, ServerStats
from quorate.servers.zookeeper.server.status import VERSION, ConnectionInfo, Role
from quorate.servers.zookeeper.tree.digest import DIGEST_VERSION

COMMAND_URL = "/commands"
PRIVILEGED_METHODS = {"restore": "POST", "shed_connections": "POST", "snapshot": "GET"}
"""The HTTP method of each command that needs authorization."""

Arguments = Callable[[str], str | None]
"""A function that returns the value of a query parameter, or None if it is absent."""

Fields = dict[str, object]


def _nothing(name: str) -> None:
    return None


def run(view: MemberStatus, name: str, arguments: Arguments = _nothing) -> Fields:
    """Run the command with this name or alias. Return its fields, including ``command`` and ``error``."""
    primary = _ALIASES.get(name, name)
    command = COMMANDS.get(primary)
    if command is None:
        return {"command": name, "error": f"Unknown command: {name}"}
    if not view.serving and primary not in _ALLOWED_WHEN_NOT_SERVING:
        return {"command": name, "error": NOT_SERVING}
    fields = command(view, arguments)
    fields["command"] = primary
    fields.setdefault("error", None)
    return fields


class AdminCommands:
    """The router of the admin port: the index at ``command_url``, the commands below it, and /metrics."""

    def __init__(self, view: MemberStatus, command_url: str = COMMAND_URL) -> None:
        self._view = view
        self._url = command_url.rstrip("/")

    def __call__(self, request: Request) -> Response:
        path = request.path
        metrics = path in ("/metrics", "/metrics/")
        if not metrics and path != self._url and not path.startswith(self._url + "/"):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        if metrics:
            return Response(200, exposition(self._view), CONTENT_TYPE)
        name = path[len(self._url) + 1 :]
        if not name:
            return Response(200, self._index().encode(), "text/html; charset=utf-8")
        return json_response(run(self._view, name, request.argument))

    def changes(self, request: Request) -> bool:
        """Return whether the request is for a command that changes state."""
        name = self.command_name(request)
        return name in _MUTATING_COMMANDS or PRIVILEGED_METHODS.get(name) == "POST"

    def command_name(self, request: Request) -> str:
        """Return the primary name of the requested command, or an empty string if the path names no command."""
        name = request.path[len(self._url) + 1 :] if request.path.startswith(self._url + "/") else ""
        return _ALIASES.get(name, name)

    def _index(self) -> str:
        names = sorted([*COMMANDS, *PRIVILEGED_METHODS])
        return "".join([f'<a href="{self._url}/{name}">{name}</a>\n<br/>\n' for name in names])


# ---- the server


def _configuration(view: MemberStatus, arguments: Arguments) -> Fields:
    config = view.config
    return {
        "client_port": config.client_port,
        "data_dir": config.data_dir,
        "data_log_dir": config.data_log_dir,
        "tick_time": config.tick_time,
        "max_client_cnxns": config.max_client_cnxns,
        "min_session_timeout": config.min_session_timeout,
        "max_session_timeout": config.max_session_timeout,
        "server_id": config.server_id,
        "client_port_listen_backlog": config.client_port_listen_backlog,
    }


def _initial_configuration(view: MemberStatus, arguments: Arguments) -> Fields:
    return {"initial_configuration": view.config.initial}


def _environment(view: MemberStatus, arguments: Arguments) -> Fields:
    return dict(environment(view))


def _system_properties(view: MemberStatus, arguments: Arguments) -> Fields:
    return dict(sorted(view.system_properties().items()))


def _dirs(view: MemberStatus, arguments: Arguments) -> Fields:
    return {"datadir_size": view.data_dir_size(), "logdir_size": view.log_dir_size()}


def _server_stats(view: MemberStatus, arguments: Arguments) -> Fields:
    stats = view.stats
    fields: Fields = {
        "version": VERSION,
        "read_only": view.role == Role.READ_ONLY,
        "server_stats": _stats(view, stats),
        "client_response": _sizes(stats.client_response_size),
    }
    if view.role == Role.LEADER:
        fields["proposal_stats"] = _sizes(stats.proposal_size)
    fields["node_count"] = view.node_count()
    return fields


def _stats(view: MemberStatus, stats: ServerStats) -> Fields:
    return {
        "packets_sent": stats.packets_sent,
        "packets_received": stats.packets_received,
        "fsync_threshold_exceed_count": stats.fsync_threshold_exceed_count,
        "client_response_stats": _sizes(stats.client_response_size),
        "provider_null": False,
        "server_state": view.role.value,
        "outstanding_requests": view.outstanding_requests(),
        "min_latency": stats.min_latency_ms(),
        "avg_latency": stats.avg_latency_ms(),
        "max_latency": stats.max_latency_ms(),
        "data_dir_size": view.data_dir_size(),
        "log_dir_size": view.log_dir_size(),
        "last_processed_zxid": view.last_zxid(),
        "num_alive_client_connections": view.connection_count(),
        "uptime": view.uptime_ms(),
        "auth_failed_count": stats.auth_failed_count,
        "non_mtlsremote_conn_count": 0,
        "non_mtlslocal_conn_count": 0,
    }


def _sizes(sizes: BufferStats) -> Fields:
    return {
        "last_buffer_size": sizes.last,
        "min_buffer_size": sizes.minimum,
        "max_buffer_size": sizes.maximum,
    }


def _stats_with_connections(view: MemberStatus, arguments: Arguments) -> Fields:
    fields = _server_stats(view, arguments)
    return fields | _connection_lists(view, brief=True)


def _stat_reset(view: MemberStatus, arguments: Arguments) -> Fields:
    view.stats.reset()
    return {}


def _monitor(view: MemberStatus, arguments: Arguments) -> Fields:
    return dict(monitor(view))


def _ruok(view: MemberStatus, arguments: Arguments) -> Fields:
    return {}


def _is_read_only(view: MemberStatus, arguments: Arguments) -> Fields:
    return {"read_only": view.role == Role.READ_ONLY}


def _get_trace_mask(view: MemberStatus, arguments: Arguments) -> Fields:
    return {"tracemask": view.trace_mask}


def _set_trace_mask(view: MemberStatus, arguments: Arguments) -> Fields:
    text = arguments("traceMask")
    if text is None:
        return {"error": "setTraceMask requires long traceMask argument"}
    try:
        mask = int(text)
    except ValueError:
        mask = 1 << 64
    if not -(1 << 63) <= mask < 1 << 63:
        return {"error": f"setTraceMask requires long traceMask argument, got {text}"}
    view.trace_mask = mask
    return {"tracemask": mask}


# ---- the tree


def _hash(view: MemberStatus, arguments: Arguments) -> Fields:
    digests = [
        {"zxid": zxid, "digest": digest - (1 << 64) if digest >> 63 > 0 else digest, "digest_version": DIGEST_VERSION}
        for zxid, digest in view.digests()
    ]
    return {"digests": digests}


def _last_snapshot(view: MemberStatus, arguments: Arguments) -> Fields:
    found = view.last_snapshot()
    if found is None:
        return {"zxid": "f" * 16, "timestamp": -1}
    zxid, seconds = found
    return {"zxid": f"{zxid:x}", "timestamp": seconds}


def _watches(view: MemberStatus, arguments: Arguments) -> Fields:
    watches = view.watches_by_session()
    return {"session_id_to_watched_paths": {str(session): sorted(watches[session]) for session in sorted(watches)}}


def _watches_by_path(view: MemberStatus, arguments: Arguments) -> Fields:
    watches = view.watches_by_path()
    return {"path_to_session_ids": {path: sorted(watches[path]) for path in sorted(watches)}}


def _watch_summary(view: MemberStatus, arguments: Arguments) -> Fields:
    connections, paths, watches = view.watch_summary()
    return {"num_connections": connections, "num_paths": paths, "num_total_watches": watches}


# ---- sessions and connections


def _dump(view: MemberStatus, arguments: Arguments) -> Fields:
    expiries: dict[int, list[int]] = {}
    for tracked in (view.local_session_expiries(), view.session_expiries()):
        for when, sessions in (tracked or {}).items():
            expiries.setdefault(when, []).extend(sessions)
    ephemerals = view.ephemerals()
    return {
        "expiry_time_to_session_ids": {str(when): sorted(expiries[when]) for when in sorted(expiries)},
        "session_id_to_ephemeral_paths": {str(session): sorted(ephemerals[session]) for session in sorted(ephemerals)},
    }


def _connections(view: MemberStatus, arguments: Arguments) -> Fields:
    return _connection_lists(view, brief=False)


def _connection_lists(view: MemberStatus, brief: bool) -> Fields:
    infos = view.connections()
    return {
        "connections": [_connection(info, brief) for info in infos if not info.secure],
        "secure_connections": [_connection(info, brief) for info in infos if info.secure],
    }


def _connection(info: ConnectionInfo, brief: bool) -> Fields:
    stats = info.stats
    fields: Fields = {
        "remote_socket_address": join_host_port(*info.address),
        "interest_ops": int(info.reading),
        "outstanding_requests": info.queued,
        "packets_received": stats.received,
        "packets_sent": stats.sent,
    }
    if not brief:
        average = stats.latency_total // stats.latency_count if stats.latency_count else 0
        fields |= {
            "session_id": info.session,
            "last_operation": OPERATIONS.get(stats.last_op, "NA"),
            "established": info.established,
            "session_timeout": info.timeout,
            "last_cxid": stats.last_cxid,
            "last_zxid": stats.last_zxid,
            "last_response_time": _ms(stats.last_response),
            "last_latency": _ms(stats.last_latency),
            "min_latency": _ms(stats.latency_min),
            "avg_latency": _ms(average),
            "max_latency": _ms(stats.latency_max),
        }
    return fields


def _connection_stat_reset(view: MemberStatus, arguments: Arguments) -> Fields:
    view.reset_connection_stats()
    return {}


# ---- the ensemble


def _leader(view: MemberStatus, arguments: Arguments) -> Fields:
    found = view.leader()
    if found is None:
        return {"error": "server is not initialized"}
    sid, host = found
    return {"is_leader": view.role == Role.LEADER, "leader_id": sid, "leader_ip": host}


def _observers(view: MemberStatus, arguments: Arguments) -> Fields:
    if view.role != Role.LEADER:
        return {"synced_observers": 0, "observers": []}
    observers = [learner for learner in view.learners() if learner.observer]
    return {
        "synced_observers": sum(learner.synced for learner in observers),
        "observers": [
            {
                "remote_socket_address": join_host_port(*learner.address),
                "sid": learner.sid,
                "established": learner.established,
                "queued_packets": learner.queued_packets,
                "queued_packets_size": learner.queued_bytes,
                "packets_received": learner.packets_received,
                "packets_sent": learner.packets_sent,
                "requests": learner.requests,
                "last_zxid": learner.last_zxid,
            }
            for learner in observers
        ],
    }


def _observer_connection_stat_reset(view: MemberStatus, arguments: Arguments) -> Fields:
    if view.role == Role.LEADER:
        view.reset_observer_stats()
    return {}


def _voting_view(view: MemberStatus, arguments: Arguments) -> Fields:
    return {
        "current_config": {
            str(member.id): {
                "server_addresses": [join_host_port(*address) for address in member.quorum_addresses],
                "election_addresses": [join_host_port(*address) for address in member.election_addresses],
                "client_address": "" if member.client is None else join_host_port(*member.client),
                "learner_type": "participant",
            }
            for member in view.ensemble()
            if member.peer_type is not PeerType.OBSERVER
        }
    }


def _zabstate(view: MemberStatus, arguments: Arguments) -> Fields:
    phase = view.phase
    own = view.myself()
    if phase is None or own is None:
        return {"voting": False, "zabstate": ""}
    zxid = view.last_zxid()
    return {
        "myid": own.id,
        "is_leader": view.role == Role.LEADER,
        "quorum_address": _addresses(own.quorum_addresses),
        "election_address": _addresses(own.election_addresses),
        "client_address": None if own.client is None else join_host_port(*own.client),
        "voting": own.peer_type is not PeerType.OBSERVER and own in view.ensemble(),
        "last_zxid": f"0x{zxid:x}",
        "zab_epoch": zxid >> 32,
        "zab_counter": zxid & 0xFFFFFFFF,
        "zabstate": phase.value,
    }


def _addresses(addresses: Sequence[tuple[str, int]]) -> Fields:
    """Return Apache's MultipleAddresses, without the fields that require probing the addresses."""
    ports = list(dict.fromkeys([port for _, port in addresses]))
    return {
        "empty": False,
        "all_addresses": [join_host_port(*address) for address in addresses],
        "one": join_host_port(*addresses[0]),
        "wildcard_addresses": [f"0.0.0.0:{port}" for port in ports],
        "all_ports": ports,
        "all_host_strings": list(dict.fromkeys([host for host, _ in addresses])),
    }


def _ms(nanoseconds: int) -> int:
    return int(nanoseconds * TIME_SCALE)


_MUTATING_COMMANDS = ("connection_stat_reset", "observer_connection_stat_reset", "set_trace_mask", "stat_reset")

COMMANDS: dict[str, Callable[[MemberStatus, Arguments], Fields]] = {
    "configuration": _configuration,
    "connection_stat_reset": _connection_stat_reset,
    "connections": _connections,
    "dirs": _dirs,
    "dump": _dump,
    "environment": _environment,
    "get_trace_mask": _get_trace_mask,
    "hash": _hash,
    "initial_configuration": _initial_configuration,
    "is_read_only": _is_read_only,
    "last_snapshot": _last_snapshot,
    "leader": _leader,
    "monitor": _monitor,
    "observer_connection_stat_reset": _observer_connection_stat_reset,
    "observers": _observers,
    "ruok": _ruok,
    "server_stats": _server_stats,
    "set_trace_mask": _set_trace_mask,
    "stat_reset": _stat_reset,
    "stats": _stats_with_connections,
    "system_properties": _system_properties,
    "voting_view": _voting_view,
    "watch_summary": _watch_summary,
    "watches": _watches,
    "watches_by_path": _watches_by_path,
    "zabstate": _zabstate,
}

_ALIASES = {
    "conf": "configuration",
    "config": "configuration",
    "cons": "connections",
    "crst": "connection_stat_reset",
    "env": "environment",
    "envi": "environment",
    "gtmk": "get_trace_mask",
    "icfg": "initial_configuration",
    "isro": "is_read_only",
    "lead": "leader",
    "lsnp": "last_snapshot",
    "mntr": "monitor",
    "obsr": "observers",
    "orst": "observer_connection_stat_reset",
    "rest": "restore",
    "shed": "shed_connections",
    "snap": "snapshot",
    "srst": "stat_reset",
    "srvr": "server_stats",
    "stat": "stats",
    "stmk": "set_trace_mask",
    "sysp": "system_properties",
    "wchc": "watches",
    "wchp": "watches_by_path",
    "wchs": "watch_summary",
}

_ALLOWED_WHEN_NOT_SERVING = frozenset(
    {"environment", "get_trace_mask", "set_trace_mask", "system_properties", "zabstate"}
)
"""The commands that work while the member is not serving."""
