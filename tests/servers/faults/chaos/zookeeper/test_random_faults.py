"""Three real ZooKeeper members suffer a random sequence of faults while clients write.

Afterwards no acknowledged write may be missing, no version may be assigned twice, no operations may be reordered, and
no ephemeral node may be left. All members must hold the same tree. The write downtime after each fault is saved in
build/chaos-*.json.

QUORATE_CHAOS_ROUNDS sets the number of faults (default 6). QUORATE_CHAOS_SEED repeats the order of faults and the
choice of followers, but not the timing. QUORATE_TEST_KIND=apache tests Apache ZooKeeper, and
QUORATE_TEST_KIND=apache,quorate,quorate a mixed ensemble. Apache's digests are not checked, because a pure Apache
ensemble also counts mismatches after kill -9.
"""

import json
import os
import random
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.servers.faults.chaos.zookeeper.invariants import committed_log, findings
from tests.servers.faults.chaos.zookeeper.kinds import KIND, KINDS
from tests.servers.faults.chaos.zookeeper.workers import (
    EPHEMERAL,
    REGISTER,
    SEQUENCE,
    SWAPPED,
    KazooWriter,
    LongSessionClient,
    Observer,
    Record,
    RegisterWriter,
    Sequencer,
    ShortSessionClient,
    Swapper,
    Worker,
)
from tests.support import soaking
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import wait_until
from tests.support.zookeeper_trees import assert_equal_trees, metrics
from tests.support.zookeeper_wire import RawClient, create_body, path_watch_body

from quorate.common.jute import Reader, pack_string
from quorate.servers.zookeeper.protocol.constants import Op

ROUNDS = int(os.environ.get("QUORATE_CHAOS_ROUNDS", "6"))
ROUND_SECONDS = 5.0
"""The approximate duration of one fault."""

SEED = soaking.seed("QUORATE_CHAOS_SEED")
SETTINGS = {"tickTime": "200", "initLimit": "50", "syncLimit": "5"}
NEVER_LOGGED = ("Traceback (most recent call last)", "internal error; stopping this member", "Digests are not matching")
MIN_PROGRESS = 100
"""The number of writes to be acknowledged between two faults, and during each fault."""

WORKERS: list[tuple[type[Worker], int]] = [
    (RegisterWriter, 2),
    (Swapper, 2),
    (Sequencer, 2),
    (ShortSessionClient, 1),
    (LongSessionClient, 1),
    (Observer, 2),
    (KazooWriter, 1),
]


class Chaos:
    """The ensemble, its network and the client history."""

    def __init__(self, ensemble: Ensemble, network: Network | None, record: Record) -> None:
        self.random = random.Random(SEED)
        self.ensemble = ensemble
        self.network = network
        self.record = record

    def steady(self) -> Member:
        """Wait until one member leads and all others follow, and return the leader."""

        def has_leader() -> bool:
            modes = sorted(member.mode for member in self.ensemble.members)
            return modes == ["follower", "follower", "leader"]

        wait_until(has_leader, TIMEOUT_S, "one leader and two followers")
        return self.ensemble.leader()

    def wait_acknowledged(self) -> None:
        enough = self.record.acknowledged + MIN_PROGRESS
        wait_until(lambda: self.record.acknowledged >= enough, TIMEOUT_S, "clients write")

    def run(self, failure: Callable[[Chaos, Member, Member], None]) -> float:
        """Inject and heal one fault. Return the seconds from its start to the end of the first write after it."""
        leader = self.steady()
        follower = self.random.choice([member for member in self.ensemble.members if member is not leader])
        self.wait_acknowledged()
        began = time.monotonic_ns()
        failure(self, leader, follower)
        injected = time.monotonic_ns()
        wait_until(lambda: self.record.last > injected, TIMEOUT_S, "a write succeeds")
        seconds = (injected - began) / 1e9 + self.record.first_after(injected)
        if failure in (pause_follower, cut_follower, cut_pair):
            wait_until(
                lambda: metrics(leader).get("synced_followers") == "1", TIMEOUT_S, "the leader misses a follower"
            )
        self.wait_acknowledged()
        if self.network is not None:
            self.network.heal()
        for member in self.ensemble.members:
            member.resume()
        self.ensemble.start()
        return seconds

    def index(self, member: Member) -> int:
        return member.sid - 1

    def others(self, member: Member) -> list[int]:
        return [self.index(other) for other in self.ensemble.members if other is not member]


