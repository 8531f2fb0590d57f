"""Parses Apache ZooKeeper's configuration file, zoo.cfg, into a :class:`MemberConfig`.

The syntax, units, defaults and validation are those of Apache ZooKeeper 3.10 (QuorumPeerConfig.java,
QuorumPeer.QuorumServer). A member starts with every file that Apache starts with, unless that would be unsafe. Each key
is in one of three classes:

- supported: see the table at the end of this module;
- known to Apache but unsupported (``unsupported_keys``): a warning says what happens instead, or it is an error if
  ignoring the key would be unsafe;
- unknown to Apache, which ignores it: a warning, or an error if it is a misspelling of a key that protects a port.

A key may have the ``zookeeper.`` prefix of its Java property. Errors and warnings name the file and the line.

Apache parses its own keys strictly, with ``Integer.parseInt``. Other keys become Java properties, which it parses with
``Integer.getInteger``: hexadecimal (``0x10``) and octal (``010``) are allowed, and a malformed value leaves the
default.

:func:`parse` does no I/O of its own. ``environment.load`` reads the files and adds the Java options.
"""

import os
import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple, NoReturn, TypeVar

from quorate.common import properties, user_files
from quorate.common.properties import parse_int
from quorate.common.security.tls_settings import TlsSettings
from quorate.common.settings import IgnoredSettings, Setting, closest, from_properties
from quorate.errors import ConfigError
from quorate.servers.consensus.zab.configuration import (
    MAX_SERVER_ID,
    WILDCARD,
    Address,
    Configuration,
    ConfigurationBuilder,
    PeerType,
    ServerSpec,
    parse_peer_type,
    parse_port,
    parse_server,
)
from quorate.servers.zookeeper.config import sasl, tls
from quorate.servers.zookeeper.config.dynamic_files import (
    FALLBACK,
    FALLBACK_ACTIVE,
    FALLBACK_GIVEN,
    NEXT_SUFFIX,
    UNLISTED_KEY,
)
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.config.unsupported_keys import (
    CLIENT_TLS_UNSUPPORTED,
    MEMBER_TLS_UNSUPPORTED,
    OFF,
    REFUSE,
    UNSUPPORTED,
    X509_PROVIDER,
    Unsupported,
    find_unsupported,
)
from quorate.servers.zookeeper.persistence.compression import GZIP, PLAIN, SNAPPY
from quorate.servers.zookeeper.protocol.constants import FOUR_LETTER_WORDS

PREFIX = "zookeeper."
"""The prefix of ZooKeeper's Java system properties."""
PROMETHEUS_PROVIDER = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"
_QUIET_PROVIDERS = (
    "org.apache.zookeeper.metrics.impl.DefaultMetricsProvider",
    "org.apache.zookeeper.metrics.impl.NullMetricsProvider",
)
_PROTECTIONS = (
    "admin.forceHttps", "admin.needClientAuth", "admin.serverAddress", "clientPortAddress", "secureClientPort",
    "sslQuorum", "enforce.auth.enabled", "sessionRequireClientSASLAuth", "quorum.auth.enableSasl",
    "quorum.auth.serverRequireSasl", "quorum.auth.learnerRequireSasl",
)  # fmt: skip
"""The settings that are checked for misspellings, because a member would start without them and leave a port open."""
_MISSPELLED = 0.88
"""An unknown key counts as a misspelling if it is at least this similar to one of those settings."""
_MEMBER_KEYS = ("server.", "group.", "weight.")
_MIN_SNAPSHOTS_KEPT = 3
_MIN_COMMIT_LOG = 500
_MAX_TTL_SERVER_ID = 254
_INT_MAX = (1 << 31) - 1
_LONG_MAX = (1 << 63) - 1

_Value = TypeVar("_Value")


def parse(
    data: bytes, file: str, read: Callable[[str], bytes], exists: Callable[[str], bool], strict: bool = False
) -> MemberConfig:
    """Parse ``data``, the contents of ``file``.

    Raises ConfigError. With ``strict``, a key that has no effect is also an error.

    ``read`` and ``exists`` give access to the other files that it refers to (dynamicConfigFile, myid).
    """
    return from_settings(file_settings(data, file), file, read, exists, IgnoredSettings(strict))


def from_settings(
    settings: Iterable[Setting],
    file: str,
    read: Callable[[str], bytes],
    exists: Callable[[str], bool],
    ignored: IgnoredSettings,
    my_id: Setting | None = None,
) -> MemberConfig:
    """Like :func:`parse`, for settings from any source.

    ``my_id`` is the member's id if there is no ``myid`` file. As in ZooKeeper's images, an empty value means 1.
    """
    return _Parser(file, read, exists, ignored, my_id).parse(settings)


def file_settings(data: bytes, file: str) -> list[Setting]:
    """Return the settings in ``data``, the contents of ``file``. Raises ConfigError."""
    return from_properties(properties.decode(data, file), file)


def read_file(path: str) -> bytes:
    """Return the contents of a configuration file. Raises ConfigError."""
    return user_files.read_bytes(path, properties.MAX_FILE_BYTES)


def decode_int(text: str) -> int | None:
    """Parse a decimal, hexadecimal or octal number as Java's ``Long.decode`` does. Return None if that would fail."""
    match = _JAVA_INTEGER.fullmatch(text)
    if match is None:
        return None
    sign, hexadecimal, octal, decimal = match.groups()
    number = int(hexadecimal, 16) if hexadecimal else int(octal, 8) if octal else int(decimal)
    number = -number if sign == "-" else number
    return number if -_LONG_MAX - 1 <= number <= _LONG_MAX else None


