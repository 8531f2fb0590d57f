"""The service table entry for the user's own HTTP service. Quorate never runs it, so the only member is a proxy."""

import re
from collections.abc import Sequence

from quorate.cluster.services.table import Service, StatusProbe
from quorate.faults import HELPER, NO_OP_PATH

PROBE = b"GET %b HTTP/1.0\r\nHost: localhost\r\nUser-Agent: %b\r\n\r\n" % (NO_OP_PATH, HELPER.encode())


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    return ("standalone",) if re.match(rb"HTTP/1\.[01] \d{3}\b", responses[0]) else None


SERVICE = Service(
    name="http",
    command=("quorate.faults.proxy", "http"),
    file="",
    files=lambda layout: {},
    ports={"server": 75},
    endpoints={"http": "server"},
    page=lambda ports: "-",
    columns=(),
    probes=(StatusProbe(PROBE, lambda response: b"\n" in response, 80),),
    status=_status,
    no_clock_advance_reason="the server is an external program that uses the system's clock",
    optional=True,
)
