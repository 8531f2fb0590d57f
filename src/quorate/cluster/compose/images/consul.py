"""Consul's images: HashiCorp's and Bitnami's. All sources of an agent's settings are merged into one file."""

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_interface
from typing import Any, Final
from urllib.parse import urlsplit

from quorate.cluster import launcher
from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Permission
from quorate.cluster.compose.server import Home, Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.member import MemberSpec
from quorate.cluster.services.seats import Seat
from quorate.servers.consul import hcl
from quorate.servers.consul.config import builder, keys, sockaddr, sources
from quorate.servers.consul.config.addresses import DEFAULT_PORTS
from quorate.servers.consul.config.sources import Value

_CONFIG_DIRS: Final = ("/consul/config", "/opt/bitnami/consul/conf")
_BITNAMI_FLAGS: Final = {
    "CONSUL_DATACENTER": "datacenter",
    "CONSUL_DNS_PORT_NUMBER": "dns-port",
    "CONSUL_DOMAIN": "domain",
    "CONSUL_GOSSIP_ENCRYPTION_KEY": "encrypt",
    "CONSUL_HTTP_PORT_NUMBER": "http-port",
    "CONSUL_NODE_NAME": "node",
    "CONSUL_RETRY_JOIN": "retry-join",
    "CONSUL_RETRY_JOIN_ADDRESS": "retry-join",
}
_OWN_ADDRESSES: Final = re.compile(r"(bind|client|advertise)_addr\w*|serf_[lw]an|addresses\..*")
"""The keys that choose among a container's interfaces and sockets. A member has only one address, so it needs none."""


class Consul(Server):
    """An agent. Without a command, the official image runs ``agent -dev``."""

    STARTS = "consul|agent|run"
    SIGNATURE = r"\bagent -"
    service = "consul"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        flags = [str(word) for word in start.arguments if word not in ("agent", "")]
        if not flags and "agent" not in [start.program, *start.arguments]:
            flags = list(_bitnami_flags(container.environment)) if "bitnami" in container.image else ["-dev"]
        self._settings = _Settings(container)
        for folder in _CONFIG_DIRS:
            self._settings.add_path(folder, "")
        self._settings.add_text(container.environment.get("CONSUL_LOCAL_CONFIG", ""), "CONSUL_LOCAL_CONFIG", True)
        sources.from_arguments(flags, self._settings)

    @classmethod
    def is_start(cls, call: Call) -> bool:
        return call.program != "consul" or call.arguments[:1] in ([], ["agent"]) or call.arguments[0].startswith("-")

    def contacts(self) -> set[str]:
        network = self.container.network
        joined = {network.address_of(each.value.partition(":")[0]) for each in self._joins()}
        return set(filter(network.contains, {network.address, *joined}))

    def seat(self, skipped: Collection[Seat]) -> Seat:
        voters = self._voters()
        if self not in voters:
            return Seat(role="an agent")
        # Consul has no setting that lists the voters. To learn whether a skipped server is a voter, use the ``Seat``
        # (id, role and voters) that is recorded in its folder.
        own = self.container.network.address
        absent = {seat.id for seat in skipped if own in seat.voters}
        return Seat(own, frozenset(each.container.network.address for each in voters) | absent)

    def _voters(self) -> list[Consul]:
        """Return the servers of this agent's cluster, except for ``-dev`` servers, which store no state."""
        return [each for each in self.cluster if each._settings.get("server") and not each._settings.dev]

    def _joins(self) -> list[Value]:
        return [*self._settings.get("start_join", default=[]), *self._settings.get("retry_join", default=[])]

    def _gossip_address(self) -> str:
        port = self._settings.get("ports.serf_lan", default=DEFAULT_PORTS["serf_lan"])
        return f"{self.container.network.address}:{port}"

    def _found_together(self) -> None:
        """Make a server contact all other servers before it bootstraps a cluster.

        Otherwise a server that has lost its data could start a new cluster next to the existing one.
        """
        settings, voters = self._settings, self._voters()
        if self not in voters or len(voters) == 1:
            return
        others = [each._gossip_address() for each in voters if each is not self]
        self._put("retry_join", [*self._joins(), *(Value("retry_join", each, "the image") for each in others)])
        if any(each._settings.get("bootstrap") or each._settings.get("bootstrap_expect") for each in voters):
            settings.values.pop("bootstrap", None)
            self._put("bootstrap_expect", len(voters))

    def member(self, home: Home) -> MemberSpec:
        settings, network = self._settings, self.container.network
        self._confine(home)
        self._join_patiently()
        if not home.stage.temporary:
            self._found_together()
        if not settings.find("node_name"):
            self._put("node_name", network.hostname)
        if not settings.dev:
            self._put("data_dir", home.path("data"))
        self._put("bind_addr", network.address)
        self._put("client_addr", network.address)
        own = sockaddr.Interface("eth0", ip_interface(f"{network.address}/24"), default=True, bridged=True)
        config = builder.build(settings, (), lambda: [own])
        self.container.notices += config.warnings
        if config.server and not home.stage.safeguards:
            self._put("eureka.safeguards", False)
        file = home.write("consul.json", json.dumps(_nested(settings.values), indent=2))
        listeners = {"http": config.http_addresses, "https": config.https_addresses, "dns": config.dns_addresses}
        ports = {name: addresses[0][1] for name, addresses in listeners.items() if addresses}
        ports |= {"serf_lan": config.serf_lan_port} | ({"server": config.server_port} if config.server else {})
        command = launcher.quorate("consul", "agent", *(["-dev"] if settings.dev else []), "-config-file", file)
        token = settings.get("acl.tokens.initial_management", "acl.tokens.master", "acl_master_token")
        member = home.member(command, ports, ports.get("http") or ports.get("https", 0))
        return member._replace(credentials={"token": token} if token else {})

    def _put(self, key: str, value: object) -> None:
        self._settings.values[key] = Value(key, value, "the image")

    def _join_patiently(self) -> None:
        """Retry joins every second, because all members start at once regardless of ``depends_on``."""
        settings, network = self._settings, self.container.network
        joins = self._joins()
        known = [each for each in joins if network.address_of(each.value.partition(":")[0]).startswith("127.")]
        is_enough = settings.dev or settings.get("bootstrap") or settings.get("bootstrap_expect") == 1
        if joins and not known and not is_enough:
            raise joins[0].error(f"no service has the address {joins[0].value}; name the service instead")
        settings.values.pop("start_join", None)
        self._put("retry_join", known)
        self._put("retry_interval", "1s")

    def _confine(self, home: Home) -> None:
        """Restrict the settings that would let the agent contact other hosts, use outside files or run programs."""
        container, values = self.container, self._settings.values
        may_run = Permission.PROGRAMS in container.project.permissions
        for key, value in list(values.items()):
            for host in _contacted_hosts(key, value):
                container.require_inside(host, value.error(""))
            if key in keys.OUTPUTS or _OWN_ADDRESSES.fullmatch(key):
                del values[key]
            elif key in keys.FILES and value.value:
                values[key] = value._replace(value=home.copy(value.value))
            elif key in keys.PROGRAM_SWITCHES and value.value and not may_run:
                del values[key]
                container.notices.append(f"{key} is off, because scripts would run here; {Permission.PROGRAMS.hint}")
            elif key in keys.DEFINITIONS and any(_fields(_plain(value), keys.PROGRAM_FIELDS)):
                origin, _ = container.locate(value.error(""))
                container.require(Permission.PROGRAMS, f"one of the {key} would run a program on this machine", origin)


