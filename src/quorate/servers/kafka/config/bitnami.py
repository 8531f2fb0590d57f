"""The variables of Bitnami's Kafka image that are not settings: users, passwords, certificates and the cluster id."""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from quorate.common import properties
from quorate.common.settings import IgnoredSettings, Setting
from quorate.errors import ConfigError
from quorate.servers.kafka.client.login import SCRAM_HASHES
from quorate.servers.kafka.config.listeners import (
    BOOTSTRAP_SERVERS,
    CONTROLLER_NAMES,
    INTER_BROKER_NAME,
    INTER_BROKER_PROTOCOL,
    LISTENERS,
    PROTOCOL_MAP,
    VOTERS,
)
from quorate.servers.kafka.config.server import PLAINTEXT, ScramUser

PREFIX = "KAFKA_CFG_"
VOLUME_DIR = "/bitnami"
DATA_DIR = f"{VOLUME_DIR}/kafka/data"
CONFIG_DIR = "/opt/bitnami/kafka/config"

_HARMLESS = ("KAFKA_CLIENT_LISTENER_NAME", "KAFKA_CLIENT_SASL_MECHANISM", "KAFKA_ENABLE_KRAFT")
"""The variables that are skipped without a warning. The first two configure the image's command-line clients."""
_NAMES = (
    #: The cluster id. `CLUSTER_ID` and `KAFKA_CLUSTER_ID` have priority. If a directory has another cluster id, Quorate
    #: refuses the directory, whereas Bitnami's image ignores the variable.
    "KAFKA_KRAFT_CLUSTER_ID",
    #: With `yes`, the node does not format itself.
    "KAFKA_SKIP_KRAFT_STORAGE_INIT",
    #: The controllers, each as `ID@HOST:PORT:DIRECTORY-ID`. The directory ids are not used. It also applies with a
    #: mounted `server.properties` that names no voters.
    "KAFKA_INITIAL_CONTROLLERS",
    #: The PLAIN users, and the SCRAM users of a new cluster.
    "KAFKA_CLIENT_USERS",
    #: The passwords of those users.
    "KAFKA_CLIENT_PASSWORDS",
    #: The user with which brokers log in to each other. Default: `user`.
    "KAFKA_INTER_BROKER_USER",
    #: The password of that user.
    "KAFKA_INTER_BROKER_PASSWORD",
    #: The user with which nodes log in to controllers. Default: `controller_user`.
    "KAFKA_CONTROLLER_USER",
    #: The password of that user.
    "KAFKA_CONTROLLER_PASSWORD",
    #: The format of `certs/kafka.keystore.*` and `certs/kafka.truststore.*` in the mounted directory: `JKS` or `PEM`.
    #: Default: `JKS`.
    "KAFKA_TLS_TYPE",
    #: The password of those files.
    "KAFKA_CERTIFICATE_PASSWORD",
    #: The path of a truststore to use instead of `certs/kafka.truststore.*`.
    "KAFKA_TLS_TRUSTSTORE_FILE",
    #: Sets `ssl.client.auth` for all listeners. Default: `required`.
    "KAFKA_TLS_CLIENT_AUTH",
    #: Sets `ssl.client.auth` for one listener.
    "KAFKA_TLS_<LISTENER>_CLIENT_AUTH",
    #: The mounted directory. `/opt/bitnami/kafka/config` is searched next. A `server.properties` there is used instead
    #: of the variables, and a `kafka_jaas.conf` replaces the PLAIN users. Default: `/bitnami/kafka/config`.
    "KAFKA_MOUNTED_CONF_DIR",
    #: With `yes`, the SCRAM users are created from the variables above, even if a `server.properties` is mounted.
    "KAFKA_KRAFT_BOOTSTRAP_SCRAM_USERS",
    #: It has no effect, and causes a warning.
    "KAFKA_KRAFT_VERSION",
)
_OWN = re.compile("({})(_FILE)?".format("|".join((*_NAMES, *_HARMLESS)).replace("<LISTENER>", r"\w+")))
"""The variables that only Bitnami's image reads.

A variable that ends in ``_FILE`` names a file that holds the value.
"""
_ALIASES = {
    "KAFKA_BROKER_PASSWORD": "KAFKA_CLIENT_PASSWORDS",
    "KAFKA_BROKER_USER": "KAFKA_CLIENT_USERS",
    "KAFKA_LOGS_DIRS": "KAFKA_CFG_LOG_DIRS",
    "KAFKA_MAX_MESSAGE_BYTES": "KAFKA_CFG_MESSAGE_MAX_BYTES",
    "KAFKA_SEGMENT_BYTES": "KAFKA_CFG_LOG_SEGMENT_BYTES",
}
_OTHERS_FROM_FILES = (
    "JAVA_TOOL_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_OPTS",
    "KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS",
    "KAFKA_CFG_SASL_ENABLED_MECHANISMS",
)
_CLIENT_AUTH = re.compile(r"KAFKA_TLS_(\w+)_CLIENT_AUTH")
_CLUSTER_ID = "KAFKA_CLUSTER_ID"
_CREATE_USERS = "KAFKA_KRAFT_BOOTSTRAP_SCRAM_USERS"
_MECHANISMS = "sasl.enabled.mechanisms"
_SECURITY = "org.apache.kafka.common.security"
_JAAS_PROPERTY = "java.security.auth.login.config"
_SOURCE = "the defaults of Bitnami's image"


