"""Compare the key-value store, pure Python and compiled, with etcd. Each has three members and syncs every write.

One Go program (goload/) generates the load, with one operation in flight per client. It uses etcd's client for etcd and
the native protocol for Quorate. Quorate's compare-and-set uses the Python client (load.py), which queues contending
transactions. The generator and etcd are built from the modules pinned in goload/go.mod.
``make build/compiled COMPILED=1`` builds the compiled store.

``--write`` updates docs/benchmarks/kv.md. All child processes are stopped on exit or interrupt.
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
from tests.support.kv_cluster import KvCluster
from tests.support.processes import free_ports

from benchmarks import report

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "build" / "kv-benchmarks.json"
GO_LOAD = ROOT / "build" / "goload"
ETCD = ROOT / "build" / "etcd"
PACKAGES = {"pure": ROOT / "src", "compiled": ROOT / "build" / "compiled"}
THEIRS = "etcd"
TIMEOUT = 30.0

Load = tuple[str, int, int]
"""A load, as (workload, clients, keys)."""
LOADS: list[Load] = [
    *[("put", clients, 1000) for clients in (1, 8, 64, 256)],
    *[("get", clients, 1000) for clients in (1, 64)],
    ("mixed", 64, 1000),
    *[("cas", 8, keys) for keys in (1, 1000)],
]
Samples = dict[Load, dict[str, list[dict[str, Any]]]]
"""The samples, by load and store."""


class Etcd:
    """An etcd cluster of three members."""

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
        deadline = time.monotonic() + TIMEOUT
        while not self._healthy():
            if time.monotonic() > deadline:
                self.close()
                raise SystemExit("etcd did not become healthy before the timeout")
            time.sleep(0.1)

    def _healthy(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.addresses[0]}/health", timeout=2) as response:
                return bool(json.load(response)["health"] == "true")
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
    """Return the total user and system CPU time of the processes."""
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


def run_load(command: list[str], addresses: list[str], pids: list[int], load: Load, seconds: float) -> dict[str, Any]:
    work, clients, keys = load
    options = ["-endpoints", ",".join(addresses), "-work", work, "-clients", str(clients), "-keys", str(keys)]
    process = subprocess.Popen(
        [*command, *options, "-seconds", str(seconds)],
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
    result: dict[str, Any] = json.loads(out)
    done = max(result["operations"], 1)
    counts = result.pop("per_client")
    return {
        "per_second": result["operations"] / result["seconds"],
        "p50_ms": result["p50_ms"],
        "p99_ms": result["p99_ms"],
        "cpu_us": (marks[1] - marks[0]) / done * 1e6,
        "attempts": result["attempts"] / done,
        "jain": sum(counts) ** 2 / (len(counts) * sum(count * count for count in counts) or 1),
        "slowest": min(counts) * len(counts) / done,
        "errors": result["errors"],
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kv", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--stores", default=",".join([*PACKAGES, THEIRS]), help="any of %(default)s")
    parser.add_argument("--loads", default="put,get,mixed,cas", help="any of %(default)s")
    parser.add_argument("--clients", type=int, default=0, help="run only the loads with this number of clients")
    parser.add_argument("--etcd", type=Path, default=ETCD, help="the etcd executable (default: build it)")
    arguments = report.parse(parser)
    stores = arguments.stores.split(",")
    if "compiled" in stores and not list(PACKAGES["compiled"].glob("quorate/kv/**/*.so")):
        parser.error(f"{PACKAGES['compiled']} contains no compiled store: run `make build/compiled COMPILED=1`")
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
            directory = Path(folder) / store
            directory.mkdir()
            if store == THEIRS:
                clusters[store] = Etcd(arguments.etcd, directory)
            else:
                clusters[store] = KvCluster(directory, prefix=["env", f"PYTHONPATH={PACKAGES[store]}"])
            stack.callback(clusters[store].close)
        for round_ in range(arguments.rounds):
            for load, result in samples.items():
                # Alternate the order, so that background load affects all stores equally.
                for store in stores if round_ % 2 == 0 else reversed(stores):
                    figures = _measure(store, clusters[store], load, arguments.seconds)
                    result[store].append(figures)
                    rounded = {name: round(value, 3) for name, value in figures.items()}
                    print(f"# {store} {load} {rounded}", file=sys.stderr, flush=True)
    measured = f"medians of {arguments.rounds} rounds of {arguments.seconds:g} s."
    text = f"{machine}; {measured}\n\nEach cell: {' / '.join(stores)}. {_LEGEND}\n\n{_table(samples)}"
    RESULTS.write_text(json.dumps([[*load, result] for load, result in samples.items()], indent=1))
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
    return run_load(command, cluster.addresses, pids, load, seconds)


_LEGEND = (
    "CPU is the total of all three members per operation.\n"
    "`× etcd` compares operations per CPU-second. For `cas`, `attempts` is the number of attempts per success.\n"
    "`fairness` is Jain's index over the clients, followed by the slowest client's throughput relative to the mean."
)


def _table(samples: Samples) -> str:
    lines = [
        "| load | clients | keys | per second | median ms | p99 ms | CPU µs | × etcd | attempts | fairness |",
        "| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    for (work, clients, keys), stores in samples.items():
        medians = {
            store: {name: statistics.median(result[name] for result in runs) for name in runs[0]}
            for store, runs in stores.items()
        }

        def cell(show: Callable[[dict[str, float]], str], medians: dict[str, dict[str, float]] = medians) -> str:
            return " / ".join(map(show, medians.values()))

        theirs = medians.get(THEIRS, {"cpu_us": 0.0})["cpu_us"]
        ours = [result["cpu_us"] for store, result in medians.items() if store != THEIRS]
        contended = work == "cas"
        columns = [
            work,
            str(clients),
            str(keys),
            cell(lambda result: f"{result['per_second']:,.0f}"),
            cell(lambda result: f"{result['p50_ms']:.2f}"),
            cell(lambda result: f"{result['p99_ms']:.2f}"),
            cell(lambda result: f"{result['cpu_us']:.0f}"),
            " / ".join([f"{theirs / cost:.1f}" for cost in ours]) if theirs else "",
            cell(lambda result: f"{result['attempts']:.2f}") if contended else "",
            cell(lambda result: f"{result['jain']:.2f} ({result['slowest']:.2f})") if contended else "",
        ]
        lines.append(f"| {' | '.join(columns)} |")
    return "\n".join(lines)


def _plot(samples: Samples) -> report.Plot:
    points = [
        report.Point(work, store if store == THEIRS else f"Quorate, {store}", clients, result["per_second"])
        for (work, clients, _), stores in samples.items()
        if work in ("put", "get")
        for store, runs in stores.items()
        for result in runs
    ]
    return report.Plot("clients", "operations per second", points)


def _version(etcd: Path) -> str:
    output = subprocess.run([str(etcd), "--version"], capture_output=True, text=True, check=True).stdout
    return f"etcd {output.splitlines()[0].split()[-1]}"


if __name__ == "__main__":
    sys.exit(main())
