"""Optimistic locking: a write names the version that it has read, and is repeated if that version is outdated."""

import itertools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.kv.client import ConflictError, Item
from quorate.kv.client.sync import Client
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
    kv.put("counter", b"%d" % (int(item.value) + 1), version=item.version)  # raises ConflictError if it has changed


def run(demo: Demo) -> None:
    with (
        Cluster(kv=3) as cluster,
        Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as kv,
        ThreadPoolExecutor() as threads,
    ):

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
        demo.say("{writers} clients each add 1 to the same counter, {each} times.", writers=WRITERS, each=EACH)
        found = count(increment_blindly)
        demo.anomaly(found["total"] < found["made"], "{made} increments, but the counter is {total}", **found)

        demo.part("The mechanism: write only if the version is still the one that was read")
        demo.say("Each key has a version, which the store increases with every write.")
        demo.say("Two clients both read the counter before either writes.")
        kv.delete("counter")
        kv.put("counter", b"0")
        with Client(cluster.kv.hosts, timeout=TIMEOUT / SECOND) as other:
            first, second = read(kv), read(other)
            for name, item in (("client-1", first), ("client-2", second)):
                demo.event(name, "reads {value} at version {version}", value=int(item.value), version=item.version)
            version = kv.put("counter", b"1", version=first.version)
            demo.event("client-1", "writes {value}: accepted as version {version}", value=1, version=version)
            try:
                other.put("counter", b"1", version=second.version)
            except ConflictError as error:
                demo.event("client-2", "writes {value}: rejected ({error})", value=1, error=error)
                increment(other)
                demo.event("client-2", "reads again, and writes {value}", value=int(read(other).value))
        total = int(read(kv).value)
        demo.check(total == 2, "{made} increments, and the counter is {total}", made=2, total=total)
        demo.say("The {writers} clients run again, and retry after each conflict.", writers=WRITERS)
        retry = Retry(deadline=TIMEOUT / SECOND)
        found = count(retry(increment)) | {"conflicts": retry.metrics.conflicts}
        exact = found["total"] == found["made"] and found["conflicts"] > 0
        demo.check(exact, "{made} increments, {conflicts} retries, and the counter is {total}", **found)
        if demo.postgres:
            from quorate.demos import optimistic_row  # It needs psycopg.

            optimistic_row.show(demo, WRITERS, EACH)

        demo.part("A fault: the store's leader dies in the middle")
        demo.say("The clients go on with the new leader. No increment may be lost, or counted twice.")
        retry, calls = Retry(deadline=TIMEOUT / SECOND), itertools.count()

        def increment_with_fault(own: Client) -> None:
            if next(calls) == EACH:
                leader = cluster.kv.leader
                demo.fault(leader, "the leader is killed with SIGKILL")
                leader.kill()
                demo.event(cluster.kv.leader, "is the new leader")
            retry(increment)(own)

        found = count(increment_with_fault) | {"conflicts": retry.metrics.conflicts}
        exact = found["total"] == found["made"]
        demo.check(exact, "{made} increments, {conflicts} retries, and the counter is {total}", **found)
