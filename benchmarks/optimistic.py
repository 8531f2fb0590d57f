"""Compare ``optimistic.update`` with the same statements by hand, and with ``SELECT … FOR UPDATE``.

Every operation adds one to a counter, and every measurement checks the sum. The servers do not sync to disk, which
would hide the library's cost. ``--write`` updates docs/reference/results.md.

Without contention, one client alternates between ``update`` and hand-written code that does a read and a conditional
write. For Consul, the hand-written code uses ``?cas=``, whereas ``update`` uses a transaction, which returns the new
version. The ZooKeeper and Consul servers are Quorate's.

For a database row, each attempt of ``update`` is a transaction, so that it can include any other writes of the
``change`` callback. ``update`` also reads the row back. On MySQL, an attempt also sets and releases a savepoint, to
detect a transaction that ended early. The savepoint's two round trips are not measured here. Hand-written code can
omit ``BEGIN`` and ``COMMIT``, so the table compares ``update`` with both versions.

Against the row lock, each writer is a process with one psycopg connection in autocommit mode, and picks its rows at
random. ``update`` has the default backoff and no deadline. Without a conflict, both methods need four round trips.
"""

import argparse
import itertools
import multiprocessing
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import consul
import psycopg
import redis
from kazoo.client import KazooClient
from tests.support.databases import Postgres
from tests.support.redis import DataServer

from benchmarks import report
from quorate import optimistic
from quorate.clients.kv.sync import Client
from quorate.testing import Cluster

WRITERS = (1, 8, 32)
ROWS = (1, 10_000)
KEY = "counter"
_SCRIPT = """if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2], 'KEEPTTL') return 1"""
_START_SECONDS = 1.0
"""The time in which all writers start and connect."""
_RETRY = optimistic.Retry(deadline=None)


def _add_one(value: bytes) -> bytes:
    return b"%d" % (int(value) + 1)


def _row_by_library(connection: Any, id_: int) -> None:
    row = optimistic.Row(connection, "counters", {"id": id_})
    optimistic.update(row, lambda found: {"total": found["total"] + 1}, retry=_RETRY)


def _row_by_hand(connection: Any, id_: int) -> None:
    _, total, version = connection.execute("select * from counters where id = %s", (id_,)).fetchone()
    statement = "update counters set total = %s, version = %s where id = %s and version = %s"
    connection.execute(statement, (total + 1, version + 1, id_, version))


def _row_in_transaction(connection: Any, id_: int) -> None:
    with connection.transaction():
        _row_by_hand(connection, id_)


def _row_by_lock(connection: Any, id_: int) -> None:
    with connection.transaction():
        _, total, _ = connection.execute("select * from counters where id = %s for update", (id_,)).fetchone()
        connection.execute("update counters set total = %s where id = %s", (total + 1, id_))


def _redis_by_hand(client: Any) -> None:
    value = client.get(KEY)
    client.eval(_SCRIPT, 1, KEY, value, _add_one(value))


def _znode_by_hand(client: Any) -> None:
    value, stat = client.get(KEY)
    client.set(KEY, _add_one(value), stat.version)


def _consul_by_hand(client: Any) -> None:
    _, entry = client.kv.get(KEY)
    client.kv.put(KEY, _add_one(entry["Value"]), cas=entry["ModifyIndex"], flags=entry["Flags"])


def _kv_by_hand(client: Any) -> None:
    item = client.get(KEY)
    client.put(KEY, _add_one(item.value), revision=item.modified)


def _reset(connection: Any) -> None:
    connection.execute("drop table if exists counters")
    connection.execute("create table counters (id int primary key, total int not null, version int not null)")
    connection.execute("insert into counters select id, 0, 1 from generate_series(0, %s::int) id", (max(ROWS) - 1,))


def _total(connection: Any) -> int:
    return int(connection.execute("select sum(total) from counters").fetchone()[0])


def _check(made: int, total: int) -> None:
    if made != total:
        raise SystemExit(f"the counters add up to {total}, expected {made}")


def _compare(by_hand: Callable[[], object], by_library: Callable[[], object], calls: int) -> str:
    """Return the cells with both median times. The calls alternate, so that other load affects both equally."""
    times: tuple[list[float], list[float]] = ([], [])
    for _ in range(calls):
        for operation, seconds in zip((by_hand, by_library), times, strict=True):
            started = time.perf_counter()
            operation()
            seconds.append(time.perf_counter() - started)
    hand, library = (statistics.median(seconds) * 1e6 for seconds in times)
    return f"{hand:,.0f} | {library:,.0f} | {library / hand:.2f}"


