"""The servers that the common images make of a container's variables and command. Errors are ConfigError."""

import json
import os
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from quorate.cli.compose import unread
from quorate.cli.compose.file import Container, interpolate, read_text
from quorate.common.settings import JAVA_OPTIONS, IgnoredSettings, Setting
from quorate.consul.config import builder, keys, sources
from quorate.errors import ConfigError
from quorate.kafka.config import parser, script_variables, security, server, supported, variables, zookeeper_mode
from quorate.sentinel.protocol import split_args
from quorate.zookeeper.config import environment, sasl, unsupported_keys

_SCRIPT = "its script is not run, so its settings are unknown"
_NOT_READ = "has no effect, because this image does not read it"
_LOCAL = ("localhost", "127.0.0.1")
_BITNAMI_KAFKA_CONFIG = "/bitnami/kafka/config"
_JAVA_START = (
    r"((/bin/)?(ba)?sh -c )?(sleep \d+s? ?(&&|;) ?)?(exec )?(/usr/bin/)?(start-kafka\.sh|zkServer\.sh start-foreground"
    r"|/etc/(confluent|kafka)/docker/run|/opt/bitnami/scripts/\w+/run\.sh)|"
)
_JAVA_MOUNTS = r".*/((tools-)?log4j2?|logback|client|consumer|producer)\.\w+|/(etc/(kafka|zookeeper)|run)/secrets.*"
_KAFKA_READERS = {"KAFKA_CREATE_TOPICS": "wurstmeister", "CREATE_TOPICS": "debezium", r"KAFKA_CFG_\w+": "bitnami"}
"""The variables that only one of the original images reads."""
_BITNAMI_KAFKA_ALIASES = (
    r"(advertised\.)?listeners|listener\.security\.protocol\.map|inter\.broker\.listener\.name|(broker|node)\.id"
    r"|process\.roles|controller\.quorum\.voters|(auto\.create\.topics|delete\.topic)\.enable|message\.max\.bytes"
    r"|log\.(dirs|flush\.interval\.\w+|retention\.(bytes|hours)|segment\.bytes)|socket\.(\w+\.buffer|request\.max)\.bytes"
    r"|num\.(partitions|(io|network|recovery)\.threads.*)|(default|offsets\.topic)\.replication\.factor"
    r"|transaction\.state\.log\.(min\.isr|replication\.factor)|zookeeper\.connect(ion\.timeout\.ms)?"
)
"""The only settings that Bitnami's image also takes from a variable without ``CFG_``."""
_USE_SECURITY = "ignoring that would be unsafe, so use --security instead of the file"
_ZOOKEEPER_VARIABLES = (
    r"(KAFKA_)?JMX\w+|ZOO(KEEPER)?_((CLIENT_)?PORT(_NUMBER)?|TICK_TIME|(INIT|SYNC)_LIMIT|((MY|SERVER)_)?ID|HEAP_SIZE"
    r"|LOG_(DIR|FILE|LEVEL)|(TOOLS_)?LOG4J_\w+|SASL_ENABLED)"
)
"""These are harmless if the image does not read them. Files often mix the variables of several images."""
_ZOOKEEPER_LAYOUT = r"standaloneEnabled|quorumListenOnAllIPs|peerType|admin\.enableServer|metricsProvider\.(?!https).*"
_OFFICIAL = r"((.*/)?library/|docker\.io/)?(redis|consul)([:@].*)?|(.*/)?(valkey/valkey|hashicorp/consul)([:@].*)?"
_OFFICIAL_MOUNTS = r"(?!(/usr(/local)?)?(/s?bin(/.*)?)?$).*"
"""Besides its programs, an official image reads only the files that we read. Redis's reads no variables."""
_CONSUL_CONFIG = "/consul/config"
_CONSUL_LAYOUT = r"ports\.(http|serf_.*|server)|ui(_config)?|(log|advertise|retry|start|rejoin)_.*|pid_file|encrypt"
_CONSUL_VARIABLES = r"CONSUL_(\w+_INTERFACE|LOCAL_CONFIG|HTTP_ADDR|ALLOW_PRIVILEGED_PORTS|DISABLE_PERM_MGMT)"
_REDIS_LAYOUT = (
    r"(|masterauth|protected-mode|pidfile|unixsocket.*|supervised|log-.*|\w+-epoch) .*|tls-port 0"
    r"|\S*(announce|resolve|known)-.*|user default on nopass( (sanitize-payload|~\*|&\*|\+@all))*"
)
_REDIS_REFUSED = re.compile(r"user|aclfile|tls-.*|include|loadmodule")
"""Like the refused settings of the other services, these need files or credentials that ``quorate up`` lacks."""
_REPEATABLE = ("client-output-buffer-limit", "rename-command", "save", "user")
_BITNAMI_HARMLESS = r"(REDIS|VALKEY)_(DISABLE_COMMANDS|HOST|PORT|DATABASES?|IO_THREADS\w*|RDB_POLICY\w*)"
_BITNAMI = {
    "REDIS_MASTER_HOST": "replicaof",
    "REDIS_MASTER_PASSWORD": "masterauth",
    "REDIS_(REPLICATION_MODE|MASTER_PORT_NUMBER|EXTRA_FLAGS)": "",
    r"REDIS_(\w*(ANNOUNCE|RESOLVE)\w*|(SENTINEL_)?TLS_ENABLED=(no|false))": "",
}
_BITNAMI_SERVER = {"REDIS_PORT_NUMBER": "port", "REDIS_PASSWORD": "requirepass", "REDIS_AOF_ENABLED": "appendonly"}
_BITNAMI_SENTINEL = {
    "REDIS_SENTINEL_PORT_NUMBER": "port",
    "REDIS_SENTINEL_PASSWORD": "requirepass",
    "REDIS_MASTER_SET": "master-name",
    "REDIS_SENTINEL_QUORUM": "quorum",
    "REDIS_SENTINEL_DOWN_AFTER_MILLISECONDS": "down-after-milliseconds",
    "REDIS_SENTINEL_FAILOVER_TIMEOUT": "failover-timeout",
}
"""Each of the two images ignores the other's variables, which a shared ``env_file`` gives to both."""


