"""Builds a member's configuration from environment variables, as the start scripts of ZooKeeper's images do.

The variables select one of three images: the official ``zookeeper``, ``bitnami/zookeeper`` or
``confluentinc/cp-zookeeper``. That image's names and defaults apply. Nothing is written to disk. Errors and warnings
name the variable. An unsupported variable causes a warning, or an error if it concerns security or the ensemble's
members.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from typing import NamedTuple

from quorate.common import mounts
from quorate.common.settings import JAVA_OPTIONS, IgnoredSettings, Setting, did_you_mean
from quorate.errors import ConfigError
from quorate.servers.zookeeper.config import parser, sasl
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.config.unsupported_keys import OFF

ADMIN_SERVER = {"admin.enableServer": "true", "admin.snapshot.enabled": "false", "admin.restore.enabled": "false"}
"""The settings for an admin server that the user has not asked for. It can neither copy nor replace the data."""
_SOURCE = "the environment"
_LOCAL_FOLDER = "zookeeper-data"
_SCRIPTS = ("java.env", "zookeeper-env.sh")
"""The files in the configuration folder that Apache's start script runs. They often turn on authentication."""
_NOT_RUN = "scripts are not run; move its -D properties to the variable JVMFLAGS"
_PROPERTIES = (parser.PREFIX, sasl.FILE, "jute.maxbuffer", "readonlymode.enabled", "znode.container.")
"""The prefixes of the system properties that ZooKeeper reads."""
_LOGGING = ("zookeeper.log.", "zookeeper.root.")
"""The prefixes of the properties for Java's logging library."""
_LOGGING_VARIABLE = re.compile(r"ZOO(KEEPER)?_(LOG_(DIR|FILE|LEVEL)|(TOOLS_)?LOG4J_\w+)")
_SERVICE_LINK = re.compile(r".*_(SERVICE_(HOST|PORT)(_\w+)?|PORT_\d+_TCP\w*)=.*|.*=tcp://.*")
"""Matches ``NAME=value`` of the variables that Kubernetes sets for a service, which may be named zookeeper."""
_UNSAFE_TO_IGNORE = re.compile(
    r"AUTH|SASL(?!_ENABLED$)|SSL|TLS|SECURE|PASSWORD|USER|SERVERS|GROUPS|WEIGHTS", re.IGNORECASE
)
"""Matches the names of variables for security or membership.

ZOOKEEPER_SASL_ENABLED is excluded, because it only concerns a probe.
"""


