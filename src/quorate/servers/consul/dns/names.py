"""Parses DNS names in the domain ``consul.``, from right to left as Consul does.

The forms are::

    [tag.]web.service[.dc1].consul
    _web._tag.service[.dc1].consul
    n1.node[.dc1].consul
    db.query[.dc1].consul
    0a000005.addr[.dc1].consul
"""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Final, NamedTuple

SERVICE: Final = "service"
NODE: Final = "node"
QUERY: Final = "query"
ADDRESS: Final = "addr"
_KINDS: Final = (SERVICE, NODE, QUERY, ADDRESS)


class Question(NamedTuple):
    """A lookup of a service, node, prepared query or address."""

    kind: str
    name: str
    tag: str = ""


def question(labels: Sequence[str], datacenter: str) -> Question | None:
    """Parse the lower-case labels before the domain. Return None for a name that cannot exist."""
    at = next((at for at in range(len(labels) - 1, -1, -1) if labels[at] in _KINDS), -1)
    parts, suffix = labels[: max(at, 0)], labels[at + 1 :]
    if at < 0 or not parts or list(suffix) not in ([], [datacenter]):
        return None
    kind = labels[at]
    if kind == SERVICE:
        if len(parts) == 2 and all(part.startswith("_") for part in parts):
            # The RFC 2782 form. Its protocol label may be a tag here.
            tag = parts[1][1:]
            return Question(kind, parts[0][1:], "" if tag == "tcp" else tag)
        return Question(kind, parts[-1], ".".join(parts[:-1]))
    return Question(kind, ".".join(parts))


def address_name(address: IPv4Address | IPv6Address, datacenter: str, domain: str) -> str:
    """Return a DNS name for an address that belongs to no node."""
    return f"{address.packed.hex()}.{ADDRESS}.{datacenter}.{domain}."


def named_address(name: str) -> IPv4Address | IPv6Address | None:
    """Return the address that the hexadecimal label of an ``addr`` name encodes, or None."""
    try:
        packed = bytes.fromhex(name)
    except ValueError:
        return None
    return IPv4Address(packed) if len(packed) == 4 else IPv6Address(packed) if len(packed) == 16 else None
