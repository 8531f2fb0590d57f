"""The sections of the ZooKeeper benchmark.

The sections that measure a running server share one warm ensemble of each kind and size. The others use new servers.

Both systems use the same disk, forced sync and ``tickTime=2000 initLimit=10 syncLimit=5 maxClientCnxns=0``. Java has
its default heap size and garbage collector. The warm-up ends when the JIT compiler takes less than 2 % of the CPU time,
or after ``--warm-up`` seconds per JVM. If an Apache member drops its connections during a measurement, that measurement
is repeated once.

The load generator (load.c) is one thread that cycles through 100 znodes of 100 bytes, and checks every reply. With
three members, the CPU time is their total. The many sessions and the many znodes are measured once, on a standalone
server. The startup time is measured with Python's bytecode cached.

After the leader is killed, the client retries the other two members every 5 ms.
"""

import contextlib
import sys
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, ServerClosedError, create_body, path_watch_body, set_body

from benchmarks import usage
from benchmarks.comparison import ORIGINAL, Comparison, Sample
from benchmarks.zookeeper.generator import Generator, LoadError, Numbers
from quorate.servers.zookeeper.protocol.constants import Op

SETTINGS = {"maxClientCnxns": "0"}
MANY = 10_000
NODES = 100_000
PAYLOAD = 100
LOADS = [
    *[("get", *shape) for shape in ((1, 1), (64, 1), (16, 10))],
    *[("set", *shape) for shape in ((1, 1), (64, 1), (16, 10), (64, 100))],
    *[("create", *shape) for shape in ((64, 1), (16, 10))],
]
"""The loads, as (workload, connections, requests in flight per connection)."""
SETTLED = 0.02
"""A JVM is warm once its JIT compiler takes less than this share of its CPU time, over one pass of all loads."""
_WARM_UP_LOAD_SECONDS = 0.3
_RAMP_SECONDS = 0.15
"""The unmeasured start of each load."""


class Bench:
    """Starts ensembles, and keeps the warm ones of one size running."""

    def __init__(self, comparison: Comparison) -> None:
        self.comparison = comparison
        self._stack = contextlib.ExitStack()
        self._warm: dict[int, dict[str, Ensemble]] = {}
        self._note = ""

    def close(self) -> None:
        self._stack.close()
        self._warm, self._note = {}, ""

    def note(self) -> str:
        """Say how warm Apache ZooKeeper is."""
        return self._note

    @contextlib.contextmanager
    def stopped(self, kind: str, members: int) -> Iterator[Ensemble]:
        """Yield an unstarted ensemble in a temporary directory."""
        programs = [THEIRS if kind == ORIGINAL else OURS] * members
        prefixes = [self.comparison.prefix(kind)] * members
        with tempfile.TemporaryDirectory(prefix="quorate-zookeeper-") as folder:
            servers = Ensemble(programs, Path(folder), SETTINGS, prefixes=prefixes, java_options=())
            for member in servers.members:  # The documentation says that Java has its default options.
                if kind == ORIGINAL and any(word.startswith("-X") for word in member.process.command):
                    raise RuntimeError(f"Java does not have its default options: {' '.join(member.process.command)}")
            with contextlib.closing(servers):
                yield servers

    def warm(self, members: int) -> dict[str, Ensemble]:
        """Return the warm ensembles of this size, by kind."""
        if members not in self._warm:
            self.close()
            ensembles = {kind: self._stack.enter_context(self.stopped(kind, members)) for kind in self.comparison.kinds}
            for kind, servers in ensembles.items():
                servers.start()
                if kind == ORIGINAL:
                    self._note = _warm_up(servers, 0 if self.comparison.quick else self.comparison.arguments.warm_up)
            self._warm[members] = ensembles
        return self._warm[members]


def generator(servers: Ensemble) -> Generator:
    return Generator(servers.addresses, [member.process.pid for member in servers.members])


def resident_mib(servers: Ensemble) -> float:
    """Return the resident memory of the largest member in MiB."""
    return max(usage.resident_mib(member.process.pid) for member in servers.members)


def wait_first_response(member: Member) -> None:
    """Poll until a client gets a session and a response."""

    def responds() -> bool:
        try:
            with RawClient(member.host, member.client_port, timeout=2.0) as client:
                return client.call(Op.EXISTS, path_watch_body("/"))[-1].err == 0
        except OSError, ServerClosedError:
            return False

    wait_until(responds, 600, f"the first response of member {member.sid} ({member.kind})")


def measure(servers: Ensemble, workload: str, connections: int, depth: int, seconds: float) -> Numbers:
    arguments = (workload, connections, depth, PAYLOAD, _RAMP_SECONDS, seconds)
    try:
        return generator(servers).run(*arguments)
    except LoadError as error:
        if servers.members[0].kind == OURS:
            raise
        # Under some loads one of Apache's three members drops its connections, and recovers soon after.
        print(f"# {workload}, {connections} × {depth}: Apache failed, retrying: {error}", file=sys.stderr, flush=True)
        for member in servers.members:
            wait_first_response(member)
        return generator(servers).run(*arguments)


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


