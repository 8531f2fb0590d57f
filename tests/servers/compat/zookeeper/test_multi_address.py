"""Members with several addresses (multiAddress.enabled), in network namespaces with two networks."""

import json
import urllib.request
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import set_members
from tests.servers.compat.zookeeper.mixed_ensemble import SETTINGS
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import four_letter_word, wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body

from quorate.servers.zookeeper.protocol.constants import Op

SWITCHES = {"multiAddress.enabled": "true", "admin.enableServer": "true"}
QUORUM_PORTS, ELECTION_PORTS = (2888, 2889, 2890), (3888, 3889, 3890)


def drop_packets(network: Network, second: bool) -> None:
    """Make one network drop all packets between the members, and repair the other."""
    network.heal()
    network.cut(0, [1, 2], second)
    network.cut(1, [2], second)


def write_at_each(ensemble: Ensemble) -> None:
    """Wait until each running member has committed a write. A member may still serve with a dead connection."""

    def written(member: Member) -> bool:
        with suppress(OSError, ServerClosedError), RawClient(member.host, member.client_port) as client:
            return client.call(Op.CREATE, create_body("/node-", b"", None, 2))[-1].err == 0
        return False

    for member in ensemble.members:
        if member.process.alive:
            wait_until(lambda: bool(member.mode) and written(member), TIMEOUT_S, f"member {member.sid} writes")  # noqa: B023


def shown_addresses(member: Member, hosts: list[str]) -> dict[str, Any]:
    """Return what the admin commands show, without Apache's arbitrary order. Own hosts become their indexes."""

    def command(name: str) -> Any:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{member.host}:8080/commands/{name}", timeout=60) as response:
            return json.load(response)

    def own(text: object) -> str:
        host, colon, port = str(text).partition(":")
        return f"{hosts.index(host) if host in hosts else host}{colon}{port}"

    shown: dict[str, Any] = {"leader_ip": sorted(command("leader")["leader_ip"].split("|"))}
    for sid, server in command("voting_view")["current_config"].items():
        shown[sid] = sorted(server["server_addresses"]), sorted(server["election_addresses"])
    state = command("zabstate")
    for port in ("quorum_address", "election_address"):
        for field in ("all_addresses", "wildcard_addresses", "all_ports", "all_host_strings"):
            shown[f"{port}.{field}"] = sorted(map(own, state[port][field]))
    for line in four_letter_word(member.host, member.client_port, "conf").splitlines():
        key, _, value = line.partition("=")
        if key in ("electionPort", "quorumPort"):
            shown[key] = sorted(value.split("|"))
    return shown


@pytest.mark.parametrize("kind", [pytest.param(OURS, marks=pytest.mark.soak), THEIRS])
def test_ensemble_survives_the_loss_of_a_network(tmp_path: Path, kind: str) -> None:
    """Member 2 is of ``kind``, so it both dials back and is dialled back."""
    with network_or_skip(3) as network:
        network.add_second_network()
        # No member can listen on the third address, so it refuses connections.
        refusing = [network.own_host] if kind == OURS else []
        hosts = [[network.host(index), network.second_host(index), *refusing] for index in range(3)]
        lines = [
            f"server.{sid}=" + "|".join(map("{}:{}:{}".format, own, QUORUM_PORTS, ELECTION_PORTS, strict=False))
            for sid, own in enumerate(hosts, 1)
        ]
        ensemble = Ensemble(
            [OURS, kind, OURS],
            tmp_path,
            {**SETTINGS, **SWITCHES},
            properties={f"zookeeper.{key}": value for key, value in SWITCHES.items()},
            hosts=[own[0] for own in hosts],
            prefixes=[network.prefix(index) for index in range(3)],
        )
        with closing(ensemble):
            for member in ensemble.members:
                set_members(member, lines)
            drop_packets(network, second=True)
            ensemble.start()
            write_at_each(ensemble)
            ours, other = (shown_addresses(ensemble.members[index], hosts[index]) for index in (0, 1))
            assert ours == other
            assert len(ours["leader_ip"]) == len(ours["quorumPort"]) == len(ours["3"][1]) == len(hosts[0])

            # All connections are on the first network.
            drop_packets(network, second=False)
            write_at_each(ensemble)
            leader = ensemble.leader()
            leader.kill()
            write_at_each(ensemble)
            ensemble.start()
            assert_equal_trees(ensemble)
            for member in ensemble.members:
                assert "Initial message parsing error" not in member.process.output()
                assert "Traceback" not in member.process.output()
