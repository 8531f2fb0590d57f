"""The parser and generator of the ``sentinel …`` directives (``sentinelHandleConfiguration`` in Redis).

Errors use Redis Sentinel's text where it has one, because users search for it. Numbers are parsed strictly: Redis reads
``5000ms`` as 5000, but here it is an error.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from quorate.common.address import is_address
from quorate.common.settings import did_you_mean
from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.agreement_state import AgreementState
from quorate.servers.sentinel.config.directives import number, parse_bool, port
from quorate.servers.sentinel.config.identifiers import ID_LENGTH, canonical_ip, is_host, is_run_id
from quorate.servers.sentinel.config.model import PARALLEL_SYNCS, Address, KnownSentinel, MasterConfig, SentinelConfig
from quorate.servers.sentinel.timings import DOWN_AFTER, FAILOVER_TIMEOUT

_NUMBER_MAX = (1 << 63) - 1
"""The largest quorum or time. SENTINEL SET and MONITOR have the same limit, so a saved file can be read again."""
_EPOCH_MAX = (1 << 64) - 1
_APPLIED_FIRST = ("resolve-hostnames", "announce-hostnames")
"""The directives that ``monitor`` lines depend on."""
_ALIASES = {"known-slave": "known-replica", "primary-reboot-down-after-period": "master-reboot-down-after-period"}


def order(name: str) -> int:
    """Return the sort key by which directives are applied, regardless of their order in the file."""
    return 0 if name in _APPLIED_FIRST else 1 if name == "monitor" else 2


def canonical_name(name: str) -> str:
    """Resolve the alias of a lower-case directive name."""
    return _ALIASES.get(name, name)


def line_start(name: str, master: str) -> str:
    """Return the start of the line that sets ``name``, up to the value.

    ``master`` is included only if the directive is set per master.
    """
    if name in _PER_MASTER:
        return f"sentinel {name} {master}"
    return f"sentinel {name}" if name in _GLOBAL else name


# ---- Reading


def apply(config: SentinelConfig, name: str, values: Sequence[str], folder: str, repeated: bool) -> None:
    """Apply one directive to ``config``.

    Args:
        config: The configuration to update.
        name: The directive's ``canonical_name``.
        values: The words after the name.
        folder: The base of relative paths.
        repeated: True if another file may already have this directive.

    Raises:
        ValueError: The directive is invalid.
    """
    if name == "monitor":
        _monitor(config, _expect_values(values, 4, "NAME HOST PORT QUORUM"), repeated)
    elif name == "current-epoch":
        epoch = _epoch(_expect_values(values, 1, "one value")[0])
        config.current_epoch = max(config.current_epoch, epoch)
    elif name in _GLOBAL:
        field, read = _GLOBAL[name]
        setattr(config, field, read(_expect_values(values, 1, "one value")[0]))
    elif name == "consistency":
        mode, master = _expect_values(values, 2, "strict NAME or default NAME")
        if mode.lower() not in ("strict", "default"):
            raise ValueError(f"expected strict or default, found {mode!r}")
        _master(config, master).strict = mode.lower() == "strict"
    elif name in _PER_MASTER:
        field, read = _PER_MASTER[name]
        master, value = _expect_values(values, 2, "NAME VALUE")
        found = _master(config, master)
        if name in _SCRIPTS and not os.access(os.path.join(folder, value), os.X_OK):
            raise ValueError(_SCRIPTS[name])
        setattr(found, field, read(value))
        config.current_epoch = max(config.current_epoch, found.config_epoch, found.leader_epoch)
    elif name == "known-replica":
        master, host, at = _expect_values(values, 3, "NAME HOST PORT")
        replicas = _master(config, master).replicas
        address = Address(canonical_ip(_instance_host(config, host)), port(at))
        if address not in replicas:
            replicas.append(address)
    elif name == "known-sentinel":
        if len(values) == 3:
            return  # Redis 2.8.0 did not write the id.
        master, host, at, run_id = _expect_values(values, 4, "NAME HOST PORT ID")
        found = _master(config, master)
        found.sentinels = [one for one in found.sentinels if one.run_id != run_id]
        found.sentinels.append(KnownSentinel(_instance_host(config, host), port(at), _id(run_id)))
    elif name == "rename-command":
        master, command, new = _expect_values(values, 3, "NAME COMMAND NEW-NAME")
        renamed = _master(config, master).renamed_commands
        if command.lower() in renamed and not repeated:
            raise ValueError("Same command renamed multiple times with rename-command.")
        renamed[command.lower()] = new
    else:
        known = ("monitor", "current-epoch", "consistency", "known-replica", "known-sentinel", "rename-command")
        hint = did_you_mean(name, (*known, *_GLOBAL, *_PER_MASTER))
        raise ValueError(f"Unrecognized sentinel configuration statement{hint or '.'}")


def _expect_values(values: Sequence[str], count: int, expected: str) -> Sequence[str]:
    if len(values) != count:
        raise ValueError(f"expected {expected}, found {len(values)} values")
    return values


def _monitor(config: SentinelConfig, values: Sequence[str], repeated: bool) -> None:
    name, host, at, quorum = values
    if not quorum.isdigit() or int(quorum) < 1:
        raise ValueError("Quorum must be 1 or greater.")
    host = _instance_host(config, host)
    known = config.masters.get(name)
    if known is None:
        config.masters[name] = MasterConfig(name, host, port(at), _positive(quorum))
    elif repeated:
        known.host, known.port, known.quorum = host, port(at), _positive(quorum)
    else:
        raise ValueError("Duplicate master name.")


def _host(text: str) -> str:
    if not is_host(text):
        raise ValueError(f"expected an IP address or a host name, without brackets or port, found {text!r}")
    return text


def _instance_host(config: SentinelConfig, text: str) -> str:
    """Check the host of an instance that this sentinel connects to."""
    if not is_address(_host(text)) and not config.resolve_hostnames:
        raise ValueError(
            f"Can't resolve instance hostname. {text!r} is a name, which needs the line `sentinel resolve-hostnames "
            "yes`"
        )
    return text


def _master(config: SentinelConfig, name: str) -> MasterConfig:
    if name not in config.masters:
        raise ValueError(f"No such master with specified name. No line `sentinel monitor {name} …` was found")
    return config.masters[name]


def _id(text: str) -> str:
    if not is_run_id(text):
        raise ValueError(
            f"Malformed Sentinel id. Expected {ID_LENGTH} printable ASCII characters without spaces, commas or "
            f"quotes, found {text!r}"
        )
    return text


def _number(text: str) -> int:
    return number(text, 0, _NUMBER_MAX)


def _positive(text: str) -> int:
    return number(text, 1, _NUMBER_MAX)


def _epoch(text: str) -> int:
    return number(text, 0, _EPOCH_MAX)


_Reader = Callable[[str], Any]
# A ``#:`` comment marks a directive that only Quorate has, and describes it in docs/reference/settings.md.
_GLOBAL: dict[str, tuple[str, _Reader]] = {
    "myid": ("my_id", _id),
    "deny-scripts-reconfig": ("deny_scripts_reconfig", parse_bool),
    "resolve-hostnames": ("resolve_hostnames", parse_bool),
    "announce-hostnames": ("announce_hostnames", parse_bool),
    "announce-ip": ("announce_ip", lambda text: text and _host(text)),
    "announce-port": ("announce_port", port),
    "sentinel-user": ("sentinel_user", str),
    "sentinel-pass": ("sentinel_pass", str),
    #: The file in which the state is saved, instead of `sentinel.conf`.
    "state-config-file": ("state_config_file", str),
    #: The port that serves [metrics](docs/reference/metrics.md#sentinel), without authentication. 0 means none.
    "metrics-port": ("metrics_port", port),
    #: `no` [loses writes as redis-sentinel does](docs/servers/compatibility.md#safeguards), for tests.
    "safeguards": ("safeguards", parse_bool),
}
_PER_MASTER: dict[str, tuple[str, _Reader]] = {
    "down-after-milliseconds": ("down_after_ms", _positive),
    "failover-timeout": ("failover_timeout_ms", _positive),
    "parallel-syncs": ("parallel_syncs", _number),
    "notification-script": ("notification_script", str),
    "client-reconfig-script": ("client_reconfig_script", str),
    "auth-pass": ("auth_pass", str),
    "auth-user": ("auth_user", str),
    "master-reboot-down-after-period": ("reboot_down_after_ms", _number),
    #: `yes` [prefers data to availability](docs/servers/sentinel.md#protection-of-data).
    "protect-data": ("protect_data", parse_bool),
    #: Forgets a replica that is down for this long. 0 means never.
    "forget-replicas-after-milliseconds": ("forget_replicas_after_ms", _number),
    #: Forgets a sentinel that is down for this long, provided that a majority responds. 0 means never.
    "forget-sentinels-after-milliseconds": ("forget_sentinels_after_ms", _number),
    "config-epoch": ("config_epoch", _epoch),
    "leader-epoch": ("leader_epoch", _epoch),
    #: The state of a voter in [strict mode](docs/servers/sentinel.md#strict-mode). The sentinel writes this line
    #: itself.
    "agreement": ("agreement", AgreementState.decode),
}
_SCRIPTS = {
    "notification-script": "Notification script seems non existing or non executable.",
    "client-reconfig-script": "Client reconfiguration script seems non existing or non executable.",
}


# ---- Writing

NEVER_WRITTEN = frozenset(("state-config-file", "metrics-port", "safeguards"))
"""The directives that only the operator changes. The sentinel never writes them."""


class SentinelDirective(NamedTuple):
    """One line to write. If ``is_default`` is set, the line is written only if the file already has it."""

    name: str
    master: str
    words: tuple[str, ...]
    """The words after ``sentinel NAME``."""
    is_default: bool = False


def global_directives(config: SentinelConfig) -> Iterator[SentinelDirective]:
    """Yield the directives that do not belong to a master."""

    def one(name: str, value: object, default: object = None) -> SentinelDirective:
        return SentinelDirective(name, "", (_text(value),), value == default)

    yield one("myid", config.my_id, "")
    yield one("deny-scripts-reconfig", config.deny_scripts_reconfig, True)
    yield one("resolve-hostnames", config.resolve_hostnames, False)
    yield one("announce-hostnames", config.announce_hostnames, False)
    yield one("current-epoch", config.current_epoch)
    yield one("announce-ip", config.announce_ip, "")
    yield one("announce-port", config.announce_port, 0)
    yield one("sentinel-user", config.sentinel_user, "")
    yield one("sentinel-pass", config.sentinel_pass, "")


def master_directives(master: MasterConfig) -> Iterator[SentinelDirective]:
    def one(name: str, value: object, default: object = None) -> SentinelDirective:
        return SentinelDirective(name, master.name, (master.name, _text(value)), value == default)

    def many(name: str, *values: object) -> SentinelDirective:
        return SentinelDirective(name, master.name, (master.name, *map(_text, values)))

    yield many("monitor", master.host, master.port, master.quorum)
    yield one("down-after-milliseconds", master.down_after_ms, DOWN_AFTER // MILLISECOND)
    yield one("failover-timeout", master.failover_timeout_ms, FAILOVER_TIMEOUT // MILLISECOND)
    yield one("parallel-syncs", master.parallel_syncs, PARALLEL_SYNCS)
    for name, value in (
        ("notification-script", master.notification_script),
        ("client-reconfig-script", master.client_reconfig_script),
        ("auth-pass", master.auth_pass),
        ("auth-user", master.auth_user),
    ):
        if value:
            yield one(name, value)
    yield one("master-reboot-down-after-period", master.reboot_down_after_ms, 0)
    yield one("protect-data", master.protect_data, False)
    yield one("forget-replicas-after-milliseconds", master.forget_replicas_after_ms, 0)
    yield one("forget-sentinels-after-milliseconds", master.forget_sentinels_after_ms, 0)
    mode = "strict" if master.strict else "default"
    yield SentinelDirective("consistency", master.name, (mode, master.name), not master.strict)
    yield one("config-epoch", master.config_epoch)
    yield one("leader-epoch", master.leader_epoch)
    if master.agreement is not None:
        yield one("agreement", master.agreement.encode())
    for replica in master.replicas:
        yield many("known-replica", *replica)
    for sentinel in master.sentinels:
        yield many("known-sentinel", *sentinel)
    for command, new in master.renamed_commands.items():
        yield many("rename-command", command.upper(), new)


def _text(value: object) -> str:
    return ("yes" if value else "no") if isinstance(value, bool) else str(value)
