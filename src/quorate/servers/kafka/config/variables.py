"""A node's settings from environment variables, as the apache/kafka, cp-kafka and Bitnami images derive them.

``KAFKA_NUM_PARTITIONS`` and ``KAFKA_CFG_NUM_PARTITIONS`` both set ``num.partitions``. In a name, ``_`` stands for a
dot, ``__`` for an underscore and ``___`` for a hyphen. ``bitnami`` and ``script_variables`` have the variables that
are not settings.
"""

import os
import re
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from quorate.common import mounts, properties
from quorate.common.settings import IgnoredSettings, Setting, from_properties
from quorate.errors import ConfigError
from quorate.servers.kafka.config import bitnami, script_variables, security, supported, zookeeper_mode
from quorate.servers.kafka.config.listeners import (
    ADVERTISED,
    BOOTSTRAP_SERVERS,
    CONTROLLER_NAMES,
    LISTENERS,
    PROTOCOL_MAP,
    VOTERS,
)
from quorate.servers.kafka.config.server import InitialTopic, ScramUser

SOURCE = "the environment"
"""The origin to report for a setting that is missing or has its default."""
DEFAULT_CLUSTER_ID = "5L6g3nShT-eMCtK--X86sw"
"""The id with which the apache/kafka image formats a directory if ``CLUSTER_ID`` is not set."""
MOUNTED_FILE = "/mnt/shared/config/server.properties"
UNREAD_FILES = (
    "/etc/kafka/docker/server.properties",
    "/etc/kafka/kafka.properties",
    "/etc/kafka/server.properties",
    "/etc/kafka/kraft/server.properties",
    "/opt/kafka/config/server.properties",
    "/opt/kafka/config/kraft/server.properties",
    "/opt/bitnami/kafka/conf/server.properties",
    "/opt/bitnami/kafka/config/kraft/server.properties",
)
"""The other paths at which the images may read a configuration file, depending on their version and command."""
SECRETS_DIR = "/etc/kafka/secrets"
LOG_DIRS = ("/var/lib/kafka/data", "/tmp/kraft-combined-logs", "/tmp/kafka-logs")
"""The log directories of cp-kafka, of apache/kafka without variables, and of Kafka itself."""

_PREFIX = "KAFKA_"
_NOT_SETTINGS = re.compile(
    r"KAFKA_(VERSION|HOME|DATA_DIRS|((HEAP|JVM_PERFORMANCE|JMX|GC_LOG)_)?OPTS|JMX_HOSTNAME|(TOOLS_)?LOG4J_\w+"
    r"|CREATE_TOPICS(_SEPARATOR)?|(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_[0-9]+_(TCP|UDP|SCTP)(_\w+)?))"
)
"""The variables for the JVM and the images' scripts, and those that Kubernetes sets for a service named kafka*."""
_SERVICE_ADDRESS = ("tcp://", "udp://", "sctp://")
_SECRET_FILES = {
    "KAFKA_SSL_KEYSTORE_FILENAME": "ssl.keystore.location",
    "KAFKA_SSL_KEYSTORE_CREDENTIALS": "ssl.keystore.password",
    "KAFKA_SSL_KEY_CREDENTIALS": "ssl.key.password",
    "KAFKA_SSL_TRUSTSTORE_FILENAME": "ssl.truststore.location",
    "KAFKA_SSL_TRUSTSTORE_CREDENTIALS": "ssl.truststore.password",
}
"""The variables that name a file in ``SECRETS_DIR``.

A password setting gets the file's content. Any other setting gets the file's path.
"""
_PUBLISHERS = ("bitnami", "confluent", "apache", "wurstmeister", "debezium")
_READERS = {"KAFKA_CREATE_TOPICS": "wurstmeister", "CREATE_TOPICS": "debezium", r"KAFKA_CFG_\w+": "bitnami"}
"""The variables that only one of the original images reads."""
_BITNAMI_ALIASES = (
    r"(advertised\.)?listeners|listener\.security\.protocol\.map|inter\.broker\.listener\.name|(broker|node)\.id"
    r"|process\.roles|controller\.quorum\.voters|(auto\.create\.topics|delete\.topic)\.enable|message\.max\.bytes"
    r"|log\.(dirs|flush\.interval\.\w+|retention\.(bytes|hours)|segment\.bytes)|socket\.(\w+\.buffer|request\.max)\.bytes"
    r"|num\.(partitions|(io|network|recovery)\.threads.*)|(default|offsets\.topic)\.replication\.factor"
    r"|transaction\.state\.log\.(min\.isr|replication\.factor)|zookeeper\.connect(ion\.timeout\.ms)?"
)
"""The only settings that Bitnami's image also takes from a variable without ``CFG_``."""
_CLUSTER_KEYS = ("process.roles", zookeeper_mode.CONNECT, VOTERS, BOOTSTRAP_SERVERS)
"""The settings that place a node in a cluster."""
_ONE_REPLICA = {
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
}


