"""Strict mode in every partial partition of three sentinels and three servers, with a quorum of 2.

A partition cuts a subset of the 15 links for good. Clients reach every process. In each partition:

* Writes are confirmed, or the health checks fail at every sentinel.
* The master is replaced if redis-sentinel would replace it, and one sentinel can prove that this is safe.
* No confirmed write is lost, and the failovers end.
"""

import gc
import logging
import os
from functools import cache
from itertools import combinations, count

import pytest
from tests.servers.simulation.sentinel.scenario import Scenario
from tests.servers.simulation.sentinel.test_health import assessments, until_all_say
from tests.servers.simulation.sentinel.test_strict_liveness import block

from lab.simulation.sentinel.client import RedisCall
from lab.simulation.sentinel.redis import RedisServer
from quorate.common.time_units import SECOND
from quorate.servers.sentinel.protocol.resp import Value, command

SENTINELS, MASTER, REPLICAS = "Lab", "M", "xy"
"""L is the first leader, a and b are the other sentinels, M is the first master, and x and y are its replicas."""
LINKS = ["".join(pair) for pair in combinations(SENTINELS + MASTER + REPLICAS, 2)]
SYMMETRIES = [str.maketrans(one, other) for one, other in (("", ""), ("ab", "ba"), ("xy", "yx"), ("abxy", "bayx"))]
DOWN_AFTER = 2 * SECOND
TERM = 8 * SECOND
"""The time after which a leader that cannot act has handed over."""
SETTLING = {0: 5 * SECOND, 1: TERM + 2 * SECOND, 3: 3 * TERM, 4: 4 * TERM}
"""The time for which a master is watched, by the number of leaders that may give up on it."""
BLIND_S = 12
"""The seconds for which the health checks may miss a fault. The first leader may hand over, and the next detects it."""
SHARDS = 32
KEPT, REPLACED = 10, 11


class Partition(frozenset[str]):
    """The links that are cut."""

    def __str__(self) -> str:
        return " ".join(link for link in LINKS if link in self)

    def linked(self, one: str, other: str) -> bool:
        return one != other and one + other not in self and other + one not in self

    def has_majority(self, sentinel: str) -> bool:
        return any(self.linked(sentinel, other) for other in SENTINELS)

    def lacking(self, server: str) -> list[str]:
        """Return the sentinels that cannot reach a server."""
        return [one for one in SENTINELS if not self.linked(one, server)]

    def may_fail_over(self) -> bool:
        return sum(map(self.has_majority, self.lacking(MASTER))) >= 2

    def must_fail_over(self) -> bool:
        """Return whether redis-sentinel has a quorum for a failover, and some leader can bound every replica."""
        if not any(self.linked(*pair) for pair in combinations(self.lacking(MASTER), 2)):
            return False
        current = [one for one in REPLICAS if self.linked(MASTER, one)]
        for leader in filter(self.has_majority, SENTINELS):
            reached = [one for one in REPLICAS if self.linked(leader, one)]
            if not self.linked(leader, MASTER) and len(reached) == 2:
                return True
            # A leader that reaches the master can exclude a replica, but needs a successor that the quorum reaches.
            complete = [one for one in reached if one in current or (len(reached) == 2 and not current)]
            if self.linked(leader, MASTER) and any(len(self.lacking(one)) < 2 for one in complete):
                return True
        return False


@cache
def partitions() -> list[Partition]:
    """Return one partition of each class that results from swapping the followers, or the replicas.

    A sentinel without a link to another one neither votes nor gives orders, so its links to the servers stay intact.
    So does the link between the replicas, which ``test_every_partition`` cuts wherever it is used.
    """
    bits = {name: 1 << number for number, link in enumerate(LINKS) for name in (link, link[::-1])}
    found = []
    for number in range(1 << len(LINKS)):
        cut = Partition(link for link in LINKS if number & bits[link])
        lacking = [one for server in MASTER + REPLICAS for one in cut.lacking(server)]
        if REPLICAS not in cut and all(map(cut.has_majority, lacking)):
            twins = [sum(bits[link.translate(symmetry)] for link in cut) for symmetry in SYMMETRIES]
            found += [cut] * (number == min(twins))
    return found


class Deployment(Scenario):
    """A healthy strict deployment, whose client writes to every server that acts as a master."""

    def __init__(self) -> None:
        super().__init__(strict=True, writers=0, down_after=DOWN_AFTER, link_timeout=60 * SECOND)
        until_all_say(self, "")
        agreements = self.world.agreements()
        sentinels = sorted(agreements, key=lambda sid: not agreements[sid].leading)
        self.sids = dict(zip(SENTINELS + MASTER + REPLICAS, (*sentinels, *self.world.servers), strict=True))
        self._keys = (b"%d" % number for number in count())
        assert self.write()

    def write(self) -> bool:
        """Run for a second, and return whether a write was confirmed."""
        world, before = self.world, len(self.world.strict.confirmed)
        for sid in world.servers:
            if self.server(sid).master is None:
                self._write(RedisCall(world.operator, world.address(sid), SECOND), next(self._keys))
        self.run_for(SECOND)
        return len(world.strict.confirmed) > before

    def _write(self, call: RedisCall, key: bytes) -> None:
        def done(replies: list[Value] | None) -> None:
            call.close()
            if replies and replies[0] == "OK" and replies[1] in (1, 2):
                self.world.strict.acknowledged(key, 0)

        call.request([command("SET", key, ""), command("WAIT", 1, 500)], done)

    def check(self, cut: Partition) -> bool:
        """Cut the links, run until nothing more can change, and return whether the master was replaced."""
        strict = self.world.strict
        for link in cut:
            block(self, *[self.sids[name] for name in link])
        value, failovers, honest = strict.agreed, 0, list[bool]()
        replaced_at = committed_at = self.now
        terms = 3 if cut.may_fail_over() else int(not cut.linked("L", MASTER))
        if terms == 3 and "LM" in cut and [link for link in ("La", "Lb", "ab") if link in cut] == ["ab"]:
            terms = 4  # The leadership passes from one follower to the other only through L.
        # Each sentinel has had its turn as the leader, or the last leader has had no reason to hand over.
        while honest[-2:] != [True, True] or self.now < min(replaced_at + SETTLING[terms], committed_at + TERM):
            honest.append(self.write() or all(one.blocker for one in assessments(self)))
            assert honest.count(False) <= BLIND_S * (failovers + 1), "no write is confirmed, and a health check passes"
            if strict.agreed.master != value.master:
                failovers, replaced_at = failovers + 1, self.now
                assert failovers <= 3, "the failovers do not end"
                name = next(name for name, sid in self.sids.items() if self.world.server(sid) is self._master())
                terms = 3 if len(cut.lacking(name)) >= 2 else 0
            if strict.agreed != value:
                value, committed_at = strict.agreed, self.now
        assert cut.must_fail_over() <= bool(failovers) <= cut.may_fail_over(), f"{failovers} failovers"
        assert strict.confirmed.keys() <= self._master().disk.data.keys()
        return bool(failovers)

    def _master(self) -> RedisServer:
        server = self.world.strict.server_of(self.world.strict.agreed.master)
        assert server is not None
        return server


