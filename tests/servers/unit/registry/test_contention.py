"""Writes that conflict on one record all succeed, at whichever member they arrive. The clusters are simulated."""

from collections.abc import Iterator
from itertools import count

import pytest
from tests.support.virtual_consul import MEMBERS, Exchange
from tests.support.virtual_servers import VirtualServers

NODE = {"Node": "n", "Address": "10.9.9.9"}


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers() as servers:
        servers.put("catalog/register", NODE)
        yield servers


def write(servers: VirtualServers, sid: int, check: int, output: int = 0) -> Exchange:
    body = {**NODE, "Check": {"Name": f"c{check}", "Output": str(output)}}
    return servers.send(sid, "PUT", "/v1/catalog/register", body)


@pytest.mark.parametrize("change", [{"Service": {"Service": "web"}}, {"Check": {"Name": "other"}}])
def test_the_leaders_clients_do_not_starve_those_of_a_follower(
    servers: VirtualServers, change: dict[str, object]
) -> None:
    leader, outputs = servers.leader, count()
    busy = [write(servers, leader, check) for check in range(4)]
    late = servers.send(servers.followers[0], "PUT", "/v1/catalog/register", NODE | change)

    def finished() -> bool:
        for check, exchange in enumerate(busy):
            if exchange.status:
                assert exchange.status == 200
                busy[check] = write(servers, leader, check, next(outputs))
        return late.status == 200

    servers.until(finished, "the follower's write succeeds", 0.5)


@pytest.mark.slow
def test_a_burst_takes_a_few_commands_for_each_write(servers: VirtualServers) -> None:
    service = servers.stores[servers.leader].service
    before = service.proposed_commands
    sent = [write(servers, MEMBERS[check % 3], check) for check in range(60)]
    servers.until(lambda: all(exchange.status == 200 for exchange in sent), "all succeed", 5)
    assert len(servers.get("health/node/n")) == len(sent)
    assert service.proposed_commands - before < 8 * len(sent)


def test_writes_that_wait_for_their_turn_fail_together_without_a_leader(servers: VirtualServers) -> None:
    follower = servers.followers[0]
    sent = [write(servers, follower, check) for check in range(20)]
    servers.until(lambda: sent[5].status == 200, "some succeed", 5)
    servers.cut_off(follower)
    servers.until(lambda: all(exchange.status for exchange in sent), "all end", 20)
