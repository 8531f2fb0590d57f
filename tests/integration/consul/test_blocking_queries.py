"""Clients that wait for one service: one answer serves them all, and each is held to the index that it gave."""

import asyncio
import json
from pathlib import Path

from tests.support.ensembles import OURS, Ensemble
from tests.support.registry import run

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.http.router import Router
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.consul.registry_endpoints import endpoints
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.registry import Registry

MANY = 100
"""More than are answered at once."""


class Member:
    def __init__(self, registry: Registry) -> None:
        backend = CatalogBackend(registry.env, registry, "10.0.0.1:8500", Backlog(registry.env))
        self._router = Router(endpoints(backend, QueryEndpoints(backend)))

    def send(self, method: str, path: str, body: object = None, **query: str) -> tuple[Pending, asyncio.Future[Response]]:  # fmt: skip
        data = b"" if body is None else json.dumps(body).encode()
        found = self._router(Request(method, f"/v1/{path}", [*query.items()], {}, data, ("10.0.0.5", 1)))
        assert isinstance(found, Pending)
        answer: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        found.attach(answer.set_result)
        return found, answer

    async def register(self, port: int) -> None:
        _, answer = self.send("PUT", "agent/service/register", {"Name": "web", "Port": port})
        assert (await answer).status == 200


def index_of(response: Response) -> int:
    return int(dict(response.headers)["X-Consul-Index"])


def ports(response: Response) -> list[int]:
    return [one["Service"]["Port"] for one in json.loads(response.body)]


def test_a_change_reaches_all_who_wait_for_it(tmp_path: Path) -> None:
    async def main(registry: Registry, _: Registry) -> None:
        member = Member(registry)
        seen = await member.send("GET", "health/service/web")[1]
        assert ports(seen) == []
        for port in (80, 81):
            # first for a service that is not there yet, then for one that is
            index = index_of(seen)
            waiting = [member.send("GET", "health/service/web", index=str(index)) for _ in range(MANY)]
            later = member.send("GET", "health/service/web", index=str(index + 10**6))
            gone = member.send("GET", "health/service/web", index=str(index))
            gone[0].cancel()
            pretty = member.send("GET", "health/service/web", index=str(index), pretty="")
            await member.register(port)
            answers = await asyncio.gather(*[answer for _, answer in waiting])
            assert {response.body for response in answers} == {answers[0].body}
            assert ports(answers[0]) == [port]
            assert ports(await pretty[1]) == [port]
            assert b"\n" not in answers[0].body
            assert not later[1].done()
            assert not gone[1].done()
            later[0].cancel()
            seen = answers[0]

    with Ensemble([OURS], tmp_path) as ensemble:
        run(ensemble, main)
