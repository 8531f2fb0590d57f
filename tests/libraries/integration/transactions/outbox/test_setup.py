"""The ways to create the tables, and the errors for wrong URLs and settings."""

import asyncio
from contextlib import closing
from pathlib import Path
from typing import Any

import pymysql
import pytest
import sqlalchemy
import trustme
from alembic import command
from alembic.config import Config
from tests.libraries.support.outboxes import Database
from tests.support.commands import Commands

from quorate.errors import UsageError
from quorate.outbox import Backlog, DatabaseError, Relay
from quorate.outbox.consumer.transactions import _for_handler
from quorate.outbox.database import parse_database
from quorate.sql.addresses import DatabaseAddress

pytestmark = pytest.mark.slow

SECRET = "s3cr3t"


def test_printed_ddl_creates_the_missing_tables(database: Database) -> None:
    database.drop()
    error = Commands().error("outbox", "status", "--database", database.url)
    assert error.endswith("; create the tables with `quorate outbox ddl`")
    statements = Commands().output("outbox", "ddl", database.dialect).decode().split(";\n\n")
    database.run(*statements)
    database.add("order", (1, "kept"))
    database.run(*statements)
    assert database.payloads() == ["kept"]


def test_alembic_creates_the_tables_and_then_leaves_them_alone(
    database: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database.drop()
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)  # Alembic extends the path, and this restores it.
    command.init(Config("alembic.ini"), "alembic")
    environment = Path("alembic/env.py")
    text = environment.read_text().replace("fileConfig(config.config_file_name)", "pass")
    environment.write_text(text.replace("metadata = None", "metadata = __import__('sqlalchemy').MetaData()"))
    Path("alembic/versions/first.py").write_text(
        "from alembic import op\nfrom quorate import outbox\nrevision, down_revision = 'first', None\n"
        "def upgrade():\n"
        "    for statement in outbox.ddl(op.get_context().dialect.name):\n        op.execute(statement)\n"
    )
    config = Config("alembic.ini")
    config.set_main_option("sqlalchemy.url", database.url)
    try:
        command.upgrade(config, "head")
        command.revision(config, "second", autogenerate=True)
    finally:
        database.run("drop table if exists alembic_version")
    (migration,) = Path("alembic/versions").glob("*second.py")
    assert "quorate_" not in migration.read_text()
    database.add("order", (1, None))
    assert Backlog(database.url).status().pending == 1


@pytest.mark.parametrize(
    ("url", "status"),
    [
        ("sqlite://user:{}@host/shop", 2),
        ("user:{}@host/shop", 2),
        ("postgresql://user:{}@[host/shop", 2),
        ("postgresql://user:{}%zz@host/shop", 2),
        ("postgresql://user:a@{}@127.0.0.1:1/shop", 2),
        ("postgresql://user:{}/a@127.0.0.1:1/shop", 2),
        ("host=127.0.0.1 password=a {}", 2),
        ("mysql://user:{}@host:port/shop", 2),
        ("mysql://user:1?{}=a@127.0.0.1:1/shop", 1),
        ("mysql://user:a@127.0.0.1:1/{}@127.0.0.1:1/shop", 2),
        ("mysql://user:a@127.0.0.1:1?{}@127.0.0.1:1/shop", 2),
        ("mysql://user:{}@host/shop?sslmode=require", 2),
        ("mysql://user:{}@127.0.0.1:1/shop?ssl_cert=own.pem&ssl_key=own.key", 2),
        ("mysql://user:{}@127.0.0.1:1/shop?ssl_ca=ca.pem&ssl_key=own.key", 2),
        ("mysql://user:{}@127.0.0.1:1/shop?ssl_ca=", 2),
        ("postgres://user:{}@127.0.0.1:1/shop", 1),
        ("host=127.0.0.1 port=1 password={}", 1),
        ("mariadb+aiomysql://user:{}@127.0.0.1:1/shop?charset=utf8", 1),
    ],
)
def test_error_for_a_url_has_no_password(url: str, status: int) -> None:
    error = Commands().error("outbox", "status", "--database", url.format(SECRET), status=status)
    assert error.startswith("the database's " if status == 2 else "the outbox's database: ")
    assert SECRET not in error


def query(address: DatabaseAddress, sql: str) -> Any:
    with closing(parse_database(address).connect()) as connection, connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()


def django(database: Database, **options: object) -> dict[str, Any]:
    url = sqlalchemy.make_url(database.url)
    engine = f"django.db.backends.{database.dialect.replace('mariadb', 'mysql')}"
    login = {"HOST": url.host, "PORT": str(url.port), "USER": url.username, "PASSWORD": ""}
    return {"ENGINE": engine, "NAME": url.database, "CONN_MAX_AGE": 0, "OPTIONS": options, **login}


def test_postgresql_options_are_carried_out(postgres: Database) -> None:
    options = "-c search_path=shop -c role=pg_monitor"
    hosts = f"host=127.0.0.1:1&host=127.0.0.1:{postgres.server.port}"
    url = sqlalchemy.make_url(
        f"postgresql+asyncpg://postgres@/postgres?{hosts}&ssl=prefer&prepared_statement_cache_size=0"
    ).update_query_dict({"options": options})
    settings = django(postgres, options="-c search_path=shop", assume_role="pg_monitor", pool=True, port=1)
    for address in (
        url,
        str(url),
        settings,
        f"host=127.0.0.1 port={postgres.server.port} user=postgres options='{options}'",
    ):
        assert query(address, "select current_setting('search_path'), current_user") == ("shop", "pg_monitor")
    assert query(postgres.url.replace("+psycopg", "") + "?application_name=a+b", "show application_name") == ("a+b",)
    for address in f"{postgres.url}?ssl=require", f"{postgres.url}?ssl=true", django(postgres, sslmode="require"):
        with pytest.raises(DatabaseError, match="SSL was required"):
            Backlog(address).status()