def _warm_up(servers: Ensemble, limit: float) -> str:
    """Repeat all loads until the JIT compiler has settled, or for about ``limit`` seconds per member. Describe that."""
    started = time.monotonic()
    while True:
        before = _cpu_ticks(servers)
        for shape in [*LOADS, ("ping", 16, 10)]:
            measure(servers, *shape, _WARM_UP_LOAD_SECONDS)
        after = _cpu_ticks(servers)
        share = (after[0] - before[0]) / max(after[1] - before[1], 1)
        took = time.monotonic() - started
        if share < SETTLED or took >= limit * len(servers.members):
            return f"After {took:.0f} s of warm-up, Apache's JIT compiler took {100 * share:.0f} % of its CPU time."


def load(bench: Bench, members: int) -> Iterator[Sample]:
    """Measure throughput, latency and CPU time. The connections are spread over all members."""
    ensembles = bench.warm(members)
    for workload, connections, depth in LOADS:
        name = f"{workload}, {connections} × {depth}"
        for kind in bench.comparison.schedule():
            found = measure(ensembles[kind], workload, connections, depth, bench.comparison.seconds)
            figures = {"per_cpu": found["operations"] / found["server_cpu"], "per_second": found["rate"]}
            figures |= {"p50_ms": found["p50"] / 1000, "p99_ms": found["p99"] / 1000}
            yield Sample(kind, figures, name, (workload, connections * depth))
            if (workload, connections, depth) == ("set", 16, 10):
                # This includes the kernel's threads. It is the rest of the machine's total, which counts in ticks.
                total = (found["server_cpu"] + found["other_cpu"]) / found["operations"] * 1e6
                yield Sample(kind, {f"{name}: CPU µs of the whole machine, without the client": total})
    for kind, servers in ensembles.items():
        yield Sample(kind, {"memory after the loads (MiB, largest member)": resident_mib(servers)})


def sessions(bench: Bench) -> Iterator[Sample]:
    """Measure many sessions on one server: their pings, and their watches of one znode."""
    ensembles, count, seconds = bench.warm(1), bench.comparison.size(MANY), bench.comparison.seconds
    if ORIGINAL in ensembles:  # The warm-up has opened few sessions, and set no watches.
        generator(ensembles[ORIGINAL]).watch(count, 10)
    for kind, servers in ensembles.items():
        idle, _ = generator(servers).idle(count, seconds, float)
        watch = generator(servers).watch(count, 3)
        figures = {
            "opened (per s)": count / idle["opened"],
            "one ping (CPU µs)": idle["server_cpu"] / idle["pings"] * 1e6,
            "a set until the last watcher is notified (ms)": watch["notified_ms"],
            "a set that notifies all (CPU ms)": watch["server_cpu"] * 1000 / watch["rounds"],
        }
        yield Sample(kind, {f"{count:,} sessions: {name}": value for name, value in figures.items()})


def nodes(bench: Bench) -> Iterator[Sample]:
    """Measure memory and restart time with many znodes of 100 bytes, on a new server."""
    bench.close()
    count = bench.comparison.size(NODES)
    for kind in bench.comparison.kinds:
        with bench.stopped(kind, 1) as servers:
            servers.start()
            generator(servers).fill(count, 16, 50, PAYLOAD)
            figures = {"memory (MiB)": resident_mib(servers)}
            servers.members[0].stop()
            figures["restart to the first response (s)"] = _start(servers)
            figures["memory after the restart (MiB)"] = resident_mib(servers)
        yield Sample(kind, {f"{count:,} znodes: {name}": value for name, value in figures.items()})


def start(bench: Bench) -> Iterator[Sample]:
    """Start three members, and then kill the leader. Another member must acknowledge the next write."""
    bench.close()
    for kind in bench.comparison.schedule():
        with bench.stopped(kind, 3) as servers:
            figures = {"start to the first response (s)": _start(servers)}
            figures["memory at startup (MiB, largest member)"] = resident_mib(servers)
            with RawClient(servers.members[0].host, servers.members[0].client_port) as client:
                client.call(Op.CREATE, create_body("/recovery"))
            servers.wait_converged()
            leader = servers.leader()
            others = [member for member in servers.members if member is not leader]
            killed = time.perf_counter()
            leader.kill()
            wait_until(partial(_try_write, others), 60, "a write after the leader was killed")
            figures["kill -9 of the leader to the next acknowledged write (s)"] = time.perf_counter() - killed
        yield Sample(kind, figures)


def _start(servers: Ensemble) -> float:
    """Return the seconds from exec until every member has responded to a request."""
    started = time.perf_counter()
    for member in servers.members:
        member.start()
    for member in servers.members:
        wait_first_response(member)
    return time.perf_counter() - started


def _try_write(members: list[Member]) -> bool:
    for member in members:
        try:
            with RawClient(member.host, member.client_port, timeout=5.0) as client:
                if client.call(Op.SET_DATA, set_body("/recovery", b"x"))[-1].err == 0:
                    return True
        except OSError, ServerClosedError:
            continue
    return False
