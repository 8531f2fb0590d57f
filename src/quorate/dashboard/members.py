"""The status of all members, from the probes of ``quorate status`` and those that ``progress`` needs.

The members are probed at most once per ``FRESH``, however many browsers have the dashboard open.
"""

import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from quorate.cluster.services import SERVICES, Service, StatusProbe
from quorate.cluster.services.table import Address
from quorate.common.environment import MILLISECOND, Environment
from quorate.dashboard.progress import epoch, lag, progress_of
from quorate.net.http.message import Pending, Response
from quorate.net.oneshot import OneShot

FRESH: Final = 1000 * MILLISECOND
TIMEOUT_MS: Final = 2000
"""The timeout for connecting. The same time again is allowed for the response."""
JSON: Final = "application/json"


class Members:
    """Probes the members at ``addresses``, which are grouped by service name, and caches the result."""

    def __init__(self, env: Environment, addresses: Mapping[str, Sequence[Address]]) -> None:
        self._env = env
        self._members = [(SERVICES[name], address) for name, found in addresses.items() for address in found]
        self._responses: list[list[bytes]] = []
        self._pending_probes = 0
        """The number of probes in flight."""
        self._waiting: list[Pending] = []
        self._body = b""
        self._cached_at = 0

    def respond(self) -> Response | Pending:
        if self._body and self._env.now() - self._cached_at < FRESH:
            return Response(200, self._body, JSON)
        pending = Pending()
        self._waiting.append(pending)
        if not self._pending_probes:
            self._probe_all()
        return pending

    def _probe_all(self) -> None:
        self._responses = [[b""] * len(_probes(service)) for service, _ in self._members]
        self._pending_probes = 1 + sum(len(responses) for responses in self._responses)
        for index, (service, (host, port)) in enumerate(self._members):
            for number, probe in enumerate(_probes(service)):
                callback = partial(self._on_response, index, number)
                OneShot(self._env, (host, port), probe.request, probe.is_complete, TIMEOUT_MS, callback)
        self._probe_finished()

    def _on_response(self, index: int, number: int, response: bytes) -> None:
        self._responses[index][number] = response
        self._probe_finished()

    def _probe_finished(self) -> None:
        self._pending_probes -= 1
        if self._pending_probes:
            return
        self._body = json.dumps(self._described(), separators=(",", ":")).encode()
        self._cached_at = self._env.now()
        waiting, self._waiting = self._waiting, []
        for pending in waiting:
            pending.respond(Response(200, self._body, JSON))

    def _described(self) -> list[dict[str, Any]]:
        results = [(*member, responses) for member, responses in zip(self._members, self._responses, strict=True)]
        everyone = [progress_of(service, address, responses) for service, address, responses in results]
        found: dict[str, dict[str, Any]] = {}
        for (service, (host, port), responses), own in zip(results, everyone, strict=True):
            peers = [one for (other, _), one in zip(self._members, everyone, strict=True) if other is service]
            first = {"epoch": epoch(own, everyone), f"lag ({service.measure.unit})": lag(own, peers)}
            columns = list(dict.fromkeys((*first, *service.columns)))
            described = found.setdefault(service.name, {"service": service.name, "heads": columns, "members": []})
            described["members"].append({"address": f"{host}:{port}", **_state(service, responses, first)})
        return list(found.values())


def _probes(service: Service) -> tuple[StatusProbe, ...]:
    return service.probes + service.measure.probes


def _state(service: Service, responses: list[bytes], first: dict[str, str]) -> dict[str, Any]:
    """Return a member's row. ``first`` has the values of the leading columns, by column name."""
    status = service.status(responses[: len(service.probes)])
    if status is None or not status[0]:
        return {"role": "", "state": "unreachable" if status is None else "not serving", "values": []}
    values = first | dict(zip(service.columns, status[1:], strict=True))
    if failing := service.failing(responses[: len(service.probes)]):
        return {"role": f"{status[0]} ({failing})", "state": "failing", "values": list(values.values())}
    return {"role": status[0], "state": "serving", "values": list(values.values())}
