"""The syntax of sentinel ids and hosts, shared by the file, the commands and hellos.

A value that is accepted in one of these places must be valid in the others too. redis-sentinel must also be able to
read it from the file, in case the operator switches back.
"""

import re
from ipaddress import IPv6Address

from quorate.common.address import is_address

ID_LENGTH = 40
_WORD = re.compile(r"""[^\x00-\x20\x7f,"']+""")
"""Text that needs no quotes in sentinel.conf, and is one field of a hello."""


def is_run_id(text: str) -> bool:
    """Return whether ``text`` can identify a sentinel. Generated ids are hexadecimal, but others need not be."""
    return len(text) == ID_LENGTH and text.isascii() and _WORD.fullmatch(text) is not None


def is_name(host: str) -> bool:
    """Return whether ``host`` is a valid host name."""
    return 0 < len(host) <= 253 and host.isascii() and all(char.isalnum() or char in "-._" for char in host)


def is_host(host: str) -> bool:
    """Return whether ``host`` is a host name or an IP address. The zone of an IPv6 address must be a plain name."""
    _, percent, zone = host.partition("%")
    return is_name(host) or (is_address(host) and (not percent or is_name(zone)))


def canonical_ip(host: str) -> str:
    """Return an IPv6 address in the one spelling that Redis reports (RFC 5952). Return any other host unchanged."""
    if ":" not in host:
        return host
    try:
        address = IPv6Address(host)
    except ValueError:
        return host
    return str(address) if address.ipv4_mapped is None else f"::ffff:{address.ipv4_mapped}"