@pytest.mark.parametrize(
    "links",
    [
        pytest.param("aM bM Mx My", id="only the leader reaches the master"),
        pytest.param("Mx My", id="the master has lost its replicas"),
        pytest.param("Lb aM bM", id="the leader hears of the quorum from one follower", marks=pytest.mark.slow),
        pytest.param("aM bM ax bx ay by", id="the quorum reaches no server", marks=pytest.mark.slow),
        pytest.param("LM aM bM ax bx ay by", id="only the leader reaches a successor", marks=pytest.mark.slow),
        pytest.param("Lx Ly aM bM Mx My", id="only a follower reaches the replicas", marks=pytest.mark.slow),
        pytest.param("La LM Lx aM bM bx", id="the only able sentinel is two hand-overs away", marks=pytest.mark.slow),
        pytest.param("LM Lx ab aM ax bx", id="the third leader must exclude a replica", marks=pytest.mark.slow),
    ],
)
def test_partition(links: str) -> None:
    Deployment().check(Partition(links.split()))


@pytest.mark.slow
def test_minority_does_not_overrule_the_leader_however_low_the_quorum_is() -> None:
    deployment = Deployment()
    for sid in deployment.world.sentinels:
        deployment.master(sid).config.quorum = 1
    assert not deployment.check(Partition(["aM"]))
    deployment.run_for(3 * SECOND)
    sid = deployment.sids["a"]
    blocker = deployment.monitor(sid).health(deployment.master(sid)).blocker
    assert blocker is not None, "the master is in ODOWN and is not replaced, but the health check passes"
    assert blocker.cause == "delayed"


@pytest.mark.slow
@pytest.mark.parametrize("master_returns", [True, False])
def test_quorum_that_regains_a_replica_first_gets_time_to_reconnect_to_the_master(master_returns: bool) -> None:
    deployment = Deployment()
    world, sids, master = deployment.world, deployment.sids, deployment.world.strict.agreed.master
    for name in "Mxy":
        block(deployment, sids[name], sids["a"], sids["b"])
    until_all_say(deployment, "no-replica", "is down for a quorum")
    deployment.run_for(2 * SECOND)
    for name in "ab":
        world.network.unblock(world.machines[sids[name]], world.machines[sids["x"]])
        world.network.unblock(world.machines[sids["x"]], world.machines[sids[name]])
    deployment.run_for(2 * SECOND)
    if master_returns:
        world.network.heal()
    deployment.run_for(5 * SECOND)
    assert (world.strict.agreed.master == master) == master_returns


@pytest.mark.slow
def test_master_that_the_quorum_has_lost_is_reported_while_failed_attempts_delay_the_next() -> None:
    deployment = Deployment()
    deployment.master(deployment.sids["L"]).retry_at = 1 << 62
    block(deployment, *[deployment.sids[name] for name in "Mab"])
    until_all_say(deployment, "delayed", "is down for a quorum")


@pytest.mark.slow
def test_replica_that_confirms_the_writes_is_not_excluded_for_one_that_has_lost_the_master() -> None:
    deployment = Deployment()
    deployment.check(Partition(["Lx", "My"]))
    assert deployment.write()


def in_fork(deployment: Deployment, cut: Partition) -> int:
    """Check a partition in a copy of this process, which saves the deployment's start. Return the outcome."""
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    gc.disable()
    logging.disable()
    try:
        os._exit(REPLACED if deployment.check(cut) else KEPT)
    except AssertionError as error:
        os.write(2, f"{cut}: {error}\n".encode())
    finally:
        os._exit(1)


@pytest.mark.soak
@pytest.mark.parametrize("shard", range(SHARDS))
def test_every_partition(shard: int, report: list[str]) -> None:
    deployment, outcomes = Deployment(), {}
    for cut in partitions()[shard::SHARDS]:
        outcomes[cut] = in_fork(deployment, cut)
        if outcomes[cut] == REPLACED:  # The replicas connect to each other only after a failover.
            twin = Partition({*cut, REPLICAS})
            outcomes[twin] = in_fork(deployment, twin)
    report.append(f"{len(outcomes)} partitions, {[*outcomes.values()].count(REPLACED)} with a failover")
    assert [str(cut) for cut, outcome in outcomes.items() if outcome not in (KEPT, REPLACED)] == []
