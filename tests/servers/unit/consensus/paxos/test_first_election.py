"""With ``eager_first``, only a member that has never promised a ballot skips the election timeout."""

from random import Random

import pytest

from quorate.servers.consensus.paxos.messages import Probe, ballot_of
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings


@pytest.mark.parametrize(("promised", "probes"), [(0, True), (ballot_of(1, 2), False)])
def test_a_new_member_probes_as_soon_as_it_reaches_a_quorum(promised: int, probes: bool) -> None:
    peer = PaxosPeer(PaxosSettings(1, (1, 2, 3), eager_first=True), 0, Random(0), promised=promised)
    peer.connected(2)
    peer.tick(1)
    assert any(isinstance(message, Probe) for message in peer.drain().messages.get(2, ())) == probes