class Peer(NamedTuple):
    """An address through which a server finds its cluster. Brokers in ZooKeeper mode also have a ``chroot``."""

    host: str
    port: int = 0
    chroot: str = ""


class Server(NamedTuple):
    """A member of ``service`` on the container's ``port``, which is 0 for a separate controller of Kafka.

    ``peers`` is None for the replicas and sentinels of Redis, which follow the one master.
    """

    container: Container
    service: str
    port: int
    settings: dict[str, str]
    peers: set[Peer] | None
    host: str = ""
    topics: Sequence[server.InitialTopic] = ()
    master_password: str = ""
    replica: int = 0

    @property
    def published(self) -> int:
        """The host's port for its clients, or 0."""
        return self.container.published(self.port, self.replica)

    def joins(self, other: "Server") -> bool:
        """Return whether it names the other server, or one of its peers."""
        return any(peer.host in other.container.hosts or peer in (other.peers or ()) for peer in self.peers or ())


def _peers(container: Container, addresses: Iterable[Peer]) -> set[Peer]:
    """Return the addresses that mean the same in other containers."""
    return {each for each in addresses if container.shares_network or each.host not in (*_LOCAL, "0.0.0.0")}


def _check_java(container: Container, handled: str, harmless: str = "") -> None:
    """Check that only the variables configure a Kafka or ZooKeeper server."""
    unread.check_others(container, "|".join([handled, *JAVA_OPTIONS]), harmless, _JAVA_MOUNTS)
    if container.has_file(f"{_BITNAMI_KAFKA_CONFIG}/server.properties"):
        unread.check(container, [_BITNAMI_KAFKA_CONFIG])
    if not re.fullmatch(_JAVA_START, " ".join(container.words).strip()):
        unread.check(container, ["command"])


