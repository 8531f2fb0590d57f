"""Our key-value store, pure and compiled, beside etcd: three members each, on this machine, in one run, every write synced.

All are driven by one program in Go (goload/): etcd through its own client, ours in its own protocol; one process, one operation open for each client.
Compare-and-set of ours, with its queued turns, goes through our Python client (load.py). Both the generator and etcd are built from the Go modules that
goload/go.mod pins; ``make build/compiled COMPILED=1`` builds the compiled store. ``--write`` puts the table into docs/benchmarks.md. Ends every process it started, also when interrupted.
"""

import argparse
import json
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil
from tests.support.kvcluster import KvCluster
from tests.support.processes import free_ports

from benchmarks import report

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "build" / "kv-benchmarks.json"
GO_LOAD = ROOT / "build" / "goload"
ETCD = ROOT / "build" / "etcd"
PACKAGES = {"pure": ROOT / "src", "compiled": ROOT / "build" / "compiled"}
THEIRS = "etcd"
PATIENCE = 30.0

Load = tuple[str, int, int]
"""Work, clients, keys."""
LOADS: list[Load] = [
    *[("put", clients, 1000) for clients in (1, 8, 64, 256)],
    *[("get", clients, 1000) for clients in (1, 64)],
    ("mixed", 64, 1000),
    *[("cas", 8, keys) for keys in (1, 1000)],
]
Samples = dict[Load, dict[str, list[dict[str, Any]]]]
"""Of each load, by store."""


