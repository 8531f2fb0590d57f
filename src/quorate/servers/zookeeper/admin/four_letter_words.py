"""The four-letter words: a client sends four bytes in place of a frame length, gets text, and is disconnected.

Programs parse the output, so the layouts are those of Apache ZooKeeper 3.10 (server/command). Lists that Apache prints
in hash order are sorted here.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Set
from datetime import UTC, datetime

from quorate.common.address import join_host_port
from quorate.common.health import ZOOKEEPER_ARGUMENT
from quorate.servers.zookeeper.admin.member_status import MemberStatus
from quorate.servers.zookeeper.admin.metrics import monitor
from quorate.servers.zookeeper.server.stats import OPERATIONS, TIME_SCALE
from quorate.servers.zookeeper.server.status import VERSION, ConnectionInfo, Role

_MASK_BYTES = 8
"""The size of stmk's argument. Bytes after the other words are ignored, except for ``ZOOKEEPER_ARGUMENT``."""

NOT_SERVING = "This ZooKeeper instance is not currently serving requests"

JAVA_PROPERTIES = (
    "java.version",
    "java.vendor",
    "java.home",
    "java.class.path",
    "java.library.path",
    "java.io.tmpdir",
    "java.compiler",
)
"""The properties that envi always lists. Like Apache, it prints <NA> for a property without a value."""


def execute(
    word: bytes, view: MemberStatus, whitelist: Set[str], argument: bytes = b"", secure: bool = False
) -> bytes | None:
    """Run a four-letter word. Return its output, or None if its argument is still incomplete.

    Args:
        word: One of FOUR_LETTER_WORDS.
        view: The member to report on.
        whitelist: The words that are enabled.
        argument: The bytes received after the word so far.
        secure: Whether the word arrived on the TLS port. Lists of connections show only those of the same port.
    """
    name = word.decode("ascii")
    if name not in whitelist:
        return f"{name} is not executed because it is not in the whitelist.\n".encode()
    if word == b"stmk":
        return _set_trace_mask(view, argument)
    if word == b"srvr" and argument == ZOOKEEPER_ARGUMENT:
        text = _srvr(view) if view.serving else NOT_SERVING + "\n"
        return f"{text}{view.health().marked()}\n".encode()
    if not view.serving:
        alternative = _WHEN_NOT_SERVING.get(word)
        return (NOT_SERVING + "\n" if alternative is None else alternative(view)).encode()
    if word in _CONNECTION_LIST_HANDLERS:
        return _CONNECTION_LIST_HANDLERS[word](view, secure).encode()
    return _HANDLERS[word](view).encode()


# ---- the server


def _conf(view: MemberStatus) -> str:
    config = view.config
    data_size, log_size = view.data_dir_size(), view.log_dir_size()
    lines = [
        f"clientPort={config.client_port}",
        f"secureClientPort={config.secure_client_port}",
        f"dataDir={config.data_dir}",
        f"dataDirSize={data_size}",
        f"dataLogDir={config.data_log_dir}",
        f"dataLogSize={log_size}",
        f"tickTime={config.tick_time}",
        f"maxClientCnxns={config.max_client_cnxns}",
        f"minSessionTimeout={config.min_session_timeout}",
        f"maxSessionTimeout={config.max_session_timeout}",
        f"clientPortListenBacklog={config.client_port_listen_backlog}",
        f"serverId={config.server_id}",
    ]
    own = view.myself()
    if own is None:
        return _text(lines)
    lines += [f"initLimit={config.init_limit}", f"syncLimit={config.sync_limit}", "electionAlg=3"]
    for key, addresses in (("electionPort", own.election_addresses), ("quorumPort", own.quorum_addresses)):
        lines.append(f"{key}={'|'.join(dict.fromkeys([str(port) for _, port in addresses]))}")
    lines += [f"peerType={int(config.observer)}", "membership: "]
    # The membership has no final newline.
    return _text(lines) + view.membership()


def _dirs(view: MemberStatus) -> str:
    return f"datadir_size: {view.data_dir_size()}\nlogdir_size: {view.log_dir_size()}\n"


def environment(view: MemberStatus) -> list[tuple[str, str]]:
    """Return the entries of envi. The version comes first, where clients expect it."""
    own = list(view.environment())
    java = [(name, "<NA>") for name in JAVA_PROPERTIES]
    return [("zookeeper.version", VERSION), *own[:1], *java, *own[1:]]