def _original(container: Container) -> str:
    """Return the name of the image, or "" for one of Quorate's, which read the variables of all originals."""
    return "" if re.search(r"quorate-(kafka|zookeeper)", container.image) else container.image


def _is_kafka_setting(key: str) -> bool:
    return key in supported.SUPPORTED_SETTINGS or key in security.AUTHORIZER_SETTINGS


def _is_read(image: str, variable: str) -> bool:
    """Return False for a variable of Kafka that only other images read."""
    key = variable.removeprefix("KAFKA_").lower().replace("_", ".")
    if "bitnami" in image and _is_kafka_setting(key):
        return bool(re.fullmatch(_BITNAMI_KAFKA_ALIASES, key))
    return not image or all(
        name in image for pattern, name in _KAFKA_READERS.items() if re.fullmatch(pattern, variable)
    )


def _kafka_environment(container: Container) -> dict[str, str]:
    """Return the variables for Kafka's parser, without those that need the container's files or programs."""
    found = {}
    for name, value in container.environment.items():
        if not _is_read(_original(container), name):
            container.warnings.append(f"{name} {_NOT_READ}")
        elif name.startswith("KAFKA_SSL_"):
            container.warnings.append("KAFKA_SSL_* has no effect here, because no listener with TLS is opened")
        else:
            found[name] = value.replace("_{HOSTNAME_COMMAND}", "localhost")
    if found.pop("HOSTNAME_COMMAND", ""):
        container.warnings.append("HOSTNAME_COMMAND is not run; localhost replaces its output")
        if "KAFKA_LISTENERS" not in found:
            found.setdefault("KAFKA_ADVERTISED_HOST_NAME", "localhost")
    return found


def _client_listener(container: Container, config: server.ServerConfig) -> tuple[int, str]:
    """Return the port and the advertised host of the one listener that is opened."""
    ranked = []
    for each in config.listeners:
        host, port = each.advertised or ("", 0)
        is_internal = host in container.hosts
        rank = (not container.published(each.port), host not in _LOCAL, is_internal, each.protocol != server.PLAINTEXT)
        ranked.append((rank, each, host, port))
    _, listener, host, port = min(ranked, key=lambda entry: entry[0])
    if listener.protocol != server.PLAINTEXT:
        raise ConfigError(f"the listener {listener.name} uses {listener.protocol}; {_USE_SECURITY}")
    if host not in _LOCAL or port != container.published(listener.port):
        container.warnings.append(f"it advertises its address on this machine, not {host}:{port}")
    return listener.port, host


def _kafka_settings(container: Container, found: Mapping[str, Setting]) -> dict[str, str]:
    own = {}
    for key, setting in found.items():
        is_layout = re.search(r"listener|inter\.|^controller", key)
        if key.startswith("listener.name."):
            container.warnings.append(f"{key} has no effect here")
        elif _is_kafka_setting(key) and not is_layout and setting.source != variables.SOURCE:
            own[key] = setting.value
    return own


def _kafka(container: Container) -> Server | str:
    if container.words and not (container.has_ports and "KAFKA_" in str(container.environment)):
        return "it has its own command; --topic creates topics"
    _check_java(container, rf"KAFKA_\w+|CLUSTER_ID|{script_variables.NAMES}", "ZOOKEEPER_SASL_ENABLED|NODE_ROLE")
    ignored = IgnoredSettings()
    image = variables.read(_kafka_environment(container), [], ignored, image_name=_original(container))
    found = {each.key: each for each in image.settings}
    authorizer = found.get("authorizer.class.name")
    if authorizer and authorizer.value.endswith("AclAuthorizer"):  # KRaft mode has its successor.
        found[authorizer.key] = authorizer._replace(value=security.AUTHORIZER)
    old = zookeeper_mode.ZooKeeperSettings(found, ignored) if zookeeper_mode.is_used(found) else None
    settings = old.kraft_settings(1) if old else list(found.values())
    config = parser.build(settings, variables.SOURCE, container.name, image.environ, ignored, serves=False)
    container.warnings += [each for each in ignored.warnings if not each.startswith("/")]  # not about this machine
    port, host = _client_listener(container, config) if config.listeners else (0, "")
    addresses, chroot = (old.servers, old.chroot) if old else (config.voters.values(), "")
    peers = _peers(container, [Peer(*address, chroot) for address in addresses])
    own = _kafka_settings(container, found)
    if old:
        own.setdefault(server.ZOOKEEPER_ERRORS, "true")
    return Server(container, "kafka", port, own, peers, host, image.initial_topics)


