"""The parts of the ZooKeeper benchmark. Each starts both implementations, measures them, and yields samples.

The order of measurement is Quorate, Apache, Apache, Quorate, and so on, so that a drift in the machine's load affects
both equally. The parts that measure a running server share one warmed-up ensemble of each kind and size, so that
their measurements are seconds apart. The parts that measure a start use new servers.
"""

import argparse
import contextlib
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.compat.zookeeper.dynamic_ensemble import Change, DynamicEnsemble, server_lines, session, sids
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.processes import APACHE_VERSION, wait_until, why_no_apache
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_watch_body, set_body

from benchmarks.zookeeper.generator import Generator, LoadError, Numbers
from quorate.zookeeper.protocol.constants import Op

APACHE = f"Apache {APACHE_VERSION}"
SETTINGS = {"maxClientCnxns": "0"}
MANY = 10_000
RECOVERIES = 5
RECONFIGS = 10
_RECONFIG_MARGIN_SECONDS = 0.25
WORKLOADS = ("get", "set", "create")
PLOTTED_DEPTH = 10
"""The requests in flight per connection in the plotted loads."""
WARM_UP_SECONDS = 100.0
"""The default limit of the warm-up, per JVM. The JVMs of an ensemble share the cores."""
SETTLED = 0.02
"""A JVM is warm once its JIT compiler takes less than this share of its CPU time, over one pass of all loads."""
_WARM_UP_LOADS = [
    *[(name, *shape) for name in WORKLOADS for shape in ((16, 1), (64, 10), (1, 100))],
    ("exists", 16, 10),
    ("ping", 16, 10),
]
_WARM_UP_LOAD_SECONDS = 0.3


class Sample(NamedTuple):
    """The figures of one measurement of one implementation. ``case`` is empty if the part has only one case."""

    part: str
    case: str
    kind: str
    figures: dict[str, float]
    plot_key: tuple[str, int] | None = None
    """The plot panel and the number of connections."""


def schedule(rounds: int) -> Iterator[str]:
    for number in range(rounds):
        yield from (OURS, THEIRS) if number % 2 == 0 else (THEIRS, OURS)


@contextlib.contextmanager
def stopped_ensemble(kind: str, members: int, package: Path | None = None) -> Iterator[Ensemble]:
    """Yield an unstarted ensemble in a temporary directory. ``package`` is the directory of Quorate's code."""
    if kind == THEIRS and (reason := why_no_apache()):
        raise LoadError(reason)
    prefixes = [["env", f"PYTHONPATH={package}"]] * members if package else []
    with tempfile.TemporaryDirectory() as folder:
        servers = Ensemble([kind] * members, Path(folder), SETTINGS, prefixes=prefixes, java_options=())
        for member in servers.members:  # The documentation says that Java has its default options.
            if kind == THEIRS and any(word.startswith("-X") for word in member.process.command):
                raise RuntimeError(f"Java does not have its default options: {' '.join(member.process.command)}")
        try:
            yield servers
        finally:
            servers.close()


@contextlib.contextmanager
def ensemble(kind: str, members: int, package: Path | None = None) -> Iterator[Ensemble]:
    with stopped_ensemble(kind, members, package) as servers:
        servers.start()
        yield servers


def generator(servers: Ensemble) -> Generator:
    return Generator(servers.addresses, [member.process.pid for member in servers.members])


def resident_mib(servers: Ensemble) -> float:
    """Return the resident memory of the largest member in MiB."""
    sizes = []
    for member in servers.members:
        text = Path(f"/proc/{member.process.pid}/status").read_text()
        sizes.append(int(text.partition("VmRSS:")[2].split()[0]) / 1024)
    return max(sizes)


def topology(members: int) -> str:
    return "standalone" if members == 1 else "three members"


def wait_first_response(member: Member) -> None:
    """Poll until a client gets a session and a response."""

    def responds() -> bool:
        try:
            with RawClient(member.host, member.client_port, timeout=2.0) as client:
                return client.call(Op.EXISTS, path_watch_body("/"))[-1].err == 0
        except (OSError, ServerClosedError):
            return False

    wait_until(responds, 600, f"the first response of member {member.sid} ({member.kind})")


