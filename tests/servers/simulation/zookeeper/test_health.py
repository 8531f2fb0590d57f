"""The evidence for ``quorate status``, with complete members on a virtual network."""

from random import Random

import pytest
from tests.servers.simulation.zookeeper.test_sessions import Ensemble

from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from quorate.cluster.services.zookeeper import SERVICE
from quorate.cluster.verdict import verdict_of
from quorate.common.health import Health
from quorate.common.net.oneshot import OneShot
from quorate.common.time_units import SECOND


def evidence(ensemble: Ensemble, sid: int) -> Health | None:
    probe, responses = SERVICE.probes[1], [b""]
    address = address_of(sid), CLIENT_PORT
    number = len(ensemble.world.client_machines) + 1
    OneShot(
        ensemble.world.client_machine(number).start(Random(number)),
        address,
        probe.request,
        probe.is_complete,
        SECOND,
        responses.append,
    )
    ensemble.until(lambda: len(responses) > 1)
    return SERVICE.evidence(responses)


@pytest.mark.parametrize("leads", [True, False])
def test_a_cut_off_member_is_red_before_it_gives_up_its_role(leads: bool) -> None:
    ensemble = Ensemble(1, sync_limit=5)
    world = ensemble.world
    assert verdict_of({str(sid): evidence(ensemble, sid) for sid in world.members}).green
    cut = next(sid for sid in world.members if (sid == world.leader()) == leads)
    for other in set(world.members) - {cut}:
        world.network.block(world.machines[other], world.machines[cut])
    end = world.scheduler.now + 3 * SECOND
    ensemble.until(lambda: world.scheduler.now >= end)
    member = world.member(cut)
    assert not verdict_of({"cut": evidence(ensemble, cut)}).green
    assert member is not None
    assert member.server.serving


def test_followers_of_two_ensembles_are_told_apart() -> None:
    found = {}
    for ensemble in (Ensemble(1, terms=True), Ensemble(2, terms=True)):
        found[str(ensemble.world.seed)] = evidence(ensemble, ensemble.world.leader() % 3 + 1)
    (problem,) = verdict_of(found).problems
    assert problem.startswith("these are different clusters: the log is ")
