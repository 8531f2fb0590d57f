"""Measure how the costs of a service grow with each kind of its data, over three sizes that are a factor of ten apart.

    python -m benchmarks.growth zookeeper kv
    python -m benchmarks.growth kafka --data groups ACLs --quick

Each kind of data is measured in new servers that hold only that kind. Times are CPU time. The elapsed time, in
parentheses, includes waiting for a core.

- A row that begins with "grows" shows the servers' CPU time for one request. The benchmark sends each common read and
  each small change four times, always directly after an unrelated write, and takes the lowest of the four times. A
  request has a row only if its cost more than doubles and rises by more than 0.3 ms as the data grows. Such growth is
  expected where the response lists the data. The time includes the servers' background work. If the background work
  grows too, there is a row for "no request".
- The memory is the resident memory of the largest server after the data has been written.
- The restart is the time from starting a killed server until it serves all its data.
- The longest turn is the longest iteration of an event loop, that is, the longest time for which any server did not
  poll its sockets.
"""

import argparse
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from benchmarks import report
from benchmarks.growth import kafka, kv, registry, sentinel, zookeeper
from benchmarks.growth.measurement import Measurement, rows
from benchmarks.growth.service import Data, Service

SERVICES: dict[str, tuple[Callable[[Measurement], Service], Mapping[str, Data]]] = {
    "zookeeper": (zookeeper.ZooKeeper, zookeeper.DATA),
    "kafka": (kafka.Kafka, kafka.DATA),
    "kv": (kv.Store, kv.DATA),
    "registry": (registry.Registry, registry.DATA),
    "sentinel": (sentinel.Sentinel, sentinel.DATA),
}
_HEAD = "| | small | medium | large |\n| --- | ---: | ---: | ---: |"
_REPETITIONS = 4
_IDLE_S = 0.2


def _measure(service: Service, data: Data) -> Measurement:
    measurement = service.measurement
    with tempfile.TemporaryDirectory(prefix="quorate-growth-") as folder, service:
        service.start(Path(folder), **data.options)
        with measurement.phase("filling"):
            data.fill(service)
        measurement.record_memory()
        with measurement.phase("requests"):
            for number in range(_REPETITIONS):
                service.requests(number)
                service.cost("the unrelated write", service.write)
                service.cost(f"no request for {_IDLE_S} s", time.sleep, _IDLE_S)
        if data.events:
            data.events(service)
    return measurement


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.growth", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("services", nargs="*", metavar="SERVICE", help=f"any of {', '.join(SERVICES)} (default: all)")
    units = sorted({unit for _, kinds in SERVICES.values() for unit in kinds})
    parser.add_argument("--data", nargs="+", choices=units, default=units, help="the kinds of data (default: all)")
    parser.add_argument("--quick", action="store_true", help="omit the largest size")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.services if name not in SERVICES]:
        parser.error(f"unknown service {unknown[0]}: expected any of {', '.join(SERVICES)}")
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # The servers inherit this limit.
    version = subprocess.check_output([sys.executable, "-m", "quorate", "--version"], text=True).strip()
    divisors = (100, 10) if arguments.quick else (100, 10, 1)
    for name in arguments.services or SERVICES:
        service, kinds = SERVICES[name]
        machine = report.machine(version)
        print(f"\n## {name}\n\n{_HEAD}")
        for unit, data in kinds.items():
            if unit in arguments.data:
                measurements = [_measure(service(Measurement(data.largest // one)), data) for one in divisors]
                print(rows(unit, measurements), flush=True)
        print(f"\n{machine}.")
    return 0
