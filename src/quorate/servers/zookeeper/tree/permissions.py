"""Checks a client's identities against an ACL (ZooKeeperServer.checkACL, IPAuthenticationProvider.matches)."""

import re
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv6Address
from typing import Final

from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, Id

_JAVA_INT = re.compile(r"[+-]?[0-9]{1,10}\Z")
_MAX_RANGE_LENGTH: Final = 64
"""The maximum length of an address range. It also keeps the caches small."""
_HEX_GROUP = re.compile(r"[0-9a-fA-F]{1,4}\Z")


def permitted(acl: Acl, perm: int, identities: tuple[Id, ...]) -> bool:
    """Return whether ``acl`` grants any bit of ``perm`` to these identities. An empty ACL grants everything."""
    if acl is OPEN_ACL or not acl:
        return True
    for identity in identities:
        if identity[0] == "super":
            return True
    for perms, scheme, id_ in acl:
        if perms & perm:
            if scheme == "world":
                if id_ == "anyone":
                    return True
            elif scheme == "digest" or scheme == "x509":
                if (scheme, id_) in identities:
                    return True
            elif scheme == "sasl":
                if ("sasl", id_) in identities or ("sasl", "super") in identities:
                    return True
            elif scheme == "ip":
                for own_scheme, own_id in identities:
                    if own_scheme == "ip" and _address_matches(own_id, id_):
                        return True
    return False


def is_ip_range(id_: str) -> bool:
    """Return whether ``id_`` is a valid id of the ip scheme: ``address[/bits]``."""
    return len(id_) <= _MAX_RANGE_LENGTH and _range(id_) is not None


@lru_cache(maxsize=4096)
def _range(text: str) -> tuple[int, int, int] | None:
    """Parse ``address[/bits]`` into (address width in bits, address shifted right, shift), or None if invalid."""
    address, slash, bits = text.partition("/")
    parsed = _address(address)
    if parsed is None:
        return None
    width, value = parsed
    kept = width
    if slash:
        number = _java_int(bits)
        if number is None or not 0 <= number <= width:
            return None
        kept = number
    shift = width - kept
    return width, value >> shift, shift


@lru_cache(maxsize=4096)
def _address(text: str) -> tuple[int, int] | None:
    """Parse an address into (width in bits, value), or None if invalid."""
    if ":" in text:
        # IPv6Address also accepts a zone and a dotted suffix, which Apache's parser does not.
        groups = [group for part in text.split("::") if part for group in part.split(":")]
        if not all(_HEX_GROUP.match(group) for group in groups):
            return None
        try:
            return 128, int(IPv6Address(text))
        except AddressValueError:
            return None
    parts = [_java_int(part) for part in text.split(".")]
    octets = [part for part in parts if part is not None and 0 <= part <= 255]
    if len(parts) != 4 or len(octets) != 4:
        return None
    return 32, int(IPv4Address(bytes(octets)))


def _address_matches(own: str, expression: str) -> bool:
    if len(expression) > _MAX_RANGE_LENGTH or len(own) > _MAX_RANGE_LENGTH:
        return False
    network = _range(expression)
    address = _address(own)
    if network is None or address is None:
        return False
    width, prefix, shift = network
    return address[0] == width and address[1] >> shift == prefix


def _java_int(text: str) -> int | None:
    """Parse an optional sign and ASCII digits, as Integer.parseInt does."""
    return int(text) if _JAVA_INT.match(text) else None
