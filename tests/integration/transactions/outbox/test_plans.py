"""The relay's query must not depend on fresh statistics, because an outbox grows and shrinks faster than they do."""

from contextlib import closing

import pytest
from tests.support.outboxes import Database

from quorate.outbox.table import BATCH_EVENTS, Table, parse_url

INSERT = (
    "insert into quorate_outbox (id, aggregatetype, aggregateid, type, refused) "
    "select gen_random_uuid(), 'order', {}, 'created', {} from generate_series(1, {}) n"
)


@pytest.mark.slow
def test_postgresql_reads_a_batch_without_scanning_the_backlog(postgres: Database) -> None:
    blocked, backlog = 1000, 10_000
    postgres.run(
        "alter table quorate_outbox set (autovacuum_enabled = false)",
        INSERT.format("'blocked'", "n = 1", blocked),
        "analyze quorate_outbox",
        INSERT.format("n", "false", backlog),
    )
    with closing(Table(parse_url(postgres.url))) as table:
        table.execute("begin")
        table.execute("set local max_parallel_workers_per_gather = 0")
        assert len(table.oldest()) == BATCH_EVENTS
        [(rows,)] = table.query(
            "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relid = 'quorate_outbox'::regclass"
        )
    assert rows < backlog / 2
