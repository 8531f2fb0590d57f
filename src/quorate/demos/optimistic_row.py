"""Optimistic locking on a row of PostgreSQL: the part of ``optimistic_locking`` that needs no Quorate server."""

from concurrent.futures import ThreadPoolExecutor

from quorate import optimistic
from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.demos import postgres_ledger
from quorate.demos.narration import TIMEOUT, Demo

with importing("postgres", "--postgres"):
    import psycopg


def show(demo: Demo, writers: int, each: int) -> None:
    """Let several connections add to the same row, and check the sum."""
    database = postgres_ledger.create_schema(demo.postgres, demo.id)
    retry = optimistic.Retry(deadline=TIMEOUT / SECOND)

    def write() -> None:
        with psycopg.connect(database, autocommit=True) as own:
            counter = optimistic.Row(own, "counters", {"id": 1})
            for _ in range(each):
                optimistic.update(counter, lambda row: {"total": row["total"] + 1}, retry=retry)

    demo.clear()
    demo.say("A row in PostgreSQL has its version in a column. optimistic.update compares it, and retries:")
    demo.say("UPDATE counters SET total = 1, version = 2 WHERE id = 1 AND version = 1")
    with psycopg.connect(database, autocommit=True) as connection, ThreadPoolExecutor(writers) as threads:
        connection.execute("create table counters (id int primary key, total int not null, version int not null)")
        connection.execute("insert into counters values (1, 0, 1)")
        for writer in [threads.submit(write) for _ in range(writers)]:
            writer.result()
        ((total,),) = connection.execute("select total from counters")
    found = {"made": writers * each, "conflicts": retry.metrics.conflicts, "total": total}
    demo.check(total == writers * each, "{made} increments, {conflicts} retries, and the row holds {total}", **found)
    demo.node("postgres", facts={"value": total})
