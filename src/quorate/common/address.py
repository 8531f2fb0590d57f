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
