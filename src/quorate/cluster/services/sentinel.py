"""The service table entry for Redis Sentinel. Its members monitor the servers of the service ``redis``.

A sentinel keeps its state in a separate file, which overrides the configuration that is written at every start. So a
failover survives a restart of the cluster.
"""

import os
import re
from collections.abc import Mapping, Sequence
from functools import partial

from quorate.cluster.services.table import (
    HOST,
    Address,
    LagMeasure,
    MemberLayout,
    Progress,
    Service,
    StatusProbe,
    number_after,
)

MASTER = "mymaster"
"""The master name that Redis's documentation uses."""
_FILE = "sentinel.conf"
_STATE = "state.conf"
_ADDRESS = re.compile(rf"(?<= {re.escape(HOST)} )\d+(?= )|(?<= {re.escape(HOST)} )\d+$", re.MULTILINE)
_MONITOR = re.compile(rf"^sentinel monitor {MASTER} {re.escape(HOST)} (\d+) ", re.MULTILINE)
_EPOCH = re.compile(rf"^sentinel config-epoch {MASTER} (\d+)$", re.MULTILINE)
_MASTER_INFO_LINE = re.compile(r"master\d+:name=([^,]*),status=([^,]*),address=([^,]*),slaves=(\d+),sentinels=(\d+)")
_MAX_MASTER_NAMES = 2
_MASTERS = StatusProbe(
    b"SENTINEL MASTERS\r\nPING\r\n",
    lambda response: response.endswith(b"+PONG\r\n") or response.startswith(b"-"),
    26379,
)
_FIELD = re.compile(r"\$\d+\r\n([^\r]*)\r\n\$\d+\r\n([^\r]*)\r\n")


def _files(layout: MemberLayout) -> dict[str, str]:
    quorum = len(layout.members) // 2 + 1
    lines = [
        "# Written by `quorate up` at every start; changes made here are lost.",
        f"port {layout.ports['client']}",
        f"bind {HOST}",
        f'dir "{layout.folder}"',
        f"sentinel state-config-file {_STATE}",
        f"sentinel monitor {MASTER} {HOST} {elected(layout)} {quorum}",
        f"sentinel down-after-milliseconds {MASTER} 1000",
        f"sentinel failover-timeout {MASTER} 10000",
    ]
    files = {_FILE: "\n".join(lines) + "\n"}
    state = _state(layout, layout.number)
    if state and layout.moved:
        files[_STATE] = _ADDRESS.sub(lambda port: str(layout.moved.get(int(port[0]), port[0])), state)
    return files


def elected(layout: MemberLayout) -> int:
    """Return the master's port: the one that the sentinels last agreed on, or otherwise the first server's."""
    found = []
    for number in range(1, len(layout.members) + 1):
        state = _state(layout, number)
        monitor, epoch = _MONITOR.search(state), _EPOCH.search(state)
        if monitor and epoch:
            port = int(monitor[1])
            found.append((int(epoch[1]), layout.moved.get(port, port)))
    servers = [ports["server"] for ports in layout.platform["redis"]]
    known = [(epoch, port) for epoch, port in found if port in servers]
    return max(known)[1] if known else servers[0]


def _state(layout: MemberLayout, number: int) -> str:
    """Return the content of a sentinel's state file, or "" if it has none."""
    path = os.path.join(layout.folder, "..", "..", SERVICE.name, str(number), _STATE)
    try:
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            return file.read()
    except OSError:
        return ""


def is_complete(response: bytes) -> bool:
    """Return whether a RESP bulk string or error is complete."""
    head, separator, rest = response.partition(b"\r\n")
    return bool(separator) and (not head[1:].isdigit() or len(rest) >= int(head[1:]) + 2)


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    text = responses[0].decode("utf-8", "replace")
    if "sentinel_masters:" not in text:
        return None
    watched = _MASTER_INFO_LINE.findall(text)
    named = [f"{name}={address}" + ("" if state == "ok" else f"({state})") for name, state, address, _, _ in watched]
    masters = ",".join(named) if 0 < len(named) <= _MAX_MASTER_NAMES else str(len(named))
    return (
        "sentinel",
        masters,
        str(sum(int(replicas) for *_, replicas, _ in watched)),
        str(max((int(sentinels) for *_, sentinels in watched), default=1)),
    )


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
    command=("-m", "quorate", "sentinel"),
    file=_FILE,
    files=_files,
    ports={"client": 80},
    endpoints={"sentinel": "client"},
    page=_page,
    columns=("masters", "replicas", "sentinels"),
    probes=(StatusProbe(b"INFO sentinel\r\n", is_complete, 26379),),
    status=_status,
    internal_errors=partial(number_after, b"\nquorate_internal_errors:"),
    measure=LagMeasure("epochs", _progress, (_MASTERS,)),
    no_clock_advance_reason="sentinels keep no client data that could expire",
)
