"""A process that runs workers: ``python -m benchmarks.transactions.worker ENDPOINTS``.

It reads lines from standard input (>) and responds on standard output (<). For each slice:

    > {"mode": …, "workers": …, "first": …, "seconds": …, "transactions": …, "think": …}
    < ready                                             the workers are connected and warmed up
    > go                                                start the measurement
    < {"latencies_us": […], "seconds": …, "cpu": …}     the result; the connections are still open
    > end                                               close the connections
    < ended

``first`` is the first row of the workers. Each worker runs ``transactions`` transactions, or for ``seconds`` if that is
0.
"""

import asyncio
import json
import resource
import sys
import threading
import time
from typing import Any

import uvloop

from benchmarks.transactions import aiomodes, modes

ROWS = 64
"""Rows per worker."""
WARM_UP_PER_WORKER = 8
"""The minimum number of warm-up transactions per worker. They open and check the connections."""
WARM_UP_TOTAL = 48
"""The number of warm-up transactions that all workers share."""


def cpu() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


class Slice:
    def __init__(self, endpoints: modes.Endpoints, request: dict[str, Any]) -> None:
        self.mode = str(request["mode"])
        self.workers = int(request["workers"])
        self.first = int(request["first"])
        self.seconds = float(request["seconds"])
        self.transactions = int(request["transactions"])
        self.think = float(request["think"])
        """The pause between a worker's transactions, in seconds."""
        self.endpoints = endpoints
        self.latencies: list[list[int]] = [[] for _ in range(self.workers)]
        self.deadline = 0.0

    def rows(self, worker: int) -> list[int]:
        return [self.first + worker * ROWS + index for index in range(ROWS)]

    def warm(self, worker: int) -> list[int]:
        """Return the rows for the warm-up transactions."""
        count = max(WARM_UP_PER_WORKER, WARM_UP_TOTAL // self.workers)
        return self.rows(worker)[:count]

    def more(self, done: int) -> bool:
        return done < self.transactions if self.transactions else time.perf_counter() < self.deadline

    def result(self, started: float, used: float) -> dict[str, Any]:
        return {
            "latencies_us": [latency for worker in self.latencies for latency in worker],
            "seconds": time.perf_counter() - started,
            "cpu": cpu() - used,
        }

    def start(self) -> tuple[float, float]:
        started = time.perf_counter()
        self.deadline = started + self.seconds
        return started, cpu()


def receive(word: str) -> None:
    line = sys.stdin.readline().strip()
    if line != word:
        raise SystemExit(f"received {line!r}, expected {word!r}")


def send(line: str) -> None:
    print(line, flush=True)


def run_threads(slice_: Slice) -> None:
    mode = modes.MODES[slice_.mode](slice_.endpoints)
    ready = threading.Barrier(slice_.workers + 1)
    go = threading.Event()
    failed: list[BaseException] = []

    def work(worker: int) -> None:
        try:
            transact = mode.open()
            rows = slice_.rows(worker)
            for row in slice_.warm(worker):
                transact(row)
            ready.wait()
            go.wait()
            latencies = slice_.latencies[worker]
            now = time.perf_counter_ns
            done = 0
            while slice_.more(done):
                started = now()
                transact(rows[done % ROWS])
                latencies.append((now() - started) // 1000)
                done += 1
                if slice_.think:
                    time.sleep(slice_.think)
        except BaseException as error:
            failed.append(error)
            ready.abort()
            raise

    threads = [threading.Thread(target=work, args=(worker,)) for worker in range(slice_.workers)]
    for thread in threads:
        thread.start()
    ready.wait()
    send("ready")
    receive("go")
    started, used = slice_.start()
    go.set()
    for thread in threads:
        thread.join()
    if failed:
        raise failed[0]
    send(json.dumps(slice_.result(started, used)))
    receive("end")
    mode.close()
    send("ended")


async def run_asyncio(slice_: Slice) -> None:
    mode = aiomodes.MODES[slice_.mode](slice_.endpoints)
    await mode.start()
    transactions = [await mode.open() for _ in range(slice_.workers)]

    async def warm(worker: int) -> None:
        for row in slice_.warm(worker):
            await transactions[worker](row)

    async def work(worker: int) -> None:
        transact, rows, latencies = transactions[worker], slice_.rows(worker), slice_.latencies[worker]
        now = time.perf_counter_ns
        done = 0
        while slice_.more(done):
            started = now()
            await transact(rows[done % ROWS])
            latencies.append((now() - started) // 1000)
            done += 1
            if slice_.think:
                await asyncio.sleep(slice_.think)

    await asyncio.gather(*[warm(worker) for worker in range(slice_.workers)])
    send("ready")
    receive("go")
    started, used = slice_.start()
    await asyncio.gather(*[work(worker) for worker in range(slice_.workers)])
    send(json.dumps(slice_.result(started, used)))
    receive("end")
    await mode.close()
    send("ended")


def main() -> None:
    endpoints = modes.unpack(sys.argv[1])
    for line in sys.stdin:
        slice_ = Slice(endpoints, json.loads(line))
        if slice_.mode in modes.MODES:
            run_threads(slice_)
        else:
            uvloop.run(run_asyncio(slice_))


if __name__ == "__main__":
    main()