def _zookeeper(container: Container) -> Server | str:
    if container.words and not container.has_ports:
        return "it has its own command"
    image, values = _original(container), container.environment
    if re.search(r"(wurstmeister|debezium)/", image):  # These do not read the variables of the other images.
        values = {name: value for name, value in values.items() if name in JAVA_OPTIONS}
    if sasl.FILE in str(values) or values.get("ZOO_ENABLE_AUTH", "").lower() in ("yes", "true", "1"):
        raise ConfigError(f"it uses logins; {_USE_SECURITY}")
    found, read = environment.written(values, image)
    config = environment.parse(values, lambda path: b"", lambda path: False, image_name=image)
    handled = ["ALLOW_ANONYMOUS_LOGIN", *map(re.escape, read), "" if config.client_address else "ZOO_PORT"]
    _check_java(container, "|".join(handled), _ZOOKEEPER_VARIABLES)
    # `quorate up` has a shorter tick, and the limits of a session's timeout depend on it.
    settings = {"maxSessionTimeout": str(config.max_session_timeout), "tickTime": str(config.tick_time)}
    for key, value in found.items():
        if (known := unsupported_keys.find_unsupported(key)) and known.action == unsupported_keys.WARN:
            container.warnings.append(f"{key} has no effect here: {known.instead}")
        elif sasl.is_known(key) or key == "secureClientPort":
            unread.check(container, [key])
        elif not re.fullmatch(_ZOOKEEPER_LAYOUT, key):
            settings[key] = value
    if "4lw.commands.whitelist" in settings:
        settings["4lw.commands.whitelist"] += ",srvr,mntr,cons"  # `quorate status` needs these.
    members = [key for key in found if key.startswith("server.")]
    unread.check(container, {"observer" for key in members if ":observer" in found[key]})
    # The image of ZooKeeper 3.4 always writes a clientPort.
    _, port = config.client_address or ("", int(values.get("ZOO_PORT") or 2181))
    peers = _peers(container, [Peer(each.quorum.host, each.quorum.port) for each in config.ensemble.servers])
    return Server(container, "zookeeper", port, settings, peers)


def _arguments(container: Container, program: str) -> list[str]:
    """Return the command's words after those that match ``program``."""
    words = container.words
    if re.fullmatch(r"(.*/)?(ba)?sh -\w*c", " ".join(words[:2])):
        script = words[2].replace("\\\n", "").strip()
        names = re.findall(r"\$\{?(\w+)", script)
        has_quotes = any(re.search(r"[\"'\\]", container.environment.get(name, "")) for name in names)
        if words[3:] or has_quotes or re.search(r"[;&|<>`\n]|\$\(|\\\$|'.*\$.*'", script):
            raise ConfigError(_SCRIPT)
        container.used_variables += names
        words = shlex.split(interpolate(script, container.environment, container.warnings))
    while words and re.fullmatch(rf"(.*/)?(exec|(docker-entrypoint|run)\.sh|{program})", words[0]):
        if container.mount_of(words[0]) or words[0].startswith("."):
            raise ConfigError(_SCRIPT)
        words = words[1:]
    return words


