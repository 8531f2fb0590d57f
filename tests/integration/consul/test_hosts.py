"""Consul clients on several hosts, each of which assumes that it has its own agent."""

import asyncio

from tests.support.consul_api import WEB, ConsulApi
from tests.support.registry import Member, run_members


def test_two_hosts_can_use_the_same_service_id() -> None:
    async def main(one: Member, two: Member) -> None:
        first, second = ConsulApi(one), ConsulApi(two)

        async def seen() -> list[tuple[str, str, str]]:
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

    run_members(main)