def start(arguments: argparse.Namespace, warm: "WarmEnsembles") -> Iterator[Sample]:
    """Measure the time from exec until every member has responded to a request."""
    for members in (1, 3):
        for kind in schedule(arguments.rounds):
            with stopped_ensemble(kind, members) as servers:
                started = time.perf_counter()
                for member in servers.members:
                    member.start()
                for member in servers.members:
                    wait_first_response(member)
                took = time.perf_counter() - started
                yield Sample(
                    "start",
                    "",
                    kind,
                    {
                        f"{topology(members)}: exec to first response (s)": took,
                        f"{topology(members)}: memory at startup (MiB, largest member)": resident_mib(servers),
                    },
                )


def load_cases(quick: bool) -> list[tuple[str, int, int, int]]:
    """Return the loads, as (workload, connections, requests in flight per connection, payload bytes)."""
    if quick:
        return [(name, 16, depth, 100) for name in WORKLOADS for depth in (1, 10)]
    cases = [
        (name, connections, depth, 100) for name in WORKLOADS for connections in (1, 16, 64) for depth in (1, 10, 100)
    ]
    return [*cases, ("set", 16, 10, 1024), ("exists", 16, 10, 100), ("ping", 16, 10, 100)]


def measure(servers: Ensemble, workload: str, connections: int, depth: int, payload: int, seconds: float) -> Numbers:
    wanted = (workload, connections, depth, payload, min(0.2, seconds), seconds)
    try:
        return generator(servers).run(*wanted)
    except LoadError as error:
        if servers.members[0].kind == OURS:
            raise
        # Under some loads one of Apache's three members drops its connections, and recovers soon after.
        print(f"# {workload}, {connections} × {depth}: Apache failed, retrying: {error}", file=sys.stderr, flush=True)
        for member in servers.members:
            wait_first_response(member)
        return generator(servers).run(*wanted)


def _cpu_ticks(servers: Ensemble) -> tuple[int, int]:
    """Return the CPU time of the JIT compilers' threads and of the whole processes, in clock ticks."""

    def ticks(stat: str) -> int:
        return sum(map(int, stat.rpartition(")")[2].split()[11:13]))

    compiling = total = 0
    for member in servers.members:
        process = Path(f"/proc/{member.process.pid}")
        total += ticks((process / "stat").read_text())
        for thread in process.glob("task/*/stat"):
            with contextlib.suppress(OSError):  # The thread has ended.
                stat = thread.read_text()
                compiling += ticks(stat) if "CompilerThre" in stat else 0
    return compiling, total


def warm_up(servers: Ensemble, limit: float) -> tuple[float, float]:
    """Repeat all kinds of load until the JIT compiler has settled, or for about ``limit`` seconds per member.

    Returns:
        The duration in seconds, and the compiler's share of the CPU time in the last pass. Quorate needs one pass.
    """
    started = time.monotonic()
    while True:
        before = _cpu_ticks(servers)
        for workload, connections, depth in _WARM_UP_LOADS:
            measure(servers, workload, connections, depth, 100, min(_WARM_UP_LOAD_SECONDS, limit / 20))
        after = _cpu_ticks(servers)
        share = (after[0] - before[0]) / max(after[1] - before[1], 1)
        took = time.monotonic() - started
        if share < SETTLED or took >= limit * len(servers.members):
            return took, share


class WarmEnsembles:
    """The ensembles that the parts share. Each is started and warmed up on first use, and stopped by ``stack``."""

    def __init__(self, stack: contextlib.ExitStack, limit: float) -> None:
        self.samples: list[Sample] = []
        """The figures of the warm-ups so far."""
        self._stack = stack
        self._limit = limit
        self._pairs: dict[int, dict[str, Ensemble]] = {}

    def pair(self, members: int) -> dict[str, Ensemble]:
        """Return the ensembles of this size, by kind."""
        if members not in self._pairs:
            pair = self._pairs[members] = {}
            for kind in (OURS, THEIRS):
                pair[kind] = self._stack.enter_context(ensemble(kind, members))
                seconds, share = warm_up(pair[kind], self._limit)
                figures = {f"{topology(members)}: duration (s)": seconds}
                if kind == THEIRS:
                    figures[f"{topology(members)}: JIT compiler in the last pass (% of CPU time)"] = 100 * share
                self.samples.append(Sample("warm-up", "", kind, figures))
        return self._pairs[members]


