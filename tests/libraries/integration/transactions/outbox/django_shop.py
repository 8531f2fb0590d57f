"""Creates the tables with a Django migration, and uses them. The arguments are the ports of PostgreSQL and MySQL."""

import importlib.util
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import django
import pymysql
from django.conf import settings
from django.core.management import call_command
from django.db import connection, connections, transaction

from quorate import outbox

MIGRATION = """
from django.db import migrations
from quorate import outbox

class Migration(migrations.Migration):
    operations = [migrations.RunSQL(outbox.ddl(name), hints={"vendor": name}) for name in ("postgresql", "mysql")]
"""


class Router:
    def allow_migrate(self, alias: str, app_label: str, **hints: Any) -> bool:
        return hints.get("vendor") in (None, connections[alias].vendor)


def write(database: Any, name: str) -> None:
    outbox.add(database, "order", 1, "created", name)
    inbox = outbox.Inbox("billing")
    assert [inbox.record(database, name) for _ in range(2)] == [True, False]


def main() -> None:
    if importlib.util.find_spec("MySQLdb") is None:
        pymysql.install_as_MySQLdb()
    Path("shop/migrations").mkdir(parents=True)
    Path("shop/migrations/__init__.py").touch()
    Path("shop/migrations/0001_outbox.py").write_text(MIGRATION)
    sys.path.insert(0, str(Path.cwd()))
    servers = {"default": ("postgresql", "postgres", "postgres"), "stock": ("mysql", "tester", "test")}
    databases = {
        alias: {"ENGINE": f"django.db.backends.{engine}", "HOST": "127.0.0.1", "PORT": port, "USER": user, "NAME": name}
        for (alias, (engine, user, name)), port in zip(servers.items(), sys.argv[1:], strict=True)
    }
    settings.configure(DATABASES=databases, INSTALLED_APPS=["shop"], DATABASE_ROUTERS=[Router()])
    django.setup()
    for alias, database in ("default", connection), ("stock", connections["stock"]):
        call_command("migrate", database=alias)
        with database.cursor() as cursor:
            cursor.execute("insert into quorate_inbox values ('billing', 'old', '2020-01-01')")
        with suppress(outbox.NoTransactionError):
            write(database, "outside")
        with suppress(KeyError), transaction.atomic(alias):
            write(database, "rolled back")
            raise KeyError
        with transaction.atomic(alias):
            write(database, "committed 100%")
            with suppress(KeyError), transaction.atomic(alias):
                write(database, "later")
                raise KeyError
            write(database, "later")
    transaction.set_autocommit(False)
    write(connection, "uncommitted")
    connection.close()


if __name__ == "__main__":
    main()
