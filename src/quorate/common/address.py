"""Parsing and classification of network addresses."""

import re
from ipaddress import ip_address
from unicodedata import normalize

_LOCAL_NAME = re.compile(r"|(.+\.)?localhost|localhost[46]?(\.localdomain[46]?)?|ip6-(localhost|loopback)")
_NUMERIC = re.compile(r"(0x[0-9a-f]{1,8}|0[0-7]{0,20}|[1-9][0-9]{0,9})")


def split_host_port(address: str) -> tuple[str, int]:
    """Split ``host:port`` or ``[host]:port``. Raises ValueError if the port is not a number."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def is_host_port(value: object) -> bool:
    """Return whether ``value`` is a string ``host:port`` with a non-empty host and a port from 1 to 65535."""
    if not isinstance(value, str):
        return False
    host, _, port = value.rpartition(":")
    return host != "" and port.isascii() and port.isdigit() and 1 <= int(port) <= 65535


def is_loopback(host: str) -> bool:
    """Return whether only programs on this machine can reach ``host``."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def names_this_machine(host: str) -> bool:
    """Return whether a connection to ``host`` stays on the machine that opens it, as far as is known without DNS.

    Unlike ``is_loopback``, this includes the unspecified address, the usual entries of /etc/hosts, and the short forms
    of inet_aton(3).
    """
    host = normalize("NFKC", host).lower().partition("%")[0].removesuffix(".")
    try:
        address = ip_address(host)
    except ValueError:
        parts = host.split(".")
        if len(parts) > 4 or not all(map(_NUMERIC.fullmatch, parts)):
            return _LOCAL_NAME.fullmatch(host) is not None
        numbers = [int(part, 16 if part.startswith("0x") else 8 if part[0] == "0" else 10) for part in parts]
        return not any(numbers) or (numbers[0] >> 24 if len(numbers) == 1 else numbers[0]) == 127
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def is_address(host: str) -> bool:
    """Return whether ``host`` is an IP address rather than a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def join_host_port(host: str, port: int) -> str:
    """Return ``host:port``, or ``[host]:port`` for an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
