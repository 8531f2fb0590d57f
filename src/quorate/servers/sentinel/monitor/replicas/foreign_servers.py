"""The signs of a **foreign server**: a server of another deployment that has taken over a known address.

None of them is certain, because one of our own servers can show each after a restart. Only ``protect-data`` uses them.
"""

from collections.abc import Callable

from quorate.common.time_units import MINUTE, SECOND
from quorate.servers.sentinel.monitor.instances import NO_REPORT, SLAVE
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo

STRAY_WRITES_AFTER = 1 * MINUTE
"""The uptime up to which a server that started empty as a master counts as a restarted replica with stray writes."""


def foreign_sign(info: ParsedInfo, before: ParsedInfo, known: Callable[[str, int], bool]) -> str | None:
    """Return why a server with unrelated replication ids seems to be foreign, or None.

    Args:
        info: The server's INFO.
        before: The last INFO of our own server at that address, or ``NO_REPORT``.
        known: Tells whether a host and port belong to one of our servers.
    """
    if not info.has_keys:
        return None
    if info.role == SLAVE:
        foreign = info.link_up and not known(info.master_host, info.master_port)
        return f"it replicates {info.master_host}:{info.master_port}" if foreign else None
    if info.replicas and not any(known(host, port) for host, port in info.replicas):
        return "it has its own replicas"
    if before is NO_REPORT:
        return None
    if info.config_file != before.config_file:
        return "it has another configuration file"
    if info.from_snapshot and len(info.histories) > 1:
        return "it started from an unknown master's snapshot"
    # A server whose file names no master restarts as a master, and stale clients or proxies write to it.
    return "clients write to it" if info.started_empty and info.uptime_s > STRAY_WRITES_AFTER // SECOND else None
