"""Resolves the addresses that an agent binds, advertises and joins."""

from ipaddress import ip_address
from typing import Final

from quorate.errors import ConfigError
from quorate.servers.consul.config import sockaddr
from quorate.servers.consul.config.model import Address
from quorate.servers.consul.config.sources import Settings, Value

DEFAULT_PORTS: Final = {"dns": 8600, "http": 8500, "https": -1, "serf_lan": 8301, "server": 8300}
_UNIX: Final = "unix://"
_WILDCARDS: Final = ("0.0.0.0", "::")


class Addresses:
    """The addresses of one configuration. The constructor and all methods raise ConfigError.

    Attributes:
        ports: By their names in the ``ports`` block. A port that is off is -1.
    """

    def __init__(self, settings: Settings, interfaces: sockaddr.Interfaces) -> None:
        self._settings = settings
        self._interfaces = interfaces
        self.ports = {name: self._port(name) for name in DEFAULT_PORTS}
        self.bind = self._one_ip("bind_addr") or ("127.0.0.1" if settings.dev else "0.0.0.0")
        self.advertise = self._advertised("advertise_addr") or self._detect()
        if (serf := self._one_ip("serf_lan")) and serf != self.bind:
            if serf != self.advertise:
                raise settings.values["serf_lan"].error("expected the same address as bind_addr or advertise_addr")
            self.bind = serf
        self._used = {(self.advertise, self.ports["server"]): "server"}
        self._reserve("serf_lan", (self.advertise, self.ports["serf_lan"]))

    def tagged(self) -> dict[str, str]:
        """Return the node's tagged addresses."""
        found = {name: item.value for name, item in self._settings.get("tagged_addresses", default={}).items()}
        for tag, key in (("lan", "advertise_addr"), ("wan", "advertise_addr_wan")):
            found[tag] = self._advertised(key) or self.advertise
            found[f"{tag}_ipv{ip_address(found[tag]).version}"] = found[tag]
            for version in (4, 6):
                if address := self._advertised(f"{key}_ipv{version}"):
                    if ip_address(address).version != version:
                        raise self._settings.values[f"{key}_ipv{version}"].error(f"expected an IPv{version} address")
                    found[f"{tag}_ipv{version}"] = address
        return found

    def listeners(self, name: str) -> tuple[Address, ...]:
        """Return the listen addresses of ``dns``, ``http`` or ``https``."""
        if self.ports[name] < 0:
            return ()
        default = self._ips("client_addr") if self._settings.find("client_addr") else ["127.0.0.1"]
        if self.sockets(name):
            default = []
        found = tuple((host, self.ports[name]) for host in self._ips(f"addresses.{name}") or default)
        for address in found:
            self._reserve(name, address)
        return found

    def sockets(self, name: str) -> tuple[str, ...]:
        """Return the paths of the unix sockets of ``http`` or ``https``."""
        value = self._settings.find(f"addresses.{name}") if self.ports[name] >= 0 else None
        words = self._expand(value) if value else []
        return tuple(word.removeprefix(_UNIX) for word in words if word.startswith(_UNIX))

    def remote(self, key: str, default_port: int) -> tuple[Address, ...]:
        """Return the distinct hosts and ports in the list ``key``."""
        found = []
        for item in self._settings.get(key, default=()):
            if "provider=" in item.value:
                raise item.error("cloud auto-join is not supported, expected the servers' addresses or DNS names")
            found += [_host_and_port(item, word, default_port) for word in self._expand(item)]
        return tuple(dict.fromkeys(found))

    def _reserve(self, name: str, address: Address) -> None:
        if address in self._used:
            message = f"{address[0]} port {address[1]} is also the address of {self._used[address]}"
            value = self._settings.find(f"ports.{name}", f"ports.{self._used[address]}")
            raise value.error(message) if value else ConfigError(f"ports.{name}: {message}")
        self._used[address] = name

    def _port(self, name: str) -> int:
        value = self._settings.find(f"ports.{name}")
        if value is None:
            return DEFAULT_PORTS[name]
        if value.value > 65535 or (value.value <= 0 and name in ("serf_lan", "server")):
            raise value.error(f"expected a port from 1 to 65535, found {value.value}")
        return int(value.value) if value.value > 0 else -1

    def _expand(self, value: Value) -> list[str]:
        try:
            return sockaddr.expand(value.value, self._interfaces).split()
        except ValueError as error:
            raise value.error(str(error)) from None

    def _ips(self, key: str) -> list[str]:
        value = self._settings.find(key)
        if value is None:
            return []
        found = []
        for word in self._expand(value):
            if word.startswith(_UNIX):
                if key in ("addresses.http", "addresses.https"):
                    continue
                raise value.error("only addresses.http and addresses.https take unix sockets, expected an IP address")
            try:
                found.append(str(ip_address("::" if word == "[::]" else word)))
            except ValueError:
                raise value.error(f"expected an IP address, found {word!r}") from None
        return found

    def _one_ip(self, key: str) -> str:
        found = self._ips(key)
        if len(found) > 1 or (not found and key == "bind_addr" and self._settings.find(key)):
            raise self._settings.values[key].error(f"expected one address, found {', '.join(found) or 'none'}")
        return found[0] if found else ""

    def _advertised(self, key: str) -> str:
        found = self._one_ip(key)
        if found in _WILDCARDS:
            raise self._settings.values[key].error(f"expected an address that other hosts can reach, found {found}")
        return found

    def _detect(self) -> str:
        if self.bind not in _WILDCARDS:
            return self.bind
        version = ip_address(self.bind).version
        found = sockaddr.advertisable(self._interfaces(), version)
        if len(found) != 1:
            kind = "private IPv4" if version == 4 else "public IPv6"
            raise ConfigError(
                f"bind_addr is {self.bind}: expected one {kind} address to advertise, found "
                f"{', '.join(found) or 'none'}; choose one with -bind or -advertise"
            )
        return found[0]


def _host_and_port(value: Value, word: str, default_port: int) -> Address:
    host, colon, port = word.rpartition(":")
    if not colon or (":" in host and not host.endswith("]")):
        host, port = word, str(default_port)
    if not (host and port.isdecimal() and 0 < int(port) < 65536) or "/" in host or "{" in host:
        raise value.error(f"expected HOST or HOST:PORT, found {word!r}")
    return host.strip("[]"), int(port)
