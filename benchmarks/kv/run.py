"""Compare both builds of the key-value store with etcd. Each has three members and syncs every write.

One Go program (goload/) generates the load, with one operation in flight per client. It uses etcd's client for etcd and
the native protocol for Quorate. Quorate's compare-and-set uses the Python client (load.py), which queues contending
transactions. All child processes are stopped on exit or interrupt.

There are 1,000 keys of 100 bytes, and CPU time is the total of the three members. With a single client, each write
costs a sync on all three members. Concurrent writes share one log entry and one sync, and concurrent reads share one
quorum round trip. A contended compare-and-set also writes its failed attempts to the log.
"""

import json
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from tests.support.kv_cluster import KvCluster
from tests.support.processes import ROOT, free_ports

from benchmarks import usage
from benchmarks.comparison import ORIGINAL, Comparison, Sample, Section, options
from benchmarks.kv.snapshot import snapshot
from benchmarks.programs import program

TIMEOUT = 30.0
KEYS = 1000
_RAMP_SECONDS = 0.3
"""The unmeasured start of each load."""

Load = tuple[str, int, int]
"""A load, as (workload, clients, keys)."""
LOADS: list[Load] = [
    *[("put", clients, KEYS) for clients in (1, 64, 256)],
    *[("get", clients, KEYS) for clients in (1, 64)],
    ("cas", 8, 1),
]


class Etcd:
    """An etcd cluster of three members."""

    def __init__(self, folder: Path) -> None:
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
                            program("etcd"), "--name", f"m{number}", "--data-dir", str(folder / str(number)),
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
                raise RuntimeError("etcd did not become healthy before the timeout")
            time.sleep(0.1)

    def _healthy(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.addresses[0]}/health", timeout=2) as response:
                return bool(json.load(response)["health"] == "true")
        except OSError, ValueError:
            return False

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def close(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait()


def _run(cluster: Etcd | KvCluster, load: Load, seconds: float, *flags: str) -> dict[str, Any]:
    """Return the generator's result, with the members' CPU seconds as ``cpu``."""
    work, clients, keys = load
    if isinstance(cluster, Etcd):
        command, pids = [program("kv-load"), "-store", "etcd"], cluster.pids
    else:
        command, pids = [program("kv-load"), "-store", "quorate"], [one.pid for one in cluster.processes.values()]
        if work == "cas":
            command = [sys.executable, "-m", "benchmarks.kv.load"]
    command += ["-endpoints", ",".join(cluster.addresses), "-work", work, "-clients", str(clients), "-keys", str(keys)]
    command += ["-warm", str(_RAMP_SECONDS), "-seconds", str(seconds), *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT) as process:
        assert process.stderr is not None
        assert process.stdout is not None
        try:
            marks, line = [], ""
            for line in process.stderr:
                if line.strip() in ("counting", "counted"):
                    marks.append(usage.cpu_seconds(pids))
            out = process.stdout.read()
            if process.wait() != 0 or len(marks) != 2:
                raise RuntimeError(f"{' '.join(command)}: the load failed: {line}")
        finally:
            process.kill()
    return {**json.loads(out), "cpu": marks[1] - marks[0]}


def loads(comparison: Comparison) -> Iterator[Sample]:
    """Measure throughput, latency and CPU time, and how fair a contended compare-and-set is."""
    with ExitStack() as stack:
        clusters: dict[str, Etcd | KvCluster] = {}
        for kind in comparison.kinds:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-kv-")))
            clusters[kind] = Etcd(folder) if kind == ORIGINAL else KvCluster(folder, prefix=comparison.prefix(kind))
            stack.enter_context(closing(clusters[kind]))
            _run(clusters[kind], ("put", 64, KEYS), comparison.seconds, "-fill")
        for work, clients, keys in LOADS:
            name = f"{work}, {clients} client{'s' * (clients > 1)}{', one key' * (keys == 1)}"
            for kind in comparison.schedule():
                result = _run(clusters[kind], (work, clients, keys), comparison.seconds)
                done = result["operations"]
                if result["errors"] or not done:
                    print(f"# {name}: {result['errors']} operations failed, and {done} succeeded", file=sys.stderr)
                figures = {"per_cpu": done / result["cpu"], "per_second": done / result["seconds"]}
                figures |= {column: result[column] for column in ("p50_ms", "p99_ms")}
                yield Sample(kind, figures, name, None if work == "cas" else (work, clients))
                if work == "cas" and done:
                    slowest = min(result["per_client"]) * clients / done
                    yield Sample(kind, {"cas: attempts per success": result["attempts"] / done})
                    yield Sample(kind, {"cas: the slowest client's throughput, relative to the mean": slowest})


def main() -> int:
    comparison = Comparison(options("kv", __doc__, ("loads", "snapshot"), seconds=1.0))
    program("kv-load")
    etcd = Section(_etcd_version() if ORIGINAL in comparison.kinds else "", "clients")
    return comparison.run("kv", {"loads": (loads, etcd), "snapshot": (snapshot, etcd)}, comparison)


def _etcd_version() -> str:
    output = subprocess.run([program("etcd"), "--version"], capture_output=True, text=True, check=True).stdout
    return f"etcd {output.splitlines()[0].split()[-1]}"