class ImageSettings(NamedTuple):
    """The result of reading the environment.

    Attributes:
        settings: The settings, of which later ones override earlier ones.
        file: The mounted ``server.properties``, or ``SOURCE`` if there is none.
        cluster_id: The cluster id from the variables, or an empty string.
        scram_users: The users to create in a new cluster.
        environ: The environment as the image passes it on to Kafka.
        initial_topics: The topics to create.
        formats_node: Whether the image formats a node that has no formatted directory.
        formats_rest: Whether it also formats a directory next to a formatted one. Only Bitnami's does.
    """

    settings: list[Setting]
    file: str
    cluster_id: str
    scram_users: list[ScramUser]
    environ: Mapping[str, str]
    initial_topics: Sequence[InitialTopic]
    formats_node: bool = True
    formats_rest: bool = False


def read(
    environ: Mapping[str, str],
    overrides: list[Setting],
    ignored: IgnoredSettings,
    *,
    image_name: str = "",
    files: bitnami.ImageFiles = bitnami.LOCAL_FILES,
) -> ImageSettings:
    """Return the settings from the mounted file, the variables and ``overrides``, with the images' defaults.

    If the settings name no roles and no controllers, the node forms a single-node cluster. If ``image_name`` does not
    name a known publisher, the image is inferred from the variables. Raises ConfigError.
    """
    environ = {**script_variables.image_defaults(image_name, environ), **environ}
    publisher = next((name for name in _PUBLISHERS if name in image_name), "")
    if publisher:
        environ = _read_by(publisher, environ, ignored)
    environ = script_variables.translate(environ, ignored)
    topics = script_variables.initial_topics(environ, ignored)
    is_bitnami = publisher == "bitnami" if publisher else bitnami.is_used(environ, files)
    image = bitnami.Variables(environ, ignored, files) if is_bitnami else None
    formats = image is None or image.formats()
    # Also check KAFKA_PROCESS_ROLES, because a configuration for another image may contain a stray Bitnami variable.
    formats_rest = formats and image is not None and "KAFKA_PROCESS_ROLES" not in environ
    if image is None:
        cluster_id, from_env = environ.get("CLUSTER_ID", ""), from_variables(environ, ignored, files)
    else:
        cluster_id, from_env = image.cluster_id(), from_variables(image.others, ignored, files)
        environ = {**environ, **image.others}
    if image is not None and image.mounted_file:
        # In Bitnami's image, a mounted file replaces the variables and the image's defaults.
        file = image.mounted_file
        found = _by_key(*from_properties(files.read(file), file), *overrides)
        _report_replaced(from_env, found, file, ignored)
        users = _apply_bitnami(image, found)
    else:
        # In the other images, the variables override a mounted file.
        file = MOUNTED_FILE if files.is_file(MOUNTED_FILE) else SOURCE
        _derive_listeners(from_env, environ)
        from_file = [] if file == SOURCE else from_properties(files.read(file), file)
        found = _by_key(*from_file, *from_env.values(), *overrides)
        users = _add_image_defaults(found, file, environ, image, ignored, files)
    if files is bitnami.LOCAL_FILES:
        ignored.warnings += _missed_volumes(found)
    return ImageSettings(list(found.values()), file, cluster_id, users, environ, topics, formats, formats_rest)


def _read_by(publisher: str, environ: Mapping[str, str], ignored: IgnoredSettings) -> dict[str, str]:
    """Return the variables, except those that only other images read. Compose files often contain such variables."""
    found = {}
    for name, value in environ.items():
        key = name.removeprefix(_PREFIX).lower().replace("_", ".")
        is_read = all(reader == publisher for pattern, reader in _READERS.items() if re.fullmatch(pattern, name))
        if publisher == "bitnami" and (key in supported.SUPPORTED_SETTINGS or key in security.AUTHORIZER_SETTINGS):
            is_read = bool(re.fullmatch(_BITNAMI_ALIASES, key))
        if is_read:
            found[name] = value
        else:
            ignored.add(Setting(name, "", SOURCE), "has no effect, because this image does not read it")
    return found


def _by_key(*settings: Setting) -> dict[str, Setting]:
    """Return the last setting of each key."""
    return {setting.key: setting for setting in settings}