_JAVA_INTEGER = re.compile(r"([+-]?)(?:(?:0[xX]|#)([0-9a-fA-F]{1,64})|0([0-7]{1,64})|([1-9][0-9]{0,63}|0))")


class _Parser:
    """The state of parsing one file. Methods raise ConfigError through :meth:`fail`, which adds the current line."""

    def __init__(
        self,
        file: str,
        read: Callable[[str], bytes],
        exists: Callable[[str], bool],
        ignored: IgnoredSettings,
        my_id: Setting | None,
    ) -> None:
        self.file = file
        self.read = read
        self.exists = exists
        self.config = MemberConfig(file, warnings=ignored.warnings)
        self.ignored = ignored
        self.my_id = my_id
        self.at = Setting("", "", file)
        self.seen: dict[str, Setting] = {}
        self.members = ConfigurationBuilder()
        self.server_lines: dict[int, Setting] = {}
        self.client_host: str | None = None
        self.client_port: int | None = None
        self.secure_host: str | None = None
        self.secure_port: int | None = None
        self.tls_settings: list[Setting] = []
        """The TLS settings. They are checked at the end, when it is known whether a TLS port exists."""
        self.login_settings: dict[str, str] = {}
        """The authentication settings for clients and members."""
        self.dynamic_file: str | None = None
        self.configured_role: PeerType | None = None
        self.admin_host = WILDCARD
        self.admin_port = 8080
        self.metrics_provider = ""
        self.metrics_host = WILDCARD
        self.metrics_port = "7000"
        """The raw value. As in Apache, it is parsed only if metrics are enabled."""

    # The file

    def parse(self, written: Iterable[Setting]) -> MemberConfig:
        settings = self.effective(written)
        self.seen = {setting.key: setting for setting in settings}
        for setting in settings:
            self.dispatch(setting)
        if self.dynamic_file is not None:
            self.parse_dynamic(self.dynamic_file)
        self.finish()
        return self.config

    def effective(self, written: Iterable[Setting]) -> list[Setting]:
        """Return the settings without their prefixes. The last value of each key wins."""
        last: dict[str, Setting] = {}
        for setting in written:
            key = setting.key.removeprefix(PREFIX)
            self.at = setting._replace(key=key)
            if not key:
                self.warn("the line has no effect: it has no key")
                continue
            if key in last:
                self.warn(f"{key} was already set in line {last.pop(key).line}; this line overrides it")
            last[key] = self.at
        return list(last.values())

    def dispatch(self, setting: Setting) -> None:
        self.at = setting
        key, value = setting.key, setting.value
        if any(key in kind.supported or key in kind.unsupported for kind in _TLS):
            self.tls_settings.append(setting)
            return
        if sasl.is_known(key):
            self.login_settings[key] = value
            return
        supported = _SUPPORTED.get(key)
        if supported is not None:
            supported(self, value)
            return
        instead = find_unsupported(key)
        if instead is not None:
            self.set_unsupported(instead)
        elif key.startswith(_MEMBER_KEYS):
            if "dynamicConfigFile" in self.seen:
                self.fail(f"{key} must be in the file that dynamicConfigFile names")
            self.set_member(value)
        else:
            self.set_unknown()

    def set_unsupported(self, instead: Unsupported) -> None:
        key, value = self.at.key, self.at.value
        if value.lower() in instead.harmless:
            return
        if instead.action == REFUSE:
            self.fail(f"{key} is refused: {instead.instead}")
        self.ignore(instead.instead)

    def set_unknown(self) -> None:
        """Warn about an unknown key, or refuse it if it looks like a misspelled attempt to enable a protection."""
        meant = closest(self.at.key, KEYS, _MISSPELLED)
        if meant in _PROTECTIONS and meant not in self.seen and self.at.value.lower() not in OFF:
            raise self.at.error(f"unknown setting, and ignoring it would leave a protection off; did you mean {meant}?")
        self.ignored.add_unknown(self.at, KEYS)

    def parse_dynamic(self, path: str) -> None:
        """Parse the dynamic configuration file that a reconfig writes. Its suffix is the version."""
        self.config.ensemble_file = path
        for setting in self.effective(file_settings(self.read(path), path)):
            self.at = setting
            if setting.key == "version":
                self.fail("version does not belong inside a dynamic file; it is the suffix of the file's name")
            if not setting.key.startswith(_MEMBER_KEYS):
                self.fail(f"{setting.key} does not belong in a dynamic file, which holds servers, groups and weights")
            self.set_member(setting.value)
        _, dot, suffix = os.path.basename(path).rpartition(".")
        if dot and 1 <= len(suffix) <= 16 and all(digit in "0123456789abcdefABCDEF" for digit in suffix):
            self.members.version = int(suffix, 16)

    def read_stored(self, *paths: str) -> list[Configuration]:
        """Return the configuration in each file that exists. These files contain their version."""
        found = []
        for path in filter(self.exists, paths):
            members = ConfigurationBuilder()
            for setting in file_settings(self.read(path), path):
                self.at = setting
                self.checked(partial(members.add, setting.key, setting.value))
            self.at = Setting("", "", path)
            found.append(self.checked(members.build))
            if not found[-1].voters:
                self.fail("the file has no participant, expected the server.N lines of a configuration")
        return found

    # Errors and values

    def fail(self, message: str) -> NoReturn:
        raise ConfigError(message, self.at.source, self.at.line)

    def warn(self, message: str, setting: Setting | None = None) -> None:
        at = setting or self.at
        self.config.warnings.append(str(ConfigError(message, at.source, at.line)))

    def ignore(self, reason: str, setting: Setting | None = None) -> None:
        """Warn that a setting has no effect. With ``--strict-config``, that is an error."""
        self.ignored.add(setting or self.at, f"has no effect: {reason}")

    def note(self, message: str) -> None:
        """Add a warning that belongs to no single line."""
        self.config.warnings.append(f"{self.file}: {message}")

    def integer(self, value: str, low: int, high: int = _INT_MAX) -> int:
        number = parse_int(value)
        if number is None or not low <= number <= high:
            hint = "; a comment needs a line of its own" if "#" in value else ""
            self.fail(f"{self.at.key} is {value!r}, expected a whole number from {low} to {high}{hint}")
        return number

    def at_least(self, number: int, low: int) -> int:
        """Return ``number``, or ``low`` with a warning if it is less, as Apache does."""
        if number < low:
            self.warn(f"{self.at.key} is raised from {number} to {low}")
        return max(number, low)

    def strict_boolean(self, value: str) -> bool:
        if value.lower() not in ("true", "false"):
            self.fail(f"{self.at.key} is {value!r}, expected true or false")
        return value.lower() == "true"

    def boolean(self, value: str) -> bool:
        """Parse a boolean Java property. Apache silently treats everything except ``true`` as false."""
        if value.lower() not in ("true", "false"):
            self.warn(f"{self.at.key} is {value!r}, which Apache takes as false, as does Quorate")
        return value.lower() == "true"

    def yes(self, value: str, otherwise: bool) -> bool:
        """Parse a ``yes`` or ``no`` property. Any other value means ``otherwise``."""
        if value not in ("yes", "no"):
            taken = "yes" if otherwise else "no"
            self.warn(f"{self.at.key} is {value!r}, which Apache takes as {taken}, as does Quorate")
            return otherwise
        return value == "yes"

    def checked(self, parse_value: Callable[[], _Value]) -> _Value:
        """Call a parser of ``consensus.zab.configuration``, and add the current line to its error."""
        try:
            return parse_value()
        except ValueError as error:
            self.fail(str(error))

    def port(self, text: str, low: int = 1) -> int:
        return self.checked(lambda: parse_port(self.at.key, text, low))

    # Keys with their own parsing

    def set_member(self, value: str) -> None:
        """Parse a server.N, group.N, weight.N or version line."""
        key = self.at.key
        self.checked(lambda: self.members.add(key, value))
        if key.startswith("server."):
            self.server_lines[int(key.removeprefix("server."))] = self.at

    def peer_type(self, value: str) -> PeerType:
        return self.checked(lambda: parse_peer_type(self.at.key, value))

    def set_purge_interval(self, value: str) -> None:
        """Parse the interval: a number of hours or, as in 3.9, a number with a unit."""
        for suffix, unit in (("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)):
            if value.lower().endswith(suffix):
                self.config.purge_interval = max(0, self.integer(value[: -len(suffix)], -_INT_MAX)) * unit
                return
        self.config.purge_interval = max(0, self.integer(value, -_INT_MAX)) * 3_600_000

    def set_four_letter_words(self, value: str) -> None:
        known = frozenset([word.decode() for word in FOUR_LETTER_WORDS])
        words = [word.strip() for word in value.split(",") if word.strip()]
        if "*" in words:
            self.config.four_letter_words = known
            return
        for word in words:
            if word not in known:
                self.warn(f"{self.at.key}: {word!r} is not a four-letter command and is left out")
        # Apache's own scripts depend on srvr, so it is always allowed.
        self.config.four_letter_words = known.intersection(["srvr", *words])

    def set_super_digest(self, value: str) -> None:
        if ":" not in value:
            self.warn(f"{self.at.key} is {value!r}, expected user:digest; no client can authenticate as that")
        self.config.super_digest = value

    def set_snapshot_compression(self, value: str) -> None:
        known = {"": PLAIN, "gz": GZIP, "snappy": SNAPPY}
        if value.lower() not in known:
            self.warn(f"{self.at.key} is {value!r}, expected gz or snappy; snapshots are not compressed, as in Apache")
        self.config.snapshot_compression = known.get(value.lower(), PLAIN)

    def set_election_algorithm(self, value: str) -> None:
        if self.integer(value, 0) != 3:
            self.fail(f"electionAlg is {value}, but 3 (fast leader election) is the only supported algorithm")

    def session_bound(self, value: str) -> int:
        """Parse a session timeout in milliseconds; -1 selects the default."""
        timeout = self.integer(value, -_INT_MAX)
        return timeout if timeout == -1 else self.at_least(timeout, 0)

    def set_bind_retries(self, value: str) -> None:
        number = decode_int(value)
        if number is None or not 0 <= number <= _INT_MAX:
            self.warn(f"{self.at.key} is {value!r}, expected a whole number from 0 to {_INT_MAX}; the default is used")
        else:
            self.config.election_port_bind_retries = number

    def set_admin_enabled(self, value: str) -> None:
        self.config.admin_enabled = self.boolean(value)

    def set_admin_port(self, value: str) -> None:
        number = decode_int(value)
        if number is None:
            self.warn(f"{self.at.key} is {value!r}, expected a port; the default is used")
        else:
            self.admin_port = self.port(str(number), 0)

    def set_command_url(self, value: str) -> None:
        if value and not value.startswith("/"):
            self.warn(f"{self.at.key} is {value!r}, expected a path; /{value} is used")
        path = value.strip("/")
        self.config.admin_command_url = f"/{path}" if path else ""

    def path(self, value: str) -> str:
        if not value:
            self.fail(f"{self.at.key} is empty, expected a folder")
        if not os.path.isabs(value):
            self.warn(f"{self.at.key} is relative, so it depends on where the member is started")
        return value

    # Checks that need the whole file

    def finish(self) -> None:
        config = self.config
        if not config.data_dir:
            raise ConfigError("dataDir is not set", self.file)
        config.data_log_dir = config.data_log_dir or config.data_dir
        self.at = Setting("", "", self.dynamic_file or self.file)
        config.ensemble = self.checked(self.members.build)
        self.finish_local_sessions()
        self.finish_sessions()
        self.finish_members()
        # A standalone server ignores db.autocreate=false, because in Apache that only keeps a member from voting.
        config.create_database |= config.standalone
        self.finish_client_addresses()
        self.finish_reconfig()
        self.finish_tls()
        self.finish_logins()
        self.finish_ports()

    def fail_at(self, key: str, message: str) -> NoReturn:
        self.at = self.seen.get(key, Setting(key, "", self.file))
        self.fail(message)

    def finish_local_sessions(self) -> None:
        config = self.config
        if config.read_only_mode_enabled:
            config.four_letter_words |= {"isro"}  # read-only clients send it
        if config.standalone or config.local_sessions:
            return
        if config.read_only_mode_enabled:
            message = "read-only mode serves no client without localSessionsEnabled=true, as in Apache"
            self.warn(message, self.seen["readonlymode.enabled"])
        if config.upgrade_local_sessions:
            self.ignore("it applies only with localSessionsEnabled=true", self.seen["localSessionsUpgradingEnabled"])

    def finish_sessions(self) -> None:
        config = self.config
        if config.min_session_timeout == -1:
            config.min_session_timeout = config.tick_time * 2
        if config.max_session_timeout == -1:
            config.max_session_timeout = config.tick_time * 20
        if config.min_session_timeout > config.max_session_timeout:
            key = "maxSessionTimeout" if "maxSessionTimeout" in self.seen else "minSessionTimeout"
            self.fail_at(
                key,
                f"minSessionTimeout ({config.min_session_timeout} ms) must not be larger than "
                f"maxSessionTimeout ({config.max_session_timeout} ms)",
            )

    def finish_members(self) -> None:
        config = self.config
        voters = len(config.ensemble.participants)
        observers = len(config.ensemble.servers) - voters
        for server in config.ensemble.servers:
            self.at = self.server_lines[server.id]
            if server.alternatives and not config.multi_address:
                self.fail(f"server.{server.id} has several addresses, which requires multiAddress.enabled=true")
            if config.reconfig_enabled and not server.quorum.bind_host:
                self.warn(
                    "with reconfigEnabled, all members use the leader's list; expected a host that they can reach"
                )
        if voters == 0 and not config.standalone_enabled:
            self.fail_at("standaloneEnabled", "standaloneEnabled is false, so there must be a server.N that votes")
        if observers and config.standalone:
            needed = "a participant" if voters == 0 else "more than one participant, or standaloneEnabled=false"
            raise ConfigError(f"observers require {needed}", self.file)
        self.finish_my_id()
        if config.extended_types_enabled and config.my_id > _MAX_TTL_SERVER_ID:
            self.fail_at("extendedTypesEnabled", "with extendedTypesEnabled the number in myid must be below 255")
        if config.standalone:
            if voters == 1:
                self.note("only one server is listed, so this member runs standalone")
            return
        if config.init_limit_ticks == 0:
            self.fail_at("initLimit", "initLimit is not set, which an ensemble needs")
        if config.sync_limit_ticks == 0:
            self.fail_at("syncLimit", "syncLimit is not set, which an ensemble needs")
        if voters == 2 and not config.ensemble.groups:
            self.note("two voting servers tolerate no failure; an ensemble needs three for that")
        elif voters % 2 == 0 and not config.ensemble.groups:
            self.note(f"{voters} voting servers tolerate no more failures than {voters - 1}")
        by_session_prefix: dict[int, int] = {}
        for server in config.ensemble.servers:
            other = by_session_prefix.setdefault(server.id & 0xFF, server.id)
            if other != server.id:
                self.note(
                    f"server.{other} and server.{server.id} generate the same session ids when they start in the same"
                    " millisecond: use numbers whose last eight bits differ"
                )
        myself = config.myself
        if myself is not None and self.configured_role not in (None, myself.peer_type):
            self.note(
                f"peerType is {self.configured_role}, but server.{myself.id} says {myself.peer_type}, which is used"
            )

    def finish_my_id(self) -> None:
        config = self.config
        file = os.path.join(config.data_dir, "myid")
        id_setting = self.my_id
        if self.exists(file):
            first = user_files.decode(self.read(file), file, any_bytes=True)[:64].splitlines()[:1]
            self.at = Setting("myid", first[0].strip() if first else "", file, 1)
            if id_setting is not None and id_setting.value and parse_int(id_setting.value) != parse_int(self.at.value):
                self.ignore(f"{file} exists and holds {self.at.value!r}", id_setting)
        elif id_setting is not None and (id_setting.value or not config.standalone):
            self.at = id_setting._replace(value=id_setting.value or "1")
        elif not config.standalone:
            raise ConfigError("the file is missing; it must hold this server's number", file)
        else:
            if len(config.ensemble.servers) == 1:
                config.my_id = config.ensemble.servers[0].id
            return
        number = parse_int(self.at.value)
        if number is None or not 0 <= number <= MAX_SERVER_ID:
            self.fail(f"{self.at.value!r} is not a server's number, expected 0 to {MAX_SERVER_ID}")
        config.my_id = number
        if config.standalone:
            return
        myid = self.at
        if config.ensemble.server(number) is None and config.reconfig_enabled:
            self.finish_unlisted()
        if config.myself is None:
            self.at = myid
            listed = ", ".join(str(server.id) for server in config.ensemble.servers)
            self.fail(f"server.{number} is not in {self.dynamic_file or self.file}, which lists {listed}")

    def finish_unlisted(self) -> None:
        """Find the ``server.N`` line of a member that has not been added yet, or was removed."""
        config, setting = self.config, self.seen.get(UNLISTED_KEY)
        if setting is not None:
            self.at = setting
            config.unlisted = self.checked(lambda: parse_server(UNLISTED_KEY, config.my_id, setting.value))
        else:
            lines = [stored.server(config.my_id) for stored in self.read_stored(self.file + NEXT_SUFFIX)]
            config.unlisted = next(iter(lines), None)
        self.server_lines[config.my_id] = self.at

    def finish_reconfig(self) -> None:
        """Read the configurations that ``dynamic_files`` has stored outside zoo.cfg and its dynamicConfigFile."""
        config = self.config
        if config.standalone:
            return
        listed, active_file = config.ensemble, os.path.join(config.data_dir, FALLBACK_ACTIVE)
        for stored in self.read_stored(active_file):
            if stored.version <= config.ensemble.version:
                continue
            if stored.reconfigured:
                if not config.reconfig_enabled:
                    self.fail(f"the file has {stored} after a reconfig, expected reconfigEnabled=true")
                self.check_addresses_unedited(listed, stored, active_file)
                config.overridden = config.ensemble
                self.note(f"the member list is out of date; {active_file} has {stored}, which is used")
                config.unlisted, config.ensemble, config.ensemble_file = config.myself, stored, active_file
                self.use_own_client_addresses()
            elif config.reconfig_enabled and stored.lines() == config.ensemble.lines():
                config.ensemble = stored  # Until the first reconfig, an edited list takes precedence.
        next_files = (self.file + NEXT_SUFFIX, os.path.join(config.data_dir, FALLBACK + NEXT_SUFFIX))
        if config.reconfig_enabled:
            newest = max([config.ensemble, *self.read_stored(*next_files)], key=lambda stored: stored.version)
            config.pending = None if newest is config.ensemble else newest
            if config.pending is not None and self.exists(next_files[1]):
                self.check_addresses_unedited(listed, config.pending, next_files[1])
        elif unfinished := next(filter(self.exists, next_files if self.dynamic_file else next_files[1:]), ""):
            raise ConfigError("a reconfiguration is not finished, expected reconfigEnabled=true", unfinished)

    def check_addresses_unedited(self, listed: Configuration, stored: Configuration, file: str) -> None:
        """Refuse edited server addresses that the member list in ``file`` would override.

        Otherwise a member that starts from a copy of the data would join the ensemble that the data was copied from.
        """
        for before in self.read_stored(os.path.join(self.config.data_dir, FALLBACK_GIVEN)):
            for server in listed.servers:
                used = stored.server(server.id)
                if used is None or _same_addresses(server, used) or _same_addresses(server, before.server(server.id)):
                    continue
                self.at = self.server_lines[server.id]
                self.fail(
                    f"server.{server.id} was changed to {server}, but {file} has {used} after a reconfig. If this is a"
                    " copy of the data, or the whole ensemble has moved, write the new lines into that file too. To"
                    " move one member of a running ensemble, restore the line and run"
                    f" `quorate member add {server.id} --zookeeper --user super --peer {server.quorum}:"
                    f"{server.election_addresses[0].port}`"
                )

    def use_own_client_addresses(self) -> None:
        config, myself = self.config, self.config.myself
        assert myself is not None
        config.client_address = myself.client or config.client_address
        config.secure_address = myself.secure or config.secure_address

    def finish_client_addresses(self) -> None:
        config, myself = self.config, self.config.myself
        config.client_address = self.merge_address(
            "clientPort", self.client_host, self.client_port, None if myself is None else myself.client
        )
        # Port 0 disables the port, because clients could not find an ephemeral one.
        config.secure_address = self.merge_address(
            "secureClientPort", self.secure_host, self.secure_port or None, None if myself is None else myself.secure
        )
        if config.client_address is None and config.secure_address is None:
            self.note("clientPort is not set, so no client can connect")

    def merge_address(self, key: str, host: str | None, port: int | None, dynamic: Address | None) -> Address | None:
        """Merge the address from ``key`` with the one in this server's line (``dynamic``). They must not conflict."""
        static = None if port is None else Address(host or WILDCARD, port)
        if static is None and host is not None and key not in self.seen:
            self.fail_at(f"{key}Address", f"{key}Address is set but {key} is not")
        if dynamic is None or static is None:
            return dynamic or static
        if static.port not in (0, dynamic.port) or static.host not in (WILDCARD, "::", dynamic.host):
            self.at = self.server_lines[self.config.my_id]
            self.fail(f"server.{self.config.my_id} names the client address {dynamic}, but {key} names {static}")
        return dynamic

    def finish_tls(self) -> None:
        config = self.config
        from_reconfig = config.ensemble.reconfigured and not self.secure_port
        key_store = any(setting.key == "ssl.keyStore.location" for setting in self.tls_settings)
        if config.secure_address is not None and from_reconfig and not key_store:
            # Warn instead of failing, because only another reconfig can correct the server.N line, and a reconfig needs
            # running members.
            self.note(f"the TLS port {config.secure_address} stays closed, because ssl.keyStore.location is not set")
            config.secure_address = None
        for_clients = config.secure_address is not None or config.port_unification
        config.secure = self.port_with_tls(_CLIENT_TLS, for_clients)
        for_members = not config.standalone and (config.ssl_quorum or config.quorum_port_unification)
        for_admin = config.admin_enabled and (config.admin_https or config.admin_port_unification)
        config.members_tls = self.port_with_tls(_MEMBER_TLS, for_members or for_admin)

    def finish_logins(self) -> None:
        config = self.config
        providers = {setting.value: key for key, setting in self.seen.items() if key.startswith("authProvider.")}
        schemes: dict[str, str] = {}
        if config.secure is not None or X509_PROVIDER in providers:
            schemes["x509"] = providers.get(X509_PROVIDER, "secureClientPort")
        if sasl.SASL_PROVIDER in providers:
            schemes["sasl"] = providers[sasl.SASL_PROVIDER]

        config.logins = sasl.read(
            self.login_settings,
            schemes,
            config.standalone,
            self.read,
            self.fail_at,
            lambda key, message: self.warn(message, self.seen[key]),
        )
        if config.logins.clients is None:
            for key in sasl.CLIENT_KEYS:
                if key in self.seen:
                    self.ignore("it applies only with SASL for clients", self.seen[key])

    def port_with_tls(self, kind: _TlsKeys, enabled: bool) -> TlsSettings | None:
        settings = [
            setting for setting in self.tls_settings if setting.key in kind.supported or setting.key in kind.unsupported
        ]
        for setting in settings:
            self.at = setting
            if not enabled:
                self.ignore(f"it applies only with {kind.needed}")
            elif setting.key in kind.unsupported:
                self.set_unsupported(kind.unsupported[setting.key])
        if not enabled:
            return None

        def fail(key: str, message: str) -> NoReturn:
            for required_by in (key, *kind.switches):
                if required_by in self.seen:
                    self.fail_at(required_by, message)
            self.at = self.server_lines[self.config.my_id]
            self.fail(message)

        return tls.read({setting.key: setting.value for setting in settings}, fail, kind.prefix)

    def finish_ports(self) -> None:
        self.config.admin_address = Address(self.admin_host, self.admin_port)
        name = self.metrics_provider
        if name == PROMETHEUS_PROVIDER:
            self.at = self.seen.get("metricsProvider.httpPort", self.at)
            self.config.metrics_address = Address(self.metrics_host, self.port(self.metrics_port, 0))
        elif name and name not in _QUIET_PROVIDERS:
            self.fail_at(
                "metricsProvider.className",
                f"{name} is not a supported metrics provider; expected {PROMETHEUS_PROVIDER}",
            )


class _TlsKeys(NamedTuple):
    """The zoo.cfg keys of one kind of TLS port. ``switches`` are the keys that enable the port."""

    prefix: str
    supported: frozenset[str]
    unsupported: dict[str, Unsupported]
    switches: tuple[str, ...]
    needed: str
    """The text that names the switches in a warning."""


_CLIENT_TLS = _TlsKeys(
    tls.CLIENTS,
    tls.CLIENT_KEYS,
    CLIENT_TLS_UNSUPPORTED,
    ("secureClientPort", "client.portUnification"),
    "secureClientPort",
)
_MEMBER_TLS = _TlsKeys(
    tls.MEMBERS,
    tls.MEMBER_KEYS,
    MEMBER_TLS_UNSUPPORTED,
    ("sslQuorum", "portUnification", "admin.forceHttps", "admin.portUnification"),
    "sslQuorum or admin.forceHttps",
)
_TLS = (_CLIENT_TLS, _MEMBER_TLS)

_Setter = Callable[[_Parser, str], None]


def _field(name: str, convert: Callable[[_Parser, str], object]) -> _Setter:
    """Return the setter of a key that maps to one field of the configuration."""

    def setter(parser: _Parser, value: str) -> None:
        setattr(parser.config, name, convert(parser, value))

    return setter


def _deferred(name: str, convert: Callable[[_Parser, str], object]) -> _Setter:
    """Return the setter of a key that the parser keeps until the whole file is read."""

    def setter(parser: _Parser, value: str) -> None:
        setattr(parser, name, convert(parser, value))

    return setter


def _number(low: int, high: int = _INT_MAX) -> Callable[[_Parser, str], int]:
    return lambda parser, value: parser.integer(value, low, high)


def _property(
    name: str,
    low: int,
    high: int = _INT_MAX,
    unit: int = 1,
    read: Callable[[str], int | None] = decode_int,
) -> _Setter:
    """Return the setter of a numeric Java property.

    A malformed value leaves the default, and a value below ``low`` is raised to it.
    """

    def setter(parser: _Parser, value: str) -> None:
        number = read(value)
        if number is None or not -high - 1 <= number <= high:
            parser.warn(f"{parser.at.key} is {value!r}, expected a whole number up to {high}; the default is used")
        else:
            setattr(parser.config, name, parser.at_least(number, low) * unit)

    return setter


def _text(parser: _Parser, value: str) -> str:
    if not value:
        parser.fail(f"{parser.at.key} is empty")
    return value


def _same_addresses(line: ServerSpec, other: ServerSpec | None) -> bool:
    """Return whether two lines have the same quorum and election addresses. A wildcard in ``line`` is any host."""
    ours = (*line.quorum_addresses, *line.election_addresses)
    theirs = () if other is None else (*other.quorum_addresses, *other.election_addresses)
    return len(ours) == len(theirs) and all(
        one.port == two.port and one.host in (two.host, WILDCARD, "::") for one, two in zip(ours, theirs, strict=True)
    )


def _host(parser: _Parser, value: str) -> str:
    if not value:
        parser.warn(f"{parser.at.key} is empty, which Java takes as 127.0.0.1, as does Quorate")
        return "127.0.0.1"
    return value.removeprefix("[").removesuffix("]")


_SUPPORTED: dict[str, _Setter] = {
    #: The directory for snapshots. It is required.
    "dataDir": _field("data_dir", _Parser.path),
    #: Whether a start creates missing directories. `false` guards against [empty
    #: directories](docs/servers/zookeeper.md#empty-directories).
    "datadir.autocreate": _field("create_folders", _Parser.boolean),
    #: Whether a member with an [empty database](docs/servers/zookeeper.md#empty-directories) may vote without the file
    #: `initialize`.
    "db.autocreate": _field("create_database", _Parser.boolean),
    #: The directory for the log. Default: the value of `dataDir`.
    "dataLogDir": _field("data_log_dir", _Parser.path),
    #: A tick, in milliseconds.
    "tickTime": _field("tick_time", _number(1)),
    #: The number of ticks that a follower or observer may take to synchronize with the leader. Default: none, and an
    #: ensemble requires it.
    "initLimit": _field("init_limit_ticks", _number(0)),
    #: The number of ticks that a follower or observer may take to respond. Default: none, and an ensemble requires it.
    "syncLimit": _field("sync_limit_ticks", _number(0)),
    #: The number of ticks that a follower or observer may take to connect to the leader. 0 means `initLimit`.
    "connectToLearnerMasterLimit": _field("connect_to_leader_limit_ticks", _number(0)),
    #: `participant` or `observer`. If the member's `server.N` line differs, that line applies.
    "peerType": _deferred("configured_role", _Parser.peer_type),
    #: The version of the member list, in hexadecimal.
    "version": _Parser.set_member,
    #: Whether clients may [change the members](docs/servers/zookeeper.md#changing-the-members).
    "reconfigEnabled": _field("reconfig_enabled", _Parser.strict_boolean),
    #: This member's own `server.N` value, while the member list lacks it. See [Changing the
    #: members](docs/servers/zookeeper.md#changing-the-members).
    UNLISTED_KEY: lambda parser, value: None,  # read by finish_unlisted, when the member's id is known
    #: Whether a `server.N` line may have several quorum and election addresses.
    "multiAddress.enabled": _field("multi_address", _Parser.strict_boolean),
    #: The election algorithm. Only 3 is supported. Default: `3`.
    "electionAlg": _Parser.set_election_algorithm,
    #: `false` makes a single server an ensemble.
    "standaloneEnabled": _field("standalone_enabled", _Parser.strict_boolean),
    #: Whether to listen for members on every interface.
    "quorumListenOnAllIPs": _field("quorum_listen_on_all_ips", _Parser.strict_boolean),
    #: The retries of the election port, one per second, before the member exits with status 75. In Kubernetes, where a
    #: host name may not resolve at first, set 0 to retry without a limit. Default: `3`.
    "electionPortBindRetry": _Parser.set_bind_retries,
    #: The file that holds the `server.N`, `group.G` and `weight.N` lines instead of zoo.cfg.
    "dynamicConfigFile": _deferred("dynamic_file", _text),
    #: The port for clients.
    "clientPort": _deferred("client_port", lambda parser, value: parser.port(value, 0)),
    #: The address of `clientPort`. Default: all addresses.
    "clientPortAddress": _deferred("client_host", _host),
    #: The port for [clients with TLS](docs/servers/zookeeper.md#tls).
    "secureClientPort": _deferred("secure_port", lambda parser, value: parser.port(value, 0)),
    #: The address of `secureClientPort`. Default: all addresses.
    "secureClientPortAddress": _deferred("secure_host", _host),
    #: Whether members connect to each other with [TLS](docs/servers/zookeeper.md#tls).
    "sslQuorum": _field("ssl_quorum", _Parser.strict_boolean),
    #: Whether the ports for members accept connections both with and without TLS.
    "portUnification": _field("quorum_port_unification", _Parser.strict_boolean),
    #: Whether `clientPort` also accepts clients with TLS.
    "client.portUnification": _field("port_unification", _Parser.boolean),
    #: A certificate subject that bypasses all ACLs.
    "X509AuthenticationProvider.superUser": _field("x509_super_user", lambda parser, value: value or None),
    #: The number of connections that may wait to be accepted. With -1, Quorate uses 4096.
    "clientPortListenBacklog": _field("client_port_listen_backlog", _number(-_INT_MAX)),
    #: The connection limit of each client address. 0 means no limit.
    "maxClientCnxns": _field("max_client_connections", _number(-_INT_MAX)),
    #: The shortest session timeout, in milliseconds. -1 means 2 ticks.
    "minSessionTimeout": _field("min_session_timeout", _Parser.session_bound),
    #: The longest session timeout, in milliseconds. -1 means 20 ticks.
    "maxSessionTimeout": _field("max_session_timeout", _Parser.session_bound),
    #: Only the client's own member knows a new session, so it costs no transaction. Set this key on every member. Such
    #: a session expires when its client moves or its member takes part in an election, and its first read may miss
    #: recent writes.
    "localSessionsEnabled": _field("local_sessions", _Parser.strict_boolean),
    #: Whether a local session becomes global when it creates an ephemeral node. Otherwise, it cannot own one.
    "localSessionsUpgradingEnabled": _field("upgrade_local_sessions", _Parser.strict_boolean),
    #: With `localSessionsEnabled=true`, a member without a quorum serves reads to clients that allow read-only mode.
    #: The data may be stale, but it is always committed, unlike Apache's.
    "readonlymode.enabled": _field("read_only_mode_enabled", _Parser.boolean),
    #: The longest request, in bytes.
    "jute.maxbuffer": _property("max_buffer", 1024),
    #: The number of outstanding requests above which clients are throttled.
    "globalOutstandingLimit": _property("global_outstanding_limit", 1),
    #: Whether a leader accepts clients. Default: `yes`.
    "leaderServes": _field("leader_serves", lambda parser, value: parser.yes(value, otherwise=True)),
    #: The enabled four-letter words, or `*`. `srvr` is always enabled. Default: `srvr`.
    "4lw.commands.whitelist": _Parser.set_four_letter_words,
    #: The number of transactions that triggers a snapshot.
    "snapCount": _property("snap_count", 2),
    #: The size of the log, in KiB, that triggers a snapshot. Default: 196608, or more for a large tree.
    "snapSizeLimitInKb": _property("snap_size_limit", -_LONG_MAX, _LONG_MAX, unit=1024),
    #: `true` lets a member start if it has a log but no snapshot.
    "snapshot.trust.empty": _field("trust_empty_snapshot", _Parser.boolean),
    #: The compression of snapshots: `gz` or `snappy`.
    "snapshot.compression.method": _Parser.set_snapshot_compression,
    #: The KiB by which a log file grows.
    "preAllocSize": _property("preallocate", 0, 1 << 30, unit=1024, read=parse_int),
    #: The number of snapshots that a purge keeps.
    "autopurge.snapRetainCount": _field(
        "purge_snapshots_kept",
        lambda parser, value: parser.at_least(parser.integer(value, -_INT_MAX), _MIN_SNAPSHOTS_KEPT),
    ),
    #: The hours between purges, or a time with a unit, such as `30m`. **With 0, old files accumulate.** Default: `0`.
    "autopurge.purgeInterval": _Parser.set_purge_interval,
    #: The transactions that are kept in memory for followers and observers that reconnect.
    "commitLogCount": _property("commit_log_count", _MIN_COMMIT_LOG, read=parse_int),
    #: **With `no`, a machine's crash loses acknowledged writes.** Default: `yes`.
    "forceSync": _field("force_sync", lambda parser, value: parser.yes(value, otherwise=True)),
    #: A disk sync that takes longer than this is logged.
    "fsync.warningthresholdms": _property("fsync_warning_threshold", 0, _LONG_MAX),
    #: Whether members compare digests of the tree.
    "digest.enabled": _field("digest_enabled", _Parser.boolean),
    #: Enables TTL nodes.
    "extendedTypesEnabled": _field("extended_types_enabled", _Parser.boolean),
    #: Enforces hard quotas.
    "enforceQuota": _field("enforce_quota", _Parser.boolean),
    #: `false` lists children [unsorted](docs/servers/compatibility.md#safeguards).
    "quorate.safeguards": _field("safeguards", _Parser.boolean),
    #: `yes` disables ACLs. Default: `no`.
    "skipACL": _field("skip_acl", lambda parser, value: parser.yes(value, otherwise=False)),
    #: The `user:digest` that bypasses ACLs.
    "DigestAuthenticationProvider.superDigest": _Parser.set_super_digest,
    #: How often empty container znodes are removed.
    "znode.container.checkIntervalMs": _property("container_check_interval", 1),
    #: How long a container that never had a child is kept.
    "znode.container.maxNeverUsedIntervalMs": _property("container_never_used_ms", 0, _LONG_MAX),
    #: The limit on the reads in one `multiRead`.
    "multiRead.maxOps": _property("multi_read_max_ops", -_INT_MAX),
    #: The size limit of the response to a `multiRead`.
    "multiRead.maxResponseBytes": _property("multi_read_max_bytes", -_LONG_MAX, _LONG_MAX),
    #: Runs the admin server, with its [privileged commands](docs/servers/zookeeper.md#privileged-admin-commands).
    #: Default: `false`.
    "admin.enableServer": _Parser.set_admin_enabled,
    #: Whether the command `snapshot` is enabled.
    "admin.snapshot.enabled": _field("admin_snapshot", _Parser.boolean),
    #: Whether the command `restore` is enabled.
    "admin.restore.enabled": _field("admin_restore", _Parser.boolean),
    #: The minimum time between two calls of `snapshot`, or two calls of `restore`. Default: 300 for `snapshot`, 300000
    #: for `restore`.
    "admin.rateLimiterIntervalInMS": _property("admin_rate_limit", 0, read=parse_int),
    #: Whether the admin server accepts only HTTPS. It uses the `ssl.quorum.…` keys.
    "admin.forceHttps": _field("admin_https", _Parser.boolean),
    #: Whether the admin server accepts both HTTP and HTTPS.
    "admin.portUnification": _field("admin_port_unification", _Parser.boolean),
    #: Whether the admin server's HTTPS clients need a certificate.
    "admin.needClientAuth": _field("admin_client_auth", _Parser.boolean),
    #: The address of the admin server.
    "admin.serverAddress": _deferred("admin_host", _host),
    #: The port of the admin server. Default: `8080`.
    "admin.serverPort": _Parser.set_admin_port,
    #: The path of the admin server's commands. Default: `/commands`.
    "admin.commandURL": _Parser.set_command_url,
    #: The milliseconds after which the admin server closes an idle connection.
    "admin.idleTimeout": _property("admin_idle_timeout", -_INT_MAX),
    #: `org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider` opens a port for metrics.
    "metricsProvider.className": _deferred("metrics_provider", _text),
    #: The address of the port for metrics.
    "metricsProvider.httpHost": _deferred("metrics_host", _host),
    #: The port for metrics.
    "metricsProvider.httpPort": _deferred("metrics_port", lambda parser, value: value),
}
"""The setter of each supported key. scripts/settings_reference.py copies the ``#:`` comments into the manual."""

KEYS = frozenset(
    [*UNSUPPORTED, *_SUPPORTED, *sasl.KEYS, *[key for kind in _TLS for key in (*kind.supported, *kind.unsupported)]]
)
"""All keys that Apache knows, except the families such as ``server.N``."""
FOLDER_KEYS = ("dataDir", "dataLogDir")
FILE_KEYS = re.compile(rf"ssl\..*\.(location|passwordPath)|dynamicConfigFile|{re.escape(sasl.FILE)}")
"""The keys that name a path. ``compose`` confines them to the member's folder."""