class ImageFiles(NamedTuple):
    """The functions that access a container's files. ``read`` raises ConfigError."""

    is_file: Callable[[str], bool]
    read: Callable[[str], str]


LOCAL_FILES = ImageFiles(os.path.isfile, properties.read)
"""The files of a process that runs inside the container."""


def is_used(environ: Mapping[str, str], files: ImageFiles) -> bool:
    """Return whether the variables or a mounted ``server.properties`` were written for Bitnami's image."""
    has_variables = any(name.startswith(PREFIX) or _OWN.fullmatch(name) for name in environ)
    return has_variables or bool(Variables({}, IgnoredSettings(), files).mounted_file)


class Variables:
    """The environment of Bitnami's image. The constructor and all methods raise ConfigError.

    Reading a variable with ``_get`` marks it as handled, so code that reads one must apply it or report it.
    ``report_unused`` reports the rest.

    Attributes:
        others: The variables that are not handled here.
        mounted_file: The path of a ``server.properties`` that replaces the variables, or an empty string.
    """

    def __init__(self, environ: Mapping[str, str], ignored: IgnoredSettings, files: ImageFiles) -> None:
        self._files = files
        self._ignored = ignored
        self._handled = set(_HARMLESS)
        values = dict(environ)
        for name, value in sorted(environ.items()):
            if name.startswith("KAFKA_") and name.endswith("_COMMAND") and value:
                raise ConfigError("commands are not run, expected the value in a variable of its own", name)
            plain = name.removesuffix("_FILE")
            is_file = plain != name and (_OWN.fullmatch(plain) or plain in (_CLUSTER_ID, *_OTHERS_FROM_FILES))
            if is_file or name in _ALIASES:
                del values[name]
                if value:
                    target, text = (
                        (plain, _read(files, value, name).rstrip("\n")) if is_file else (_ALIASES[name], value)
                    )
                    if values.get(target) and values[target] != text:
                        self._report(target, f"{name} has priority")
                    values[target] = text
        self._own = {name: value for name, value in values.items() if _OWN.fullmatch(name) or name == _CLUSTER_ID}
        self.others = {name: value for name, value in values.items() if name not in self._own}
        self._mounted_dir = self._get("KAFKA_MOUNTED_CONF_DIR", f"{VOLUME_DIR}/kafka/config")
        self.mounted_file = self._find("server.properties")
        self._creates_users = self._get(_CREATE_USERS).lower() in ("yes", "true", "1")
        self._jaas_file = self._find("kafka_jaas.conf")
        if self._jaas_file:
            options = f"{self.others.get('KAFKA_OPTS', '')} -D{_JAAS_PROPERTY}={self._jaas_file}"
            self.others["KAFKA_OPTS"] = options

    def _find(self, name: str) -> str:
        """Return the path of a mounted file, or an empty string."""
        return next(filter(self._files.is_file, (f"{folder}/{name}" for folder in (self._mounted_dir, CONFIG_DIR))), "")

    def _get(self, variable: str, default: str = "") -> str:
        self._handled.add(variable)
        return self._own.get(variable) or default

    def _report(self, variable: str, reason: str) -> None:
        self._ignored.add(Setting(variable, "", "the environment"), f"has no effect, because {reason}")

    def report_unused(self) -> None:
        """Report every variable that is set, but that no method has read. Call this last."""
        reason = f"{self.mounted_file} replaces the variables" if self.mounted_file else "this node does not use it"
        for variable, value in sorted(self._own.items()):
            if value and variable not in self._handled:
                self._report(variable, reason)

    def formats(self) -> bool:
        """Return whether the image formats the directories that are not formatted."""
        return self._get("KAFKA_SKIP_KRAFT_STORAGE_INIT").lower() not in ("yes", "true", "1")

    def cluster_id(self) -> str:
        """Return the cluster id, or an empty string if none is given."""
        ids = {name: self._get(name) for name in (_CLUSTER_ID, "KAFKA_KRAFT_CLUSTER_ID")}
        ids = {"CLUSTER_ID": self.others.get("CLUSTER_ID", ""), **ids}
        first = max(ids, key=lambda name: bool(ids[name]))
        for name, value in ids.items():
            if value and value != ids[first]:
                self._report(name, f"{first} has priority")
        return ids[first]

    def apply(self, found: dict[str, Setting]) -> list[ScramUser]:
        """Add the settings that the variables imply and that ``found`` lacks. Return the SCRAM users to create.

        If there is a ``mounted_file``, only the initial controllers are added. In that case the users are returned only
        if the variables request their creation, as those of the Helm chart do.
        """
        self._add(found, self._initial_controllers(found))
        if self.mounted_file:
            return self._scram_users(found) if self._creates_users else []
        protocols = protocols_of(found)
        implied: list[Setting] = []
        for marker, variables in (
            ("SSL", ("KAFKA_CERTIFICATE_PASSWORD", "KAFKA_TLS_CLIENT_AUTH", "KAFKA_TLS_TYPE")),
            ("SASL", ("KAFKA_CLIENT_USERS", "KAFKA_CONTROLLER_PASSWORD", "KAFKA_INTER_BROKER_PASSWORD")),
        ):
            if not any(marker in protocol for protocol in protocols.values()):
                for variable in filter(self._get, variables):
                    self._ignored.add(
                        Setting(PROTOCOL_MAP, "", variable), f"no listener uses {marker}, so this has no effect"
                    )
            elif marker == "SSL":
                implied += self._tls(found, protocols)
        for named in filter(None, map(_CLIENT_AUTH.fullmatch, self._own)):
            if "SSL" not in protocols.get(named[1], "") and self._get(named[0], "none").lower() != "none":
                self._report(named[0], f"there is no listener {named[1]} that uses TLS")
        found.setdefault(_MECHANISMS, Setting(_MECHANISMS, "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", _SOURCE))
        for listener, protocol in protocols.items():
            if protocol.startswith("SASL"):
                implied += self._sasl(found, listener)
        self._add(found, implied)
        return self._scram_users(found)

    def _add(self, found: dict[str, Setting], implied: Iterable[Setting]) -> None:
        for setting in implied:
            other = found.setdefault(setting.key, setting)
            if other.value != setting.value and self._own.get(setting.source):
                self._ignored.add(setting, f"has no effect, because {other.source} has priority")

    def _initial_controllers(self, found: Mapping[str, Setting]) -> Iterator[Setting]:
        if VOTERS not in found and not self.mounted_file:
            yield Setting(BOOTSTRAP_SERVERS, "localhost:9093", _SOURCE)
        variable = "KAFKA_INITIAL_CONTROLLERS"
        if "controller" in _text(found, "process.roles") and self._get(variable):
            # Each entry is ID@HOST:PORT:DIRECTORY-ID. Quorate identifies a controller by its node id alone.
            voters = [entry.rpartition(":")[0] for entry in _split(self._get(variable))]
            yield Setting(VOTERS, ",".join(voters), variable)

    # ---- TLS

    def _tls(self, found: Mapping[str, Setting], protocols: Mapping[str, str]) -> Iterator[Setting]:
        variable = "KAFKA_TLS_TYPE"
        kind = self._get(variable, "JKS").upper()
        if kind not in ("JKS", "PEM"):
            raise ConfigError(f"invalid value {kind!r}, expected JKS or PEM", variable)
        if "SSL" in protocols.values() or self._get("KAFKA_TLS_CLIENT_AUTH"):
            yield Setting("ssl.client.auth", self._get("KAFKA_TLS_CLIENT_AUTH", "required"), "KAFKA_TLS_CLIENT_AUTH")
        for listener in protocols:
            specific = f"KAFKA_TLS_{listener}_CLIENT_AUTH"
            if self._get(specific):
                yield Setting(f"listener.name.{listener.lower()}.ssl.client.auth", self._get(specific), specific)
        password = self._get("KAFKA_CERTIFICATE_PASSWORD")
        for store in ("key", "keystore", "truststore") if kind == "JKS" else ("key",):
            if password:
                yield Setting(f"ssl.{store}.password", password, "KAFKA_CERTIFICATE_PASSWORD")
        for store in ("keystore", "truststore"):
            yield Setting(f"ssl.{store}.type", kind, variable)
        if found.keys().isdisjoint(("ssl.keystore.location", "ssl.keystore.key")):
            if kind == "JKS":
                yield Setting("ssl.keystore.location", self._certificate("kafka.keystore.jks"), variable)
            else:
                for key, name in (("key", "kafka.keystore.key"), ("certificate.chain", "kafka.keystore.pem")):
                    yield Setting(
                        f"ssl.keystore.{key}", _read(self._files, self._certificate(name), variable), variable
                    )
        if found.keys().isdisjoint(("ssl.truststore.location", "ssl.truststore.certificates")):
            path = self._get("KAFKA_TLS_TRUSTSTORE_FILE") or self._certificate(f"kafka.truststore.{kind.lower()}")
            yield Setting("ssl.truststore.location", path, "KAFKA_TLS_TRUSTSTORE_FILE")

    def _certificate(self, name: str) -> str:
        path = self._find(f"certs/{name}")
        if not path:
            raise ConfigError(f"a listener uses TLS, but {self._mounted_dir}/certs/{name} is missing", "KAFKA_TLS_TYPE")
        return path

    # ---- SASL

    def _sasl(self, found: Mapping[str, Setting], listener: str) -> Iterator[Setting]:
        """Yield the login modules of a listener that uses SASL."""
        prefix = f"listener.name.{listener.lower()}"
        mechanisms = _split(_text(found, f"{prefix}.{_MECHANISMS}", _text(found, _MECHANISMS)))
        role = ""
        if listener in _split(_text(found, CONTROLLER_NAMES)):
            role, name = "CONTROLLER", "sasl.mechanism.controller.protocol"
            if name not in found:
                raise ConfigError(
                    f"is missing, and {listener} uses SASL", f"{PREFIX}SASL_MECHANISM_CONTROLLER_PROTOCOL"
                )
            mechanisms = [found[name].value]
            yield found[name]._replace(key=f"{prefix}.{_MECHANISMS}")
        elif listener == _text(found, INTER_BROKER_NAME, _text(found, INTER_BROKER_PROTOCOL, PLAINTEXT)).upper():
            role = "INTER_BROKER"
        source = f"KAFKA_{role}_PASSWORD" if role else "KAFKA_CLIENT_USERS"
        for mechanism in mechanisms:
            key = f"{prefix}.{mechanism.lower()}.sasl.jaas.config"
            if key in found or self._jaas_file or not mechanism.startswith(("PLAIN", "SCRAM")):
                continue
            if not self._get(source):
                if _JAAS_PROPERTY in self.others.get("KAFKA_OPTS", ""):
                    continue
                raise ConfigError(f"is missing, and the listener {listener} uses SASL", source)
            users = {} if role == "CONTROLLER" else self._clients()
            options = {}
            if role:
                options = {"username": self._user(role), "password": self._get(source)}
                users[self._user(role)] = self._get(source)
            module = "scram.ScramLoginModule"
            if mechanism == "PLAIN":
                module = "plain.PlainLoginModule"
                options.update({f"user_{user}": password for user, password in users.items()})
            text = "".join(f" {name}={_quoted(value)}" for name, value in options.items())
            yield Setting(key, f"{_SECURITY}.{module} required{text};", source)

    def _user(self, role: str) -> str:
        return self._get(f"KAFKA_{role}_USER", "controller_user" if role == "CONTROLLER" else "user")

    def _clients(self) -> dict[str, str]:
        users, passwords = (_split(self._get(f"KAFKA_CLIENT_{name}")) for name in ("USERS", "PASSWORDS"))
        if len(users) != len(passwords):
            message = f"has {len(passwords)} passwords, expected {len(users)}, one for each of KAFKA_CLIENT_USERS"
            raise ConfigError(message, "KAFKA_CLIENT_PASSWORDS")
        return dict(zip(users, passwords, strict=True))

    def _scram_users(self, found: Mapping[str, Setting]) -> list[ScramUser]:
        """Return the users to create in a new cluster, for the SCRAM mechanisms that ``found`` enables."""
        passwords = {
            (mechanism, user): password
            for mechanism in _split(_text(found, _MECHANISMS))
            if mechanism in SCRAM_HASHES
            for user, password in self._clients().items()
        }
        between_brokers = _text(found, "sasl.mechanism.inter.broker.protocol")
        if between_brokers in SCRAM_HASHES and (password := self._get("KAFKA_INTER_BROKER_PASSWORD")):
            passwords[between_brokers, self._user("INTER_BROKER")] = password
        return [ScramUser(*key, password) for key, password in passwords.items()]


def protocols_of(found: Mapping[str, Setting]) -> dict[str, str]:
    """Return the security protocol of each listener that this node opens or connects to."""
    names = [entry.partition(":")[0] for entry in _split(_text(found, LISTENERS).upper())]
    entries = (entry.rpartition(":") for entry in _text(found, PROTOCOL_MAP).upper().split(","))
    mapped = {name.strip(): protocol.strip() for name, _, protocol in entries}
    return {name: mapped.get(name, name) for name in (*names, *_split(_text(found, CONTROLLER_NAMES)))}


def _text(found: Mapping[str, Setting], key: str, default: str = "") -> str:
    return found[key].value if key in found else default


def _split(text: str) -> list[str]:
    return re.findall(r"[^,;\s]+", text)


def _quoted(value: str) -> str:
    return '"' + re.sub(r'(["\\])', r"\\\1", value) + '"'


def _read(files: ImageFiles, path: str, variable: str) -> str:
    try:
        return files.read(path)
    except ConfigError as error:
        raise ConfigError(str(error), variable) from None