def _compare_key(kind: Any, client: Any, by_hand: Callable[[Any], None], calls: int) -> str:
    created = kind(client, KEY, default=b"-1")
    optimistic.update(created, _add_one)
    cells = _compare(partial(by_hand, client), lambda: optimistic.update(kind(client, KEY), _add_one), calls)
    _check(2 * calls, int(optimistic.read(created).value))
    return cells


def _uncontended(connection: Any, folder: Path, calls: int) -> Iterator[str]:
    yield "| resource | by hand (µs) | `update` (µs) | ratio |"
    yield "| --- | ---: | ---: | ---: |"
    for name, by_hand in (("the same transaction", _row_in_transaction), ("no transaction", _row_by_hand)):
        _reset(connection)
        cells = _compare(partial(by_hand, connection, 0), partial(_row_by_library, connection, 0), calls)
        _check(2 * calls, _total(connection))
        yield f"| `Row`, psycopg, against {name} | {cells} |"
    # A test cluster would put its fault proxy in front of Redis.
    server = DataServer(folder / "redis")
    server.start()
    try:
        with redis.Redis(*server.address) as client:
            yield f"| `RedisKey`, redis-py | {_compare_key(optimistic.RedisKey, client, _redis_by_hand, calls)} |"
    finally:
        server.kill()
    with Cluster(zookeeper=1, registry=1, kv=1) as cluster:
        with closing(KazooClient(cluster.zookeeper.hosts)) as kazoo:
            kazoo.start()
            try:
                yield f"| `Znode`, kazoo | {_compare_key(optimistic.Znode, kazoo, _znode_by_hand, calls)} |"
            finally:
                kazoo.stop()
        agent = consul.Consul(**cluster.registry.py_consul_config())
        yield f"| `ConsulKey`, py-consul | {_compare_key(optimistic.ConsulKey, agent, _consul_by_hand, calls)} |"
        with Client(cluster.kv.hosts) as kv:
            yield f"| `KvKey` | {_compare_key(optimistic.KvKey, kv, _kv_by_hand, calls)} |"


def _write(
    conninfo: str, operation: Callable[[Any, int], None], rows: int, period: tuple[float, float], seed: int
) -> list[tuple[float, float]]:
    """Update random rows during a period, and return when each call started and ended."""
    start, end = period
    chance = random.Random(seed)
    calls = []
    with psycopg.connect(conninfo, autocommit=True) as connection:
        time.sleep(max(start - time.monotonic(), 0))
        while (started := time.monotonic()) < end:
            operation(connection, chance.randrange(rows))
            calls.append((started, time.monotonic()))
    return calls


def _contended(connection: Any, conninfo: str, seconds: float) -> Iterator[str]:
    yield "| rows | writers | method | updates per second | median (ms) | 99th percentile (ms) | slowest (ms) |"
    yield "| ---: | ---: | --- | ---: | ---: | ---: | ---: |"
    methods = {"`update`": _row_by_library, "`FOR UPDATE`": _row_by_lock}
    with ProcessPoolExecutor(max(WRITERS), multiprocessing.get_context("fork")) as processes:
        for rows, writers, method in itertools.product(ROWS, WRITERS, methods):
            _reset(connection)
            start = time.monotonic() + _START_SECONDS
            write = partial(_write, conninfo, methods[method], rows, (start, start + seconds))
            calls = list(itertools.chain.from_iterable(processes.map(write, range(writers))))
            _check(len(calls), _total(connection))
            rate = sum(ended <= start + seconds for _, ended in calls) / seconds
            times = sorted(1000 * (ended - started) for started, ended in calls)
            cells = " | ".join(f"{times[int(share * (len(times) - 1))]:,.1f}" for share in (0.5, 0.99, 1))
            yield f"| {rows:,} | {writers} | {method} | {rate:,.0f} | {cells} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.optimistic", description=__doc__)
    parser.add_argument("--calls", type=int, default=1500, help="uncontended calls of each kind")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each contended measurement")
    arguments = report.parse(parser, plots=False)
    with (
        tempfile.TemporaryDirectory() as folder,
        Postgres(Path(folder, "postgres"), {"fsync": "off"}) as server,
        psycopg.connect(server.conninfo, autocommit=True) as connection,
    ):
        machine = report.machine(f"PostgreSQL {connection.info.server_version // 10_000}")
        # The writers are forked first, before any client has started a thread.
        tables = {
            "contended": _contended(connection, server.conninfo, arguments.seconds),
            "uncontended": _uncontended(connection, Path(folder), arguments.calls),
        }
        for name, lines in tables.items():
            text = "\n".join([*lines, "", f"{machine}."])
            print(text, end="\n\n")
            if arguments.write:
                report.write(f"optimistic {name}", text)


if __name__ == "__main__":
    main()