def kill_leader(chaos: Chaos, leader: Member, follower: Member) -> None:
    leader.kill()


def kill_leader_and_successor(chaos: Chaos, leader: Member, follower: Member) -> None:
    """Kill the next leader as soon as it leads. The two remaining members may have different log tails."""
    leader.kill()
    chaos.ensemble.leader().kill()
    leader.start()


def kill_follower(chaos: Chaos, leader: Member, follower: Member) -> None:
    follower.kill()


def kill_everyone(chaos: Chaos, leader: Member, follower: Member) -> None:
    for member in chaos.ensemble.members:
        member.kill()
    for member in chaos.ensemble.members:
        member.start()


def pause_leader(chaos: Chaos, leader: Member, follower: Member) -> None:
    leader.pause()


def pause_follower(chaos: Chaos, leader: Member, follower: Member) -> None:
    follower.pause()


def restart_leader(chaos: Chaos, leader: Member, follower: Member) -> None:
    leader.stop()
    leader.start()


def wipe_follower(chaos: Chaos, leader: Member, follower: Member) -> None:
    """Wipe a follower other than the first member, whose log is used to check the history."""
    first = chaos.ensemble.members[0]
    victim = next(member for member in (follower, *chaos.ensemble.members) if member not in (leader, first))
    victim.kill()
    victim.wipe()
    victim.start()


def cut_leader(chaos: Chaos, leader: Member, follower: Member) -> None:
    """Partition the leader from the other members, but not from its clients."""
    assert chaos.network is not None
    chaos.network.cut(chaos.index(leader), chaos.others(leader))


def isolate_leader(chaos: Chaos, leader: Member, follower: Member) -> None:
    assert chaos.network is not None
    chaos.network.isolate(chaos.index(leader))


def cut_follower(chaos: Chaos, leader: Member, follower: Member) -> None:
    assert chaos.network is not None
    chaos.network.cut(chaos.index(follower), chaos.others(follower))


def cut_pair(chaos: Chaos, leader: Member, follower: Member) -> None:
    """Cut only the link between the leader and one follower. The third member must keep following the leader."""
    assert chaos.network is not None
    chaos.network.cut(chaos.index(leader), [chaos.index(follower)])


# A short run outside `make soak` takes the first faults of each list.
PROCESS_FAILURES = [
    kill_leader_and_successor,
    pause_leader,
    wipe_follower,
    kill_everyone,
    restart_leader,
    kill_follower,
    kill_leader,
    pause_follower,
]
NETWORK_FAILURES = [cut_leader, cut_pair, isolate_leader, cut_follower]


