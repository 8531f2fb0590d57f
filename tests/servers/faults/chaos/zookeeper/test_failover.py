"""The write downtime that one client sees when the leader fails, with typical settings.

The client keeps one session and reconnects to the next member without backoff, so that the time is the ensemble's
alone. The times are only reported. The tests assert that writes resume, that the session and its ephemeral node
survive, and that no acknowledged write is lost. QUORATE_TEST_KIND=apache measures Apache ZooKeeper.
"""

import os
import statistics
import time
from collections.abc import Sequence
from itertools import count, cycle
from pathlib import Path

import pytest
from tests.servers.faults.chaos.zookeeper.kinds import KIND, KINDS
from tests.support.ensembles import Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import network_or_skip
from tests.support.processes import WaitTimeoutError, wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import NO_PASSWORD, RawClient, ServerClosedError, create_body

from quorate.servers.zookeeper.protocol.constants import Code, Op

KILLS = int(os.environ.get("QUORATE_FAILOVER_KILLS", "5"))
CUTS = int(os.environ.get("QUORATE_FAILOVER_CUTS", "3"))
SESSION_MS = 20_000
EPHEMERAL = "/mine"


class Probe:
    """One session that creates a new node per write. ``acknowledged`` has the paths of the acknowledged writes."""

    def __init__(self, member: Member) -> None:
        self.acknowledged: list[str] = []
        self._numbers = count()
        self._id, self._password = 0, NO_PASSWORD
        self._client = self._connect(member)
        assert self._client.call(Op.CREATE, create_body(EPHEMERAL, b"", None, 1))[-1].err == 0

    def _connect(self, member: Member) -> RawClient:
        client = RawClient(
            member.host,
            member.client_port,
            timeout_ms=SESSION_MS,
            session=self._id,
            password=self._password,
            timeout=TIMEOUT_S,
        )
        shake = client.handshake
        if self._id and shake.session != self._id:
            client.close()
            raise AssertionError(f"session {self._id:#x} is refused by member {member.sid}")
        self._id, self._password = shake.session, shake.password
        return client

    def move(self, member: Member) -> None:
        self._client.close()
        self._client = self._connect(member)

    def write(self) -> None:
        """Create a node. Raises ServerClosedError if the outcome is unknown."""
        path = f"/probe-{next(self._numbers):06}"
        error = self._client.call(Op.CREATE, create_body(path))[-1].err
        if error in (Code.CONNECTION_LOSS, Code.SESSION_MOVED):
            raise ServerClosedError(f"error {error}")
        assert error == 0, f"{path}: error {error}"
        self.acknowledged.append(path)

    def write_at_one_of(self, members: Sequence[Member]) -> None:
        """Write until a write is acknowledged, and reconnect immediately whenever a member closes the connection."""
        deadline = time.monotonic() + TIMEOUT_S
        others = cycle(members)
        while True:
            try:
                self.write()
                return
            except ServerClosedError as error:
                if time.monotonic() > deadline:
                    raise WaitTimeoutError(f"no write for {TIMEOUT_S:g} s: {error}") from None
            while True:
                try:
                    self.move(next(others))
                    break
                except (ServerClosedError, OSError) as error:
                    if time.monotonic() > deadline:
                        raise WaitTimeoutError(f"no member takes the session for {TIMEOUT_S:g} s: {error}") from None

    def close(self) -> None:
        assert self._client.call(Op.CLOSE_SESSION)[-1].err == 0
        self._client.close()


def steady(ensemble: Ensemble) -> Member:
    """Wait until one member leads and both others follow, and return the leader."""
    wait_until(
        lambda: sorted(member.mode for member in ensemble.members) == ["follower", "follower", "leader"],
        TIMEOUT_S,
        "one leader and two followers",
    )
    return ensemble.leader()


def check(ensemble: Ensemble, probe: Probe) -> None:
    tree = assert_equal_trees(ensemble)
    missing = [path for path in probe.acknowledged if path not in tree]
    assert not missing, f"acknowledged and lost: {missing}"
    assert EPHEMERAL in tree, "the ephemeral node of a live session is gone"
    probe.close()
    assert EPHEMERAL not in assert_equal_trees(ensemble)
    for member in ensemble.members:
        assert "Traceback" not in member.process.output(), f"member {member.sid}"


def summary(what: str, times: list[float]) -> str:
    rounded = [round(seconds, 3) for seconds in times]
    return f"{KIND}, {what}: next write acknowledged after {rounded} s, median {statistics.median(rounded):.3f} s"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("kills", [1, pytest.param(KILLS, marks=pytest.mark.soak)], ids=["once", "repeatedly"])
def test_writes_resume_after_leader_is_killed(kills: int, tmp_path: Path, report: list[str]) -> None:
    """The client is connected to the killed leader, so it must also find another member."""
    times = []
    with Ensemble(KINDS, tmp_path) as ensemble:
        probe = Probe(steady(ensemble))
        for _ in range(kills):
            leader = steady(ensemble)
            probe.move(leader)
            probe.write()
            others = [member for member in ensemble.members if member is not leader]
            began = time.monotonic()
            leader.kill()
            probe.write_at_one_of(others)
            times.append(time.monotonic() - began)
            ensemble.start()
        steady(ensemble)
        check(ensemble, probe)
    report.append(summary("leader killed, tickTime 2000, syncLimit 5", times))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("cuts", [1, pytest.param(CUTS, marks=pytest.mark.soak)], ids=["once", "repeatedly"])
def test_writes_resume_after_leader_is_partitioned(cuts: int, tmp_path: Path, report: list[str]) -> None:
    """No connection is reset or closed, so the followers must time out. The client is connected to a follower."""
    times = []
    with (
        network_or_skip(3) as network,
        Ensemble(
            KINDS,
            tmp_path,
            settings={"tickTime": "500"},
            hosts=[network.host(i) for i in range(3)],
            prefixes=[network.prefix(i) for i in range(3)],
        ) as ensemble,
    ):
        probe = Probe(steady(ensemble))
        for _ in range(cuts):
            leader = steady(ensemble)
            others = [member for member in ensemble.members if member is not leader]
            probe.move(others[0])
            probe.write()
            began = time.monotonic()
            network.isolate(leader.sid - 1)
            probe.write_at_one_of(others)
            times.append(time.monotonic() - began)
            network.heal()
        steady(ensemble)
        check(ensemble, probe)
    report.append(summary("leader cut off, tickTime 500, syncLimit 5", times))
