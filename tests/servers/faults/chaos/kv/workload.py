"""Clients that load the key-value store under faults. They run as tasks on their own event loop.

Single-key operations are recorded in a ``kv`` history, and multi-key transactions in a ``list-append`` history.
Counters and watches are compared with the acknowledged writes.
"""

import asyncio
import json
import random
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

from lab.checkers.history import History, Operation
from quorate.clients.kv.aio import Client
from quorate.clients.kv.errors import ConflictError, DeadlineExceededError, KvError, OutcomeUnknownError
from quorate.clients.kv.records import Event, Item
from quorate.clients.kv.transaction import AsyncTransaction

TIMEOUT = 4.0
"""The timeout of an operation in seconds. After it, the outcome is unknown."""
PACE = 0.003
KEYS = [f"register/{n}" for n in range(6)]
LISTS = 4
LIST_LENGTH = 40
"""The number of transactions per list. A new list then replaces it, so that the values stay short."""


class Load:
    """All clients of a run. Any thread may read ``acknowledged`` and ``last``.

    ``last`` is the invocation time of the latest acknowledged write, in nanoseconds.
    """

    def __init__(self, addresses: Sequence[str], seed: int) -> None:
        self.addresses = list(addresses)
        self.registers = History(model="kv")
        self.transactions = History(model="list-append")
        self.increments = Increments()
        self.watchers: list[Watcher] = []
        self.acknowledged = 0
        self.last = 0
        self.failures: list[BaseException] = []
        self.halted = asyncio.Event()
        self._random = random.Random(seed)
        self._first: dict[int, int] = {}
        self._writing: list[asyncio.Task[None]] = []
        self._watching: list[asyncio.Task[None]] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="load", daemon=True)
        self._thread.start()

    # ---- Interface for tests

    def start(self, workers: Sequence[tuple[Callable[..., Coroutine[Any, Any, None]], int]]) -> None:
        for work, number in workers:
            for index in range(number):
                stream = random.Random(self._random.random())
                self._run(self._begin(work(self, f"{work.__name__}-{index}", stream), work is watching))

    def end(self) -> None:
        """Let each client finish its current operation, and re-raise the first client exception."""
        self._loop.call_soon_threadsafe(self.halted.set)
        try:
            self._run(self._finished())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()
        if self.failures:
            raise self.failures[0]

    def first_after(self, moment: int) -> float:
        """Return the seconds from ``moment`` to the end of the first acknowledged write invoked after it."""
        ended = [
            op.ended
            for history in (self.registers, self.transactions)
            for op in history.operations
            if op.invoked > moment and op.outcome == "ok" and op.name != "get"
        ]
        return (min(ended) - moment) / 1e9

    def _run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _begin(self, work: Coroutine[Any, Any, None], watches: bool) -> None:
        (self._watching if watches else self._writing).append(asyncio.create_task(work))

    async def _finished(self) -> None:
        """Wait for the writers, then write the final event and wait until the watchers have seen it."""
        await self._ended(self._writing)
        for watcher in self.watchers:
            await watcher.finish()
        await self._ended(self._watching)

    async def _ended(self, tasks: list[asyncio.Task[None]]) -> None:
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        self.failures += [outcome for outcome in outcomes if isinstance(outcome, BaseException)]

    # ---- Interface for workers

    def client(self) -> Client:
        return Client(self.addresses, timeout=TIMEOUT)

    def wrote(self, operation: Operation) -> None:
        self.acknowledged += 1
        self.last = max(self.last, operation.invoked)

    def end_by(self, history: History, operation: Operation, error: KvError) -> None:
        """Record that the operation ended with ``error``."""
        surely_not = isinstance(error, DeadlineExceededError) and not error.maybe_done
        history.end(operation, "fail" if surely_not else "unknown")


async def single_keys(load: Load, name: str, stream: random.Random) -> None:
    """Run gets, puts, compare-and-sets and deletes on a few keys."""
    history = load.registers
    known: dict[str, int] = {}
    number = 0
    async with load.client() as client:
        while not load.halted.is_set():
            key = stream.choice(KEYS)
            number += 1
            value = f"{name}.{number}"
            kind = stream.choice(["get", "get", "get", "put", "put", "cas", "cas", "cas", "delete"])
            given: object = {"get": None, "put": value, "delete": None}.get(kind)
            if kind == "cas":
                given = {"version": known.get(key, 0) or None, "value": value}
            operation = history.invoke(name, kind, key, given)
            try:
                result = await _single(client, kind, key, value, known)
            except ConflictError as error:
                known[key] = error.conflicts[0].version
                history.end(operation, "ok", False)
            except (DeadlineExceededError, OutcomeUnknownError) as error:
                load.end_by(history, operation, error)
            else:
                history.end(operation, "ok", result)
                if kind != "get":
                    load.wrote(operation)
            await asyncio.sleep(PACE * stream.random())


async def _single(client: Client, kind: str, key: str, value: str, known: dict[str, int]) -> object:
    if kind == "get":
        item = await client.get(key)
        known[key] = 0 if item is None else item.version
        return None if item is None else {"value": item.value.decode(), "version": item.version}
    if kind == "delete":
        known[key] = 0
        return await client.delete(key)
    known[key] = await client.put(key, value.encode(), version=known.get(key, 0) if kind == "cas" else None)
    return {"version": known[key]}


