"""The transactional outbox and the inbox, for PostgreSQL, MySQL or MariaDB. See docs/fix/outbox.md.

Example::

    from quorate import outbox

    with connection.transaction():
        connection.execute("insert into orders values (17, 'apples')")
        outbox.add(connection, "order", 17, "created", {"item": "apples"})

``events`` and ``inbox``
    Write into the caller's transaction, through ``quorate.sql``.
``tasks``
    Stores the tasks of Celery and Django as events, and sends them.
``relay``
    Reads events from the database (``table``), and sends them to their ``destinations``: Kafka (``publisher``) or a
    function (``caller``). Its logic is in ``core``.
``consumer``
    Applies each event once, with the inbox.
``backlog``
    The operator's view of the table.
``dialects``
    The tables, and the SQL that differs between the databases.
"""

from quorate.outbox.backlog import Backlog, FailingEvent, Status
from quorate.outbox.caller import PendingEvent
from quorate.outbox.connections import NoTransactionError
from quorate.outbox.consumer.event import Event
from quorate.outbox.consumer.loop import AsyncConsumer, Consumer
from quorate.outbox.dialects import ddl
from quorate.outbox.events import aadd, add
from quorate.outbox.inbox import Inbox
from quorate.outbox.relay import Relay
from quorate.outbox.table import DatabaseError
from quorate.outbox.tasks import adelay, celery_sender, delay, django_sender

__all__ = [
    "AsyncConsumer",
    "Backlog",
    "Consumer",
    "DatabaseError",
    "Event",
    "FailingEvent",
    "Inbox",
    "NoTransactionError",
    "PendingEvent",
    "Relay",
    "Status",
    "aadd",
    "add",
    "adelay",
    "celery_sender",
    "ddl",
    "delay",
    "django_sender",
]