def _report_replaced(
    from_env: Mapping[str, Setting], found: Mapping[str, Setting], file: str, ignored: IgnoredSettings
) -> None:
    for key, setting in from_env.items():
        if key not in found or found[key].value != setting.value:
            ignored.add(setting, f"has no effect, because {file} replaces the variables")


def _apply_bitnami(image: bitnami.Variables, found: dict[str, Setting]) -> list[ScramUser]:
    users = image.apply(found)
    image.report_unused()
    return users


def _derive_listeners(from_env: dict[str, Setting], environ: Mapping[str, str]) -> None:
    """If a broker has only advertised listeners, add listeners that bind the same ports on all interfaces."""
    if ADVERTISED in from_env and LISTENERS not in from_env and environ.get("KAFKA_PROCESS_ROLES") != "controller":
        value = re.sub(r"://(\[[^\]]*\]|[^:]*):", "://0.0.0.0:", from_env[ADVERTISED].value)
        from_env[LISTENERS] = from_env[ADVERTISED]._replace(key=LISTENERS, value=value)


def _add_image_defaults(
    found: dict[str, Setting],
    file: str,
    environ: Mapping[str, str],
    image: bitnami.Variables | None,
    ignored: IgnoredSettings,
    files: bitnami.ImageFiles,
) -> list[ScramUser]:
    """Add the roles, replication factors and log directory that ``found`` lacks. Return the SCRAM users to create."""
    has_zookeeper = zookeeper_mode.is_used(found)
    is_single = file == SOURCE and found.keys().isdisjoint(_CLUSTER_KEYS)
    if file == SOURCE:
        _report_unread_files(ignored, files, refuse_mounted=is_single or has_zookeeper)
    if is_single:
        _add_single_node(found)
    elif has_zookeeper:
        _add_defaults(found, _ONE_REPLICA)
    users = []
    if image is not None:
        # Apply Bitnami's default of one replica, except in a cluster that was configured for another image. There, a
        # stray Bitnami variable must not lower the replication factors.
        if "KAFKA_PROCESS_ROLES" not in environ or _is_only_controller(found):
            _add_defaults(found, _ONE_REPLICA)
        users = _apply_bitnami(image, found)
    if "log.dir" not in found:
        volume, folder = script_variables.log_dir(environ)
        is_chosen = has_zookeeper and mounts.is_on_volume(volume, _read_bytes, os.path.exists)
        _add_defaults(found, {"log.dirs": folder if is_chosen else _log_dir()})
    return users


def _report_unread_files(ignored: IgnoredSettings, files: bitnami.ImageFiles, *, refuse_mounted: bool) -> None:
    """Warn about each of ``UNREAD_FILES`` that exists. With ``refuse_mounted``, a mounted one raises ConfigError."""
    message = f"is not read; pass it as the argument of quorate kafka, or mount it as {MOUNTED_FILE}"
    for path in filter(files.is_file, UNREAD_FILES):
        if refuse_mounted and (files is not bitnami.LOCAL_FILES or _is_mounted(path)):
            raise ConfigError(message, path)
        ignored.warnings.append(f"{path} {message}")


def _read_bytes(path: str) -> bytes:
    return Path(path).read_bytes()


def _is_mounted(path: str) -> bool:
    """Return whether a file is mounted into a container. A host's partition for ``/opt`` or ``/etc`` does not count."""
    top = os.path.join(*Path(path).parts[:2])
    on_volume = partial(mounts.is_on_volume, read=_read_bytes, exists=os.path.exists)
    return on_volume(path) and not on_volume(top)


def _missed_volumes(found: Mapping[str, Setting]) -> list[str]:
    texts = {key: setting.value for key, setting in found.items()}
    logs = texts.get("log.dirs") or texts.get("log.dir") or LOG_DIRS[-1]
    folders = [os.path.abspath(path) for path in re.findall(r"[^,\s]+", f"{logs},{texts.get('metadata.log.dir', '')}")]
    return mounts.missed_volumes(folders, (bitnami.DATA_DIR, *LOG_DIRS), _read_bytes, os.path.exists)


