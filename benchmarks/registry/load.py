"""An HTTP load generator for the registries. It runs in its own process and prints its results as JSON.

At each mark it writes a word to standard error and waits for a line on standard input. The caller samples the servers'
CPU time and memory at that point. There are two modes:

- ``calls``: each client sends requests one after another, for a given duration or request count. In the target and the
  body, ``{n}`` is the request number and ``{s}`` is that number divided by 100.
- ``watches``: each client holds a blocking query on the same service, and renews it after each change.
"""

import argparse
import asyncio
import json
import sys
import time
from collections.abc import Callable
from itertools import cycle
from typing import cast

import uvloop

_TIMEOUT_SECONDS = 60
_BATCH = 200
"""The number of connections that are opened concurrently."""


def mark(word: str) -> None:
    print(word, file=sys.stderr, flush=True)
    sys.stdin.readline()


class Client(asyncio.Protocol):
    """One connection with one request in flight. ``on_response`` receives the complete response."""

    def __init__(self) -> None:
        self.on_response: Callable[[bytes], None] = lambda _: None
        self._transport: asyncio.Transport | None = None
        self._parts: list[bytes] = []
        self._remaining = -1
        """The bytes of the response still to come: -1 before the headers, -2 for a chunked body."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses of asyncio's.
        self._transport = cast(asyncio.Transport, transport)

    def send(self, request: bytes) -> None:
        assert self._transport is not None
        self._transport.write(request)

    def data_received(self, data: bytes) -> None:
        self._parts.append(data)
        if self._remaining == -1:
            data = b"".join(self._parts)
            self._parts = [data]
            head, separator, rest = data.partition(b"\r\n\r\n")
            if not separator:
                return
            lower = head.lower()
            at = lower.find(b"content-length:")
            if at >= 0:
                self._remaining = int(lower[at + 15 :].split(b"\r\n", 1)[0]) - len(rest)
            else:
                self._remaining = -2 if b"transfer-encoding: chunked" in lower else 0
        elif self._remaining > 0:
            self._remaining -= len(data)
        if self._remaining == 0 or (self._remaining == -2 and b"".join(self._parts[-2:]).endswith(b"\r\n0\r\n\r\n")):
            response, self._parts, self._remaining = b"".join(self._parts), [], -1
            if response[9:10] != b"2":
                raise SystemExit(f"expected a 2xx response, got {response[:300]!r}")
            self.on_response(response)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.on_response is not _ignore:
            raise SystemExit("the server closed the connection")


def _ignore(_: bytes) -> None:
    """Discard responses that arrive after the measurement."""


async def connect(addresses: str, count: int) -> list[Client]:
    """Open connections to the comma-separated addresses in turn."""
    loop = asyncio.get_running_loop()
    targets = cycle([(host, int(port)) for host, _, port in (one.rpartition(":") for one in addresses.split(","))])
    clients: list[Client] = []
    while len(clients) < count:
        wanted = min(_BATCH, count - len(clients))
        opened = await asyncio.gather(*[loop.create_connection(Client, *next(targets)) for _ in range(wanted)])
        clients += [client for _, client in opened]
    return clients


def request_builder(method: str, target: str, body: str) -> Callable[[int], bytes]:
    def substitute(text: str, number: int) -> str:
        return text.replace("{n}", str(number)).replace("{s}", str(number // 100))

    def request(number: int) -> bytes:
        content = substitute(body, number).encode()
        head = f"{method} {substitute(target, number)} HTTP/1.1\r\nHost: localhost\r\nAccept: application/json\r\n"
        if content:
            head += f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n"
        return head.encode() + b"\r\n" + content

    return request


async def calls(arguments: argparse.Namespace) -> dict[str, object]:
    request = request_builder(arguments.method, arguments.target, arguments.body)
    clients = await connect(arguments.address, arguments.clients)
    fixed = request(0) if "{n}" not in arguments.target + arguments.body else b""
    done, issued, in_flight = 0, 0, 0
    latencies: list[float] = []
    finished = asyncio.Event()
    counting = arguments.count > 0
    now = time.perf_counter

    def send_next(client: Client) -> None:
        nonlocal issued, in_flight
        if finished.is_set() or (arguments.count and issued >= arguments.count):
            if not in_flight:
                finished.set()
            return
        number = arguments.first + (issued % arguments.keys if arguments.keys else issued)
        issued += 1
        in_flight += 1
        started = now()

        def on_response(_: bytes) -> None:
            nonlocal done, in_flight
            in_flight -= 1
            if counting:
                done += 1
                latencies.append(now() - started)
            send_next(client)

        client.on_response = on_response
        client.send(fixed or request(number))

    if counting:
        mark("counting")
    started = now()
    for client in clients:
        send_next(client)
    if not counting:
        await asyncio.sleep(arguments.warm)
        mark("counting")
        started, counting = now(), True
        for _ in range(int(_TIMEOUT_SECONDS / arguments.seconds) + 1):
            await asyncio.sleep(arguments.seconds)
            if done:  # A cold JVM may need longer for its first response.
                break
        finished.set()
    await finished.wait()
    seconds = now() - started
    mark("counted")
    for client in clients:
        client.on_response = _ignore
    latencies.sort()
    return {
        "done": done,
        "seconds": seconds,
        "p50_ms": latencies[len(latencies) // 2] * 1000,
        "p99_ms": latencies[len(latencies) * 99 // 100] * 1000,
    }


def index_of(response: bytes) -> int:
    lower = response[:2000].lower()
    return int(lower[lower.index(b"x-consul-index:") + 15 :].split(b"\r\n", 1)[0])


async def watches(arguments: argparse.Namespace) -> dict[str, object]:
    """Measure how fast a change reaches all watchers. ``method``, ``target`` and ``body`` define the change."""
    change = request_builder(arguments.method, arguments.target, arguments.body)
    (writer,) = await connect(arguments.address, 1)
    mark("ready")
    clients = await connect(arguments.address, arguments.clients)
    last: list[float] = []
    median: list[float] = []
    for number in range(arguments.changes + 1):
        while True:
            response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
            writer.on_response = response.set_result
            writer.send(request_builder("GET", arguments.watched, "")(0))
            index = index_of(await response)
            times: list[float] = []
            all_notified = asyncio.Event()

            def on_change(_: bytes, times: list[float] = times, all_notified: asyncio.Event = all_notified) -> None:
                times.append(time.perf_counter())
                if len(times) == len(clients):
                    all_notified.set()

            for client in clients:
                client.on_response = on_change
                client.send(request_builder("GET", f"{arguments.watched}&index={index}&wait=600s", "")(0))
            await asyncio.sleep(arguments.warm)
            if not times:
                break
            # Consul's agent may report the previous change in two steps.
            await asyncio.wait_for(all_notified.wait(), _TIMEOUT_SECONDS)
        if number == 0:
            # The first round is for warm-up and for measuring the servers' memory.
            mark("waiting")
        written: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        writer.on_response = written.set_result
        started = time.perf_counter()
        writer.send(change(number))
        await asyncio.wait_for(all_notified.wait(), _TIMEOUT_SECONDS)
        await written
        if number:
            last.append((times[-1] - started) * 1000)
            median.append((times[len(times) // 2] - started) * 1000)
    for client in (*clients, writer):
        client.on_response = _ignore
    return {"last_ms": sorted(last)[len(last) // 2], "median_ms": sorted(median)[len(median) // 2], "all_ms": last}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("work", choices=("calls", "watches"))
    parser.add_argument("--address", required=True)
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--method", default="GET")
    parser.add_argument("--target", required=True)
    parser.add_argument("--body", default="")
    parser.add_argument("--first", type=int, default=0, help="the number of the first request")
    parser.add_argument("--keys", type=int, default=0, help="request numbers wrap around at this value")
    parser.add_argument("--count", type=int, default=0, help="send this many requests instead of running for --seconds")
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--warm", type=float, default=0.3)
    parser.add_argument("--watched", default="", help="the path to watch, with a query string")
    parser.add_argument("--changes", type=int, default=3)
    arguments = parser.parse_args()
    uvloop.install()
    print(json.dumps(asyncio.run((calls if arguments.work == "calls" else watches)(arguments))))


if __name__ == "__main__":
    main()
