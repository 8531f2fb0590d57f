"""A consumer on Django's ORM. Each payload names what its first attempt does. Arguments: URL, Kafka and topic."""

import os
import signal
import sys
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import django
import pymysql
import pytest
from django.conf import settings
from django.db import DatabaseError, close_old_connections, connection, models, transaction

from quorate import outbox
from quorate.errors import UsageError


def main(address: str, kafka: str, topic: str) -> None:
    pymysql.install_as_MySQLdb()
    url, vendor = urlsplit(address), "postgresql" if address.startswith("postgresql") else "mysql"
    login = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
    settings.configure(DATABASES={"default": {"ENGINE": f"django.db.backends.{vendor}", **login}})
    django.setup()
    seen = set()

    class Effect(models.Model):  # type: ignore[misc]
        name: Any = models.CharField(max_length=50)

        class Meta:
            app_label, db_table = "shop", "effects"

    def handle(database: Any, event: outbox.Event) -> None:
        effect = Effect(name=(event.value or b"").decode())
        effect.save()
        if event.id in seen:
            return
        seen.add(event.id)
        match effect.name:
            case "swallow":
                with suppress(DatabaseError):
                    effect.save(force_insert=True)
            case "commit":
                database.commit()
            case "close":
                close_old_connections()
            case "disconnect":
                kill = "kill connection_id()" if vendor == "mysql" else "select pg_terminate_backend(pg_backend_pid())"
                database.cursor().execute(kill)
            case "sigterm":
                os.kill(os.getpid(), signal.SIGTERM)

    consumer = outbox.Consumer(connection, kafka, group=topic, topics=[topic], handler=handle, attempts=1)
    with transaction.atomic(), pytest.raises(UsageError, match="in a transaction"):
        consumer.run()
    consumer.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
