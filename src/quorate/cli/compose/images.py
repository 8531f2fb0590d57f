"""The servers that the common images make of a container's variables and command. Errors are ConfigError."""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from quorate.cli.compose.file import Container, interpolate, read_text
from quorate.common.settings import IgnoredSettings
from quorate.consul.config import sources
from quorate.errors import ConfigError
from quorate.kafka.config import parser, security, server, supported, variables, zookeeper_mode
from quorate.sentinel.protocol import split_args
from quorate.zookeeper.config import environment

_LOCAL = ("localhost", "127.0.0.1")
_CONFIG_MOUNT = re.compile(r".*/((server|kafka|zookeeper)\.properties|zoo\.cfg|conf|config)")
_SECURITY = re.compile(r"(?i)ssl|tls|secure|auth|\bacl(?!log)|_acl|^user$|_user|password|cert_file|verify_|^include$")
_REDIS_LAYOUT = r"|masterauth|auth-pass|protected-mode|pidfile|unixsocket.*|supervised|.*(announce|resolve|known)-.*"
_REPEATABLE = ("client-output-buffer-limit", "loadmodule", "rename-command", "save")
_BITNAMI = {
    "REDIS_(SENTINEL_)?PORT_NUMBER": "port",
    "REDIS_AOF_ENABLED": "appendonly",
    "REDIS_MASTER_HOST": "replicaof",
    "REDIS_MASTER_SET": "master-name",
    "REDIS_SENTINEL_QUORUM": "quorum",
    "REDIS_SENTINEL_DOWN_AFTER_MILLISECONDS": "down-after-milliseconds",
    "REDIS_SENTINEL_FAILOVER_TIMEOUT": "failover-timeout",
    "REDIS_(REPLICATION_MODE|PASSWORD|MASTER_(PASSWORD|PORT_NUMBER)|EXTRA_FLAGS|.*(ANNOUNCE|RESOLVE).*)": "",
}


class Server(NamedTuple):
    """A member of ``service`` on the container's ``port``. Members of one cluster have the same ``cluster``."""

    container: Container
    service: str
    port: int
    settings: dict[str, str]
    cluster: object = None
    host: str = ""
    topics: Sequence[server.InitialTopic] = ()


