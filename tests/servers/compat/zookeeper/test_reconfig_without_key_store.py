"""A reconfig gives a TLS port to a member that has no key store."""

from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import Change, DynamicEnsemble, server_line
from tests.support.ensembles import OURS
from tests.support.processes import free_ports


@pytest.mark.parametrize("reverted", [False, True])
def test_member_starts_again_without_the_tls_port(tmp_path: Path, reverted: bool) -> None:
    with closing(DynamicEnsemble({1: OURS, 2: OURS}, tmp_path)) as ensemble:
        member, other = ensemble.members
        ensemble.found(member, other)
        (port,) = free_ports(1)
        ensemble.change(other, Change(joining=f"{server_line(member)};{port}"))
        if reverted:
            ensemble.change(other, Change(joining=server_line(member)))
        member.kill()
        ensemble.start()
        assert ("stays closed, because ssl.keyStore.location is not set" in member.process.output()) != reverted
