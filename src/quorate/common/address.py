"""What an address says about who can reach it."""

from ipaddress import ip_address


def is_loopback(host: str) -> bool:
    """Whether only programs on this machine reach ``host``."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_address(host: str) -> bool:
    """Whether ``host`` is an IP address in its text form, and not a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def split_address(address: str) -> tuple[str, int]:
    """Return the host and the port of a "host:port" or "[host]:port" that has been validated."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)
