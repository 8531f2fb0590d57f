"""The common go-sockaddr templates, such as ``{{ GetInterfaceIP "eth0" }}``, and the search for a private address.

Source: the documentation of hashicorp/go-sockaddr, and Consul's documentation of ``bind_addr``.
"""

import re
from collections.abc import Callable, Sequence
from ipaddress import IPv4Interface, IPv6Interface, ip_interface, ip_network
from typing import Any, Final, NamedTuple

from quorate.runtime.net import container
from quorate.runtime.process import syscalls

_ACTION: Final = re.compile(r"(?:\s*\{\{-\s|\{\{)(.*?)(?:\s-\}\}\s*|\}\})", re.DOTALL)
_WORD: Final = re.compile(r'"((?:[^"\\]|\\.)*)"|`([^`]*)`|(\||[^\s|]+)')
_PRIVATE: Final = (
    "10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 "
    "192.168.0.0/16 198.18.0.0/15 ::1/128 fe80::/10 fc00::/7 fec0::/10"
)
"""The special-purpose networks (RFC 6890) that count as private."""
_SUPPORTED: Final = (
    "GetPrivateIP, GetPublicIP or GetInterfaceIP (each also with s), or GetAllInterfaces, GetDefaultInterfaces, "
    "GetPrivateInterfaces or GetPublicInterfaces followed by include or exclude (name, network, type, flags, "
    'rfc 1918), sort, limit, and attr "address" or join "address"'
)


class Interface(NamedTuple):
    """One address of a network interface. ``default`` is whether the interface has the default route."""

    name: str
    address: IPv4Interface | IPv6Interface
    up: bool = True
    default: bool = False
    bridged: bool = False
    """True for the loopback address that stands for a container's own, private address."""

    @property
    def private(self) -> bool:
        return any(self.address.ip in ip_network(network) for network in _PRIVATE.split())

    @property
    def loopback(self) -> bool:
        return self.address.ip.is_loopback and not self.bridged

    @property
    def forwardable(self) -> bool:
        return not (self.loopback or self.address.ip.is_link_local)


Interfaces = Callable[[], Sequence[Interface]]
_ORDERS: Final[dict[str, Callable[[Interface], Any]]] = {
    "address": lambda item: (item.address.version, item.address.ip),
    "default": lambda item: not item.default,
    "name": lambda item: item.name,
    "size": lambda item: item.address.network.prefixlen,
    "type": lambda item: item.address.version,
}


def host_name() -> str:
    """Return the name of this host."""
    return container.hostname()


def host_interfaces() -> list[Interface]:
    """Return the addresses of this host, in the system's order."""
    if network := container.current():
        own = Interface("eth0", ip_interface(f"{network.address}/24"), default=True, bridged=True)
        return [Interface("lo", ip_interface("127.0.0.1/8")), own]
    found = [Interface(name, ip_interface(address), up) for name, address, up in syscalls.interface_addresses()]
    source = syscalls.default_source_address()
    default = {item.name for item in found if str(item.address.ip) == source}
    return [item._replace(default=item.name in default) for item in found]


def advertisable(interfaces: Sequence[Interface], version: int) -> list[str]:
    """Return the private IPv4 or public IPv6 addresses. Loopback counts only if no other interface has an address."""
    active = [item for item in interfaces if item.up]
    active = [item for item in active if not item.loopback] or active
    return [
        str(item.address.ip) for item in active if item.address.version == version and item.private == (version == 4)
    ]


def expand(text: str, interfaces: Interfaces) -> str:
    """Replace each ``{{ ... }}`` with its addresses. Raises ValueError if it is not supported or finds none."""

    def replace(action: re.Match[str]) -> str:
        stages: list[list[str]] = [[]]
        for quoted, raw, word in _WORD.findall(action[1]):
            if word == "|":
                stages.append([])
            else:
                stages[-1].append(word or raw or re.sub(r"\\(.)", r"\1", quoted))
        try:
            found = _evaluate(stages, interfaces())
        except re.error as error:
            raise ValueError(f"invalid pattern in {action[0]}: {error}") from None
        if not found:
            raise ValueError(f"{action[0]} finds no address on this host")
        return found

    return _ACTION.sub(replace, text)


def _evaluate(stages: list[list[str]], everything: Sequence[Interface]) -> str:
    by_size = sorted(
        (item for item in everything if item.forwardable),
        key=lambda item: (item.address.version, item.address.network.prefixlen),
    )
    usable = sorted((item for item in by_size if item.up), key=lambda item: not item.default)
    lists = {
        "All": list(everything),
        "Default": [item for item in everything if item.default],
        "Private": [item for item in usable if item.private],
        "Public": [item for item in usable if not item.private],
    }
    first, *rest = stages
    match first:
        case ["GetPrivateIP" | "GetPrivateIPs" | "GetPublicIP" | "GetPublicIPs" as name] if not rest:
            found = lists["Private" if "Private" in name else "Public"]
            return _join(found if name.endswith("s") else found[:1])
        case ["GetInterfaceIP" | "GetInterfaceIPs" as name, pattern] if not rest:
            found = [item for item in by_size if re.search(pattern, item.name)]
            return _join(found if name.endswith("s") else found[:1])
        case [name] if (source := re.fullmatch(r"Get(All|Default|Private|Public)Interfaces", name)) and rest:
            return _pipeline(lists[source[1]], rest)
    raise _unsupported(first)


def _pipeline(found: list[Interface], stages: list[list[str]]) -> str:
    for stage in stages[:-1]:
        match stage:
            case ["include" | "exclude" as verb, selector, criterion]:
                found = [item for item in found if _matches(item, selector, criterion) == (verb == "include")]
            case ["sort", order] if _ORDERS.keys() >= {name.strip("+- ") for name in order.split(",")}:
                for name in reversed(order.replace(" ", "").split(",")):
                    found = sorted(found, key=_ORDERS[name.lstrip("+-")], reverse=name.startswith("-"))
            case ["limit", count] if count.isdecimal():
                found = found[: int(count)]
            case _:
                raise _unsupported(stage)
    match stages[-1]:
        case ["attr", "address"]:
            return _join(found[:1])
        case ["join", "address", separator]:
            return _join(found, separator)
    raise _unsupported(stages[-1])


def _matches(item: Interface, selector: str, criterion: str) -> bool:
    choices = criterion.lower().split("|")
    flags = {"up": item.up, "loopback": item.loopback, "forwardable": item.forwardable}
    if selector == "name":
        return bool(re.search(criterion, item.name))
    if selector == "network":
        return any(item.address.ip in ip_network(network, strict=False) for network in choices)
    if (selector, criterion) == ("rfc", "1918"):
        return item.bridged or _matches(item, "network", "10.0.0.0/8|172.16.0.0/12|192.168.0.0/16")
    if selector == "type":
        return "ip" in choices or f"ipv{item.address.version}" in choices
    if selector in ("flag", "flags") and flags.keys() >= set(choices):
        return all(flags[choice] for choice in choices)
    raise _unsupported([selector, criterion])


def _join(found: Sequence[Interface], separator: str = " ") -> str:
    return separator.join(str(item.address.ip) for item in found)


def _unsupported(stage: Sequence[str]) -> ValueError:
    return ValueError(f"the template uses {' '.join(stage)!r}, which is not supported; expected {_SUPPORTED}")