def _bitnami_redis(container: Container, words: list[str], is_sentinel: bool) -> tuple[dict[str, str], list[str]]:
    """Return the settings of Bitnami's variables, and the arguments that its script gives the server."""
    own, other = (_BITNAMI_SENTINEL, _BITNAMI_SERVER) if is_sentinel else (_BITNAMI_SERVER, _BITNAMI_SENTINEL)
    container.used_variables += [each.replace("REDIS_", "(REDIS|VALKEY)_") for each in _BITNAMI | own | other]
    values = {name.replace("VALKEY_", "REDIS_"): value for name, value in container.environment.items() if value}
    container.warnings += [f"{name} {_NOT_READ}" for name in other if name in values]
    found = {"quorum": "2" if is_sentinel else ""}
    for pattern, key in (_BITNAMI | own).items():
        for name in filter(re.compile(pattern).fullmatch, values):
            found[key] = values[name]
    if is_sentinel or values.get("REDIS_REPLICATION_MODE") not in ("slave", "replica"):
        found.pop("replicaof", None)
    folders = dict.fromkeys(re.findall(r"/opt/bitnami/[\w-]+/mounted-etc", " ".join(container.mounts)))
    names = ("sentinel",) if is_sentinel else ("redis", "valkey", "overrides")
    files = [f"{folder}/{name}.conf" for folder in folders for name in names]
    files = [path for path in files if path in container.mounts or container.has_file(path)]
    return found, [*files, *words, *shlex.split(values.get("REDIS_EXTRA_FLAGS", ""))]


def _redis_lines(container: Container, words: list[str]) -> list[list[str]]:
    """Return the words of each directive in the files and options that the arguments name."""
    text = ""
    for word in words:
        # As in Redis, an option may have its value in the same word.
        text += f"\n{word[2:]}" if word.startswith("--") else f" {split_args.quoted(word)}"
    files, *options = text.split("\n")
    lines = [line for path in split_args.words(files) for line in read_text(container.host_path(path)).splitlines()]
    return [split_args.words(line) for line in lines + options if line.strip() and not line.strip().startswith("#")]


def _add_directive(container: Container, found: dict[str, str], words: list[str]) -> None:
    key, *rest = words
    if key.lower() == "sentinel" and rest:
        key, *rest = rest
        if key.lower() == "monitor" and "master-name" not in found:
            found["master-name"] = rest[0]
            key, rest = "quorum", rest[3:]
        elif len(rest) > 1:
            master, *rest = rest
            if master != found.get("master-name"):
                raise ConfigError("it monitors several masters, expected one")
    key = key.lower().replace("slaveof", "replicaof")
    key = "masterauth" if key in ("auth-pass", "primaryauth") else key
    is_password = key in ("requirepass", "masterauth")
    if is_password and len(rest) != 1:
        raise ConfigError("; ".join([f"{key} has {len(rest)} values, expected one", *container.warnings]))
    value = rest[0] if is_password else split_args.joined(rest)
    is_added = key in _REPEATABLE and '""' not in (value, found.get(key, '""'))  # `save ""` clears the list.
    found[key] = f"{found[key]} {value}" if is_added else value


def _redis(container: Container) -> Server | str:
    if container.words and not re.search(r"^-|\.conf|run\.sh|(redis|valkey)-se", " ".join(container.words)):
        return "it has its own command"
    words = _arguments(container, r"(redis|valkey)-(server|sentinel)")
    is_sentinel = bool(re.search(r"-sentinel(\s|:|$)", " ".join([container.image, *container.words])))
    found: dict[str, str] = {}
    if "bitnami" in container.image:
        found, words = _bitnami_redis(container, words, is_sentinel)
    elif "valkey" in container.image:
        words = [*words, *container.environment.get("VALKEY_EXTRA_FLAGS", "").split()]
        container.used_variables.append("VALKEY_EXTRA_FLAGS")
    for line in _redis_lines(container, words):
        _add_directive(container, found, line)
    if found.get("cluster-enabled") == "yes":
        return "Redis Cluster"
    harmless = (".*", _OFFICIAL_MOUNTS) if re.fullmatch(_OFFICIAL, container.image) else (_BITNAMI_HARMLESS, "")
    unread.check_others(container, "", *harmless)
    service, port = ("sentinel", 26379) if is_sentinel else ("redis", 6379)
    settings = {key: text for key, text in found.items() if text and not re.fullmatch(_REDIS_LAYOUT, f"{key} {text}")}
    unread.check(container, filter(_REDIS_REFUSED.fullmatch, settings))
    peers = None if is_sentinel or "replicaof" in found else _peers(container, ())
    port = int(found.get("port", port))
    return Server(container, service, port, settings, peers, master_password=found.get("masterauth", ""))


