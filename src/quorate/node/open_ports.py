"""One line at a server's start about the ports that others on the network may use without proving who they are."""

import logging
from collections.abc import Iterable
from typing import NamedTuple

from quorate.common.address import is_loopback

log = logging.getLogger(__name__)


class OpenPort(NamedTuple):
    """``may``: what everybody who reaches it can do; ``closed_by``: the setting that asks for a login or a certificate."""

    host: str
    port: int
    may: str
    closed_by: str


def warn(ports: Iterable[OpenPort]) -> None:
    """Say it in the log, unless only this machine reaches them."""
    found = [
        f"{may} at port {port} (closed by {closed_by})" for host, port, may, closed_by in ports if not is_loopback(host)
    ]
    if found:
        log.warning("open to the network without authentication: everybody may %s", "; ".join(found))