def load(arguments: argparse.Namespace, warm: WarmEnsembles) -> Iterator[Sample]:
    """Measure throughput, latency and CPU time. With three members, the connections are spread over all of them."""
    for members in (1, 3):
        pairs = warm.pair(members)
        for workload, connections, depth, payload in load_cases(arguments.quick):
            case = f"{topology(members)}: {workload} {payload} B, {connections} × {depth}"
            in_plot = workload in WORKLOADS and (depth, payload) == (PLOTTED_DEPTH, 100)
            plot_key = (f"{topology(members)}: {workload}", connections) if in_plot else None
            for kind in schedule(arguments.rounds):
                figures = measure(pairs[kind], workload, connections, depth, payload, arguments.seconds)
                # CPU time has a resolution of 10 ms.
                figures["per_cpu"] = figures["operations"] / max(figures["server_cpu"], 0.01)
                yield Sample("load", case, kind, figures, plot_key)
        for kind, servers in pairs.items():
            label = f"{topology(members)}: memory after the load (MiB, largest member)"
            yield Sample("memory", "", kind, {label: resident_mib(servers)})


def nodes(arguments: argparse.Namespace, warm: WarmEnsembles) -> Iterator[Sample]:
    """Measure creation rate, memory and restart time with many znodes of 100 bytes on one server."""
    for count in map(int, arguments.nodes.split(",")):
        for kind in (OURS, THEIRS):
            with ensemble(kind, 1) as servers:
                filled = generator(servers).fill(count, 16, 50, 100)
                memory = resident_mib(servers)
                member = servers.members[0]
                member.stop()
                started = time.perf_counter()
                member.start()
                wait_first_response(member)
                label = f"{count:,} nodes"
                yield Sample(
                    "nodes",
                    "",
                    kind,
                    {
                        f"{label}: created (per s)": filled["rate"],
                        f"{label}: created (per server-CPU-s)": count / max(filled["server_cpu"], 0.01),
                        f"{label}: memory (MiB)": memory,
                        f"{label}: restart, exec to first response (s)": time.perf_counter() - started,
                        f"{label}: memory after the restart (MiB)": resident_mib(servers),
                    },
                )


def sessions(arguments: argparse.Namespace, warm: WarmEnsembles) -> Iterator[Sample]:
    """Measure idle sessions on one server, which pings keep alive."""
    for kind in (OURS, THEIRS):
        with ensemble(kind, 1) as servers:  # A used heap would hide the growth.
            before = resident_mib(servers)
            _, during = generator(servers).idle(MANY, arguments.seconds, partial(resident_mib, servers))
            yield Sample("sessions", "", kind, {"memory of the sessions (MiB)": during - before})
    pair = warm.pair(1)
    generator(pair[THEIRS]).idle(MANY, arguments.seconds, float)  # The warm-up has opened few sessions.
    for kind in schedule(arguments.rounds):
        figures, _ = generator(pair[kind]).idle(MANY, arguments.seconds, float)
        yield Sample(
            "sessions",
            "",
            kind,
            {
                "sessions opened (per s)": MANY / figures["opened"],
                "one ping (server-CPU µs)": figures["server_cpu"] / figures["pings"] * 1e6,
            },
        )


def watchers(arguments: argparse.Namespace, warm: WarmEnsembles) -> Iterator[Sample]:
    """Measure many watchers of one znode on one server."""
    pair = warm.pair(1)
    generator(pair[THEIRS]).watch(MANY, 10)  # The warm-up has set no watches.
    for kind in schedule(arguments.rounds):
        figures = generator(pair[kind]).watch(MANY, 3)
        yield Sample(
            "watchers",
            "",
            kind,
            {
                "set latency (ms)": figures["reply_ms"],
                "last watcher notified (ms)": figures["notified_ms"],
                "server CPU per set (ms)": figures["server_cpu"] * 1000 / figures["rounds"],
            },
        )


