"""The images of Redis and Valkey: the official ones and Bitnami's, as data servers or as sentinels.

A data server runs the Redis or Valkey program that is installed on this machine. It listens only on a unix socket,
behind a proxy that listens on the container's ports. It cannot resolve container names, so it is configured with its
master's IP address. Sentinels get the IP address too, because they pass it on to clients on this machine.
"""

import json
import re
import shlex
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

from quorate.cluster import launcher
from quorate.cluster.compose import elections
from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Permission
from quorate.cluster.compose.images import bitnami_redis
from quorate.cluster.compose.server import Home, NotAServerError, Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.compose.text import Origin
from quorate.cluster.data_dir import container_folder
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import redis, redis_folders
from quorate.errors import ConfigError, UsageError
from quorate.runtime.net.container import MACHINE
from quorate.servers.sentinel.config import directives
from quorate.servers.sentinel.config import file as sentinel_file
from quorate.servers.sentinel.protocol import split_args

_MANAGED: Final = re.compile(
    r"bind(-source-addr)?|protected-mode|daemonize|supervised|unixsocket\w+|rdma-.*|(replica|slave)-announce-(ip|port)"
    r"|sentinel (announce-(ip|port|hostnames)|known-\w+|myid)|locale-collate|set-proc-title|oom-score-adj.*"
)
"""The directives about the process and its addresses. Quorate manages these, and ignores the compose file's values."""
_SOCKET: Final = "redis.sock"
_MAX_INCLUDES: Final = 10
_FOLLOWS: Final = ("replicaof", "slaveof")


class _Directive(NamedTuple):
    """One line. ``name`` is in lower case, and includes the word after ``sentinel``."""

    name: str
    values: list[str]
    origin: Origin

    @property
    def names_a_master(self) -> bool:
        return self.name in _FOLLOWS and [value.lower() for value in self.values] != ["no", "one"]


