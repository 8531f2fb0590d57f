"""Three real members of the key-value store suffer a random sequence of faults under load.

Single-key histories must be linearizable, and transactions strictly serializable. Counters must match the acknowledged
increments, watches must have no gaps or duplicates, and all members must hold the same data. QUORATE_CHAOS_ROUNDS and
QUORATE_CHAOS_SEED work as in the ZooKeeper chaos test.
"""

import asyncio
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.servers.faults.chaos.kv.workload import (
    Increments,
    Load,
    check_watches,
    incrementing,
    single_keys,
    transactions,
    watching,
)
from tests.support import soaking
from tests.support.flaky_proxy import FlakyProxy
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import wait_until

from lab.checkers import table
from quorate.clients.kv.aio import Client

ROUNDS = int(os.environ.get("QUORATE_CHAOS_ROUNDS", "6"))
ROUND_SECONDS = 5.0
"""The approximate duration of one fault."""
SEED = soaking.seed("QUORATE_CHAOS_SEED")
MIN_PROGRESS = 200
"""The number of writes to be acknowledged between two faults, and during each fault."""
SETTINGS = "heartbeat_ms = 30\nelection_timeout_ms = 1500\nhistory = 1000000\nhistory_mib = 1024\nsnapshot_mib = 1\n"
"""A busy machine may stall a member for a second, which must not cause an election."""
NEVER_LOGGED = ("Traceback (most recent call last)", "internal error; stopping this member")
WORKERS = [(single_keys, 4), (transactions, 4), (incrementing, 3), (watching, 2)]


class Chaos:
    def __init__(self, cluster: KvCluster, network: Network | None, load: Load) -> None:
        self.random = random.Random(SEED)
        self.cluster = cluster
        self.network = network
        self.load = load
        self.members = list(range(1, cluster.size + 1))
        """The current members of the group."""
        self.fresh = cluster.size
        """The highest member ID assigned so far."""

    def wait_acknowledged(self) -> None:
        enough = self.load.acknowledged + MIN_PROGRESS
        wait_until(lambda: self.load.acknowledged >= enough, TIMEOUT_S, "clients write")

    def run(self, failure: Callable[[Chaos, int, int], None]) -> float:
        """Inject and heal one fault. Return the seconds from its start to the end of the first write after it."""
        cluster = self.cluster
        self.wait_acknowledged()
        # Find the leader only now. On a slow machine it may change during the wait above.
        leader = cluster.steady()
        follower = self.random.choice([sid for sid in cluster.processes if sid != leader])
        before = cluster.status(leader)
        began = time.monotonic_ns()
        failure(self, leader, follower)
        injected = time.monotonic_ns()
        wait_until(lambda: self.load.last > injected, TIMEOUT_S, "a write succeeds")
        seconds = (injected - began) / 1e9 + self.load.first_after(injected)
        self.wait_acknowledged()
        if failure in LEADER_PRESERVING:
            after = cluster.status(leader)
            assert before is not None
            assert after is not None
            assert after["leading"]
            assert after["ballot"] == before["ballot"], f"{failure.__name__} changed the leader"
        if self.network is not None:
            self.network.heal()
        for sid in self.members:
            if sid in cluster.processes:
                cluster.signal(sid, signal.SIGCONT)
            else:
                cluster.start(sid)
        return seconds


def kill_leader(chaos: Chaos, leader: int, follower: int) -> None:
    chaos.cluster.kill(leader)


def kill_leader_and_successor(chaos: Chaos, leader: int, follower: int) -> None:
    """Kill the next leader as soon as it leads. The two remaining members may have different log tails."""
    chaos.cluster.kill(leader)
    chaos.cluster.kill(chaos.cluster.steady())
    chaos.cluster.start(leader)


def kill_follower(chaos: Chaos, leader: int, follower: int) -> None:
    chaos.cluster.kill(follower)


def kill_everyone(chaos: Chaos, leader: int, follower: int) -> None:
    for sid in chaos.members:
        chaos.cluster.kill(sid)
    for sid in chaos.members:
        chaos.cluster.start(sid)


def pause_leader(chaos: Chaos, leader: int, follower: int) -> None:
    chaos.cluster.signal(leader, signal.SIGSTOP)


def pause_follower(chaos: Chaos, leader: int, follower: int) -> None:
    chaos.cluster.signal(follower, signal.SIGSTOP)


