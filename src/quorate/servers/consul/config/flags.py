"""The command line of ``consul agent``, with the syntax of Go's ``flag`` package."""

from collections.abc import Collection, Sequence
from typing import Final

from quorate.common.settings import did_you_mean
from quorate.errors import ConfigError

_SAME_NAME: Final = """
    alt-domain auto-reload-config bootstrap bootstrap-expect check_output_max_size data-dir datacenter
    default-query-time disable-host-node-id disable-keyring-file domain enable-local-script-checks enable-script-checks
    encrypt log-file log-json log-level log-rotate-bytes log-rotate-duration log-rotate-max-files max-query-time node-id
    node-meta non-voting-server pid-file protocol raft-protocol read-replica retry-interval retry-interval-wan
    retry-join retry-join-wan retry-max retry-max-wan segment serf-lan-allowed-cidrs serf-wan-allowed-cidrs server ui
    ui-content-path ui-dir"""
SETTINGS: Final = {
    **{name: name.replace("-", "_") for name in _SAME_NAME.split()},
    **{
        f"{name}-port": "ports." + name.replace("-", "_")
        for name in ("dns", "grpc", "grpc-tls", "http", "https", "serf-lan", "serf-wan", "server")
    },
    "advertise": "advertise_addr",
    "advertise-wan": "advertise_addr_wan",
    "allow-write-http-from": "http_config.allow_write_http_from",
    "bind": "bind_addr",
    "client": "client_addr",
    "join": "start_join",
    "join-wan": "start_join_wan",
    "node": "node_name",
    "primary-gateway": "primary_gateways",
    "recursor": "recursors",
    "rejoin": "rejoin_after_leave",
    "serf-lan-bind": "serf_lan",
    "serf-wan-bind": "serf_wan",
    "syslog": "enable_syslog",
}
"""The flags that set one key of the configuration."""
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False),
}


def parse(
    argv: Sequence[str], known: Collection[str], booleans: Collection[str]
) -> tuple[list[tuple[str, str | bool]], list[str]]:
    """Return the flags in order, as names and values, and the arguments after them.

    A flag is ``-name`` or ``--name``, followed by ``=value`` or, unless it is one of the ``booleans``, by a value.
    Raises ConfigError.
    """
    found: list[tuple[str, str | bool]] = []
    rest = list(argv)
    while rest and rest[0].startswith("-") and rest[0] != "-":
        word = rest.pop(0)
        if word == "--":
            break
        name, equals, value = word[1:].removeprefix("-").partition("=")
        if name not in known:
            raise ConfigError(f"unknown flag -{name}{did_you_mean('-' + name, ['-' + other for other in known])}")
        if name in booleans:
            if equals and value not in _BOOLEANS:
                raise ConfigError("expected true or false", f"-{name}")
            found.append((name, _BOOLEANS.get(value, True)))
        elif equals or rest:
            found.append((name, value if equals else rest.pop(0)))
        else:
            raise ConfigError("expected a value", f"-{name}")
    return found, rest
