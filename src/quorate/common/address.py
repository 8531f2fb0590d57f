"""Parsing and classification of network addresses."""

from ipaddress import ip_address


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