def restart_leader(chaos: Chaos, leader: int, follower: int) -> None:
    chaos.cluster.kill(leader, signal.SIGTERM)
    chaos.cluster.start(leader)


def hand_over(chaos: Chaos, leader: int, follower: int) -> None:
    """Transfer the leadership, as before a rolling restart."""
    member(chaos, "lead", str(follower))


def replace_follower(chaos: Chaos, leader: int, follower: int) -> None:
    """Kill a follower permanently, and replace it with a member that has a new ID."""
    cluster = chaos.cluster
    cluster.kill(follower)
    chaos.fresh += 1
    new = chaos.fresh
    cluster.start(new, join=True)
    member(chaos, "replace", str(follower), str(new), *cluster.options(new))
    chaos.members = sorted({*chaos.members, new} - {follower})


def member(chaos: Chaos, *arguments: str) -> None:
    command = [sys.executable, "-m", "quorate", "member", *arguments, "--data-dir", str(chaos.cluster.folder)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert ended.returncode == 0, ended.stderr


def cut_leader(chaos: Chaos, leader: int, follower: int) -> None:
    """Partition the leader from the other members, but not from its clients."""
    assert chaos.network is not None
    chaos.network.cut(leader - 1, [sid - 1 for sid in chaos.members if sid != leader])


def isolate_leader(chaos: Chaos, leader: int, follower: int) -> None:
    assert chaos.network is not None
    chaos.network.isolate(leader - 1)


def cut_follower(chaos: Chaos, leader: int, follower: int) -> None:
    assert chaos.network is not None
    chaos.network.cut(follower - 1, [sid - 1 for sid in chaos.members if sid != follower])


def cut_pair(chaos: Chaos, leader: int, follower: int) -> None:
    """Cut only the link between the leader and one follower. The leader must not change."""
    assert chaos.network is not None
    chaos.network.cut(leader - 1, [follower - 1])


# A short run outside `make soak` takes the first faults of each list.
PROCESS_FAILURES = [
    kill_leader_and_successor,
    pause_leader,
    replace_follower,
    kill_everyone,
    restart_leader,
    hand_over,
    kill_leader,
    kill_follower,
    pause_follower,
]
LEADER_PRESERVING = [kill_follower, pause_follower, cut_follower, cut_pair]
"""The faults that must not change the leader."""
NETWORK_FAILURES = [cut_leader, cut_pair, isolate_leader, cut_follower]


def run_faults(chaos: Chaos, failures: list[Callable[[Chaos, int, int], None]], rounds: int) -> list[tuple[str, float]]:
    """Inject ``rounds`` faults under load, check all invariants, and return the write downtime of each fault."""
    if soaking.BUDGET is None:
        failures = failures[:rounds]
    times = []
    planned: list[Callable[[Chaos, int, int], None]] = []
    while len(planned) < rounds:
        planned += chaos.random.sample(failures, len(failures))
    load = chaos.load
    load.start(WORKERS)
    try:
        for failure in planned[:rounds]:
            times.append((failure.__name__, chaos.run(failure)))
        chaos.cluster.steady()
        chaos.wait_acknowledged()
    finally:
        load.end()
    verify(chaos)
    return times


def verify(chaos: Chaos) -> None:
    cluster, load = chaos.cluster, chaos.load
    for history in (load.registers, load.transactions):
        report = table.check_history(history)
        assert report.outcome == "ok", f"{report.summary}\n{report.details}"
        active = {op.process for op in history.operations if op.outcome == "ok"}
        assert len(active) == 4
    wrong = check_watches(load) + asyncio.run(counters(load))
    assert not wrong, "\n".join(wrong[:20])
    assert all(load.increments.counted.values())
    assert_same_contents(cluster)
    for sid in range(1, chaos.fresh + 1):
        complaints = [line for line in cluster.log(sid).splitlines() if any(mark in line for mark in NEVER_LOGGED)]
        assert not complaints, f"member {sid}: {complaints[:5]}"


async def counters(load: Load) -> list[str]:
    async with load.client() as client:
        return await load.increments.verify(client)


def assert_same_contents(cluster: KvCluster) -> None:
    """Assert that all members return the same contents from their local state."""
    wait_until(
        lambda: len({applied(cluster, sid) for sid in cluster.processes}) == 1, TIMEOUT_S, "equal applied indexes"
    )
    found = [contents(cluster, sid) for sid in cluster.processes]
    assert len(found) == 3
    assert found[0] == found[1] == found[2]


def applied(cluster: KvCluster, sid: int) -> int:
    status = cluster.status(sid)
    return -1 if status is None else int(status["applied"])


def contents(cluster: KvCluster, sid: int) -> list[tuple[str, bytes, int, int]]:
    async def read() -> list[tuple[str, bytes, int, int]]:
        async with Client(cluster.client_address(sid)) as client:
            items = await client.list("", staleness=3600)
            return [(item.key, item.value, item.version, item.modified) for item in items]

    return asyncio.run(read())


@pytest.mark.chaos
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("kind_of_failure", "share"), [("processes", 14), ("network", 6)], ids=["processes", "network"]
)
def test_no_acknowledged_write_is_lost(
    kind_of_failure: str, share: int, tmp_path: Path, report: list[str], build_folder: Path
) -> None:
    rounds = soaking.rounds(max(1, round(ROUNDS * share / 20)), ROUND_SECONDS)
    failures = PROCESS_FAILURES if kind_of_failure == "processes" else NETWORK_FAILURES
    report.append(f"seed {SEED}")
    with ExitStack() as stack:
        network = stack.enter_context(network_or_skip(3)) if kind_of_failure == "network" else None
        cluster = stack.enter_context(KvCluster(tmp_path, spare=rounds, settings=SETTINGS, network=network))
        load = Load(cluster.addresses, SEED)
        try:
            times = run_faults(Chaos(cluster, network, load), list(failures), rounds)
        finally:
            # Input for `python -m lab check`.
            load.registers.write(tmp_path / "registers.jsonl")
            load.transactions.write(tmp_path / "transactions.jsonl")
    grouped: dict[str, list[float]] = {}
    for name, seconds in times:
        grouped.setdefault(name, []).append(round(seconds, 3))
    operations = len(load.registers.operations) + len(load.transactions.operations)
    report.append(f"kv, {len(times)} rounds, {load.acknowledged} writes acknowledged, {operations} operations")
    report += [f"  {name}: next write acknowledged after {seconds} s" for name, seconds in grouped.items()]
    file = build_folder / f"chaos-kv-{kind_of_failure}.json"
    file.write_text(json.dumps({"acknowledged": load.acknowledged, "seconds": grouped}, indent=2) + "\n")


