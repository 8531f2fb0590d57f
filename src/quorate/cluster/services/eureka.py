"""The service table entry for Eureka servers that run by themselves. Only a compose file has such members."""

import json
from collections.abc import Sequence
from typing import Any

from quorate.cluster.services.table import HOST, Service, StatusProbe, until_closed
from quorate.common.health import Health

NAME = "eureka-server"
FILE = "application.properties"
STATUS_PATH = "/quorate/v1/eureka"
"""The path that has a server's status. It needs no password."""


def _report(responses: Sequence[bytes]) -> Any:
    return json.loads(responses[0].partition(b"\r\n\r\n")[2])


def _status(responses: Sequence[bytes]) -> tuple[str, ...] | None:
    try:
        found = _report(responses)
        role = "" if Health.of(found["health"]).problem else str(found["role"])
        return role, str(found["instances"]), str(found["peers"]), str(found["build"])
    except ValueError, KeyError, TypeError:
        return None


SERVICE = Service(
    name=NAME,
    command=("quorate", "eureka"),
    file=FILE,
    files=lambda layout: {},
    ports={"http": 5},
    endpoints={NAME: "http"},
    page=lambda ports: f"http://{HOST}:{ports['http']}/",
    columns=("instances", "peers", "build"),
    probes=(StatusProbe(f"GET {STATUS_PATH} HTTP/1.0\r\n\r\n".encode(), until_closed, 8761),),
    status=_status,
    health=lambda responses: Health.of(_report(responses)["health"]),
    optional=True,
)
