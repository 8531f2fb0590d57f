"""A worker that appends to lists and reads them until its standard input ends.

It uses two-phase commit, with the store as two participants, and ``transact``. It writes one line to a file for each
invocation and each completion, with the machine's monotonic time::

    python -m tests.libraries.faults.chaos.transactions.kv_worker TASK

``TASK`` is JSON: ``{"store": "127.0.0.1:7002,…", "name": "w1", "seed": 7, "file": "…", "tasks": 3}``.
"""

import asyncio
import json
import random
import sys
import threading
import time
from collections.abc import Sequence
from typing import Any, TextIO

from quorate.clients.kv.aio import Client
from quorate.clients.kv.errors import DeadlineExceededError, KvError, OutcomeUnknownError
from quorate.clients.kv.transaction import AsyncTransaction
from quorate.transactions import AbortedError, Coordinator, InDoubtError, Kv, NotYetAppliedError

PARTICIPANTS = ("a", "n")
"""The names of the participants, which are also the prefixes of their keys. Other keys commit with the decision."""
KEYS = [f"{prefix}/{number}" for prefix in (*PARTICIPANTS, "z") for number in range(2)]
TIMEOUT = 1.5
PACE = 0.01
Steps = list[list[Any]]


class Lists:
    """The lists that a transaction has read, and the results of its steps."""

    def __init__(self) -> None:
        self.of: dict[str, list[str]] = {}
        self.seen: Steps = []

    def read(self, key: str, value: bytes | None) -> None:
        self.of.setdefault(key, [] if value is None else json.loads(value))

    def step(self, kind: str, key: str, element: str | None) -> bytes | None:
        """Apply one step, and return the list to write, if any."""
        if kind == "r" or element is None:
            self.seen.append([kind, key, list(self.of[key])])
            return None
        self.of[key].append(element)
        self.seen.append([kind, key, element])
        return json.dumps(self.of[key]).encode()


def participants(store: str | Sequence[str]) -> list[Kv]:
    return [Kv(name, store) for name in PARTICIPANTS]


async def in_two_phases(coordinator: Coordinator, steps: Steps) -> Steps:
    lists = Lists()
    try:
        async with coordinator.transaction() as tx:
            for kind, key, element in steps:
                prefix = key.partition("/")[0]
                keys = await tx.enlist(prefix) if prefix in PARTICIPANTS else tx.kv
                lists.read(key, await keys.get(key))
                written = lists.step(kind, key, element)
                if written is not None:
                    keys.put(key, written)
    except NotYetAppliedError:
        """The transaction is committed nevertheless."""
    return lists.seen


async def in_one_commit(client: Client, steps: Steps) -> Steps:
    async def function(tx: AsyncTransaction) -> Steps:
        lists = Lists()
        for kind, key, element in steps:
            if key not in lists.of:
                item = await tx.get(key)
                lists.read(key, None if item is None else item.value)
            written = lists.step(kind, key, element)
            if written is not None:
                await tx.put(key, written)
        # A write makes the commit wait for the intents on the keys read, which a read ignores.
        await tx.put("written", b"")
        return lists.seen

    return await client.transact(function, timeout=TIMEOUT)


async def work(
    task: dict[str, Any], number: int, coordinator: Coordinator, client: Client, file: TextIO, ended: threading.Event
) -> None:
    name = f"{task['name']}.{number}"
    stream = random.Random(f"{task['seed']} {number}")
    count = 0
    while not ended.is_set():
        steps: Steps = []
        reads_only = stream.random() < 0.3
        for _ in range(stream.randint(1, 4)):
            count += 1
            key = stream.choice(KEYS)
            reads = reads_only or stream.random() < 0.5
            steps.append(["r", key, None] if reads else ["append", key, f"{name}.{count}"])
        _record(file, "invoke", name, steps)
        try:
            if stream.random() < 0.7:
                seen = await in_two_phases(coordinator, steps)
            else:
                seen = await in_one_commit(client, steps)
            _record(file, "ok", name, seen)
        except AbortedError:
            _record(file, "fail", name, None)
        except InDoubtError, OutcomeUnknownError:
            _record(file, "unknown", name, None)
        except DeadlineExceededError as error:
            _record(file, "unknown" if error.maybe_done else "fail", name, None)
        except KvError:
            # A read before the commit failed.
            _record(file, "fail", name, None)
        await asyncio.sleep(PACE * stream.random())


def _record(file: TextIO, what: str, name: str, steps: Steps | None) -> None:
    file.write(json.dumps([time.monotonic_ns(), what, name, steps]) + "\n")
    file.flush()


async def main(task: dict[str, Any], file: TextIO) -> None:
    ended = threading.Event()

    def wait() -> None:
        sys.stdin.read()
        ended.set()

    threading.Thread(target=wait, daemon=True).start()
    async with (
        Coordinator(
            task["store"], participants(task["store"]), space="chaos", timeout=TIMEOUT, sweep_every=1.0
        ) as coordinator,
        Client(task["store"]) as client,
    ):
        await asyncio.gather(*[work(task, number, coordinator, client, file, ended) for number in range(task["tasks"])])


if __name__ == "__main__":
    given = json.loads(sys.argv[1])
    with open(given["file"], "w", encoding="utf-8") as written:
        asyncio.run(main(given, written))
