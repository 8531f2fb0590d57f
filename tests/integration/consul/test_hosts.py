"""Consul clients on several hosts, each of which assumes that it has its own agent."""

import asyncio
from collections.abc import Iterator

import pytest
from tests.support.clusters import running_ensemble
from tests.support.consul_api import WEB, ConsulApi
from tests.support.ensembles import OURS
from tests.support.registry import fresh, run

from quorate.registry.registry import Registry


@pytest.fixture(scope="module")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running_ensemble(OURS, tmp_path_factory.mktemp("ensemble")) as address:
        yield address


def test_two_hosts_can_use_the_same_service_id(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        first, second = ConsulApi(one), ConsulApi(two)

        async def seen() -> list[tuple[str, str, str]]:
            await fresh(one)
            found = await first.request("10.0.0.9", "GET", "health/service/web")
            return sorted(
                (entry["Service"]["ID"], entry["Node"]["Address"], entry["Checks"][-1]["Status"]) for entry in found
            )

        # Concurrent registrations through two members do not replace each other.
        hosts = ("10.0.0.5", "10.0.0.6")
        await asyncio.gather(
            *[
                member.request(host, "PUT", "agent/service/register", WEB)
                for member, host in zip((first, second), hosts, strict=True)
            ]
        )
        assert await seen() == [("web", "10.0.0.5", "critical"), ("web", "10.0.0.6", "critical")]
        # A heartbeat applies to the service on the sender's host, whichever member receives it.
        await first.request("10.0.0.6", "PUT", "agent/check/pass/service:web")
        assert await seen() == [("web", "10.0.0.5", "critical"), ("web", "10.0.0.6", "passing")]
        # Registering again updates the same instance.
        await second.request("10.0.0.5", "PUT", "agent/service/register", WEB)
        await first.request("10.0.0.6", "PUT", "agent/service/register", WEB)
        assert await seen() == [("web", "10.0.0.5", "critical"), ("web", "10.0.0.6", "passing")]
        await second.request("10.0.0.5", "PUT", "agent/service/deregister/web")
        assert await seen() == [("web", "10.0.0.6", "passing")]
        # Only its own host can deregister the remaining instance.
        await first.request("10.0.0.9", "PUT", "agent/service/deregister/web")
        assert await seen() == [("web", "10.0.0.6", "passing")]
        await first.request("10.0.0.6", "PUT", "agent/service/deregister/web")
        assert await seen() == []

    run(ensemble, main)