def recovery(arguments: argparse.Namespace, warm: WarmEnsembles) -> Iterator[Sample]:
    """Measure the time from kill -9 of the leader to the next write that another member acknowledges."""
    for kind in (OURS, THEIRS):
        with ensemble(kind, 3) as servers:
            with RawClient(servers.members[0].host, servers.members[0].client_port) as client:
                client.call(Op.CREATE, create_body("/recovery"))
            for _ in range(1 if arguments.quick else RECOVERIES):
                servers.wait_converged()
                leader = servers.leader()
                others = [member for member in servers.members if member is not leader]
                started = time.perf_counter()
                leader.kill()
                wait_until(partial(_try_write, others), 60, "a write after the leader was killed")
                yield Sample(
                    "recovery", "", kind, {"kill -9 to the next acknowledged write (s)": time.perf_counter() - started}
                )
                leader.start()
                leader.wait_serving()


def _try_write(members: list[Member]) -> bool:
    for member in members:
        try:
            with RawClient(member.host, member.client_port, timeout=5.0) as client:
                if client.call(Op.SET_DATA, set_body("/recovery", b"x"))[-1].err == 0:
                    return True
        except (OSError, ServerClosedError):
            continue
    return False


def reconfig(arguments: argparse.Namespace, warm: WarmEnsembles) -> Iterator[Sample]:
    """Measure the longest time between two acknowledged writes while two followers get and lose their votes."""
    for kind in (OURS, THEIRS):
        with (
            tempfile.TemporaryDirectory() as folder,
            contextlib.closing(
                DynamicEnsemble(dict.fromkeys(range(1, 6), kind), Path(folder), SETTINGS, (), ())
            ) as five,
        ):
            first, added = five.members[:3], five.members[3:]
            five.found(*first)
            five.attach(*added)
            warm_up(five, arguments.warm_up)
            follower = next(member for member in first if member.mode == "follower")
            changes = {"three to five": Change(server_lines(*added)), "five to three": Change(leaving=sids(*added))}
            with session(follower) as writer, session(five.leader(), super_user=True) as operator:
                writer.call(Op.CREATE, create_body("/reconfig"))
                for number in range(1 + (1 if arguments.quick else RECONFIGS)):
                    pauses = {name: _longest_pause(writer, operator, change) for name, change in changes.items()}
                    if number:  # The first round warms up the code of a reconfig.
                        figures = {f"{name}: longest pause of writes (ms)": 1000 * pauses[name] for name in pauses}
                        yield Sample("reconfig", "", kind, figures)


def _longest_pause(writer: RawClient, operator: RawClient, change: Change) -> float:
    """Write without pause before, during and after a change. Return the longest latency in seconds."""

    def reconfigure() -> int:
        time.sleep(_RECONFIG_MARGIN_SECONDS)
        code = operator.call(Op.RECONFIG, change.body)[-1].err
        time.sleep(_RECONFIG_MARGIN_SECONDS)
        return code

    with ThreadPoolExecutor(1) as pool:
        changed, times = pool.submit(reconfigure), [time.perf_counter()]
        while not changed.done():
            if code := writer.call(Op.SET_DATA, set_body("/reconfig", b"x"))[-1].err:
                raise LoadError(f"a write failed with error {code} during {change}")
            times.append(time.perf_counter())
    if changed.result():
        raise LoadError(f"{change} failed with error {changed.result()}")
    return max(later - earlier for earlier, later in pairwise(times))


PARTS: dict[str, Callable[[argparse.Namespace, WarmEnsembles], Iterator[Sample]]] = {
    "start": start,
    "load": load,
    "nodes": nodes,
    "sessions": sessions,
    "watchers": watchers,
    "recovery": recovery,
    "reconfig": reconfig,
}
