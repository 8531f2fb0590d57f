"""Sends the same requests to Apache ZooKeeper 3.10 and to Quorate, and compares the responses field by field."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.compat.zookeeper.differential_scripts import HANDSHAKES, SCRIPTS
from tests.compat.zookeeper.script_runner import Run, handshake
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.zookeeper_wire import RawClient

from quorate.zookeeper.protocol.constants import Op

Server = tuple[str, int, Ensemble]


@pytest.fixture(scope="module", params=[1, 3], ids=["standalone", "ensemble"])
def servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Server, Server]]:
    """An Apache server and a Quorate server. In an ensemble, each is a follower."""
    count: int = request.param
    folder: Path = tmp_path_factory.mktemp("differential")
    with Ensemble([THEIRS] * count, folder / "theirs") as theirs, Ensemble([OURS] * count, folder / "ours") as ours:
        yield _pick(theirs), _pick(ours)


def _pick(ensemble: Ensemble) -> Server:
    member = ensemble.members[0]
    with RawClient(member.host, member.client_port) as client:
        # Apache's members report different zxids until the epoch has a transaction.
        client.call(Op.CLOSE_SESSION)
    ensemble.wait_converged()
    member = next(member for member in ensemble.members if member.mode in ("follower", "standalone"))
    return member.host, member.client_port, ensemble


@pytest.mark.parametrize("name", SCRIPTS)
def test_responses_match_apache(servers: tuple[Server, Server], name: str) -> None:
    theirs, ours = (Run(host, port, SCRIPTS[name], ensemble.wait_converged).run() for host, port, ensemble in servers)
    assert ours == theirs


@pytest.mark.parametrize("name", HANDSHAKES)
def test_handshakes_match_apache(servers: tuple[Server, Server], name: str) -> None:
    theirs, ours = (handshake(host, port, **HANDSHAKES[name]) for host, port, _ in servers)
    assert ours == theirs


def test_suite_has_at_least_300_requests() -> None:
    assert sum(map(len, SCRIPTS.values())) >= 300
