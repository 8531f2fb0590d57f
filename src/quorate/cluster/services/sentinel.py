"""The service table entry for Redis Sentinel. Its members monitor the servers of the service ``redis``.

A sentinel keeps its state in a separate file, which overrides the configuration that is written at every start. So a
failover survives a restart of the cluster.
"""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from quorate.cluster.services import redis_folders
from quorate.cluster.services.table import (
    AUTHORITY,
    CERTIFICATE,
    HOST,
    PRIVATE_KEY,
    Address,
    ClusterOptions,
    LagMeasure,
    MemberLayout,
    ProbeLogin,
    Progress,
    Service,
    StatusProbe,
    directives_file,
)
from quorate.common.health import Health

if TYPE_CHECKING:
    from quorate.servers.sentinel.protocol.master_health import MasterHealth
    from quorate.servers.sentinel.protocol.resp import Value

MASTER = "mymaster"
"""The default of the setting ``master-name``, as in Redis's documentation."""
PERSISTENCE = {"appendonly": "yes", "save": ""}
"""The directives with which the Redis servers keep their data, unless ``--set`` has others."""
_FILE = "sentinel.conf"
STATE_FILE = "state.conf"
_ADDRESS = r"(?m)^(sentinel (?:monitor|known-replica|known-sentinel) {}) \S+ (\d+)"
_MONITOR = r"(?m)^sentinel monitor ({}) \S+ (\d+) (\d+)"
_EPOCH = r"(?m)^sentinel config-epoch {} (\d+)$"
_MASTER_INFO_LINE = re.compile(r"master\d+:name=([^,]*),status=([^,]*),address=([^,]*),slaves=(\d+),sentinels=(\d+)")
_MAX_MASTER_NAMES = 2
_MASTERS = StatusProbe(
    b"SENTINEL MASTERS\r\nPING\r\n",
    lambda response: response.endswith(b"+PONG\r\n") or response.startswith(b"-"),
    26379,
)
_FIELD = re.compile(r"\$\d+\r\n([^\r]*)\r\n\$\d+\r\n([^\r]*)\r\n")


def master_name(options: ClusterOptions) -> str:
    return options.settings.get("sentinel", {}).get("master-name", MASTER)


