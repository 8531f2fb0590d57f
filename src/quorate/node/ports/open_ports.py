"""The start-up warning about ports that are reachable from the network without authentication."""

import logging
from collections.abc import Iterable
from typing import NamedTuple

from quorate.common.address import is_loopback

log = logging.getLogger(__name__)


class OpenPort(NamedTuple):
    """A port without authentication.

    ``may`` says what any client can do there. ``closed_by`` names the setting that would prevent it.
    """

    host: str
    port: int
    may: str
    closed_by: str


def warn(ports: Iterable[OpenPort]) -> None:
    """Log one warning for all ports that are not bound to loopback."""
    found = [
        f"{may} at port {port} (closed by {closed_by})" for host, port, may, closed_by in ports if not is_loopback(host)
    ]
    if found:
        log.warning("open to the network without authentication: any client may %s", "; ".join(found))