def _envi(view: MemberStatus) -> str:
    return _text(["Environment:", *(f"{name}={value}" for name, value in environment(view))])


def _srvr(view: MemberStatus) -> str:
    return _text([*_version_lines(view), *_server_lines(view)])


def _stat(view: MemberStatus, secure: bool) -> str:
    clients = [_connection(info, brief=True) for info in view.connections() if info.secure == secure]
    return _text([*_version_lines(view), "Clients:", *clients, "", *_server_lines(view)])


def _version_lines(view: MemberStatus) -> list[str]:
    lines = [f"Zookeeper version: {VERSION}"]
    if view.role == Role.READ_ONLY:
        lines.append("READ-ONLY mode; serving only read-only clients")
    return lines


def _server_lines(view: MemberStatus) -> list[str]:
    stats = view.stats
    lines = [
        f"Latency min/avg/max: {stats.min_latency_ms()}/{stats.avg_latency_ms()}/{stats.max_latency_ms()}",
        f"Received: {stats.packets_received}",
        f"Sent: {stats.packets_sent}",
        f"Connections: {view.connection_count()}",
        f"Outstanding: {view.outstanding_requests()}",
        f"Zxid: {_hex(view.last_zxid())}",
        f"Mode: {view.role.value}",
        f"Node count: {view.node_count()}",
    ]
    if view.role == Role.LEADER:
        lines.append(f"Proposal sizes last/min/max: {stats.proposal_size}")
    return lines


def _srst(view: MemberStatus) -> str:
    view.stats.reset()
    return "Server stats reset.\n"


def _mntr(view: MemberStatus) -> str:
    return _text([f"zk_{name}\t{value}" for name, value in monitor(view)])


def _hash(view: MemberStatus) -> str:
    return _text([f"{_unsigned(zxid):x}: {_signed(digest)}" for zxid, digest in view.digests()])


def _isro(view: MemberStatus) -> str:
    return "ro" if view.role == Role.READ_ONLY else "rw"


def _ruok(view: MemberStatus) -> str:
    return "imok"


def _gtmk(view: MemberStatus) -> str:
    return str(view.trace_mask)


def _set_trace_mask(view: MemberStatus, argument: bytes) -> bytes | None:
    if len(argument) < _MASK_BYTES:
        return None
    view.trace_mask = int.from_bytes(argument[:_MASK_BYTES], "big", signed=True)
    return str(view.trace_mask).encode()


# ---- connections and sessions


def _cons(view: MemberStatus, secure: bool) -> str:
    return _text([*(_connection(info, brief=False) for info in view.connections() if info.secure == secure), ""])


def _connection(info: ConnectionInfo, brief: bool) -> str:
    stats = info.stats
    text = (
        f" /{join_host_port(*info.address)}[{int(info.reading)}]"
        f"(queued={info.queued},recved={stats.received},sent={stats.sent}"
    )
    if not brief and info.session:
        cxid = "" if stats.last_cxid < 0 else f",lcxid={_hex(stats.last_cxid)}"
        average = stats.latency_total // stats.latency_count if stats.latency_count else 0
        text += (
            f",sid={_hex(info.session)},lop={OPERATIONS.get(stats.last_op, 'NA')},est={info.established}"
            f",to={info.timeout}{cxid},lzxid={_hex(stats.last_zxid)},lresp={_ms(stats.last_response)}"
            f",llat={_ms(stats.last_latency)},minlat={_ms(stats.latency_min)},avglat={_ms(average)}"
            f",maxlat={_ms(stats.latency_max)}"
        )
    return text + ")"


def _crst(view: MemberStatus) -> str:
    view.reset_connection_stats()
    return "Connection stats reset.\n"


