"""Optimistic locking: a write carries the version that the client has read. If that is outdated, the client retries."""

import itertools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from quorate.clients.kv import ConflictError, Item
from quorate.clients.kv.sync import Client
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.optimistic import Retry
from quorate.testing import Cluster

WRITERS, EACH = 4, 50


def read(kv: Client) -> Item:
    item = kv.get("counter")
    assert item is not None
    return item


def increment_blindly(kv: Client) -> None:
    item = read(kv)
    kv.put("counter", b"%d" % (int(item.value) + 1))


def increment(kv: Client) -> None:
    item = read(kv)
    kv.put("counter", b"%d" % (int(item.value) + 1), revision=item.modified)  # ConflictError if it has changed


def show(demo: Demo, kv: Client, copies: dict[str, Item], store: str = "store") -> None:
    """Report the counter in the store, and the copy that each client has."""
    stored = read(kv)
    demo.node(store, leads=True, facts={"value": int(stored.value), "version": stored.version})
    for name, copy in copies.items():
        age = "current" if copy.version == stored.version else "stale"
        demo.node(name, facts={"value": int(copy.value), "version": copy.version, "copy": age})


def race(demo: Demo, clients: dict[str, Client], checked: bool) -> None:
    """Let all clients read the counter, and then add 1. If ``checked``, a write names the version that was read."""
    copies: dict[str, Item] = {}

    def fetch(name: str) -> None:
        item = copies[name] = read(clients[name])
        demo.message("store", name, "get: {value} at version {version}", value=int(item.value), version=item.version)
        show(demo, clients[name], copies)

    def write(name: str) -> None:
        value = int(copies[name].value) + 1
        version = clients[name].put("counter", b"%d" % value, version=copies[name].version if checked else None)
        demo.message(name, "store", "put: {value} is accepted as version {version}", value=value, version=version)
        copies[name] = read(clients[name])
        show(demo, clients[name], copies)

    for name in clients:
        fetch(name)
    for name in clients:
        try:
            write(name)
        except ConflictError as error:
            demo.message(name, "store", "put: rejected ({error})", error=error)
            fetch(name)
            write(name)


def run(demo: Demo) -> None:
    with (
        Cluster(kv=3) as cluster,
        Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as kv,
        Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as other,
        ThreadPoolExecutor() as threads,
    ):
        pair = {"client-1": kv, "client-2": other}

        def count(step: Callable[[Client], None]) -> dict[str, int]:
            """Let several clients repeat ``step`` at the same time, and return the counts."""

            def write() -> None:
                with Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as own:
                    for _ in range(EACH):
                        step(own)

            kv.put("counter", b"0")
            for writer in [threads.submit(write) for _ in range(WRITERS)]:
                writer.result()
            return {"made": WRITERS * EACH, "total": int(read(kv).value)}

        demo.part("Without it: read, add one, write")
        demo.say("Two clients both read the counter before either writes.")
        kv.put("counter", b"0")
        race(demo, pair, checked=False)
        demo.clear()
        demo.event(
            "store", "{writers} clients each add 1 to the same counter, {each} times.", writers=WRITERS, each=EACH
        )
        found = count(increment_blindly)
        show(demo, kv, {})
        demo.anomaly(found["total"] < found["made"], "{made} increments, but the counter is {total}", **found)

        demo.clear()
        demo.part("The mechanism: write only if the version is still the one that was read")
        demo.say("Each key has a version, which the store increases with every write.")
        demo.say("Two clients both read the counter before either writes.")
        kv.delete("counter")
        kv.put("counter", b"0")
        race(demo, pair, checked=True)
        total = int(read(kv).value)
        demo.check(total == 2, "{made} increments, and the counter is {total}", made=2, total=total)
        demo.clear()
        demo.say("The {writers} clients run again, and retry after each conflict.", writers=WRITERS)
        retry = Retry(deadline=TIMEOUT / SECOND)
        found = count(retry(increment)) | {"conflicts": retry.metrics.conflicts}
        show(demo, kv, {})
        exact = found["total"] == found["made"] and found["conflicts"] > 0
        demo.check(exact, "{made} increments, {conflicts} retries, and the counter is {total}", **found)
        if demo.postgres:
            from quorate.demos import optimistic_row  # Imported here because it needs psycopg.

            optimistic_row.show(demo, WRITERS, EACH)

        demo.clear()
        demo.part("A fault: the store's leader dies in the middle")
        demo.say("The clients go on with the new leader. No increment may be lost, or counted twice.")
        for member in cluster.kv:
            demo.node(member, role=member.role, leads=member == cluster.kv.leader)
        retry, calls = Retry(deadline=TIMEOUT / SECOND), itertools.count()

        def increment_with_fault(own: Client) -> None:
            if next(calls) == EACH:
                leader = cluster.kv.leader
                demo.fault(leader, "the leader is killed with SIGKILL")
                leader.kill()
                demo.node(leader, status="down", leads=False)
                demo.event(cluster.kv.leader, "is the new leader")
                demo.node(cluster.kv.leader, role="leader", leads=True)
            retry(increment)(own)

        found = count(increment_with_fault) | {"conflicts": retry.metrics.conflicts}
        exact = found["total"] == found["made"]
        demo.check(exact, "{made} increments, {conflicts} retries, and the counter is {total}", **found)
        show(demo, kv, {}, cluster.kv.leader.name)
    demo.say(
        "To test your own application, run quorate explore. It pauses a request between its read and its write, lets "
        "another one run, and reports a lost update."
    )
