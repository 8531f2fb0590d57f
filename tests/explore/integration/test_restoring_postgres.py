"""After random statements and a restore, the server's own dump is as before, for small tables and for large ones."""

import asyncio
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import MetaData, NullPool, create_engine, make_url
from tests.explore.support.restores import SEEDS, SIZES, check_restores
from tests.support.clusters import running_cluster

from quorate.cluster.services import postgres
from quorate.explore.services.postgres.store import PostgresStore

pytestmark = pytest.mark.slow


SCHEMA = """
    CREATE TABLE users (name text PRIMARY KEY, id int GENERATED ALWAYS AS IDENTITY, tags int[], settings jsonb,
        weight float8, size int GENERATED ALWAYS AS (length(name)) STORED, seen timestamptz DEFAULT now());
    CREATE TABLE wallets (id int PRIMARY KEY, owner text REFERENCES users ON UPDATE CASCADE ON DELETE CASCADE, sum int);
    CREATE TABLE events (id int, at timestamptz, body bytea, PRIMARY KEY (id, at)) PARTITION BY HASH (id);
    CREATE TABLE events_0 PARTITION OF events FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE events_1 PARTITION OF events FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    CREATE UNLOGGED TABLE "audit %s" (line text);
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN INSERT INTO "audit %s" VALUES (TG_OP); RETURN NULL; END $$;
    CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON wallets FOR EACH ROW EXECUTE FUNCTION audit();
    ALTER TABLE wallets ENABLE ALWAYS TRIGGER audit;
    INSERT INTO users (name, tags, settings, weight)
        SELECT 'u' || n, '[0:1]={{1,2}}', 'null', n / 3.0 FROM generate_series(1, {size}) n;
    INSERT INTO wallets SELECT n, 'u' || n, n % 7 - 3 FROM generate_series(1, {size}) n;
    INSERT INTO events SELECT n, now(), '\\x00ff' FROM generate_series(1, 2 * {size}) n;
    ALTER TABLE wallets ADD CHECK (sum >= 0) NOT VALID;
    CREATE MATERIALIZED VIEW sums AS SELECT id, sum FROM wallets;
    CREATE UNIQUE INDEX ON sums (id);
    CREATE MATERIALIZED VIEW late AS SELECT count(*) FROM users WITH NO DATA;
    SELECT lo_from_bytea(1, 'seed')
"""
STATEMENTS = [
    "UPDATE users SET name = name || '''\"{b}' WHERE name = 'u{a}'",
    "UPDATE users SET settings = '{{\"url\": \"http://127.0.0.1:{b}\"}}', weight = 0.1 * {b} WHERE name = 'u{a}'",
    "DELETE FROM users WHERE name = 'u{a}'",
    "INSERT INTO users (name) VALUES ('u{a}') ON CONFLICT (name) DO UPDATE SET tags = NULL",
    "UPDATE wallets SET sum = {b} WHERE id <= {a}",
    "UPDATE events SET id = id + 9000 + {b} WHERE id = {a}",
    "SET timezone = 'Asia/Tokyo'; SET datestyle = 'SQL, DMY'; DELETE FROM events WHERE id = {a}",
    "BEGIN; DELETE FROM wallets WHERE id = {a}; ROLLBACK",
    "SET LOCAL session_replication_role = replica; DELETE FROM users WHERE name = 'u{a}'",
    'DELETE FROM "audit %s" WHERE ctid = (SELECT min(ctid) FROM "audit %s")',
    "TRUNCATE events_1",
    "REFRESH MATERIALIZED VIEW sums",
    "REFRESH MATERIALIZED VIEW CONCURRENTLY sums",
    "REFRESH MATERIALIZED VIEW late",
    "SELECT lo_put(1, {a}000, 'more')",
    "SELECT lo_from_bytea(0, 'new')",
    "SELECT lo_unlink(1)",
    "CREATE TABLE tenant_{a} (id serial PRIMARY KEY, owner text); CREATE VIEW view_{a} AS TABLE tenant_{a}",
    "CREATE SCHEMA s{a}; CREATE TYPE s{a}.kind AS ENUM ('a'); CREATE ROLE r{a}; GRANT ALL ON SCHEMA s{a} TO r{a}",
    "CREATE FUNCTION f{a}(int) RETURNS int RETURN 1; CREATE INDEX ON wallets (sum)",
    "ALTER TABLE users ADD extra_{a} int, ADD CHECK (id > -{b})",
]


@pytest.fixture
def postgres_url() -> Iterator[str]:
    with running_cluster(postgres=1) as cluster:
        yield cluster.postgres.url


def pg_dump(url: str) -> Counter[str]:
    """Return the lines of a dump, without the sequences, which only ever advance."""
    command = [f"{postgres.find()}/pg_dump", url]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return Counter(
        line for line in lines if not line.startswith(("SELECT pg_catalog.setval", "\\restrict", "\\unrest"))
    )


def test_a_migration_tool_does_not_see_the_log_of_a_large_table(postgres_url: str) -> None:
    async def track() -> None:
        store = PostgresStore(postgres_url)
        await store.take_baselines()
        await store.close()

    engine = create_engine(make_url(postgres_url).set(drivername="postgresql+psycopg"), poolclass=NullPool)
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE items AS SELECT generate_series(1, {SIZES[1]}) AS id")
    asyncio.run(track())
    with engine.connect() as connection:
        context = MigrationContext.configure(connection, opts={"include_schemas": True})
        differences: Any = compare_metadata(context, MetaData())
        assert [table.name for _, table in differences] == ["items"]


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("seed", SEEDS)
def test_random_statements_are_undone(postgres_url: str, size: int, seed: int) -> None:
    def execute(statement: str) -> None:
        refusals = psycopg.IntegrityError, psycopg.errors.UndefinedObject
        with psycopg.connect(postgres_url, autocommit=True) as connection, suppress(*refusals):
            connection.execute(statement.encode())

    execute(SCHEMA.format(size=size))
    check_restores(PostgresStore(postgres_url), STATEMENTS, execute, lambda: pg_dump(postgres_url), seed)
