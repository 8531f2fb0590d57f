"""How all members of the platform do, by what each of them tells: the same questions as ``quorate status`` asks, and those of ``progress``.

However many browsers look, the members are asked once for each ``FRESH``.
"""

import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from quorate.cluster.services import SERVICES, Question, Service
from quorate.cluster.services.table import Address
from quorate.common.environment import MILLISECOND, Environment
from quorate.dashboard.progress import epoch, lag, progress_of
from quorate.net.http.message import Pending, Response
from quorate.net.oneshot import OneShot

FRESH: Final = 1000 * MILLISECOND
PATIENCE_MS: Final = 2000
"""For a connection, and again for the answer."""
JSON: Final = "application/json"


class Members:
    """``addresses``: where the members of each service answer, by the service's name."""

    def __init__(self, env: Environment, addresses: Mapping[str, Sequence[Address]]) -> None:
        self._env = env
        self._members = [(SERVICES[name], address) for name, found in addresses.items() for address in found]
        self._answers: list[list[bytes]] = []
        self._left = 0
        """Questions without an answer so far."""
        self._waiting: list[Pending] = []
        self._body = b""
        self._made_at = 0

    def respond(self) -> Response | Pending:
        if self._body and self._env.now() - self._made_at < FRESH:
            return Response(200, self._body, JSON)
        pending = Pending()
        self._waiting.append(pending)
        if not self._left:
            self._ask()
        return pending

    def _ask(self) -> None:
        self._answers = [[b""] * len(_questions(service)) for service, _ in self._members]
        self._left = 1 + sum(len(answers) for answers in self._answers)
        for place, (service, (host, port)) in enumerate(self._members):
            for number, question in enumerate(_questions(service)):
                callback = partial(self._answered, place, number)
                OneShot(self._env, (host, port), question.sent, question.whole, PATIENCE_MS, callback)
        self._one_less()

    def _answered(self, place: int, number: int, answer: bytes) -> None:
        self._answers[place][number] = answer
        self._one_less()

    def _one_less(self) -> None:
        self._left -= 1
        if self._left:
            return
        self._body = json.dumps(self._described(), separators=(",", ":")).encode()
        self._made_at = self._env.now()
        waiting, self._waiting = self._waiting, []
        for pending in waiting:
            pending.respond(Response(200, self._body, JSON))

    def _described(self) -> list[dict[str, Any]]:
        asked = [(*member, answers) for member, answers in zip(self._members, self._answers, strict=True)]
        everyone = [progress_of(service, address, answers) for service, address, answers in asked]
        found: dict[str, dict[str, Any]] = {}
        for (service, (host, port), answers), own in zip(asked, everyone, strict=True):
            peers = [one for (other, _), one in zip(self._members, everyone, strict=True) if other is service]
            first = {"epoch": epoch(own, everyone), f"lag ({service.measure.unit})": lag(own, peers)}
            heads = list(dict.fromkeys((*first, *service.heads)))
            described = found.setdefault(service.name, {"service": service.name, "heads": heads, "members": []})
            described["members"].append({"address": f"{host}:{port}", **_state(service, answers, first)})
        return list(found.values())


def _questions(service: Service) -> tuple[Question, ...]:
    return service.questions + service.measure.questions


def _state(service: Service, answers: list[bytes], first: dict[str, str]) -> dict[str, Any]:
    """``first``: the values of the first columns, by their heads."""
    status = service.status(answers[: len(service.questions)])
    if status is None or not status[0]:
        return {"role": "", "state": "unreachable" if status is None else "not serving", "values": []}
    values = first | dict(zip(service.heads, status[1:], strict=True))
    if failing := service.failing(answers[: len(service.questions)]):
        return {"role": f"{status[0]} ({failing})", "state": "failing", "values": list(values.values())}
    return {"role": status[0], "state": "serving", "values": list(values.values())}