def from_variables(
    environ: Mapping[str, str], ignored: IgnoredSettings, files: bitnami.ImageFiles = bitnami.LOCAL_FILES
) -> dict[str, Setting]:
    """Return the settings that the ``KAFKA_*`` variables name, by key, without any defaults. Raises ConfigError."""
    found: dict[str, Setting] = {}
    for variable, value in sorted(environ.items()):
        is_service = variable.endswith("_PORT") and value.startswith(_SERVICE_ADDRESS)
        if not variable.startswith(_PREFIX) or _NOT_SETTINGS.fullmatch(variable) or is_service:
            continue
        setting = Setting(_key(variable), properties.unescape(value, variable), variable)
        if variable in _SECRET_FILES or (setting.key in (LISTENERS, ADVERTISED) and not setting.value):
            continue
        other = found.setdefault(setting.key, setting)
        if other.value != setting.value:
            raise setting.error(f"{other.source} sets another value, expected only one of the variables")
    for variable, key in _SECRET_FILES.items():
        if environ.get(variable):
            path = os.path.join(SECRETS_DIR, environ[variable])
            if not files.is_file(path):
                raise ConfigError(f"there is no such file in {SECRETS_DIR}", variable)
            value = path if key.endswith(".location") else properties.unescape(files.read(path), variable)
            if key in found and found[key].value != value:
                ignored.add(found[key], f"has no effect, because {variable} has priority")
            found[key] = Setting(key, value, variable)
    return found


def _key(variable: str) -> str:
    name = variable.removeprefix(bitnami.PREFIX if variable.startswith(bitnami.PREFIX) else _PREFIX)
    key = name.lower().replace("_", ".").replace("...", "-").replace("..", "_")
    if variable.startswith(bitnami.PREFIX):
        return key.replace("sasl.ssl", "sasl_ssl").replace("sasl.plaintext", "sasl_plaintext")
    return key


def _add_defaults(found: dict[str, Setting], defaults: Mapping[str, str]) -> None:
    for key, value in defaults.items():
        found.setdefault(key, Setting(key, value, SOURCE))


def _add_single_node(found: dict[str, Setting]) -> None:
    """Complete the settings of a node that is the whole cluster. Its controller listens only on loopback."""
    if LISTENERS not in found:
        _add_defaults(found, {LISTENERS: "PLAINTEXT://:9092", ADVERTISED: "PLAINTEXT://localhost:9092"})
    _add_defaults(found, {"process.roles": "broker,controller", CONTROLLER_NAMES: "CONTROLLER", **_ONE_REPLICA})
    if "broker.id" not in found:
        _add_defaults(found, {"node.id": "1"})
    listeners, name = found[LISTENERS], found[CONTROLLER_NAMES].value.partition(",")[0]
    own = re.search(rf"(?:^|,)\s*{re.escape(name)}://([^,]*):([0-9]+)", listeners.value, re.IGNORECASE)
    if own is None:
        found[LISTENERS] = listeners._replace(value=f"{listeners.value},{name}://127.0.0.1:9093")
        _map_controller(found, name)
    host, port = ("", "9093") if own is None else own.groups()
    _add_defaults(found, {BOOTSTRAP_SERVERS: f"{'127.0.0.1' if host in ('', '0.0.0.0') else host}:{port}"})


def _map_controller(found: dict[str, Setting], name: str) -> None:
    """Map an added controller listener to PLAINTEXT, if the user's protocol map has only PLAINTEXT entries.

    If any entry has SSL or SASL, the user must choose the protocol, because PLAINTEXT would bypass that security.
    """
    if PROTOCOL_MAP not in found:
        return
    written = found[PROTOCOL_MAP]
    protocols = dict(re.findall(r"([^,:\s]+)\s*:\s*(\w+)", written.value.upper()))
    if name.upper() not in protocols and set(protocols.values()) == {"PLAINTEXT"}:
        found[PROTOCOL_MAP] = written._replace(value=f"{written.value.rstrip(', ')},{name}:PLAINTEXT")


def _is_only_controller(found: Mapping[str, Setting]) -> bool:
    lists = (found[key].value for key in (VOTERS, BOOTSTRAP_SERVERS) if key in found)
    return "controller" in found["process.roles"].value and not any("," in text for text in lists)


def _log_dir() -> str:
    """Choose among the images' log directories: a formatted one, or else one on a volume, or else one that exists.

    The variables do not decide this, because compose files often mix those of several images.
    """
    for path in (bitnami.DATA_DIR, *LOG_DIRS):
        if os.path.exists(f"{path}/meta.properties"):
            return path
    # The image always has a volume on the first of LOG_DIRS, so any other volume is the one that the user chose.
    for path in (bitnami.DATA_DIR, *reversed(LOG_DIRS)):
        exists = path == bitnami.DATA_DIR or os.path.isdir(path)
        if exists and mounts.is_on_volume(path, _read_bytes, os.path.exists):
            return path
    return next(filter(os.path.isdir, LOG_DIRS), LOG_DIRS[-1])