def _files(layout: MemberLayout) -> dict[str, str]:
    options = layout.options
    settings = dict(options.settings.get("sentinel", {}))
    name = settings.pop("master-name", MASTER)
    settings.pop("requirepass", None)
    quorum = settings.pop("quorum", str(len(layout.members) // 2 + 1))
    master = group(layout).elected()
    directives = {
        **port_directives(layout, "sentinel", layout.ports["client"], f"sentinel auth-pass {name}"),
        "bind": options.bind,
        "dir": f'"{layout.folder}"',
        "sentinel state-config-file": STATE_FILE,
        f"sentinel monitor {name}": f"{options.host_ip} {master} {quorum}",
        f"sentinel down-after-milliseconds {name}": 1000,
        f"sentinel failover-timeout {name}": 10000,
    }
    if not options.safeguards:
        directives["sentinel safeguards"] = "no"
    if options.bind != HOST:
        directives |= {"protected-mode": "no", "sentinel announce-ip": options.host_ip}
    text = directives_file({**directives, **{_directive(key, name): value for key, value in settings.items()}})
    state = _read(layout, layout.number, STATE_FILE)
    updated = _updated_state(layout, text, quorum, master) if state else _initial_state(layout, master)
    return {**layout.tls_files("sentinel"), **({} if updated == state else {STATE_FILE: updated}), _FILE: text}


def port_directives(layout: MemberLayout, service: str, port: int, master_password: str) -> dict[str, object]:
    """Return the directives that open and secure the port of a sentinel or a Redis server.

    ``master_password`` is the directive that gives it the password of the master.
    """
    security = layout.security("sentinel")
    directives: dict[str, object] = {"port": port}
    if security.tls:
        files = {"tls-cert-file": CERTIFICATE, "tls-key-file": PRIVATE_KEY, "tls-ca-cert-file": AUTHORITY}
        directives = {"port": 0, "tls-port": port, "tls-replication": "yes"}
        directives |= {name: f'"{layout.path(file)}"' for name, file in files.items()}
        directives["tls-auth-clients"] = "yes" if security.mutual else "no"
    for directive, owner in (("requirepass", service), (master_password, "redis")):
        if password := credentials(layout, owner).get("password"):
            from quorate.servers.sentinel.protocol.split_args import quoted

            directives[directive] = quoted(password)
    return directives


def credentials(layout: MemberLayout, service: str = "sentinel") -> dict[str, str]:
    """Return the credentials of the sentinels or the Redis servers. They differ only by the setting ``requirepass``."""
    found = layout.credentials("sentinel", password=layout.security("sentinel").password)
    password = layout.options.settings.get(service, {}).get("requirepass")
    return {**found, "password": password} if password else found


def _auth(login: Mapping[str, str]) -> bytes:
    password = login["password"].encode()
    return b"*2\r\n$4\r\nAUTH\r\n$%d\r\n%b\r\n" % (len(password), password)


LOGIN = ProbeLogin(_auth, lambda response: response.partition(b"\r\n")[2])


def _directive(key: str, master: str) -> str:
    """Return the start of the line for a key of ``--set``, such as ``sentinel parallel-syncs mymaster``."""
    from quorate.servers.sentinel.config.sentinel_directives import line_start

    return line_start(key, master)


def _initial_state(layout: MemberLayout, master: int) -> str:
    """Return the text of a state file that lists the replicas. ``master`` is the master's port.

    A sentinel needs up to ten seconds to discover the replicas by itself, and could not fail over during that time.
    """
    replicas = [ports["server"] for ports in layout.platform["redis"] if ports["server"] != master]
    name = master_name(layout.options)
    return "".join(f"sentinel known-replica {name} {layout.options.host_ip} {port}\n" for port in replicas)


def _updated_state(layout: MemberLayout, text: str, quorum: str, master: int) -> str:
    """Return the state with the current addresses, and without the settings that ``text`` changes.

    ``text`` is the new configuration. The state file contains a copy of the previous settings, which would otherwise
    override it.
    """
    before, state = _read(layout, layout.number, _FILE), _state(layout, layout.number)
    name = re.escape(master_name(layout.options))
    overrides = layout.options.settings.get("sentinel", {})
    changed = {_name(line) for line in set(before.splitlines()) ^ set(text.splitlines())} | set(overrides)
    monitor = re.search(_MONITOR.format(r"\S+"), before)
    if "quorum" in overrides or (monitor and monitor[3] != quorum):
        state = re.sub(_MONITOR.format(name), lambda found: f"{found[0].rpartition(' ')[0]} {quorum}", state)
    lines = state.splitlines(True)
    state = "".join(line for line in lines if _name(line) not in changed - {"monitor"})
    last = _saved_master(layout) or master

    def readdress(found: re.Match[str]) -> str:
        port = layout.moved.get(int(found[2]), int(found[2]))
        # If the saved master has lost its data or its role, swap its port with that of the new master.
        port = {last: master, master: last}.get(port, port)
        return f"{found[1]} {layout.options.host_ip} {port}"

    return re.sub(_ADDRESS.format(name), readdress, state)


def _state(layout: MemberLayout, number: int) -> str:
    """Return the text of a sentinel's state file, with the previous master name replaced by the current one."""
    state, name = _read(layout, number, STATE_FILE), master_name(layout.options)
    before = re.search(_MONITOR.format(r"\S+"), _read(layout, number, _FILE))
    line = rf"(?m)^(sentinel (?:consistency )?\S+) {re.escape(before[1] if before else name)}(?!\S)"
    return re.sub(line, lambda found: f"{found[1]} {name}", state)


def _name(line: str) -> str:
    return line.removeprefix("sentinel ").partition(" ")[0]


def group(layout: MemberLayout) -> redis_folders.Group[int]:
    """Return the Redis servers, which are identified by their present ports."""
    root = Path(layout.folder).parent.parent / "redis"
    settings = {**PERSISTENCE, **layout.options.settings.get("redis", {})}
    servers = {
        ports["server"]: redis_folders.Storage(root / str(number), settings)
        for number, ports in enumerate(layout.platform["redis"], 1)
    }
    return redis_folders.Group(servers, lambda _, port: layout.moved.get(port, port), _saved_master(layout))


def _saved_master(layout: MemberLayout) -> int | None:
    """Return the port of the master with the highest epoch in the sentinels' files, if any."""
    found, name = [], re.escape(master_name(layout.options))
    for number in range(1, len(layout.platform["sentinel"]) + 1):
        state = _state(layout, number)
        monitor, epoch = re.search(_MONITOR.format(name), state), re.search(_EPOCH.format(name), state)
        if monitor and epoch:
            port = int(monitor[2])
            found.append((int(epoch[1]), layout.moved.get(port, port)))
    servers = [ports["server"] for ports in layout.platform["redis"]]
    known = [(epoch, port) for epoch, port in found if port in servers]
    return max(known)[1] if known else None


def _path(layout: MemberLayout, number: int, name: str) -> str:
    return os.path.normpath(os.path.join(layout.folder, "..", "..", SERVICE.name, str(number), name))


def _read(layout: MemberLayout, number: int, name: str) -> str:
    """Return the content of one of a sentinel's files, or "" if it does not exist."""
    try:
        with open(_path(layout, number, name), encoding="utf-8", errors="surrogateescape") as file:
            return file.read()
    except OSError:
        return ""


def is_complete(response: bytes) -> bool:
    """Return whether a RESP bulk string or error is complete."""
    head, separator, rest = response.partition(b"\r\n")
    return bool(separator) and (not head[1:].isdigit() or len(rest) >= int(head[1:]) + 2)


def _replies(response: bytes) -> list[Value]:
    from quorate.servers.sentinel.protocol.resp import ProtocolError, ReplyParser

    try:
        return ReplyParser().feed(response)
    except ProtocolError:
        return [None, None]  # The server is not a sentinel, so do not wait for more replies.


def _has_both_replies(response: bytes) -> bool:
    return response.startswith(b"-") or len(_replies(response)) > 1


def _health(response: bytes) -> list[MasterHealth]:
    """Return the entries of SENTINEL HEALTH, which is the last reply. A redis-sentinel has none."""
    from quorate.servers.sentinel.protocol.master_health import parse_health

    return [one for reply in _replies(response)[1:] for one in parse_health(reply)]


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    text = responses[0].decode("utf-8", "replace")
    if "sentinel_masters:" not in text:
        return None
    watched, health = _MASTER_INFO_LINE.findall(text), _health(responses[0])
    named = [f"{name}={address}" + ("" if state == "ok" else f"({state})") for name, state, address, _, _ in watched]
    masters = ",".join(named) if 0 < len(named) <= _MAX_MASTER_NAMES else str(len(named))
    sets = [one.in_sync for one in health if one.strict]
    return (
        "sentinel",
        masters,
        str(sum(int(replicas) for *_, replicas, _ in watched)),
        str(max((int(sentinels) for *_, sentinels in watched), default=1)),
        "-" if not health else "impossible" if any(one.blocker for one in health) else "possible",
        "-" if not sets else (",".join(sets[0]) or "none") if len(sets) == 1 else str(sum(map(len, sets))),
    )


def _evidence(responses: Sequence[bytes]) -> Health:
    text = responses[0].decode("utf-8", "replace")
    watched = _MASTER_INFO_LINE.findall(text)
    if health := _health(responses[0]):
        problems = [f"{one.name}: {problem}" for one in health for problem in one.problems()]
    else:
        problems = [
            f"{name}: the status is {state}. Start the master, or a replica and most of the sentinels"
            for name, state, *_ in watched
            if state != "ok"
        ]
    view = {f"master of {name}": address for name, _, address, *_ in watched}
    # A sentinel that is cut off reports the others, or the master, as down. The majority then overrules it.
    view |= {f"state of {name}": "up" if state == "ok" else "down" for name, state, *_ in watched}
    for one in health:
        lacks_quorum = one.blocker is not None and one.blocker.cause == "no-quorum"
        view[f"quorum for {one.name}"] = "missing" if lacks_quorum else "present"
    errors = re.search(r"\nquorate_internal_errors:(\d{1,9})", text)
    return Health("", problems, view, int(errors[1]) if errors else 0)


def _page(ports: Mapping[str, int]) -> str:
    return "-"


def _progress(address: Address, responses: Sequence[bytes]) -> Progress:
    masters = [
        dict(_FIELD.findall(text)) for text in re.split(r"\n\*\d+\r\n", responses[1].decode(errors="replace"))[1:]
    ]
    epochs = {master["name"]: int(master["config-epoch"]) for master in masters}
    by_address = {f"{master['ip']}:{master['port']}": epochs[master["name"]] for master in masters}
    return Progress(list(epochs.values()), epochs, masters=by_address)


SERVICE = Service(
    name="sentinel",
    command=("quorate", "sentinel"),
    file=_FILE,
    files=_files,
    ports={"client": 80},
    endpoints={"sentinel": "client"},
    page=_page,
    columns=("masters", "replicas", "sentinels", "failover", "in-sync"),
    # One probe has both requests, so that a sentinel is never shown without its health.
    probes=(StatusProbe(b"INFO sentinel\r\nSENTINEL HEALTH\r\n", _has_both_replies, 26379),),
    status=_status,
    health=_evidence,
    credentials=credentials,
    login=LOGIN,
    managed=r"port|bind|dir|daemonize|logfile|include|sentinel|monitor|state-config-file|myid|announce-port",
    measure=LagMeasure("epochs", _progress, (_MASTERS,)),
    no_clock_advance_reason="sentinels keep no client data that could expire",
)
