"""The parser of ``server.properties``, the configuration file of a Kafka node in KRaft mode.

A Kafka setting that Quorate does not support causes a warning, unless it has its default value. A setting that Kafka
does not know is an error, and so is an invalid value. Errors name the file and line.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches

from quorate.common import properties
from quorate.common.properties import Property
from quorate.errors import ConfigError
from quorate.kafka.config import constraints, definitions, security
from quorate.kafka.config.server import PLAINTEXT, QUORATE_NUMERIC_SETTINGS, Listener, ServerConfig
from quorate.kafka.config.supported import IGNORED_PREFIXES, REJECTED_SETTINGS, SUPPORTED_SETTINGS
from quorate.kafka.protocol import KafkaError

ROLES = ("broker", "controller")
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
NODE_MAX = 0xFFFE
METRICS = "quorate.metrics.address"
VALIDATION = "quorate.produce.validation"
_QUORATE_SETTINGS = (METRICS, VALIDATION, *QUORATE_NUMERIC_SETTINGS)
"""The settings that only Quorate has. Apache Kafka ignores them, so both can start from the same file."""
_DEFAULT_PORT = 9092

_LISTENER = re.compile(r"(?P<name>[A-Za-z0-9_]+)://(?P<host>\[[^\]]*\]|[^:]*):(?P<port>-?\d+)")
_VOTER = re.compile(r"(?P<id>\d+)@(?P<host>\[[^\]]*\]|[^:@]+):(?P<port>\d+)")
_SERVER = re.compile(r"(?P<host>\[[^\]]*\]|[^:@]+):(?P<port>\d+)")


def load(path: str, hostname: str) -> ServerConfig:
    """Read and parse a configuration file.

    Args:
        path: The path of ``server.properties``.
        hostname: The host to advertise for listeners that name none.

    Raises:
        ConfigError: The file is unreadable or invalid.
    """
    try:
        with open(path, "rb") as file:
            data = file.read(properties.MAX_FILE_BYTES + 1)
    except OSError as error:
        raise ConfigError((error.strerror or str(error)).lower(), path) from None
    return parse(properties.decode(data, path), path, hostname)


def parse(text: str, file: str, hostname: str) -> ServerConfig:
    """Parse the text of a configuration file, as ``load`` does. Raises ConfigError."""
    return _File({found.key: found for found in properties.parse(text, file)}, file, hostname).config()


class _File:
    """The settings of one file. As in Java, the last occurrence of a name wins."""

    def __init__(self, found: Mapping[str, Property], file: str, hostname: str) -> None:
        self._found = found
        self._file = file
        self._hostname = hostname

    def _text(self, *names: str) -> str:
        """Return the first non-empty value of these settings."""
        return next((self._found[name].value for name in names if name in self._found and self._found[name].value), "")

    def _error(self, name: str, message: str) -> ConfigError:
        line = self._found[name].line if name in self._found else None
        return ConfigError(f"{name}: {message}", self._file, line)

    def _list(self, name: str) -> list[str]:
        return [part.strip() for part in self._text(name).split(",") if part.strip()]

    def config(self) -> ServerConfig:
        values = {}
        warnings = []
        secrets = {}
        known = definitions.broker()
        for name, found in self._found.items():
            if name in QUORATE_NUMERIC_SETTINGS:
                values[name] = self._quorate_number(name)
            if name in _QUORATE_SETTINGS:
                continue
            definition = known.get("max.connections" if definitions.LISTENER_LIMIT.fullmatch(name) else name)
            if name in REJECTED_SETTINGS:
                raise self._error(name, REJECTED_SETTINGS[name])
            if name.startswith(security.PREFIXES) and not definitions.LISTENER_LIMIT.fullmatch(name):
                secrets[name] = found.value
                if not security.is_supported(name):
                    warnings.append(f"{self._file}:{found.line}: {name} has no effect here")
                continue
            if definition is None:
                if name.startswith(IGNORED_PREFIXES):
                    warnings.append(f"{self._file}:{found.line}: {name} has no effect here")
                    continue
                close = get_close_matches(name, (*known, *_QUORATE_SETTINGS), 1)
                hint = f"; did you mean {close[0]}?" if close else ""
                raise self._error(name, f"Kafka has no such setting{hint}")
            try:
                values[name] = definitions.parse_broker(name, found.value)
            except KafkaError as error:
                raise self._error(name, str(error)) from None
            if definition.name not in SUPPORTED_SETTINGS and values[name] != definition.default:
                warnings.append(f"{self._file}:{found.line}: {name} is a Kafka setting that has no effect here")
        roles = self._roles()
        names = [name.upper() for name in self._list("controller.listener.names")]
        controllers = set(names)
        if not names:
            raise self._error("controller.listener.names", "is missing, expected the name of the controllers' listener")
        listeners = list(self._listeners(controllers))
        clients = [listener for listener in listeners if listener.name not in controllers]
        own = [listener for listener in listeners if listener.name in controllers]
        if "controller" in roles and not own:
            raise self._error("listeners", f"a controller needs one of {', '.join(sorted(controllers))}")
        if "controller" not in roles and own:
            raise self._error("listeners", f"{own[0].name} is for controllers, and process.roles has no controller")
        if "broker" in roles and not clients:
            raise self._error("listeners", "a broker needs a listener for its clients")
        brokers = self._inter_broker(clients) if "broker" in roles else PLAINTEXT
        log_dirs = self._list("log.dirs") or [self._text("log.dir") or "/tmp/kafka-logs"]
        node_id = self._node_id()
        config = ServerConfig(
            node_id,
            listeners=clients if "broker" in roles else (),
            controller_listeners=own,
            voters=self._voters(node_id, "controller" in roles, own),
            log_dirs=log_dirs,
            controller_listener=names[0],
            controller_protocol=self._protocols().get(names[0], PLAINTEXT),
            inter_broker_listener=brokers,
            metadata_dir=self._text("metadata.log.dir"),
            rack=self._text("broker.rack") or None,
            values=values,
            file=self._file,
            warnings=warnings,
            security=security.SecurityConfig(secrets, self._file),
            metrics=self._metrics(),
            trust_batch_headers=self._validation() == "headers",
        )
        authorizer = self._text("authorizer.class.name")
        if authorizer not in ("", security.AUTHORIZER):
            # A node that ignored this setting would allow every request.
            raise self._error("authorizer.class.name", f"{authorizer} is not supported, expected {security.AUTHORIZER}")
        for (first, second), message in constraints.violations(config.get):
            raise self._error(first if first in values else second, message)
        config.logins()
        return config

    def _roles(self) -> list[str]:
        roles = self._list("process.roles")
        if not roles:
            raise self._error("process.roles", "is missing, expected broker, controller or broker,controller")
        for role in roles:
            if role not in ROLES:
                raise self._error("process.roles", f"invalid role {role!r}, expected broker or controller")
        return roles

    def _node_id(self) -> int:
        text = self._text("node.id", "broker.id")
        name = "node.id" if self._text("node.id") or not text else "broker.id"
        if not text.isdigit() or int(text) > NODE_MAX:
            raise self._error(name, f"invalid value {text!r}, expected a number from 0 to {NODE_MAX}")
        return int(text)

    def _quorate_number(self, name: str) -> int:
        text, (_, minimum) = self._text(name), QUORATE_NUMERIC_SETTINGS[name]
        if not (text.isascii() and text.isdigit() and minimum <= int(text) < 1 << 40):
            raise self._error(name, f"invalid value {text!r}, expected a number from {minimum} to {(1 << 40) - 1}")
        return int(text)

    def _validation(self) -> str:
        text = self._text(VALIDATION) or "records"
        if text not in ("records", "headers"):
            raise self._error(VALIDATION, f"invalid value {text!r}, expected records or headers")
        return text

    def _metrics(self) -> tuple[str, int] | None:
        text = self._text(METRICS)
        if not text:
            return None
        host, colon, port = text.rpartition(":")
        if not colon or not port.isascii() or not port.isdigit() or not 0 < int(port) <= 0xFFFF or "/" in host:
            raise self._error(METRICS, f"invalid address {text!r}, expected HOST:PORT, or :PORT for all addresses")
        return host.strip("[]"), int(port)

    # ---- listeners

    def _listeners(self, controllers: set[str]) -> Iterator[Listener]:
        protocols = self._protocols()
        texts = self._list("listeners") or [f"PLAINTEXT://:{_DEFAULT_PORT}"]
        advertised = {
            name: (host, port) for name, host, port in map(self._advertised, self._list("advertised.listeners"))
        }
        names: set[str] = set()
        for text in texts:
            name, host, port = self._address("listeners", text)
            if name in names:
                raise self._error("listeners", f"{name} is listed twice")
            names.add(name)
            protocol = protocols.get(name)
            if protocol is None and name in controllers and "listener.security.protocol.map" not in self._found:
                protocol = PLAINTEXT
            if protocol is None:
                raise self._error("listeners", f"{name} is not listed in listener.security.protocol.map")
            if host == "0.0.0.0" and name not in advertised and name not in controllers:
                raise self._error(
                    "listeners", f"clients cannot connect to 0.0.0.0: set advertised.listeners for {name}"
                )
            address = advertised.get(name) or (self._hostname if host in ("", "0.0.0.0") else host, port)
            yield Listener(name, host, port, protocol, address)
        for name in advertised:
            if name not in names and name not in controllers:
                raise self._error("advertised.listeners", f"{name} is not in listeners ({', '.join(sorted(names))})")

    def _advertised(self, text: str) -> tuple[str, str, int]:
        name, host, port = self._address("advertised.listeners", text)
        if host == "0.0.0.0":
            raise self._error("advertised.listeners", "clients cannot connect to 0.0.0.0")
        return name, host or self._hostname, port

    def _address(self, setting: str, text: str) -> tuple[str, str, int]:
        match = _LISTENER.fullmatch(text)
        if match is None or not 0 <= int(match["port"]) <= 0xFFFF:
            raise self._error(setting, f"invalid listener {text!r}, expected NAME://HOST:PORT")
        return match["name"].upper(), match["host"].strip("[]"), int(match["port"])

    def _protocols(self) -> dict[str, str]:
        """Return the security protocol of each listener name."""
        found = {protocol: protocol for protocol in PROTOCOLS}
        for text in self._list("listener.security.protocol.map"):
            name, _, protocol = text.partition(":")
            if protocol.strip().upper() not in PROTOCOLS:
                raise self._error(
                    "listener.security.protocol.map",
                    f"invalid entry {text!r}, expected NAME:PROTOCOL with one of {', '.join(PROTOCOLS)}",
                )
            found[name.strip().upper()] = protocol.strip().upper()
        return found

    def _inter_broker(self, listeners: list[Listener]) -> str:
        name = self._text("inter.broker.listener.name").upper()
        setting = "inter.broker.listener.name" if name else "security.inter.broker.protocol"
        wanted = name or self._text("security.inter.broker.protocol").upper() or PLAINTEXT
        for listener in listeners:
            if wanted == (listener.name if name else listener.protocol):
                return listener.name
        if not self._text(setting) and len(listeners) == 1:
            return listeners[0].name
        raise self._error(setting, f"the inter-broker listener is missing: there is no {wanted} in listeners")

    # ---- controllers

    def _voters(self, node_id: int, controller: bool, own: list[Listener]) -> dict[int, tuple[str, int]]:
        setting = "controller.quorum.voters"
        found: dict[int, tuple[str, int]] = {}
        for text in self._list(setting):
            match = _VOTER.fullmatch(text)
            if match is None or int(match["id"]) > NODE_MAX:
                raise self._error(setting, f"invalid voter {text!r}, expected ID@HOST:PORT")
            found[int(match["id"])] = match["host"].strip("[]"), int(match["port"])
        if found:
            if controller != (node_id in found):
                listed = "is not listed" if controller else "is listed, but process.roles has no controller"
                raise self._error(setting, f"node.id {node_id} {listed} ({', '.join(map(str, found))})")
            return found
        setting = "controller.quorum.bootstrap.servers"
        servers = []
        for text in self._list(setting):
            match = _SERVER.fullmatch(text)
            if match is None:
                raise self._error(setting, f"invalid address {text!r}, expected HOST:PORT")
            servers.append((match["host"].strip("[]"), int(match["port"])))
        if controller and len(servers) <= 1 and not self._joins(servers, own):
            return {node_id: servers[0] if servers else (own[0].host or "localhost", own[0].port)}
        if not servers:
            raise self._error("controller.quorum.voters", "is missing, expected a list of ID@HOST:PORT")
        return {-number: server for number, server in enumerate(servers, 1)}

    def _joins(self, servers: list[tuple[str, int]], own: list[Listener]) -> bool:
        """Return whether this controller is configured to join a running cluster."""
        if self._text("controller.quorum.auto.join.enable").lower() != "true" or not servers:
            return False
        return own[0].advertised not in servers and (own[0].host, own[0].port) not in servers
