"""Quorate's tables beside an application's migrations, with the real Alembic. ``test_django`` has Django's."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext
from psycopg.conninfo import make_conninfo
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.support.decisions import drop_database_logs

from quorate.common.time_units import MINUTE
from quorate.transactions import Postgres
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _new_log(bank: Bank) -> Iterator[None]:
    yield
    drop_database_logs(bank)


@pytest.mark.parametrize(
    ("server", "options"),
    [
        ("postgres", ""),
        ("postgres", "include_schemas=True,"),
        # As with an Alembic that has no plugins.
        ("postgres", "autogenerate_plugins=['alembic.autogenerate.schemas', 'alembic.autogenerate.tables'],"),
        ("mariadb", ""),
    ],
)
def test_autogenerate_leaves_the_tables_alone(
    bank: Bank, server: str, options: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The steps of Alembic's tutorial, for an application without models, whose migration drops every table."""
    monkeypatch.setattr("quorate.transactions.engine.CHECK_TIMEOUT", MINUTE)
    for first, second in (bank.participants(), bank.participants()[::-1]):
        with Coordinator(first, [second], space=first.name, sweep_every=None):
            """Each database gets the tables of the log, and those of a participant."""
    monkeypatch.chdir(tmp_path)
    command.init(Config("alembic.ini"), "alembic")
    environment = Path("alembic/env.py")
    text = environment.read_text().replace(
        "target_metadata = None", "import sqlalchemy as s; target_metadata = s.MetaData()"
    )
    text = text.replace("fileConfig(config.config_file_name)", "pass")
    environment.write_text(text.replace("connection=connection,", f"connection=connection, {options}"))
    config = Config("alembic.ini")
    config.set_main_option("sqlalchemy.url", getattr(bank, server).url)
    monkeypatch.syspath_prepend(tmp_path)  # Alembic extends the path, and this restores it.
    try:
        command.revision(config, "first", autogenerate=True)
    finally:
        (bank.pg_run if server == "postgres" else bank.my_run)("drop table if exists alembic_version")
    (migration,) = [file.read_text() for file in Path("alembic/versions").glob("*.py")]
    assert "op.drop_table('accounts')" in migration
    assert "quorate_" not in migration


@pytest.mark.parametrize("has_model", [False, True])
def test_autogenerate_finds_no_change_in_a_table_with_an_index(has_model: bool) -> None:
    metadata = sqlalchemy.MetaData()
    sqlalchemy.Table("quorate_inbox", metadata, sqlalchemy.Column("at", sqlalchemy.Integer, index=True))
    with sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).connect() as connection:
        metadata.create_all(connection)
        models = metadata if has_model else sqlalchemy.MetaData()
        assert compare_metadata(MigrationContext.configure(connection), models) == []


@pytest.mark.parametrize("holds_the_log", [True, False])
@pytest.mark.parametrize("remedy", ["the error's statements", "create schema quorate authorization limited"])
def test_ordinary_role_is_told_what_it_needs(bank: Bank, holds_the_log: bool, remedy: str) -> None:
    def coordinator() -> Coordinator:
        both = [Postgres("orders", make_conninfo(bank.postgres.conninfo, user="limited")), bank.participants()[1]]
        return Coordinator(both[not holds_the_log], both, sweep_every=None, timeout=TRANSACTION_TIMEOUT, keep=0)

    drop_database_logs(bank)
    bank.pg_run("create role limited login; grant select, update on accounts to limited")
    try:
        with closing(coordinator()) as refused, pytest.raises(ConfigurationError, match="cannot be created") as raised:
            refused.start()
        statements = str(raised.value).partition("run: ")[2].replace("USER", "limited")
        bank.pg_run(remedy if remedy.startswith("create") else statements)
        with coordinator() as allowed:
            with allowed.transaction() as tx, tx.enlist("stock").cursor() as cursor:
                tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
                cursor.execute("update accounts set balance = balance + 7 where id = 1")
            allowed.executor.run(allowed.engine.log.forget([], 1.0))
            assert allowed.sweep().unreachable == {}
    finally:
        bank.pg_run("drop owned by limited; drop role limited")
    bank.check(moved=7)
