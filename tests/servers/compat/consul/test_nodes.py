"""Two hosts with an agent each get the same from Quorate as from Consul. They are 127.0.0.2 and 127.0.0.3."""

import http.client
import json
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from tests.support.consul import why_no_consul
from tests.support.consul_agents import CONSUL, CONSUL_IN_SOAK, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.cli.main import main

A, B = "127.0.0.2", "127.0.0.3"
IDS = [f"00000000-0000-4000-8000-00000000000{number}" for number in range(4)]


class Host(NamedTuple):
    """A client at ``address`` that sends its requests to ``server``."""

    address: str
    server: str

    def send(self, method: str, path: str, body: object = None) -> tuple[int, str]:
        connection = http.client.HTTPConnection(self.server, timeout=TIMEOUT_S, source_address=(self.address, 0))
        try:
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body))
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def get(self, path: str) -> Any:
        return json.loads(self.send("GET", path)[1])

    def put(self, path: str, body: object = None) -> None:
        status, text = self.send("PUT", path, body)
        assert status == 200, text

    def register(self, name: str, status: str = "passing") -> None:
        self.put("agent/service/register", {"Name": name, "Check": {"TTL": "1h", "Status": status}})

    def expect_healthy(self, service: str, *addresses: str) -> None:
        """Wait until these hosts have the service's healthy instances. Consul's agents sync in the background."""

        def healthy() -> list[str]:
            return sorted(one["Node"]["Address"] for one in self.get(f"health/service/{service}?passing"))

        wait_until(lambda: healthy() == list(addresses), TIMEOUT_S, f"{service} is healthy on {addresses}")


@pytest.fixture(scope="module", params=CONSUL_IN_SOAK)
def hosts(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Host]]:
    if request.param == CONSUL and why_no_consul():
        pytest.skip(why_no_consul())
    with Agents(tmp_path_factory.mktemp("agents"), request.param) as agents:
        server = agents.server("a", host=A)
        yield [Host(A, server.http), Host(B, agents.client("b", server, host=B).http)]


def test_same_id_on_two_hosts_is_two_instances(hosts: list[Host]) -> None:
    a, b = hosts
    for host in hosts:
        host.register("web")
    a.expect_healthy("web", A, B)
    entries = a.get("health/service/web")
    assert [one["Service"]["ID"] for one in entries] == ["web", "web"]
    # Traefik tells instances apart by these fields.
    assert len({one["Node"]["ID"] for one in entries}) == len({one["Node"]["Node"] for one in entries}) == 2
    b.put("agent/check/fail/service:web")
    a.expect_healthy("web", A)
    node = b.get("agent/self")["Config"]["NodeName"]
    assert [
        check["ServiceID"] for check in a.get(f"health/node/{node}?filter=Status==critical%20and%20ServiceID==web")
    ] == ["web"]
    assert [one["Address"] for one in a.get(f"catalog/service/web?filter=Node==%22{node}%22")] == [B]


def test_host_neither_lists_nor_changes_another_hosts_service(hosts: list[Host]) -> None:
    a, b = hosts
    b.register("only-b", "critical")
    assert "only-b" not in a.get("agent/services")
    assert "service:only-b" not in a.get("agent/checks")
    assert a.send("GET", "agent/service/only-b")[0] == a.send("GET", "agent/health/service/name/only-b")[0] == 404
    assert a.send("PUT", "agent/check/pass/service:only-b")[0] == 500
    assert a.send("PUT", "agent/service/maintenance/only-b?enable=true")[0] == 404
    assert a.send("PUT", "agent/check/register", {"Name": "c", "TTL": "1h", "ServiceID": "only-b"})[0] == 500
    a.put("agent/check/deregister/service:only-b")
    a.put("agent/service/deregister/only-b")
    assert b.get("agent/checks")["service:only-b"]["Status"] == "critical"


def test_node_maintenance_affects_one_host(hosts: list[Host]) -> None:
    a, b = hosts
    for host in hosts:
        host.register("shop")
    a.put("agent/maintenance?enable=true")
    try:
        b.expect_healthy("shop", B)
    finally:
        a.put("agent/maintenance?enable=false")
    b.expect_healthy("shop", A, B)


def test_catalog_rules_for_node_ids_and_names(hosts: list[Host]) -> None:
    a, b = hosts

    def register(name: str, id_: str, **fields: object) -> tuple[int, str]:
        return a.send("PUT", "catalog/register", {"Node": name, "ID": id_, "Address": "10.0.0.1", **fields})

    def state(name: str) -> tuple[str, list[str]] | None:
        found = b.get(f"catalog/node/{name}")
        return found and (found["Node"]["ID"], sorted(one["Service"] for one in found["Services"].values()))

    assert register("ext", IDS[0], Service={"ID": "s", "Service": "old"})[0] == 200
    # Without serfHealth, a name is not reserved. Names ignore case, and a service ID is unique on its node.
    assert register("EXT", IDS[1], Service={"ID": "s", "Service": "new"})[0] == 200
    assert state("Ext") == (IDS[1], ["new"])
    assert register("renamed", IDS[1])[0] == 200
    assert (state("ext"), state("renamed")) == (None, (IDS[1], []))
    assert register("renamed", "")[0] == 200
    assert state("renamed") == ("", [])
    assert register("renamed", "", Check={"Node": "other", "Name": "c"}) == (
        500,
        'check node "other" does not match node "renamed"',
    )
    a.put("catalog/deregister", {"Node": "RENAMED"})
    assert state("renamed") is None

    # A live node reserves its name. Consul's leader would reap a made-up one, so its agent is used there.
    live = a.get("catalog/service/consul")[0]
    reserved = f"is reserved by node {live['ID']} with name {live['Node']} ({live['Address']})"
    prefix = "failed inserting node: Error while renaming Node ID:"
    name = live["Node"].upper()
    assert register(name, IDS[2]) == (500, f'{prefix} "{IDS[2]}": Node name {name} {reserved}')
    assert register("third", IDS[3])[0] == 200
    assert register(name, IDS[3]) == (500, f'{prefix} "{IDS[3]}" (10.0.0.1): Node name {name} {reserved}')
    assert state("third") == (IDS[3], [])


def test_command_deregisters_an_external_instance_by_node(
    hosts: list[Host], capsys: pytest.CaptureFixture[str]
) -> None:
    a, b = hosts
    a.put("catalog/register", {"Node": "external", "Address": "10.0.0.1", "Service": {"Service": "job"}})
    command = ["registry", "deregister", "job", "--address", b.server, "--timeout", "60"]
    assert main(command) == 1
    assert "expected --node with one of: external" in capsys.readouterr().err
    assert main([*command, "--node", "external"]) == 0
    assert a.get("catalog/service/job") == []