class Etcd:
    """Three members."""

    def __init__(self, program: Path, folder: Path) -> None:
        ports = free_ports(6)
        self.addresses = [f"127.0.0.1:{port}" for port in ports[:3]]
        peers = [f"http://127.0.0.1:{port}" for port in ports[3:]]
        cluster = ",".join(f"m{number}={peer}" for number, peer in enumerate(peers))
        self.processes = []
        for number, (address, peer) in enumerate(zip(self.addresses, peers, strict=True)):
            with open(folder / f"{number}.log", "wb") as log:
                self.processes.append(
                    subprocess.Popen(
                        [
                            str(program), "--name", f"m{number}", "--data-dir", str(folder / str(number)),
                            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                            "--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}",
                            "--initial-cluster", cluster, "--initial-cluster-state", "new",
                        ],
                        stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                    )
                )  # fmt: skip
        deadline = time.monotonic() + PATIENCE
        while not self._healthy():
            if time.monotonic() > deadline:
                self.close()
                raise SystemExit("etcd does not start")
            time.sleep(0.1)

    def _healthy(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.addresses[0]}/health", timeout=2) as answer:
                return bool(json.load(answer)["health"] == "true")
        except (OSError, ValueError):
            return False

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def close(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait()


def cpu_seconds(pids: list[int]) -> float:
    """Used by these processes so far, user and system."""
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


def drive(command: list[str], addresses: list[str], pids: list[int], load: Load, seconds: float) -> dict[str, Any]:
    work, clients, keys = load
    words = ["-endpoints", ",".join(addresses), "-work", work, "-clients", str(clients), "-keys", str(keys)]
    process = subprocess.Popen(
        [*command, *words, "-seconds", str(seconds)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    )
    try:
        assert process.stderr is not None
        assert process.stdout is not None
        marks = []
        for line in process.stderr:
            if line.strip() in ("counting", "counted"):
                marks.append(cpu_seconds(pids))
        out = process.stdout.read()
        if process.wait() != 0 or len(marks) != 2:
            raise SystemExit(f"{' '.join(command)}: the load failed: {line}")
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    found: dict[str, Any] = json.loads(out)
    done = max(found["operations"], 1)
    counts = found.pop("per_client")
    return {
        "per_second": found["operations"] / found["seconds"],
        "p50_ms": found["p50_ms"],
        "p99_ms": found["p99_ms"],
        "cpu_us": (marks[1] - marks[0]) / done * 1e6,
        "attempts": found["attempts"] / done,
        "jain": sum(counts) ** 2 / (len(counts) * sum(count * count for count in counts) or 1),
        "slowest": min(counts) * len(counts) / done,
        "errors": found["errors"],
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kv", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="counted seconds of each measurement")
    parser.add_argument("--stores", default=",".join([*PACKAGES, THEIRS]), help="any of %(default)s")
    parser.add_argument("--loads", default="put,get,mixed,cas", help="any of %(default)s")
    parser.add_argument("--clients", type=int, default=0, help="only loads with so many")
    parser.add_argument("--etcd", type=Path, default=ETCD, help="the program to compare with; if not given it is built")
    arguments = report.parse(parser)
    stores = arguments.stores.split(",")
    if "compiled" in stores and not list(PACKAGES["compiled"].glob("quorate/kv/**/*.so")):
        parser.error(f"{PACKAGES['compiled']} holds no compiled store: run `make build/compiled COMPILED=1`")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    RESULTS.parent.mkdir(exist_ok=True)
    _build(GO_LOAD, ".")
    if THEIRS in stores and arguments.etcd == ETCD:
        _build(ETCD, "go.etcd.io/etcd/server/v3")
    samples: Samples = {
        load: {store: [] for store in stores}
        for load in LOADS
        if load[0] in arguments.loads.split(",") and arguments.clients in (0, load[1])
    }
    machine = report.machine(_version(arguments.etcd)) if THEIRS in stores else report.machine()
    with tempfile.TemporaryDirectory(dir=RESULTS.parent) as folder, ExitStack() as stack:
        clusters: dict[str, Etcd | KvCluster] = {}
        for store in stores:
            where = Path(folder) / store
            where.mkdir()
            if store == THEIRS:
                clusters[store] = Etcd(arguments.etcd, where)
            else:
                clusters[store] = KvCluster(where, prefix=["env", f"PYTHONPATH={PACKAGES[store]}"])
            stack.callback(clusters[store].close)
        for round_ in range(arguments.rounds):
            for load, found in samples.items():
                # in turn, so that what else the machine does hits all of them
                for store in stores if round_ % 2 == 0 else reversed(stores):
                    figures = _measure(store, clusters[store], load, arguments.seconds)
                    found[store].append(figures)
                    shown = {name: round(value, 3) for name, value in figures.items()}
                    print(f"# {store} {load} {shown}", file=sys.stderr, flush=True)
    measured = f"medians of {arguments.rounds} rounds of {arguments.seconds:g} s."
    text = f"{machine}; {measured}\n\nEach cell: {' / '.join(stores)}. {_EXPLAINED}\n\n{_table(samples)}"
    RESULTS.write_text(json.dumps([[*load, found] for load, found in samples.items()], indent=1))
    print(text)
    if arguments.write:
        report.write("kv", text, _plot(samples))
    return 0


def _build(program: Path, package: str) -> None:
    subprocess.run(["go", "build", "-o", str(program), package], cwd=Path(__file__).with_name("goload"), check=True)


def _measure(store: str, cluster: Etcd | KvCluster, load: Load, seconds: float) -> dict[str, Any]:
    command = [str(GO_LOAD), "-store", THEIRS if store == THEIRS else "quorate"]
    if store != THEIRS and load[0] == "cas":
        command = [sys.executable, "-m", "benchmarks.kv.load"]
    pids = cluster.pids if isinstance(cluster, Etcd) else [process.pid for process in cluster.processes.values()]
    return drive(command, cluster.addresses, pids, load, seconds)


_EXPLAINED = (
    "CPU is that of all three members for one operation; `× etcd` compares operations for each CPU-second. For `cas`, attempts for each success, and Jain's"
    " index of fairness over the clients with the slowest client's share of an equal one."
)


def _table(samples: Samples) -> str:
    lines = [
        "| load | clients | keys | per second | median ms | 99th ms | CPU µs | × etcd | attempts | fairness |",
        "| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    for (work, clients, keys), stores in samples.items():
        medians = {
            store: {name: statistics.median(found[name] for found in runs) for name in runs[0]}
            for store, runs in stores.items()
        }

        def cell(show: Callable[[dict[str, float]], str], medians: dict[str, dict[str, float]] = medians) -> str:
            return " / ".join(map(show, medians.values()))

        theirs = medians.get(THEIRS, {"cpu_us": 0.0})["cpu_us"]
        ours = [found["cpu_us"] for store, found in medians.items() if store != THEIRS]
        contended = work == "cas"
        columns = [
            work,
            str(clients),
            str(keys),
            cell(lambda found: f"{found['per_second']:,.0f}"),
            cell(lambda found: f"{found['p50_ms']:.2f}"),
            cell(lambda found: f"{found['p99_ms']:.2f}"),
            cell(lambda found: f"{found['cpu_us']:.0f}"),
            " / ".join([f"{theirs / cost:.1f}" for cost in ours]) if theirs else "",
            cell(lambda found: f"{found['attempts']:.2f}") if contended else "",
            cell(lambda found: f"{found['jain']:.2f} ({found['slowest']:.2f})") if contended else "",
        ]
        lines.append(f"| {' | '.join(columns)} |")
    return "\n".join(lines)


def _plot(samples: Samples) -> report.Plot:
    points = [
        report.Point(work, store if store == THEIRS else f"ours, {store}", clients, found["per_second"])
        for (work, clients, _), stores in samples.items()
        if work in ("put", "get")
        for store, runs in stores.items()
        for found in runs
    ]
    return report.Plot("clients", "operations per second", points)


def _version(etcd: Path) -> str:
    said = subprocess.run([str(etcd), "--version"], capture_output=True, text=True, check=True).stdout
    return f"etcd {said.splitlines()[0].split()[-1]}"


if __name__ == "__main__":
    sys.exit(main())