def test_mysql_options_are_carried_out(mysql: Database, tmp_path: Path) -> None:
    settings = django(mysql, init_command="set @own = 1", charset="latin1", isolation_level="serializable")
    for host in "127.0.0.1", mysql.run("select @@socket")[0]:
        assert query(settings | {"HOST": host}, "select @own, @@character_set_client") == (1, b"utf8mb4")
    trustme.CA().cert_pem.write_to_path(ca := str(tmp_path / "ca.pem"))
    with pytest.raises(DatabaseError, match="SSL"):
        Backlog(django(mysql, ssl={"ca": ca}, ssl_mode="VERIFY_CA")).status()
    with pytest.raises(DatabaseError, match="SSL"):
        Backlog(django(mysql, ssl_mode="REQUIRED")).status()
    assert Backlog(django(mysql, ssl_mode="DISABLED")).status().pending == 0


@pytest.mark.parametrize("option", ["ssl_ca={}", "ssl_mode=REQUIRED"])
def test_asynchronous_consumer_requires_tls_as_the_relay_does(mysql: Database, tmp_path: Path, option: str) -> None:
    trustme.CA().cert_pem.write_to_path(ca := str(tmp_path / "ca.pem"))
    parsed = parse_database(f"{mysql.url}?{option.format(ca)}")
    with pytest.raises(pymysql.OperationalError, match="the server lacks it"):
        asyncio.run(_for_handler(parsed.driver_call, parsed.dialect, True)())


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("sqlite+aiosqlite:///shop.db", "is for SQLite, .* for unit tests"),
        (sqlalchemy.make_url("sqlite://"), "is for SQLite"),
        ({"ENGINE": "django.db.backends.sqlite3", "NAME": Path("shop.db")}, "is for SQLite"),
        ({"ENGINE": "django.db.backends.oracle", "PASSWORD": SECRET}, "is for 'oracle'"),
        ({"default": {"PASSWORD": SECRET}}, "is of type dict, expected a URL"),
        (None, "is of type NoneType"),
        ("postgresql://host/shop?search_path=shop", "has the option search_path"),
        ("postgresql://host/shop?sslmode=require&ssl=disable", "expected only one"),
        ("mysql+aiomysql://host/shop?ssl=true", "has the option ssl,"),
        ({"ENGINE": "django.db.backends.mysql", "PORT": "a"}, "invalid port"),
        ({"ENGINE": "django.db.backends.mysql", "OPTIONS": {"ssl_mode": "ALWAYS"}}, "expected one of DISABLED"),
        ({"ENGINE": "django.db.backends.mysql", "OPTIONS": {"read_default_file": "a"}}, "option read_default_file"),
    ],
)
def test_relay_refuses_an_address_that_it_cannot_carry_out(address: Any, message: str) -> None:
    with pytest.raises(UsageError, match=message) as raised:
        Relay(address, "127.0.0.1:1")
    assert SECRET not in str(raised.value)


def test_mysql_password_need_not_be_utf_8() -> None:
    assert parse_database("mysql://relay:p%E9@db/shop").driver_call.keywords["password"] == b"p\xe9"


def test_mysql_password_with_any_characters(mysql: Database) -> None:
    mysql.run("create user relay identified by 'p@/密码'")
    try:
        url = mysql.url.replace("tester", "relay:p%40%2F密码").removesuffix("test")
        for address in (
            url,
            sqlalchemy.make_url(url),
            django(mysql) | {"USER": "relay", "PASSWORD": "p@/密码", "NAME": ""},
        ):
            assert query(address, "select current_user()") == (b"relay@%",)
    finally:
        mysql.run("drop user relay")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"acks": 1}, "does not allow the producer's setting acks"),
        ({"topic.request.required.acks": "0"}, "does not allow"),
        ({"default.topic.config": {"acks": 0, "sasl.password": SECRET}}, "does not allow"),
        ({"transactional.id": "a"}, "does not allow"),
        ({"delivery.report.only.error": True}, "does not allow"),
        ({"bootstrap.servers": ""}, "needs Kafka's address"),
        ({"sasl.pasword": SECRET}, "settings are invalid: .*sasl.pasword"),
    ],
)
def test_unsafe_or_invalid_producer_settings(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=message) as raised:
        Relay("host=127.0.0.1 port=1", {"bootstrap.servers": "127.0.0.1:1", **settings}).start()
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("status", "no database: give its URL"),
        ("relay --database port=1", "no Kafka: give its address"),
        ("relay --database port=1 --http 80", "--http '80' is not an address"),
        ("relay --database port=1 --producer-config /nowhere", "/nowhere"),
        ("relay --database port=1 --bootstrap-server a:1 --topic-prefix a/", "the topic prefix is 'a/'"),
        ("relay --database port=1 --bootstrap-server a:1 --poll-interval 2h", "the poll interval is 7200 s"),
    ],
)
def test_usage_errors(line: str, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "DATABASE_URL", "KAFKA_BOOTSTRAP_SERVERS":
        monkeypatch.delenv(name, raising=False)
    assert message in Commands().error("outbox", *line.split(), status=2)
