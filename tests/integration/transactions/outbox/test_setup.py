"""The ways to create the tables, and the errors for wrong URLs and settings."""

from pathlib import Path
from typing import Any

import pytest
from alembic import command
from alembic.config import Config
from tests.support.commands import Commands
from tests.support.outboxes import Database

from quorate.errors import UsageError
from quorate.outbox import Backlog, DatabaseError, Relay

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
        ("mysql://user:1?{}=a@host/shop", 2),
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
    assert error.startswith("the database's URL " if status == 2 else "the outbox's database: ")
    assert SECRET not in error


def test_mysql_password_with_any_characters(mysql: Database) -> None:
    mysql.run("create user relay identified by 'p@/密码'")
    try:
        with pytest.raises(DatabaseError, match="No database selected"):  # The login has succeeded.
            Backlog(mysql.url.replace("tester", "relay:p%40%2F密码").removesuffix("test")).status()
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
        ("retry --database port=1", "retry needs either the ids of events or --all"),
        ("discard --database port=1 --all 1", "discard needs either"),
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
