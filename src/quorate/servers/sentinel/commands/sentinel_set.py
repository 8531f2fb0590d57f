"""SENTINEL SET and SENTINEL CONFIG, which change settings at run time, with Redis Sentinel's checks and texts.

SENTINEL SET applies its options from left to right, and keeps those before an invalid one. The reply is sent once the
file is written.
"""

from collections.abc import Iterable, Sequence
from itertools import zip_longest

from quorate.servers.sentinel.config.debug_parameters import parse_positive
from quorate.servers.sentinel.config.identifiers import is_host
from quorate.servers.sentinel.monitor.events import WARNING
from quorate.servers.sentinel.monitor.instances import Master
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.protocol.glob import GlobPattern
from quorate.servers.sentinel.protocol.resp import CommandError, Completion

_DENIED = (
    "ERR Reconfiguration of scripts path is denied for security reasons. Check the deny-scripts-reconfig configuration "
    "directive in your Sentinel configuration"
)
_NO_SCRIPT = {
    "notification-script": "ERR Notification script seems non existing or non executable",
    "client-reconfig-script": "ERR Client reconfiguration script seems non existing or non executable",
}
_NUMBERS = {
    "down-after-milliseconds": ("down_after_ms", 1),
    "failover-timeout": ("failover_timeout_ms", 1),
    "parallel-syncs": ("parallel_syncs", 1),
    "quorum": ("quorum", 1),
    "master-reboot-down-after-period": ("reboot_down_after_ms", 0),
    "primary-reboot-down-after-period": ("reboot_down_after_ms", 0),
    "forget-replicas-after-milliseconds": ("forget_replicas_after_ms", 0),
    "forget-sentinels-after-milliseconds": ("forget_sentinels_after_ms", 0),
}
"""The MasterConfig field and the minimum value of each numeric option."""


# ---- SENTINEL SET


def set_options(monitor: Monitor, master: Master, arguments: Sequence[str], reply: Completion) -> None:
    """Handle SENTINEL SET. ``arguments`` has the options, each followed by its values."""
    at = 0
    error = None
    while at < len(arguments):
        option = arguments[at]
        count = 2 if option.lower() == "rename-command" else 1
        values = arguments[at + 1 : at + 1 + count]
        try:
            if len(values) < count:
                raise _unknown(option)
            _set(monitor, master, option, values)
        except CommandError as rejection:
            error = rejection.reply
            break
        shown = ["******"] if option.lower() == "auth-pass" else values
        monitor.events.emit_for(WARNING, "+set", master, f" {option} {' '.join(shown)}")
        at += 1 + count
    if at:
        # An invalid option does not undo the options before it.
        monitor.persistence.changed(master)
        monitor.flush_config(lambda not_saved: reply(error or not_saved))
    else:
        reply(error)


def _set(monitor: Monitor, master: Master, option: str, values: Sequence[str]) -> None:
    config = master.config
    name, value = option.lower(), values[0]
    if name in _NUMBERS:
        field, minimum = _NUMBERS[name]
        number = parse_positive(value, minimum)
        if number is None:
            raise CommandError(f"ERR Invalid argument '{value}' for SENTINEL SET '{option}'")
        setattr(config, field, number)
        if name == "down-after-milliseconds":
            monitor.down_after_changed(master)
    elif name in _NO_SCRIPT:
        if monitor.config.deny_scripts_reconfig:
            raise CommandError(_DENIED)
        if value and not monitor.executable(value):
            raise CommandError(_NO_SCRIPT[name])
        setattr(config, name.replace("-", "_"), value or None)
    elif name in ("auth-pass", "auth-user"):
        if config.strict and (not value or (name == "auth-user" and value != config.auth_user)):
            raise CommandError(f"ERR Strict mode needs the present auth-user and an auth-pass; cannot set '{option}'")
        setattr(config, name.replace("-", "_"), value or None)
        for instance in (master, *master.replicas.values()):
            instance.link.drop()
    elif name == "rename-command":
        old, new = values
        if not old or not new:
            raise CommandError(f"ERR Invalid argument '{old if new else new}' for SENTINEL SET '{option}'")
        config.renamed_commands.pop(old.lower(), None)
        if old.lower() != new.lower():
            config.renamed_commands[old.lower()] = new
    elif name == "protect-data":
        if value.lower() not in ("yes", "no"):
            raise CommandError(f"ERR Invalid argument '{value}' for SENTINEL SET '{option}'")
        config.protect_data = value.lower() == "yes"
    elif name == "consistency" and value.lower() in ("strict", "default"):
        monitor.set_consistency(master, value.lower() == "strict")
    else:
        raise _unknown(option)


# ---- SENTINEL CONFIG


def _values(monitor: Monitor) -> dict[str, str]:
    config = monitor.config
    return {
        "resolve-hostnames": _yes_no(config.resolve_hostnames),
        "announce-hostnames": _yes_no(config.announce_hostnames),
        "announce-ip": config.announce_ip,
        "announce-port": str(config.announce_port),
        "sentinel-user": config.sentinel_user,
        "sentinel-pass": config.sentinel_pass,
        "loglevel": config.loglevel,
    }


def config_get(monitor: Monitor, patterns: Iterable[str]) -> dict[str, str]:
    globs = [GlobPattern(pattern.encode("utf-8", "surrogateescape"), ignore_case=True) for pattern in patterns]
    return {
        name: value
        for name, value in _values(monitor).items()
        if any(pattern.matches(name.encode()) for pattern in globs)
    }


def config_set(monitor: Monitor, words: Sequence[str], reply: Completion) -> None:
    """Handle SENTINEL CONFIG SET.

    ``words`` has pairs of a name and a value. If any pair is invalid, apply none of them and raise CommandError.
    """
    checked = {}
    for option, value in zip_longest(words[::2], words[1::2]):
        name = option.lower()
        if name not in _values(monitor):
            raise CommandError(f"ERR Invalid argument '{option}' to SENTINEL CONFIG SET")
        if name in checked:
            raise CommandError(f"ERR Duplicate argument '{option}' to SENTINEL CONFIG SET")
        if value is None:
            raise CommandError(f"ERR Missing argument '{option}' value")
        parsed = _parsed(name, value)
        if parsed is None:
            raise CommandError(f"ERR Invalid value '{value}' to SENTINEL CONFIG SET '{option}'")
        checked[name] = parsed
    if checked.get("resolve-hostnames") is False:
        monitor.topology.drop_host_names()
    for name, parsed in checked.items():
        setattr(monitor.config, name.replace("-", "_"), parsed)
    if "sentinel-user" in checked or "sentinel-pass" in checked:
        for link in monitor.topology.peer_links():
            link.drop()
    monitor.flush_config(reply)


def _parsed(name: str, value: str) -> bool | int | str | None:
    """Parse a setting's value. Return None if it is invalid."""
    if name in ("resolve-hostnames", "announce-hostnames"):
        return {"yes": True, "no": False}.get(value.lower())
    if name == "announce-port":
        port = parse_positive(value, 0)
        return port if port is not None and port <= 65535 else None
    if name == "announce-ip":
        return value if not value or is_host(value) else None
    if name == "loglevel":
        return value.lower() if value.lower() in ("debug", "verbose", "notice", "warning", "nothing") else None
    return value


def _yes_no(value: bool) -> str:
    return "yes" if value else "no"


def _unknown(option: str) -> CommandError:
    return CommandError(f"ERR Unknown option or number of arguments for SENTINEL SET '{option}'")