@pytest.mark.timeout(300)
def test_lost_response_never_duplicates_increment(tmp_path: Path, report: list[str]) -> None:
    """A proxy drops one response chunk in 20 with its connection. Clients must still learn each outcome."""
    with ExitStack() as stack:
        proxies = {sid: stack.enter_context(FlakyProxy(0.05, SEED + sid)) for sid in (1, 2, 3)}
        cluster = KvCluster(
            tmp_path, settings=SETTINGS, fronts={sid: proxy.address for sid, proxy in proxies.items()}, started=False
        )
        stack.enter_context(cluster)
        for sid, proxy in proxies.items():
            proxy.target = cluster.client_address(sid)
            cluster.start(sid)
        cluster.wait()
        load = Load(cluster.addresses, SEED)
        load.start([(incrementing, 6), (watching, 1), (single_keys, 2)])
        try:
            for _ in range(3):
                enough = sum(load.increments.counted.values()) + 300
                wait_until(lambda: sum(load.increments.counted.values()) >= enough, TIMEOUT_S, "increments")  # noqa: B023
                leader = cluster.steady()
                cluster.kill(leader)
                cluster.start(leader)
        finally:
            for proxy in proxies.values():
                proxy.chance = 0.0
            load.end()
        cuts = sum(proxy.cuts for proxy in proxies.values())
        increments = load.increments
        assert cuts > 50
        assert increments.unknown == dict.fromkeys(Increments.KEYS, 0)
        wrong = asyncio.run(counters(load)) + check_watches(load)
        assert not wrong, "\n".join(wrong[:20])
        verdict = table.check_history(load.registers)
        assert verdict.outcome == "ok", f"{verdict.summary}\n{verdict.details}"
    report.append(f"kv, {cuts} replies lost, {sum(increments.counted.values())} increments, each once")