def _dump(view: MemberStatus) -> str:
    lines = ["SessionTracker dump:"]
    local, expiries = view.local_session_expiries(), view.session_expiries()
    if local is not None:
        lines += _session_sets(view, "Local Session", local)
    if expiries is None:
        sessions = view.sessions()
        lines.append(f"Global Sessions({len(sessions)}):")
        lines += [f"{_hex(session)}\t{sessions[session]}ms" for session in sorted(sessions)]
    else:
        lines += _session_sets(view, "Session" if local is None else "Global Session", expiries)
    ephemerals = view.ephemerals()
    lines += ["ephemeral nodes dump:", f"Sessions with Ephemerals ({len(ephemerals)}):"]
    for session in sorted(ephemerals):
        lines.append(f"{_hex(session)}:")
        lines += [f"\t{path}" for path in sorted(ephemerals[session])]
    by_time: dict[int, list[str]] = {}
    for info in view.connections():
        line = f"ip: /{join_host_port(*info.address)} sessionId: {_hex(info.session)}"
        by_time.setdefault(info.expires, []).append(line)
    lines.append("Connections dump:")
    lines += _expiry_sets(view, "Connections", sorted(by_time.items()))
    return _text(lines)


def _session_sets(view: MemberStatus, kind: str, expiries: Mapping[int, Collection[int]]) -> list[str]:
    sets = [(when, [_hex(session) for session in sorted(expiries[when])]) for when in sorted(expiries)]
    return _expiry_sets(view, kind, sets)


def _expiry_sets(view: MemberStatus, kind: str, sets: Iterable[tuple[int, list[str]]]) -> list[str]:
    sets = list(sets)
    lines = [f"{kind} Sets ({len(sets)})/({sum(len(members) for _, members in sets)}):"]
    offset = view.wall_ms() - view.elapsed_ms()
    for when, members in sets:
        lines.append(f"{len(members)} expire at {java_date(when + offset)}:")
        lines += [f"\t{member}" for member in members]
    return lines


# ---- watches


def _wchs(view: MemberStatus) -> str:
    connections, paths, watches = view.watch_summary()
    return f"{connections} connections watching {paths} paths\nTotal watches:{watches}\n"


def _wchc(view: MemberStatus) -> str:
    watches = view.watches_by_session()
    lines: list[str] = []
    for session in sorted(watches):
        lines.append(_hex(session))
        lines += [f"\t{path}" for path in sorted(watches[session])]
    return _text([*lines, ""])


def _wchp(view: MemberStatus) -> str:
    watches = view.watches_by_path()
    lines: list[str] = []
    for path in sorted(watches):
        lines.append(path)
        lines += [f"\t{_hex(session)}" for session in sorted(watches[path])]
    return _text([*lines, ""])


# ---- text


def _text(lines: Iterable[str]) -> str:
    return "".join([line + "\n" for line in lines])


def _unsigned(value: int) -> int:
    return value & 0xFFFFFFFFFFFFFFFF


def _signed(value: int) -> int:
    value = _unsigned(value)
    return value - (1 << 64) if value >> 63 else value


def _hex(value: int) -> str:
    """Format a long as Java does: in two's complement, without leading zeros."""
    return f"0x{_unsigned(value):x}"


def _ms(nanoseconds: int) -> int:
    return int(nanoseconds * TIME_SCALE)


def java_date(wall_ms: int) -> str:
    """Format a time as java.util.Date does in UTC: ``Mon Nov 23 10:42:04 UTC 2026``."""
    return f"{datetime.fromtimestamp(wall_ms // 1000, UTC):%a %b %d %H:%M:%S UTC %Y}"


_HANDLERS: dict[bytes, Callable[[MemberStatus], str]] = {
    b"conf": _conf,
    b"crst": _crst,
    b"dirs": _dirs,
    b"dump": _dump,
    b"envi": _envi,
    b"gtmk": _gtmk,
    b"hash": _hash,
    b"isro": _isro,
    b"mntr": _mntr,
    b"ruok": _ruok,
    b"srst": _srst,
    b"srvr": _srvr,
    b"wchc": _wchc,
    b"wchp": _wchp,
    b"wchs": _wchs,
}
"""The handler of each word while the member is serving, except for words that need more input than the view."""

_CONNECTION_LIST_HANDLERS: dict[bytes, Callable[[MemberStatus, bool], str]] = {b"cons": _cons, b"stat": _stat}
"""The words that list connections."""

_WHEN_NOT_SERVING: dict[bytes, Callable[[MemberStatus], str]] = {
    b"envi": _envi,
    b"gtmk": _gtmk,
    b"isro": lambda view: "null",
    b"ruok": _ruok,
}