class _Variables:
    """The environment. It records which variables were used, and treats an empty one as unset, as the images do."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self.values = {
            name: value.strip()
            for name, value in sorted(environ.items())
            if value.strip() and not _SERVICE_LINK.fullmatch(f"{name}={value}")
        }
        self.known: set[str] = set()

    def get(self, name: str, default: str = "") -> str:
        self.known.add(name)
        return self.values.get(name, default)

    def is_on(self, name: str, default: str = "no") -> bool:
        value = self.get(name, default).lower()
        if value not in ("yes", "true", "1", *OFF):
            raise ConfigError(f"found {value!r}, expected yes or no", name)
        return value not in OFF

    def settings(self, keys: Mapping[str, str]) -> Iterator[Setting]:
        """Yield a setting for each variable that is set. ``keys`` maps variable names to zoo.cfg keys."""
        for name, key in keys.items():
            if value := self.get(name):
                yield Setting(key, value, name)

    def lines(self, name: str) -> Iterator[Setting]:
        """Yield the settings in a variable that holds zoo.cfg lines, separated by whitespace."""
        for number, word in enumerate(self.get(name).split(), 1):
            key, equals, value = word.partition("=")
            if not key or not equals:
                raise ConfigError(f"entry {number} has no '=', expected KEY=VALUE entries separated by spaces", name)
            yield Setting(key, value, name)


_COMMON_KEYS = {
    "ZOO_TICK_TIME": "tickTime",
    "ZOO_INIT_LIMIT": "initLimit",
    "ZOO_SYNC_LIMIT": "syncLimit",
    "ZOO_MAX_CLIENT_CNXNS": "maxClientCnxns",
    "ZOO_4LW_COMMANDS_WHITELIST": "4lw.commands.whitelist",
}
_OFFICIAL_KEYS = {
    **_COMMON_KEYS,
    "ZOO_AUTOPURGE_PURGEINTERVAL": "autopurge.purgeInterval",
    "ZOO_AUTOPURGE_SNAPRETAINCOUNT": "autopurge.snapRetainCount",
    "ZOO_STANDALONE_ENABLED": "standaloneEnabled",
    "ZOO_ADMINSERVER_ENABLED": "admin.enableServer",
}
_BITNAMI_KEYS = {
    **_COMMON_KEYS,
    "ZOO_PORT_NUMBER": "clientPort",
    "ZOO_ADMIN_SERVER_ADDRESS": "admin.serverAddress",
    "ZOO_ADMIN_SERVER_PORT_NUMBER": "admin.serverPort",
    "ZOO_PROMETHEUS_METRICS_PORT_NUMBER": "metricsProvider.httpPort",
    "ZOO_AUTOPURGE_INTERVAL": "autopurge.purgeInterval",
    "ZOO_AUTOPURGE_RETAIN_COUNT": "autopurge.snapRetainCount",
    "ZOO_MAX_CNXNS": "maxCnxns",
    "ZOO_MAX_SESSION_TIMEOUT": "maxSessionTimeout",
    "ZOO_PEER_TYPE": "peerType",
    "ZOO_PRE_ALLOC_SIZE": "preAllocSize",
    "ZOO_SNAPCOUNT": "snapCount",
}
_BITNAMI_SWITCHES = {
    "ZOO_ENABLE_ADMIN_SERVER": "admin.enableServer",
    "ZOO_LISTEN_ALLIPS_ENABLED": "quorumListenOnAllIPs",
    "ZOO_RECONFIG_ENABLED": "reconfigEnabled",
    "ZOO_TLS_QUORUM_ENABLE": "sslQuorum",
}
_BITNAMI_STORES = {
    "KEYSTORE_FILE": "keyStore.location",
    "KEYSTORE_PASSWORD": "keyStore.password",
    "KEYSTORE_TYPE": "keyStore.type",
    "TRUSTSTORE_FILE": "trustStore.location",
    "TRUSTSTORE_PASSWORD": "trustStore.password",
    "TRUSTSTORE_TYPE": "trustStore.type",
}
_BITNAMI_TLS = {
    **{f"ZOO_TLS_CLIENT_{name}": f"ssl.{key}" for name, key in _BITNAMI_STORES.items()},
    **{f"ZOO_TLS_QUORUM_{name}": f"ssl.quorum.{key}" for name, key in _BITNAMI_STORES.items()},
    "ZOO_TLS_CLIENT_AUTH": "ssl.clientAuth",
    "ZOO_TLS_QUORUM_CLIENT_AUTH": "ssl.quorum.clientAuth",
}


def _official(variables: _Variables) -> Iterator[Setting]:
    yield from variables.settings(_OFFICIAL_KEYS)
    if variables.get("ZOO_SERVERS"):
        yield from variables.lines("ZOO_SERVERS")
    elif variables.get("ZOO_STANDALONE_ENABLED").lower() == "false":
        yield Setting("server.1", "localhost:2888:3888;2181", "ZOO_STANDALONE_ENABLED")
    else:
        yield Setting("clientPort", "2181", _SOURCE)
    yield from variables.lines("ZOO_CFG_EXTRA")


def _bitnami(variables: _Variables) -> Iterator[Setting]:
    for name in ("ZOO_ENABLE_AUTH", "ZOO_ENABLE_QUORUM_AUTH"):
        if variables.is_on(name):
            raise ConfigError(f"is not supported; name a JAAS file with -D{sasl.FILE}=FILE in JVMFLAGS instead", name)
    yield from variables.settings(_BITNAMI_KEYS)
    for name, key in _BITNAMI_SWITCHES.items():
        if variables.get(name):
            yield Setting(key, str(variables.is_on(name)).lower(), name)
    if variables.is_on("ZOO_ENABLE_PROMETHEUS_METRICS"):
        yield Setting("metricsProvider.className", parser.PROMETHEUS_PROVIDER, "ZOO_ENABLE_PROMETHEUS_METRICS")
    if variables.is_on("ZOO_TLS_CLIENT_ENABLE"):
        yield Setting("secureClientPort", "3181", "ZOO_TLS_CLIENT_ENABLE")
        yield from variables.settings({"ZOO_TLS_PORT_NUMBER": "secureClientPort"})
    yield from variables.settings(_BITNAMI_TLS)
    for position, entry in enumerate(re.findall(r"[^\s,;]+", variables.get("ZOO_SERVERS")), 1):
        address, _, number = entry.partition("::")
        yield Setting(f"server.{number or position}", address, "ZOO_SERVERS")
    names = [name for name in variables.values if name.startswith("ZOO_CFG_") and name != "ZOO_CFG_EXTRA"]
    yield from variables.settings({name: name.removeprefix("ZOO_CFG_").replace("_", ".") for name in names})


def _confluent(variables: _Variables) -> Iterator[Setting]:
    """Yield the settings from the variables of Confluent's image.

    After ``ZOOKEEPER_``, a variable's name is the zoo.cfg key in upper case, with underscores between the words.
    """
    keys = {re.sub(r"[._-]", "", key).upper(): key for key in parser.KEYS - {"dataDir", "dataLogDir", "version"}}
    for name in variables.values:
        rest = name.removeprefix("ZOOKEEPER_")
        if rest == name:
            continue
        if rest.startswith("AUTH_PROVIDER_"):
            yield Setting(f"authProvider.{rest.removeprefix('AUTH_PROVIDER_').lower()}", variables.get(name), name)
        elif key := keys.get(rest.replace("_", "")):
            yield Setting(key, variables.get(name), name)
    for number, address in enumerate(re.findall(r"[^\s;]+", variables.get("ZOOKEEPER_SERVERS")), 1):
        yield Setting(f"server.{number}", address, "ZOOKEEPER_SERVERS")


class _Image(NamedTuple):
    """The conventions of one image.

    Attributes:
        my_id: The variable with the member's id.
        folders: The dataDir and, if it differs, the dataLogDir.
    """

    name: str
    my_id: str
    folders: tuple[str, ...]
    defaults: Mapping[str, str]
    settings: Callable[[_Variables], Iterator[Setting]]


_OFFICIAL = _Image(
    "zookeeper", "ZOO_MY_ID", ("/data", "/datalog"), {"tickTime": "2000", "initLimit": "5", "syncLimit": "2"}, _official
)
_BITNAMI = _Image(
    "bitnami/zookeeper",
    "ZOO_SERVER_ID",
    ("/bitnami/zookeeper/data",),
    {
        "clientPort": "2181",
        "tickTime": "2000",
        "initLimit": "10",
        "syncLimit": "5",
        "maxSessionTimeout": "40000",
        "4lw.commands.whitelist": "srvr, mntr",
    },
    _bitnami,
)
_CONFLUENT = _Image(
    "cp-zookeeper",
    "ZOOKEEPER_SERVER_ID",
    ("/var/lib/zookeeper/data", "/var/lib/zookeeper/log"),
    {"initLimit": "10", "syncLimit": "5"},
    _confluent,
)
_BITNAMI_CONF = "/opt/bitnami/zookeeper/conf"
_CONFLUENT_FILE = "/etc/kafka/zookeeper.properties"
"""The configuration file that Confluent's image generates from its variables.