def _consul_flags(container: Container) -> list[str]:
    """Return the agent's flags, with this machine's paths for its configuration files."""
    paths = [path for path in container.mounts if re.fullmatch(rf"{_CONSUL_CONFIG}/[^/]+\.(json|hcl)", path)]
    if _CONSUL_CONFIG in container.mounts or container.has_file(_CONSUL_CONFIG):
        paths.append(_CONSUL_CONFIG)
    paths, flags = sorted(paths), []
    words = iter(_arguments(container, "consul|agent"))
    for word in words:
        name, _, value = word.partition("=")
        if re.fullmatch(r"--?config-(file|dir)", name):
            path = os.path.normpath(value or next(words, ""))
            if path != _CONSUL_CONFIG:
                paths.append(path)
        elif word:
            flags.append(word)
    return [f"-config-file={container.host_path(path)}" for path in paths] + flags


def _consul(container: Container) -> Server | str:
    if container.words and not re.search(r"\bagent\b", " ".join(container.words)):
        return "it has its own command"
    found = sources.from_arguments(_consul_flags(container))
    found.add_text(container.environment.get("CONSUL_LOCAL_CONFIG", ""), "CONSUL_LOCAL_CONFIG", True)
    harmless = ("(?!CONSUL_).*", _OFFICIAL_MOUNTS) if re.fullmatch(_OFFICIAL, container.image) else ("", "")
    unread.check_others(container, _CONSUL_VARIABLES, *harmless)
    port = found.get("ports.http", default=8500)
    joined = [each.value for key in ("start_join", "retry_join") for each in found.get(key, default=[])]
    peers = _peers(container, [Peer(re.sub(r":\d+$", "", address)) for address in joined])
    layout = _CONSUL_LAYOUT + ("" if found.get("acl.enabled") else r"|acl\..*")
    found.values = {key: each for key, each in found.values.items() if not re.fullmatch(layout, key)}
    builder.apply_policies(found)
    container.warnings += found.warnings
    settings = {}
    for key, (_, value, *_) in found.values.items():
        if keys.KEYS[key].reason or (key.startswith("ports.") and value < 0):
            continue
        if key.startswith(("acl", "ports.")) or keys.KEYS[key].kind in (keys.BLOCKS, keys.MAP):
            unread.check(container, [key], r"ports\.dns|services|checks|node_meta|tagged_addresses")
        elif isinstance(value, list):
            settings[key] = json.dumps([each.value for each in value])
        else:
            settings[key] = str(value).lower() if isinstance(value, bool) else str(value)
    return Server(container, "consul", port, settings, peers)


READERS: dict[tuple[str, str], Callable[[Container], Server | str]] = {
    ("kafka", r"(apache|bitnami\w*|wurstmeister|debezium)/kafka(-native)?|quorate-kafka"): _kafka,
    ("kafka", r"confluentinc/(cp-(enterprise-)?kafka|cp-server)"): _kafka,
    ("zookeeper", r"(cp-|quorate-)?zookeeper"): _zookeeper,
    ("redis", r"(redis|valkey)(-sentinel)?"): _redis,
    ("consul", r"consul"): _consul,
}
"""By service and the end of an image's name: a function that returns the server, or the reason why it is not run."""
