"""Sends the same requests to Apache ZooKeeper 3.10 and to Quorate, and compares the responses field by field."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.differential_scripts import HANDSHAKES, SCRIPTS
from tests.servers.compat.zookeeper.script_runner import Run, handshake
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.recordings import Original, Recording
from tests.support.zookeeper_wire import RawClient

from quorate.servers.zookeeper.protocol.constants import Op

Server = tuple[str, int, Ensemble]


@pytest.fixture(scope="module", params=[1, 3], ids=["standalone", "ensemble"])
def members(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture(scope="module")
def ours(members: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running([OURS] * members, tmp_path_factory.mktemp("ours")) as server:
        yield server


@pytest.fixture(scope="module")
def apache(members: int, recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Server]]:
    with Original(recording, lambda: running([THEIRS] * members, tmp_path_factory.mktemp("theirs"))) as original:
        yield original


@contextmanager
def running(kinds: list[str], folder: Path) -> Iterator[Server]:
    """Run an ensemble, and yield a follower or the standalone server."""
    with Ensemble(kinds, folder) as ensemble:
        member = ensemble.members[0]
        with RawClient(member.host, member.client_port) as client:
            # Apache's members report different zxids until the epoch has a transaction.
            client.call(Op.CLOSE_SESSION)
        ensemble.wait_converged()
        member = next(member for member in ensemble.members if member.mode in ("follower", "standalone"))
        yield member.host, member.client_port, ensemble


@pytest.mark.parametrize("name", SCRIPTS)
def test_responses_match_apache(ours: Server, apache: Original[Server], name: str) -> None:
    def run(server: Server) -> object:
        host, port, ensemble = server
        return Run(host, port, SCRIPTS[name], ensemble.wait_converged).run()

    assert run(ours) == apache.responses(run)


@pytest.mark.parametrize("name", HANDSHAKES)
def test_handshakes_match_apache(ours: Server, apache: Original[Server], name: str) -> None:
    def run(server: Server) -> object:
        host, port, _ = server
        return handshake(host, port, **HANDSHAKES[name])

    assert run(ours) == apache.responses(run)


def test_suite_has_at_least_300_requests() -> None:
    assert sum(map(len, SCRIPTS.values())) >= 300
