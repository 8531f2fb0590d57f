"""The ``near`` parameter. Quorate has no network coordinates, so only the named node's entries move to the front."""

from typing import NamedTuple

from quorate.common.net.http.message import Request
from quorate.servers.consul.http.parameters import node_of_request


class Origin(NamedTuple):
    """The node whose entries come first, by its lower-case name or address."""

    value: str
    is_address: bool

    def is_far(self, name: str, address: str) -> bool:
        """Return whether the given node differs from the origin."""
        return (address if self.is_address else name).lower() != self.value


def origin_of(request: Request, default: str = "") -> Origin | None:
    """Return the origin that ``?near=`` names, or None.

    The value is a node's name, "_agent" for the caller's node, or "_ip" for the node with the caller's address.
    """
    near = request.argument("near") or default
    if near == "_ip":
        forwarded = request.headers.get("x-forwarded-for", "").partition(",")[0].strip()
        return Origin((forwarded or request.peer[0]).lower(), True)
    return Origin((node_of_request(request) if near == "_agent" else near).lower(), False) if near else None