class Redis(Server):
    """A data server or a sentinel, with the directives of its variables, files and options, in that order."""

    SIGNATURE = r"(redis|valkey)-(server|sentinel)"
    STARTS = f"{SIGNATURE}|redis-stack-server|run"
    SHARES_CONTAINER = True
    TOOLS = "(redis|valkey)-cli"
    WORKING_DIR = "/data"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        arguments = [word for word in start.arguments if word != "--sentinel"]
        is_sentinel = arguments != start.arguments or "-sentinel" in f"{start.program} {container.image}"
        self.service = "sentinel" if is_sentinel else "redis"
        self._lines: list[_Directive] = []
        self._data_dir = ""
        self._successor: Redis | None = None
        """The server that has replaced this one as master, if any. Set only for a master in the compose file."""
        self._epoch = 0
        if "bitnami" in container.image and not re.fullmatch(self.SIGNATURE, start.program):
            for words in bitnami_redis.directives(container, is_sentinel):
                self._add(words, container.origin_of(words[-1]))
            arguments += shlex.split(container.environment.get("REDIS_EXTRA_FLAGS", ""))
        for image, variable in (("valkey", "VALKEY_EXTRA_FLAGS"), ("redis-stack", "REDIS_ARGS")):
            if image in container.image:
                arguments += shlex.split(container.environment.get(variable, ""))
        for words in _command_line(arguments):
            self._add(words, container.command_origin)
        if self._get("cluster-enabled").lower() == "yes":
            raise NotAServerError("Redis Cluster")
        if tools:
            raise container.command_origin.error(f"`{tools[0].program}` is not run; call it from your tests instead")
        self._port = int(self._get("port", "26379" if is_sentinel else "6379"))
        self._tls_port = int(self._get("tls-port", "0"))
        if not self._port and not self._tls_port:
            raise NotAServerError("it listens only on a unix socket")

    def _add(self, words: list[str], origin: Origin, depth: int = 0) -> None:
        length = 2 if words[0].lower() == "sentinel" else 1
        name = " ".join(words[:length]).lower()
        if not re.fullmatch(r"(sentinel )?[\w.-]+", name):
            raise origin.error("expected the name of a directive")
        if name in ("port", "tls-port") and not " ".join(words[1:]).isdecimal():
            raise origin.error(f"{name}: expected one number, and then the end of the line")
        if name != "include":
            self._lines.append(_Directive(name, words[length:], origin))
            return
        files, path = self.container.files, words[1]
        if depth > _MAX_INCLUDES or not files.is_file(path):
            raise origin.error(f"{path} is not in the container, or includes itself; mount it from the project")
        for number, line in enumerate(files.read_text(path).splitlines(), 1):
            if line.strip() and not line.strip().startswith("#"):
                self._add(split_args.words(line), files.origin(path, number), depth + 1)

    def _get(self, name: str, default: str = "") -> str:
        return next((" ".join(each.values) for each in reversed(self._lines) if each.name == name), default)

    def meet(self, servers: Sequence[Server]) -> None:
        super().meet(servers)
        self._follows: Redis | None = None
        self._monitors: list[Redis | None] = []
        for line in self._lines:
            if line.names_a_master:
                self._follows = self._at(*self._master(line.values, line.origin))
            elif line.name == "sentinel monitor":
                self._monitors.append(self._at(*self._master(line.values[1:-1], line.origin)))

    def contacts(self) -> set[str]:
        return {each.container.name for each in (self, self._follows) if each}

    def _peers(self) -> list[Redis]:
        return [each for each in self.servers if isinstance(each, Redis)]

    def _at(self, host: str, port: int | str) -> Redis | None:
        at_host = [each for each in self._peers() if each.container.network.address == host]
        return next((each for each in at_host if str(port) in (str(each._port), str(each._tls_port))), None)

    def _address(self) -> list[str]:
        """Return the host and the port at which replicas and sentinels reach a data server."""
        port = self._tls_port if self._get("tls-replication") == "yes" else self._port or self._tls_port
        return [self.container.network.address, str(port)]

    def _written_master(self) -> Redis:
        """Return the master of this data server's group according to the compose file."""
        return next((each for each in self.cluster if each._follows is None), self)

    def _is_monitored(self) -> bool:
        return any(master in self.cluster for each in self._peers() for master in each._monitors)

    def _kept(self) -> tuple[redis_folders.Group[Redis], int]:
        """Return a data server's group, and the epoch of its last election. Raises UsageError."""
        servers = {}
        for each in self._written_master().cluster:
            folder = Path(container_folder(self._data_dir, each.service, each.container.name))
            servers[each] = redis_folders.Storage(folder, {line.name: " ".join(line.values) for line in each._lines})
        stored = elections.stored(self._data_dir)
        held = [each for each in stored if self._at(*each.group) in servers or self._at(*each.master) in servers]
        if not held:
            return redis_folders.Group(servers, self._at, None), 0
        last = max(held)
        if self._at(*last.master) not in servers:
            raise ConfigError(
                f"the elected master {':'.join(last.master)} is left out, and the other servers may lack its writes; "
                "start it too, or give up these writes by deleting sentinel/@* in the data folder"
            )
        return redis_folders.Group(servers, self._at, self._at(*last.master)), last.epoch

    def recall(self, data_dir: str) -> None:
        self._data_dir = data_dir
        if self.service == "sentinel" or self._follows:
            return
        group, epoch = self._kept()
        group.check_formats()
        master = group.elected() if epoch or group.with_data() else self
        # If the master changes, increase the epoch, so that it wins over the epoch that a skipped sentinel has stored.
        self._epoch = epoch if group.saved in (None, master) else epoch + 1
        if master is self:
            return
        if not epoch and not self._is_monitored():
            raise ConfigError(
                f"as the master, it would erase the data of {master.container.name}, and no sentinel can send clients "
                f"there; move {group.servers[master].folder} in place of {group.servers[self].folder}, or delete it"
            )
        self._successor = master

    def _follow(self, master: Redis) -> None:
        """Make this data server a replica of ``master``, or the master itself, regardless of the compose file."""
        self._lines = [each for each in self._lines if each.name not in _FOLLOWS]
        if master is not self:
            self._lines.append(_Directive("replicaof", master._address(), self.container.origin))
            # Compose files often omit masterauth for the original master. It needs the password as a replica, because
            # the start waits until each replica is in sync.
            if password := self._get("requirepass"):
                self._lines.insert(0, _Directive("masterauth", [password], self.container.origin))

    def _prepare(self, home: Home, own: dict[str, str]) -> str:
        """Implement ``MemberSpec.prepare`` for a data server."""

        def configure() -> None:
            self._follow(group.elected())
            home.write(redis_folders.FILE, self._text(own))

        try:
            group, _ = self._kept()
            return group.prepare(self, configure) or home.restore()
        except (OSError, UsageError) as error:
            return f"its folder cannot be prepared: {error}"

    def member(self, home: Home) -> MemberSpec:
        self._lines = [self._moved(each, home) for each in self._lines if self._is_passed_on(each)]
        own = {"dir": home.folder, "protected-mode": "no"}
        member = self._sentinel(home, own) if self.service == "sentinel" else self._data_server(home, own)
        return member._replace(credentials=self._credentials())

    def _is_passed_on(self, line: _Directive) -> bool:
        """Return whether to pass a directive to the server. Raises ConfigError for one that needs a permission."""
        container, name = self.container, line.name
        if name in directives.OUTPUTS or _MANAGED.fullmatch(name):
            return False
        if name in directives.PROGRAMS:
            container.require(Permission.PROGRAMS, f"{name} would run code on this machine", line.origin)
        elif name.endswith("rename-command") and any(line.values[-1:]):
            # Renaming needs a permission, because it changes the meaning of the commands that members send to Redis,
            # and the installed Redis is not confined to the containers' network.
            container.require(Permission.NETWORK, "a renamed command could make Redis contact any host", line.origin)
        elif name.split()[0] not in directives.KNOWN and name != "rename-command":
            container.require(Permission.PROGRAMS, f"the directive {name} is not known to be safe", line.origin)
        elif name in directives.PROGRAM_SWITCHES and Permission.PROGRAMS not in container.project.permissions:
            if line.values != [directives.PROGRAM_SWITCHES[name]]:
                container.notices.append(f"{name} keeps its safe default; {Permission.PROGRAMS.hint}")
            return False
        return True

    def _moved(self, line: _Directive, home: Home) -> _Directive:
        """Return a directive with this machine's paths and addresses."""
        name, values = line.name, list(line.values)
        if name in directives.FILES or name in directives.PROGRAMS:
            position = 1 if name.startswith("sentinel ") else 0
            values[position] = values[position] and home.copy(values[position])
        elif line.names_a_master:
            values = self._master(values, line.origin)
        elif name == "sentinel monitor":
            values[1:-1] = self._master(values[1:-1], line.origin)
        return line._replace(values=values)

    def _master(self, written: list[str], origin: Origin) -> list[str]:
        """Return the address and the port of a data server. A host outside the network stands for this machine."""
        if len(written) != 2 or not written[1].isdecimal():
            raise origin.error(f"expected the master's host and port, found {' '.join(written)!r}")
        network = self.container.network
        address = network.address_of(written[0])
        hosts = [address if network.contains(address) else MACHINE]
        if self.service == "sentinel" and written[0] in ("localhost", MACHINE):
            # Look for the master among the published ports too. In Docker, a sentinel that monitors localhost never
            # reaches its master, but it still sends its clients to the published port.
            hosts.append(MACHINE)
        data_servers = [each for each in self.servers if isinstance(each, Redis) and each.service == "redis"]
        for host, each in product(hosts, data_servers):
            for port in (each._port, each._tls_port):
                is_relayed = host == MACHINE and each.container.relayed_ports.get(int(written[1])) == port
                if is_relayed or (host, int(written[1])) in each.container.network.listening(port):
                    if host != hosts[0]:
                        self.container.notices.append(f"unlike in Docker, it reaches {':'.join(written)}")
                    return [each.container.network.address, str(port)]
        raise origin.error(f"no Redis of this file listens at {':'.join(written)}; name the master's service and port")

    def _text(self, own: dict[str, str]) -> str:
        lines = [f"{each.name} {split_args.joined(each.values or [''])}\n" for each in self._lines]
        return "".join(lines + [f"{name} {split_args.quoted(value)}\n" for name, value in own.items()])

    def _ports(self, first: str) -> dict[str, int]:
        return dict(zip((first, "tls"), filter(None, (self._port, self._tls_port)), strict=False))

    def _monitor_elected(self) -> dict[str, list[str]]:
        """Point this sentinel at the most recently elected masters. Return the group for each master name."""
        groups = {}
        for line in [each for each in self._lines if each.name == "sentinel monitor"]:
            name, *group, _ = line.values
            groups[name] = group
            written = self._at(*group)
            if written and written._successor:
                line.values[1:-1] = written._successor._address()
            if written and written._epoch:
                # The next failover needs a higher epoch than this one, which a skipped sentinel may still have stored.
                self._lines.append(_Directive("sentinel config-epoch", [name, str(written._epoch)], line.origin))
        return groups

    def _sentinel(self, home: Home, own: dict[str, str]) -> MemberSpec:
        own["bind"] = self.container.network.address
        if not home.stage.safeguards and not self._get("sentinel safeguards"):
            own["sentinel safeguards"] = "no"
        home.write(elections.GROUPS_FILE, json.dumps(self._monitor_elected()))
        file = home.write(elections.SENTINEL_FILE, self._text(own))
        try:
            masters = sentinel_file.load(file).config.masters
        except ConfigError as error:
            origins = {number: each.origin for number, each in enumerate(self._lines, 1)}
            raise origins.get(error.line or 0, self.container.origin).error(error.reason) from None
        member = home.member(launcher.quorate("sentinel", file), self._ports("client"), self._port or self._tls_port)
        return member._replace(master_name=next(iter(masters), ""))

    def _data_server(self, home: Home, own: dict[str, str]) -> MemberSpec:
        if successor := self._written_master()._successor:
            self._follow(successor)
        address, port = self.container.network.address, self._port or self._tls_port
        own |= {"port": "0", "unixsocket": _SOCKET}
        own |= {"replica-announce-ip": address, "replica-announce-port": self._address()[1]}
        # Sync without a delay, because the cluster's start waits for the replicas' first sync.
        own["repl-diskless-sync-delay"] = "0"
        tls = []
        if self._tls_port:
            own["tls-port"] = "0"
            tls = [self._get(f"tls-{name}-file") for name in ("cert", "key", "ca-cert")]
            tls += [self._get("tls-auth-clients", "yes"), str(self._port)]
        command = [redis.find(home.folder), home.write(redis_folders.FILE, self._text(own))]
        proxy = redis.proxy_command(self._tls_port or port, address, home.folder, _SOCKET, *tls)
        member = home.member(command, self._ports("server"), port)
        return member._replace(proxy=proxy, polled_at=f"{address}:{port}", prepare=partial(self._prepare, home, own))

    def _credentials(self) -> dict[str, str]:
        found = {"password": self._get("requirepass")}
        for name, values, _ in self._lines:
            if name == "user" and values[:1] == ["default"]:
                found["password"] = next((rule[1:] for rule in values if rule.startswith(">")), found["password"])
        if not self._port:
            found |= {"certificate": self._get("tls-cert-file"), "key": self._get("tls-key-file")}
            found["ca"] = self._get("tls-ca-cert-file") or found["certificate"]
            # Skip verification, because a project's certificate need not name the member's loopback address.
            found["unverified"] = "yes"
        return {name: value for name, value in found.items() if value}


def _command_line(arguments: list[str]) -> Iterator[list[str]]:
    """Convert a command line to directives. It consists of an optional configuration file, followed by options.

    An option and its value may be in the same argument.
    """
    current = ["include"]
    for word in [*arguments, "--"]:
        if word.startswith("--"):
            if current and current != ["include"]:
                yield current
            current = split_args.words(word[2:])
        else:
            current.append(word)