def run_faults(
    chaos: Chaos, failures: list[Callable[[Chaos, Member, Member], None]], rounds: int
) -> list[tuple[str, float]]:
    """Inject ``rounds`` faults under load, check all invariants, and return the write downtime of each fault."""
    if soaking.BUDGET is None:
        failures = failures[:rounds]
    ensemble, record = chaos.ensemble, chaos.record
    first = ensemble.members[0]
    with RawClient(first.host, first.client_port) as client:
        for path in (REGISTER, SWAPPED, SEQUENCE, EPHEMERAL):
            assert client.call(Op.CREATE, create_body(path))[-1].err == 0
        client.call(Op.CLOSE_SESSION)
    kinds = [kind for kind, number in WORKERS for _ in range(number)]
    workers = [kind(f"{kind.__name__}-{i}", ensemble.members, i, record) for i, kind in enumerate(kinds)]
    for worker in workers:
        worker.start()
    times = []
    planned: list[Callable[[Chaos, Member, Member], None]] = []
    while len(planned) < rounds:
        planned += chaos.random.sample(failures, len(failures))
    try:
        for failure in planned[:rounds]:
            times.append((failure.__name__, chaos.run(failure)))
        chaos.steady()
        chaos.wait_acknowledged()
    finally:
        for worker in workers:
            worker.halt.set()
        for worker in workers:
            worker.end()
    violations = [violation for worker in workers for violation in worker.violations]
    assert not violations, "\n".join(violations[:20])

    wait_until(lambda: not ephemerals(first), TIMEOUT_S, "the last sessions expire")
    tree = assert_equal_trees(ensemble)
    log = committed_log(ensemble)
    record.checked_against = "the client history alone" if log is None else f"a log of {len(log)} transactions"
    wrong = findings(record.history, log, tree)
    assert not wrong, "\n".join(wrong[:20])
    for member in (member for member in ensemble.members if member.kind == OURS):
        assert metrics(member)["digest_mismatches_count"] == "0", f"member {member.sid}"
        complaints = [
            line for line in member.process.output().splitlines() if any(mark in line for mark in NEVER_LOGGED)
        ]
        assert not complaints, f"member {member.sid}: {complaints[:5]}"
    active = {op.process.partition(".")[0] for op in record.history.operations if op.outcome == "ok"}
    assert active >= {worker.name for worker in workers}
    return times


def ephemerals(member: Member) -> list[str]:
    with RawClient(member.host, member.client_port) as client:
        client.call(Op.SYNC, pack_string(EPHEMERAL))
        names = Reader(client.call(Op.GET_CHILDREN, path_watch_body(EPHEMERAL))[-1].body)
        client.call(Op.CLOSE_SESSION)
    return [names.text() for _ in range(names.count(4))]


@pytest.mark.chaos
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("kind_of_failure", "share"), [("processes", 14), ("network", 6)], ids=["processes", "network"]
)
def test_no_acknowledged_write_is_lost(
    kind_of_failure: str, share: int, tmp_path: Path, report: list[str], build_folder: Path
) -> None:
    rounds = soaking.rounds(max(1, round(ROUNDS * share / 20)), ROUND_SECONDS)
    report.append(f"seed {SEED}")
    record = Record()
    try:
        if kind_of_failure == "processes":
            with Ensemble(KINDS, tmp_path / "members", settings=SETTINGS) as ensemble:
                times = run_faults(Chaos(ensemble, None, record), list(PROCESS_FAILURES), rounds)
        else:
            with (
                network_or_skip(3) as network,
                Ensemble(
                    KINDS,
                    tmp_path / "members",
                    settings=SETTINGS,
                    hosts=[network.host(i) for i in range(3)],
                    prefixes=[network.prefix(i) for i in range(3)],
                ) as ensemble,
            ):
                times = run_faults(Chaos(ensemble, network, record), list(NETWORK_FAILURES), rounds)
    finally:
        # Input for `python -m lab check`.
        record.history.write(tmp_path / "history.jsonl")
    grouped: dict[str, list[float]] = {}
    for name, seconds in times:
        grouped.setdefault(name, []).append(round(seconds, 3))
    acknowledged = record.acknowledged
    operations = len(record.history.operations)
    report.append(f"{KIND}, {len(times)} rounds, {acknowledged} writes acknowledged, {operations} operations")
    report.append(f"  checked against {record.checked_against}")
    report += [f"  {name}: next write acknowledged after {seconds} s" for name, seconds in grouped.items()]
    file = build_folder / f"chaos-{kind_of_failure}-{KIND.replace(',', '-')}.json"
    file.write_text(
        json.dumps({"settings": SETTINGS, "acknowledged": acknowledged, "seconds": grouped}, indent=2) + "\n"
    )
