"""A load generator that uses Quorate's Python client. Its options and output match goload/main.go."""

import argparse
import asyncio
import json
import random
import sys
import time

import uvloop

from quorate.clients.kv.aio import Client
from quorate.clients.kv.transaction import AsyncTransaction


class ClientStats:
    """One client's results during the measurement."""

    def __init__(self) -> None:
        self.done = 0
        self.latencies: list[float] = []


class Load:
    def __init__(self, arguments: argparse.Namespace) -> None:
        self.arguments = arguments
        self.value = b"v" * arguments.value
        self.counting = False
        self.stopped = False

    async def run(self) -> dict[str, object]:
        arguments = self.arguments
        clients = [
            Client(arguments.endpoints, timeout=30) for _ in range(min(arguments.connections, arguments.clients))
        ]
        await asyncio.gather(*[clients[0].put(key_name(key), self.value) for key in range(arguments.keys)])
        all_stats = [ClientStats() for _ in range(arguments.clients)]
        workers = [
            asyncio.create_task(self.work(clients[number % len(clients)], stats, random.Random(number)))
            for number, stats in enumerate(all_stats)
        ]
        await asyncio.sleep(arguments.warm)
        before = sum(client.metrics.attempts for client in clients)
        print("counting", file=sys.stderr, flush=True)
        started = time.perf_counter()
        self.counting = True
        await asyncio.sleep(arguments.seconds)
        self.counting = False
        seconds = time.perf_counter() - started
        print("counted", file=sys.stderr, flush=True)
        attempts = sum(client.metrics.attempts for client in clients) - before
        self.stopped = True
        await asyncio.gather(*workers)
        for client in clients:
            await client.close()
        latencies = sorted(latency for stats in all_stats for latency in stats.latencies)
        done = sum(stats.done for stats in all_stats)
        return {
            "operations": done,
            "attempts": attempts or done,
            "seconds": seconds,
            "p50_ms": latencies[len(latencies) // 2] * 1000 if latencies else 0.0,
            "p99_ms": latencies[len(latencies) * 99 // 100] * 1000 if latencies else 0.0,
            "per_client": [stats.done for stats in all_stats],
            "errors": 0,
        }

    async def work(self, client: Client, stats: ClientStats, rng: random.Random) -> None:
        arguments, value = self.arguments, self.value
        now = time.perf_counter

        async def swap(transaction: AsyncTransaction) -> None:
            await transaction.get(key)
            await transaction.put(key, value)

        while not self.stopped:
            key = key_name(int(rng.random() * arguments.keys))
            kind = arguments.work
            if kind == "mixed":
                kind = "put" if rng.random() < 0.5 else "get"
            started = now()
            if kind == "put":
                await client.put(key, value)
            elif kind == "get":
                await client.get(key)
            else:
                await client.transact(swap)
            if self.counting:
                stats.done += 1
                stats.latencies.append(now() - started)


def key_name(key: int) -> str:
    return f"bench/{key:06}"


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("-endpoints", required=True)
    parser.add_argument("-work", choices=("put", "get", "cas", "mixed"), required=True)
    parser.add_argument("-clients", type=int, default=1)
    parser.add_argument("-keys", type=int, default=1000)
    parser.add_argument("-seconds", type=float, default=3)
    parser.add_argument("-warm", type=float, default=1)
    parser.add_argument("-value", type=int, default=100)
    parser.add_argument("-connections", type=int, default=4)
    uvloop.install()
    print(json.dumps(asyncio.run(Load(parser.parse_args()).run())))


if __name__ == "__main__":
    main()
