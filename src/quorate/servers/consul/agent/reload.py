"""Decides which settings a reload changes. Source: Consul's documentation ("Reloadable configuration")."""

from typing import Any, Final

from quorate.servers.consul.config.model import AclConfig, AgentConfig
from quorate.servers.consul.dns.settings import DnsSettings

_TLS_FILES: Final = ("ca_file", "ca_path", "cert_file", "key_file", "min_version")
_RELOADABLE: Final = frozenset(
    [
        "services",
        "checks",
        "watches",
        "node_meta",
        *(f"dns.{name}" for name in DnsSettings._fields if name != "domain"),
        "log_level",
        "discard_check_output",
        "warnings",
        *(f"acl.{name}" for name in AclConfig._fields if name.endswith("_token") and "management" not in name),
        "limits.http_max_conns_per_client",
        "https_tls.verify_incoming",
        "internal_tls.verify_server_hostname",
        *(f"{block}.{name}" for block in ("https_tls", "internal_tls") for name in _TLS_FILES),
    ]
)


def merge_reloaded(running: AgentConfig, loaded: AgentConfig) -> tuple[AgentConfig, list[str]]:
    """Return ``running`` with the reloadable settings of ``loaded``, and the names of the other changed settings."""
    fixed: list[str] = []
    reloadable = _RELOADABLE
    before, after = running.internal_tls, loaded.internal_tls
    # A reload cannot turn TLS on or off for a server's open ports, or change ``verify_incoming`` and
    # ``verify_outgoing`` of ``internal_tls``. Ignore a change of the certificate or CA that conflicts with these.
    loses_ca = (before.verify_incoming or before.verify_outgoing) and not (after.ca_file or after.ca_path)
    if loses_ca:
        reloadable -= {"internal_tls.ca_file", "internal_tls.ca_path", "internal_tls.verify_server_hostname"}
    if (running.server and bool(before.cert_file) != bool(after.cert_file)) or (loses_ca and not after.cert_file):
        reloadable -= {"internal_tls.cert_file", "internal_tls.key_file"}
    if running.has_https and not loaded.has_https:
        # The port stays open, so it must keep its certificate and go on verifying its clients.
        reloadable -= {f"https_tls.{name}" for name in running.https_tls._fields}

    def merge(old: Any, new: Any, path: str) -> Any:
        if old == new or path in reloadable:
            return new
        if hasattr(old, "_fields"):
            prefix = f"{path}." if path else ""
            return old._make(merge(getattr(old, name), getattr(new, name), prefix + name) for name in old._fields)
        fixed.append(path)
        return old

    return merge(running, loaded, ""), fixed
