"""Consul's clients on several hosts, each of which believes to have an agent of its own."""

import asyncio
import json
from collections.abc import Iterator
from typing import Any

import pytest
from tests.support.ensembles import OURS, Ensemble
from tests.support.registry import fresh, run

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.http.router import Router
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.consul.registry_endpoints import endpoints
from quorate.net.backlog import Backlog
from quorate.net.http.message import Request, Response
from quorate.registry.registry import Registry

WEB = {"Name": "web", "Port": 80, "Check": {"TTL": "600s"}}


@pytest.fixture(scope="module")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    with Ensemble([OURS], tmp_path_factory.mktemp("ensemble")) as members:
        yield members


class Member:
    def __init__(self, registry: Registry) -> None:
        backend = CatalogBackend(registry.env, registry, "10.0.0.1:8500", Backlog(registry.env))
        self._router = Router(endpoints(backend, QueryEndpoints(backend)))

    async def ask(self, host: str, method: str, path: str, body: object = None) -> Any:
        """By a client on that host."""
        data = b"" if body is None else json.dumps(body).encode()
        found = self._router(Request(method, f"/v1/{path}", [], {}, data, (host, 1)))
        if not isinstance(found, Response):
            answer: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
            found.attach(answer.set_result)
            found = await answer
        assert found.status == 200, found.body
        return json.loads(found.body) if found.body else None


def test_two_hosts_may_have_services_of_one_id(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        first, second = Member(one), Member(two)

        async def seen() -> list[tuple[str, str, str]]:
            await fresh(one)
            found = await first.ask("10.0.0.9", "GET", "health/service/web")
            return sorted(
                (entry["Service"]["ID"], entry["Node"]["Address"], entry["Checks"][-1]["Status"]) for entry in found
            )

        # at once, through two members: none takes the other's place
        hosts = ("10.0.0.5", "10.0.0.6")
        await asyncio.gather(
            *[
                member.ask(host, "PUT", "agent/service/register", WEB)
                for member, host in zip((first, second), hosts, strict=True)
            ]
        )
        assert await seen() == [("web", "10.0.0.5", "critical"), ("web", "10.0.0.6", "critical")]
        # a heartbeat is for the service on its own host, whichever member gets it
        await first.ask("10.0.0.6", "PUT", "agent/check/pass/service:web")
        assert await seen() == [("web", "10.0.0.5", "critical"), ("web", "10.0.0.6", "passing")]
        # registered again, it is the same one
        await second.ask("10.0.0.5", "PUT", "agent/service/register", WEB)
        await first.ask("10.0.0.6", "PUT", "agent/service/register", WEB)
        assert await seen() == [("web", "10.0.0.5", "critical"), ("web", "10.0.0.6", "passing")]
        await second.ask("10.0.0.5", "PUT", "agent/service/deregister/web")
        assert await seen() == [("web", "10.0.0.6", "passing")]
        # anybody may end what is left
        await first.ask("10.0.0.9", "PUT", "agent/service/deregister/web")
        assert await seen() == []

    run(ensemble, main)