def _without(layout: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Drop the keys that match ``layout``, which only connect the containers. Refuse the others for security."""
    found = {key: value for key, value in settings.items() if not re.fullmatch(layout, key)}
    for key, value in found.items():
        if _SECURITY.search(key) and not re.fullmatch(r"(?i)|0|no|false|none|default on nopass .*", value):
            raise ConfigError(f"{key} is not carried out, and ignoring it would be unsafe")
    return found


def _check_start(container: Container) -> None:
    """Check that only the variables configure a Kafka or ZooKeeper server."""
    for each in (*filter(_CONFIG_MOUNT.fullmatch, container.mounts), *re.findall("--override", str(container.words))):
        raise ConfigError(f"{each} is not read, and ignoring it would be unsafe")
    container.warnings += ["its command is not run; only its variables apply"] * bool(container.words)


def _kafka(container: Container) -> Server | str:
    if container.words and not (container.has_ports and "KAFKA_" in str(container.environment)):
        return "it has its own command; --topic creates topics"
    _check_start(container)
    ignored, key = IgnoredSettings(), "authorizer.class.name"
    # No listener with TLS is opened, so its files are not needed.
    image = variables.read({k: v for k, v in container.environment.items() if "KAFKA_SSL_" not in k}, [], ignored)
    found = {each.key: each for each in image.settings}
    if key in found and found[key].value.endswith("AclAuthorizer"):  # KRaft mode has its successor.
        found[key] = found[key]._replace(value=security.AUTHORIZER)
    old = zookeeper_mode.ZooKeeperSettings(found, ignored) if zookeeper_mode.is_used(found) else None
    settings = old.kraft_settings(1) if old else list(found.values())
    config = parser.build(settings, variables.SOURCE, container.name, image.environ, ignored, serves=False)
    container.warnings += [each for each in ignored.warnings if not each.startswith("/")]  # not about this machine
    if not config.listeners:
        return "each broker is also a controller"
    listeners = [(each, *(each.advertised or ("", 0))) for each in config.listeners]
    listeners.sort(key=lambda x: (not container.published(x[0].port), x[1] not in _LOCAL, x[0].protocol != "PLAINTEXT"))
    listener, host, port = listeners[0]
    if listener.protocol != server.PLAINTEXT:
        raise ConfigError(f"the listener {listener.name} uses {listener.protocol}, and ignoring that would be unsafe")
    if host not in _LOCAL or port != container.published(listener.port):
        container.warnings.append(f"it advertises its address on this machine, not {host}:{port}")
    own = {"default.replication.factor": "1", "min.insync.replicas": "1"}  # `quorate up` raises Kafka's defaults.
    for each in found.values():
        is_carried = each.key in supported.SUPPORTED_SETTINGS or each.key in security.AUTHORIZER_SETTINGS
        if is_carried and each.source != variables.SOURCE and not re.search(r"listener|inter\.|^controller", each.key):
            own[each.key] = each.value
    controllers = {address for address, _ in config.voters.values()} - {*_LOCAL}
    cluster = (set(old.servers), old.chroot) if old else len(config.voters) > 1 or controllers or container.name
    return Server(container, "kafka", listener.port, own, cluster, host, image.initial_topics)


def _zookeeper(container: Container) -> Server | str:
    if container.words and not container.has_ports:
        return "it has its own command"
    _check_start(container)
    found = environment.written(container.environment)
    settings = _without(r"standaloneEnabled|quorumListenOnAllIPs|peerType|(admin|metricsProvider)\..*", found)
    config = environment.parse(container.environment, lambda path: b"", lambda path: False)
    container.warnings += [each for each in config.warnings if each.startswith("the environment: ZOO")]
    if "4lw.commands.whitelist" in settings:
        settings["4lw.commands.whitelist"] += ",srvr,mntr,cons"  # `quorate status` needs these.
    cluster = sum(key.startswith("server.") for key in found) > 1 or container.name
    return Server(container, "zookeeper", (config.client_address or ("", 0))[1], settings, cluster)


def _arguments(container: Container, program: str) -> list[str]:
    """Return the command's words after those that match ``program``."""
    words = container.words
    if re.fullmatch(r"(.*/)?(ba)?sh -\w*c", " ".join(words[:2])):
        script = words[2].replace("\\\n", "").strip()
        if re.search(r"[;&|<>`\n]|\$\(", script):
            raise ConfigError("its script is not run, so its settings are unknown")
        words = shlex.split(interpolate(script, container.environment, container.warnings))
    while words and re.fullmatch(rf"(.*/)?(exec|(docker-entrypoint|run)\.sh|{program})", words[0]):
        words = words[1:]
    return words


def _redis(container: Container) -> Server | str:
    if container.words and not re.search(r"^-|\.conf|run\.sh|(redis|valkey)-se", " ".join(container.words)):
        return "it has its own command"
    words = _arguments(container, r"(redis|valkey)-(server|sentinel)")
    is_sentinel = bool(re.search(r"-sentinel(\s|:|$)", " ".join([container.image, *container.words])))
    found: dict[str, str] = {}
    if "bitnami" in container.image:
        values = {name.replace("VALKEY_", "REDIS_"): value for name, value in container.environment.items() if value}
        found["requirepass"] = values.pop(f"REDIS{'_SENTINEL' * is_sentinel}_PASSWORD", "")
        words = [*words, *shlex.split(values.get("REDIS_EXTRA_FLAGS", ""))]
        words[:0] = [path for path in container.mounts if "/mounted-etc" in path]
        found |= {key: values[name] for each, key in _BITNAMI.items() for name in values if re.fullmatch(each, name)}
        others = _without("|".join([*_BITNAMI, "(?!REDIS_).*"]), values)
        container.warnings += [f"{name} has no effect here" for name in others]
    elif "valkey" in container.image:
        words = [*words, *container.environment.get("VALKEY_EXTRA_FLAGS", "").split()]
    # As in Redis, an option may have its value in the same word.
    files, *lines = "".join(f"\n{w[2:]}" if w[:2] == "--" else f" {split_args.quoted(w)}" for w in words).split("\n")
    lines[:0] = [line for path in split_args.words(files) for line in read_text(container.host_path(path)).splitlines()]
    for key, *rest in (split_args.words(line) for line in lines if line.strip()[:1] not in ("", "#")):
        if key.lower() == "sentinel" and rest:
            key, *rest = rest
            if key.lower() == "monitor" and "master-name" not in found:
                found["master-name"], key, rest = rest[0], "quorum", rest[3:]
            elif len(rest) > 1 and rest.pop(0) != found.get("master-name"):
                raise ConfigError("it monitors several masters, expected one")
        key = key.lower().replace("slaveof", "replicaof")
        container.warnings += [f"only the last {key} applies"] * (key in found and key in _REPEATABLE)
        found[key] = "".join(rest) if key == "requirepass" else split_args.joined(rest)
    if found.get("cluster-enabled") == "yes":
        return "Redis Cluster"
    service, port = ("sentinel", 26379) if is_sentinel else ("redis", 6379)
    settings = _without(_REDIS_LAYOUT, found)
    cluster = None if is_sentinel or "replicaof" in found else container.name
    return Server(container, service, int(found.get("port", port)), {k: v for k, v in settings.items() if v}, cluster)


def _consul(container: Container) -> Server | str:
    if container.words and not re.search(r"\bagent\b", " ".join(container.words)):
        return "it has its own command"
    text, option = "\0".join(_arguments(container, "consul|agent")), r"--?config-(?:file|dir)[=\0]([^\0]*)"
    paths = [path for path in container.mounts if re.fullmatch(r"/consul/config(/[^/]+\.(json|hcl))?", path)]
    paths += [path for path in re.findall(option, text) if not path.startswith("/consul/config")]
    flags = [f"-config-file={container.host_path(path)}" for path in paths] + re.sub(option, "", text).split("\0")
    found = sources.from_arguments([flag for flag in flags if flag])
    found.add_text(container.environment.get("CONSUL_LOCAL_CONFIG", ""), "CONSUL_LOCAL_CONFIG", True)
    values = {key: each.value for key, each in found.values.items()}
    texts = {key: str(value).lower() if isinstance(value, bool) else str(value) for key, value in values.items()}
    settings = _without(r"ports\..*|ui(_config.*)?|log_level|(advertise|retry|start|rejoin)_.*|encrypt", texts)
    others = _without(r"(?!CONSUL_).*|.*_(INTERFACE|LOCAL_CONFIG)", container.environment)
    others |= {key: settings.pop(key) for key in list(settings) if isinstance(values[key], list | dict)}
    container.warnings += [f"{key} has no effect here" for key in others]
    return Server(container, "consul", values.get("ports.http", 8500), settings)


READERS: dict[tuple[str, str], Callable[[Container], Server | str]] = {
    ("kafka", r"(apache|bitnami\w*|wurstmeister|debezium)/kafka(-native)?|quorate-kafka"): _kafka,
    ("kafka", r"confluentinc/(cp-(enterprise-)?kafka|cp-server)"): _kafka,
    ("zookeeper", r"(cp-|quorate-)?zookeeper"): _zookeeper,
    ("redis", r"(redis|valkey)(-sentinel)?"): _redis,
    ("consul", r"consul"): _consul,
}
"""By service and the end of an image's name: a function that returns the server, or the reason why it is not run."""