async def transactions(load: Load, name: str, stream: random.Random) -> None:
    """Run transactions of one to four reads and appends on shared lists."""
    history = load.transactions
    number = 0
    async with load.client() as client:
        while not load.halted.is_set():
            steps: list[list[Any]] = []
            for _ in range(stream.randint(1, 4)):
                number += 1
                place = stream.randrange(LISTS)
                age = len(history.operations) // (LISTS * LIST_LENGTH)
                key = f"list/{age}.{place}"
                steps.append(["r", key, None] if stream.random() < 0.5 else ["append", key, f"{name}.{number}"])
            operation = history.invoke(name, "txn", None, steps)
            try:
                result = await client.transact(_on_lists(steps))
            except (DeadlineExceededError, OutcomeUnknownError) as error:
                load.end_by(history, operation, error)
            else:
                history.end(operation, "ok", result)
                load.wrote(operation)
            await asyncio.sleep(PACE * stream.random())


def _on_lists(steps: list[list[Any]]) -> Callable[[AsyncTransaction], Awaitable[list[list[Any]]]]:
    async def function(transaction: AsyncTransaction) -> list[list[Any]]:
        lists: dict[str, list[str]] = {}
        done: list[list[Any]] = []
        for name, key, value in steps:
            if key not in lists:
                item = await transaction.get(key)
                lists[key] = [] if item is None else json.loads(item.value)
            if name == "append":
                lists[key].append(value)
                await transaction.put(key, json.dumps(lists[key]).encode())
                done.append([name, key, value])
            else:
                done.append([name, key, list(lists[key])])
        return done

    return function


# ---- Counters


class Increments:
    """Increments by key. ``counted`` has the acknowledged ones, and ``unknown`` those with an unknown outcome."""

    KEYS = ("counter/transact", "counter/swap")

    def __init__(self) -> None:
        self.counted = dict.fromkeys(self.KEYS, 0)
        self.unknown = dict.fromkeys(self.KEYS, 0)

    async def verify(self, client: Client) -> list[str]:
        wrong = []
        for key in self.KEYS:
            item = await client.get(key)
            value = 0 if item is None else int(item.value)
            least = self.counted[key]
            most = least + self.unknown[key]
            if not least <= value <= most or (item is not None and item.version != value):
                wrong.append(f"{key} is {value}, expected {least} to {most}: {item}")
        return wrong


async def incrementing(load: Load, name: str, stream: random.Random) -> None:
    """Increment by transaction or by compare-and-set. The timeout is long, so that the outcome is known."""
    increments = load.increments
    async with load.client() as client:
        while not load.halted.is_set():
            key = stream.choice(Increments.KEYS)
            try:
                await (client.transact(_increment, timeout=60) if key == Increments.KEYS[0] else _swap(client))
            except DeadlineExceededError, OutcomeUnknownError:
                increments.unknown[key] += 1
            else:
                increments.counted[key] += 1
            await asyncio.sleep(PACE * stream.random())


async def _increment(transaction: AsyncTransaction) -> None:
    item = await transaction.get(Increments.KEYS[0])
    await transaction.put(Increments.KEYS[0], _plus_one(item))


async def _swap(client: Client) -> None:
    key = Increments.KEYS[1]
    while True:
        item = await client.get(key, timeout=60)
        with suppress(ConflictError):
            await client.put(key, _plus_one(item), version=0 if item is None else item.version, timeout=60)
            return
        await asyncio.sleep(PACE)


def _plus_one(item: Item | None) -> bytes:
    return b"%d" % (1 + (0 if item is None else int(item.value)))


# ---- Watches


class Watcher:
    """A watch on all changes of the registers, from the first revision on."""

    END = "register/~end"

    def __init__(self, load: Load, name: str) -> None:
        self.name = name
        self.events: list[Event] = []
        self.done = asyncio.Event()
        self._load = load

    async def run(self) -> None:
        async with self._load.client() as client:
            async for event in client.watch("register/", after=0):
                if event.key == self.END:
                    break
                self.events.append(event)
        self.done.set()

    async def finish(self) -> None:
        """Write the final event and wait for it. All other writes must have ended."""
        deadline = time.monotonic() + 60
        async with self._load.client() as client:
            await client.put(self.END, b"", timeout=60)
        await asyncio.wait_for(self.done.wait(), deadline - time.monotonic())

    def verify(self, written: set[str], maybe: set[str]) -> list[str]:
        """Return the violations. ``written`` has the acknowledged values, and ``maybe`` those with unknown outcome."""
        wrong = []
        versions: dict[str, int] = {}
        revision = 0
        seen: list[str] = []
        for event in self.events:
            if event.revision <= revision:
                wrong.append(f"{self.name}: {event} comes after revision {revision}")
            revision = event.revision
            if event.item is None:
                if not versions.pop(event.key, 0):
                    wrong.append(f"{self.name}: {event} deletes a missing key")
                continue
            expected = versions.get(event.key, 0) + 1
            if event.item.version != expected:
                wrong.append(f"{self.name}: {event}, expected version {expected}")
            versions[event.key] = event.item.version
            seen.append(event.item.value.decode())
        if len(set(seen)) != len(seen):
            wrong.append(f"{self.name}: {len(seen) - len(set(seen))} events came twice")
        if missing := written - set(seen):
            wrong.append(f"{self.name}: no event for {sorted(missing)[:5]}, {len(missing)} in all")
        if strange := set(seen) - written - maybe:
            wrong.append(f"{self.name}: got an event for {sorted(strange)[:5]}, which failed")
        return wrong


async def watching(load: Load, name: str, stream: random.Random) -> None:
    watcher = Watcher(load, name)
    load.watchers.append(watcher)
    await watcher.run()


def check_watches(load: Load) -> list[str]:
    written: set[str] = set()
    maybe: set[str] = set()
    for op in load.registers.operations:
        value = op.value["value"] if op.name == "cas" else op.value
        if value is None or op.result is False:
            continue
        if op.outcome == "ok":
            written.add(value)
        elif op.outcome == "unknown":
            maybe.add(value)
    return [finding for watcher in load.watchers for finding in watcher.verify(written, maybe)]