class _Settings(sources.Settings):
    """Settings that read configuration files from the container's file system."""

    def __init__(self, container: Container) -> None:
        super().__init__()
        self._files = container.files
        self._seen: set[str] = set()

    def add_path(self, path: str, file_format: str) -> None:
        is_file = self._files.is_file(path) or path.endswith((".json", ".hcl"))
        for file in self._files.children(path) or ([self._files.absolute(path)] if is_file else []):
            chosen = file_format or file.rpartition(".")[2]
            if chosen in ("json", "hcl") and file not in self._seen:
                self._seen.add(file)
                self.add_text(self._files.read_text(file, any_bytes=False), file, chosen == "json")


def _bitnami_flags(variables: Mapping[str, str]) -> Iterator[str]:
    if variables.get("CONSUL_AGENT_MODE", "server") == "server":
        yield "-server"
        yield f"-bootstrap-expect={variables.get('CONSUL_BOOTSTRAP_EXPECT') or 1}"
    for name, flag in _BITNAMI_FLAGS.items():
        if variables.get(name):
            yield f"-{flag}={variables[name]}"


def _plain(value: Value) -> Any:
    """Convert a value to plain dicts, lists and scalars, so that it can be written as JSON."""
    content = value.children() if isinstance(value.value, hcl.Block) else value.value
    if isinstance(content, dict):
        return {name: _plain(item) for name, item in content.items()}
    if isinstance(content, list):
        return [_plain(item if isinstance(item, Value) else value._replace(value=item)) for item in content]
    return content


def _fields(value: Any, names: Sequence[str]) -> Iterator[Any]:
    """Yield the values of the fields with these names, at any depth. Metadata and headers are not searched."""
    if isinstance(value, dict):
        for name, item in value.items():
            if name.lower().replace("_", "") in names:
                yield item
            elif name.lower() not in ("meta", "header"):
                yield from _fields(item, names)
    elif isinstance(value, list):
        for item in value:
            yield from _fields(item, names)


def _contacted_hosts(key: str, value: Value) -> list[str]:
    """Return the hosts to which a setting makes the agent connect."""
    addresses = []
    if key in keys.DEFINITIONS:
        addresses = list(_fields(_plain(value), keys.ADDRESS_FIELDS))
    elif key in keys.ADDRESSES:
        addresses = value.value.split(",") if isinstance(value.value, str) else _plain(value)
    urls = [each if "://" in each else f"//{each.strip()}" for each in addresses if isinstance(each, str)]
    return [urlsplit(url).hostname or "" for url in urls]


def _nested(values: Mapping[str, Value]) -> dict[str, Any]:
    """Return the keys that have an effect, in the structure of a configuration file."""
    root: dict[str, Any] = {}
    for key, value in values.items():
        if not keys.KEYS[key].reason:
            *blocks, name = key.split(".")
            block = root
            for each in blocks:
                block = block.setdefault(each, {})
            block[name] = _plain(value)
    return root