If the file exists without those variables, it is meant for a custom container command. ``_mounted_file`` then raises
an error instead of ignoring the file, unless there is also a zoo.cfg.
"""


def parse(
    environ: Mapping[str, str],
    read: Callable[[str], bytes],
    exists: Callable[[str], bool],
    strict: bool = False,
) -> MemberConfig:
    """Return the configuration that the variables describe. Without any, it is a standalone server on port 2181.

    ``ZOO_CONF_DIR`` is set in the image. A zoo.cfg there replaces all variables except the id and the Java options.
    Without ``ZOO_CONF_DIR``, the default data folder is ``zookeeper-data`` in the working directory.

    Args:
        environ: The environment variables.
        read: Returns the contents of a file.
        exists: Returns whether a path exists.
        strict: Whether a variable or key without effect is an error.

    Raises:
        ConfigError: A variable or a file is invalid.
    """
    ignored = IgnoredSettings(strict)
    file, settings, my_id = read_settings(environ, read, exists, ignored)
    is_in_image = bool(environ.get("ZOO_CONF_DIR"))
    if is_in_image and file == _SOURCE and all(setting.key != "admin.enableServer" for setting in settings):
        # The original images run the admin server by default, and health checks call it.
        settings = _last(chain((Setting(key, value, _SOURCE) for key, value in ADMIN_SERVER.items()), settings))
    config = parser.from_settings(settings, file, read, exists, ignored, my_id)
    if is_in_image:
        usual = [folder for each in (_OFFICIAL, _BITNAMI, _CONFLUENT) for folder in each.folders]
        config.warnings += mounts.missed_volumes((config.data_dir, config.data_log_dir), usual, read, exists)
    return config


def read_settings(
    environ: Mapping[str, str],
    read: Callable[[str], bytes],
    exists: Callable[[str], bool],
    ignored: IgnoredSettings,
    image_name: str = "",
) -> tuple[str, list[Setting], Setting]:
    """Return the origin of the settings, the settings and the member's id, for :func:`parse`. Raises ConfigError.

    ``image_name`` is the image for which the variables were written, if it is known.
    """
    variables = _Variables(environ)
    image = _image(variables.values, image_name)
    if not variables.is_on("ALLOW_ANONYMOUS_LOGIN", "yes"):
        raise ConfigError("only yes is supported; require logins with enforce.auth.enabled", "ALLOW_ANONYMOUS_LOGIN")
    my_id = Setting("myid", variables.get(image.my_id), image.my_id)
    if path := variables.get("JVMFLAGS_FILE"):
        variables.values["JVMFLAGS"] = read(path).decode("latin-1")
    mounted = _mounted_file(image, variables, read, exists)
    if mounted:
        file = mounted
        settings = _from_file(file, variables, read)
    else:
        file = _SOURCE
        if image is _BITNAMI and mounts.is_on_volume(image.folders[0], read, exists):
            folder = variables.values.pop("ZOO_DATA_DIR", image.folders[0])  # Bitnami's image overwrites it
            if os.path.normpath(folder) != image.folders[0]:
                reason = f"has no effect: the volume at {image.folders[0]} is used"
                ignored.add(Setting("ZOO_DATA_DIR", folder, _SOURCE), reason)
        settings = _last(_generated(image, variables, _folders(image, variables, read, exists)))
    has_servers = any(setting.key.startswith(("server.", "dynamicConfigFile")) for setting in settings)
    for name, value in variables.values.items():
        if name.startswith(("ZOO_", "ZOOKEEPER_")) and name not in variables.known:
            reason = f"{file} is used instead" if mounted else f"Quorate does not read it for the {image.name} image"
            reason += "" if mounted else did_you_mean(name, variables.known)
            if _LOGGING_VARIABLE.fullmatch(name):
                reason = "Quorate logs to standard error; see --log-level"
            unsafe = _UNSAFE_TO_IGNORE.search(value if name == "ZOO_CFG_EXTRA" else name) and value.lower() not in OFF
            if unsafe and not (name == "ZOO_SERVERS" and has_servers):
                raise ConfigError(f"is refused, because ignoring it would be unsafe: {reason}", name)
            ignored.add(Setting(name, value, _SOURCE), f"has no effect: {reason}")
    return file, settings, my_id


def _mounted_file(
    image: _Image, variables: _Variables, read: Callable[[str], bytes], exists: Callable[[str], bool]
) -> str:
    """Return the path of zoo.cfg, or an empty string. Raises ConfigError if a configuration file would be ignored."""
    conf = variables.get("ZOO_CONF_DIR")
    folder = variables.get("ZOOCFGDIR", conf)
    if not folder:
        return ""
    if scripts := [*_scripts(folder, read, exists), *_scripts(_BITNAMI_CONF, read, exists)]:
        raise ConfigError(_NOT_RUN, scripts[0])
    named = os.path.normpath(os.path.join(folder, variables.get("ZOOCFG", "zoo.cfg")))
    if named != os.path.normpath(f"{conf}/zoo.cfg") and not exists(named):
        raise ConfigError("there is no such file, but ZOOCFGDIR or ZOOCFG names it", named)
    found = next(filter(exists, (named, f"{_BITNAMI_CONF}/zoo.cfg")), "")
    if not found and image is not _CONFLUENT and exists(_CONFLUENT_FILE):
        raise ConfigError(
            f"is not read; pass it as the argument of quorate zookeeper, or mount it as {named}", _CONFLUENT_FILE
        )
    return found


def load(file: str | None, strict: bool = False) -> MemberConfig:
    """Load the zoo.cfg at ``file``. If ``file`` is None, use the environment variables. Raises ConfigError."""
    if file is None:
        return parse(os.environ, parser.read_file, os.path.exists, strict)
    return parse_file(file, os.environ, parser.read_file, os.path.exists, strict)


def parse_file(
    file: str,
    environ: Mapping[str, str],
    read: Callable[[str], bytes],
    exists: Callable[[str], bool],
    strict: bool = False,
) -> MemberConfig:
    """Like :func:`parse`, for the zoo.cfg ``file``.

    As with ``zkServer.sh``, the only variables that apply are the Java options.
    """
    ignored = IgnoredSettings(strict)
    for script in _scripts(os.path.dirname(file), read, exists):
        ignored.add(Setting("-D", "", script), _NOT_RUN)
    return parser.from_settings(_from_file(file, _Variables(environ), read), file, read, exists, ignored)


def _from_file(file: str, variables: _Variables, read: Callable[[str], bytes]) -> list[Setting]:
    """Return the settings of a zoo.cfg, and the Java properties that it does not override."""
    written = parser.file_settings(read(file), file)
    keys = {setting.key.removeprefix(parser.PREFIX) for setting in written}
    return [*[found for found in _last(_java_properties(variables)) if found.key not in keys], *written]


def _scripts(folder: str, read: Callable[[str], bytes], exists: Callable[[str], bool]) -> list[str]:
    """Return the paths of the scripts in a configuration folder that set properties of ZooKeeper or of security."""
    found = []
    for path in filter(exists, (os.path.join(folder, name) for name in _SCRIPTS)):
        # Skip a script that this user cannot read, because it was not run for the original server either.
        with suppress(ConfigError):
            if re.search(rb"(?m)^[^#\n]*-D(zookeeper\.(?!log\.|root\.)|java\.security\.)", read(path)):
                found.append(path)
    return found


def _image(values: Mapping[str, str], name: str) -> _Image:
    """Select the image by its name or, if the name is unknown, by the variables that each image requires.

    The name is unknown inside a container, because a container cannot see which image it was started from.
    """
    if name:
        return _BITNAMI if "bitnami" in name else _CONFLUENT if _CONFLUENT.name in name else _OFFICIAL
    if "ZOO_MY_ID" in values or "=" in values.get("ZOO_SERVERS", ""):
        return _OFFICIAL
    if values.keys() & {"ZOO_ENABLE_AUTH", "ZOO_SERVER_ID"}:
        return _BITNAMI
    is_confluent = not values.keys().isdisjoint(("ZOOKEEPER_CLIENT_PORT", "ZOOKEEPER_SECURE_CLIENT_PORT"))
    has_others = any(name.startswith("ZOO_") and name != "ZOO_CONF_DIR" for name in values)
    # ALLOW_ANONYMOUS_LOGIN belongs to Bitnami's image, but it is not decisive, because it is often copied into compose
    # files for the other images.
    if "ALLOW_ANONYMOUS_LOGIN" in values and (has_others or not is_confluent):
        return _BITNAMI
    return _CONFLUENT if is_confluent else _OFFICIAL


def _folders(
    image: _Image, variables: _Variables, read: Callable[[str], bytes], exists: Callable[[str], bool]
) -> tuple[str, ...]:
    """Return the default folders: those that hold data, or else those on a volume.

    Compose files often mix the variables of several images, so the folders of all images are considered. Those of
    ``image`` are preferred.
    """
    if not variables.get("ZOO_CONF_DIR"):
        return (os.path.abspath(_LOCAL_FOLDER),)
    if variables.get("ZOO_DATA_DIR"):
        return image.folders
    for other in (image, _OFFICIAL, _BITNAMI, _CONFLUENT):
        if exists(os.path.join(other.folders[0], "version-2")):
            return other.folders
    if image is _BITNAMI:
        image = _CONFLUENT if "ZOOKEEPER_CLIENT_PORT" in variables.values else _OFFICIAL
    # Bitnami's folder is first, because it is the only one that Quorate's image does not declare as a volume.
    for other in (_BITNAMI, image, _OFFICIAL, _CONFLUENT):
        if mounts.is_on_volume(other.folders[0], read, exists):
            return other.folders
    return image.folders


def _generated(image: _Image, variables: _Variables, folders: tuple[str, ...]) -> Iterator[Setting]:
    """Yield the settings that replace zoo.cfg. Later ones override earlier ones."""
    for key, value in (*zip(("dataDir", "dataLogDir"), folders, strict=False), *image.defaults.items()):
        yield Setting(key, value, _SOURCE)
    yield from _java_properties(variables)
    yield from variables.settings({"ZOO_DATA_DIR": "dataDir", "ZOO_DATA_LOG_DIR": "dataLogDir"})
    yield from image.settings(variables)


def _java_properties(variables: _Variables) -> Iterator[Setting]:
    """Yield ZooKeeper's system properties among the JVM's options."""
    for name in JAVA_OPTIONS:
        for word in variables.get(name).split():
            key, _, value = word.strip("\"'").removeprefix("-D").partition("=")
            if key.startswith(_PROPERTIES) and not key.startswith(_LOGGING):
                yield Setting(key, value, name)


def _last(settings: Iterator[Setting]) -> list[Setting]:
    """Return the last setting of each key, without the key's prefix."""
    plain = [setting._replace(key=setting.key.removeprefix(parser.PREFIX)) for setting in settings]
    return list({setting.key: setting for setting in plain}.values())
