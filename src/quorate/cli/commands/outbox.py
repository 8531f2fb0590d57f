"""``quorate outbox``: runs a relay, and shows and repairs an outbox's backlog.

The exit status of ``status`` is 1 if an event fails, or is older than ``--max-age``.
"""

import argparse
import os
import pkgutil
import sys
from collections.abc import Callable

from quorate.cli import duration, logs, output
from quorate.common import properties
from quorate.common.address import is_host_port, split_host_port
from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.outbox import Backlog, PendingEvent, Relay, Status, celery_sender, ddl, django_sender
from quorate.outbox.backlog import MAX_AGE
from quorate.outbox.dialects import DIALECTS
from quorate.outbox.relay import POLL_INTERVAL, TOPIC_PREFIX
from quorate.runtime.disk.secret_files import hide_arguments


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = argparse.ArgumentParser(add_help=False)
    where.add_argument(
        "--database",
        metavar="URL",
        default=os.environ.get("DATABASE_URL"),
        help="postgresql://…, mysql://… or mariadb://…; for TLS, add ?sslmode=verify-full&sslrootcert=FILE for "
        "PostgreSQL, or ?ssl_ca=FILE for the others (default: $DATABASE_URL)",
    )
    common = argparse.ArgumentParser(add_help=False, parents=[where])
    output.add_argument(common)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    tables = actions.add_parser("ddl", help="print the SQL that creates the tables of the outbox and the inbox")
    tables.add_argument("dialect", metavar="DATABASE", choices=DIALECTS, help=", ".join(DIALECTS))
    relay = actions.add_parser("relay", parents=[where], help="send the events and tasks, until it is stopped")
    relay.add_argument(
        "--bootstrap-server",
        metavar="HOST:PORT,…",
        help="Kafka's address (default: that in --producer-config, or else $KAFKA_BOOTSTRAP_SERVERS)",
    )
    relay.add_argument(
        "--producer-config", metavar="FILE", help="a properties file with librdkafka's settings, such as TLS and SASL"
    )
    relay.add_argument(
        "--topic-prefix",
        metavar="TEXT",
        default=TOPIC_PREFIX,
        help="the start of each topic's name, before the aggregate type (default: %(default)s)",
    )
    senders = relay.add_mutually_exclusive_group()
    senders.add_argument("--celery", metavar="MODULE:APP", help="send tasks to the broker of this Celery application")
    senders.add_argument(
        "--django-tasks", action="store_true", help="enqueue Django's tasks, with $DJANGO_SETTINGS_MODULE"
    )
    senders.add_argument(
        "--send", metavar="MODULE:FUNCTION", help="call this function for each task, and without Kafka for each event"
    )
    relay.add_argument(
        "--poll-interval",
        metavar="DURATION",
        default=f"{POLL_INTERVAL / SECOND:g}s",
        help="the time between two queries of an idle outbox (default: %(default)s)",
    )
    relay.add_argument("--http", metavar="HOST:PORT", help="the address for /metrics and /health (default: none)")
    logs.add_argument(relay)
    status = actions.add_parser("status", parents=[common], help="show the backlog, its age, and the events that fail")
    for action in relay, status:
        action.add_argument(
            "--max-age",
            metavar="DURATION",
            default=f"{MAX_AGE / SECOND:g}s",
            help="the outbox is unhealthy while an event is older than this (default: %(default)s)",
        )
    discard = actions.add_parser("discard", parents=[common], help="delete failing events, and so unblock their keys")
    discard.add_argument("ids", metavar="ID", nargs="+", help="an event's id, as `status` shows it")


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return its exit status. Raises UsageError or DatabaseError."""
    if arguments.action == "ddl":
        sys.stdout.write("\n".join(f"{statement};\n" for statement in ddl(arguments.dialect)))
        return 0
    if not arguments.database:
        raise UsageError("no database: give its URL with --database or in $DATABASE_URL")
    hide_arguments([arguments.database])
    backlog = Backlog(arguments.database)
    if arguments.action == "discard":
        count = backlog.discard(arguments.ids)
        output.print_result(arguments, f"discarded {count} event{'' if count == 1 else 's'}", {"discarded": count})
        return 0
    max_age = duration.seconds("--max-age", arguments.max_age)
    if arguments.action == "relay":
        return _relay(arguments, backlog, max_age)
    status = backlog.status()
    _print_status(status, arguments.json)
    return int(status.failing > 0 or status.age > max_age)


def _relay(arguments: argparse.Namespace, backlog: Backlog, max_age: float) -> int:
    if arguments.http is not None and not is_host_port(arguments.http):
        raise UsageError(f"--http {arguments.http!r} is not an address, expected HOST:PORT")
    settings = {"bootstrap.servers": os.environ.get("KAFKA_BOOTSTRAP_SERVERS", "")}
    if file := arguments.producer_config:
        settings |= {one.key: one.value for one in properties.parse(properties.read(file), file)}
    settings["bootstrap.servers"] = arguments.bootstrap_server or settings["bootstrap.servers"]
    send = _sender(arguments)
    kafka = settings if settings["bootstrap.servers"] else None
    if kafka is None and (send is None or arguments.producer_config):
        raise UsageError(
            "no Kafka: give its address with --bootstrap-server or in $KAFKA_BOOTSTRAP_SERVERS; "
            "for tasks, pass --celery or --django-tasks"
        )
    interval = duration.seconds("--poll-interval", arguments.poll_interval)
    relay = Relay(arguments.database, kafka, send=send, topic_prefix=arguments.topic_prefix, poll_interval=interval)
    logs.configure(arguments.log_level, None)
    from quorate.node import outbox

    return outbox.run(relay, backlog, max_age, None if arguments.http is None else split_host_port(arguments.http))


def _sender(arguments: argparse.Namespace) -> Callable[[PendingEvent], object] | None:
    """Import the application's code from the current directory, as ``celery`` and ``manage.py`` do."""
    name = arguments.celery or arguments.send
    if not (name or arguments.django_tasks):
        return None
    sys.path.insert(0, os.getcwd())
    if arguments.django_tasks:
        if not os.environ.get("DJANGO_SETTINGS_MODULE"):
            raise UsageError("--django-tasks needs the name of the settings in $DJANGO_SETTINGS_MODULE")
        with importing("django", "--django-tasks"):
            import django
        django.setup()
        return django_sender()
    try:
        found = pkgutil.resolve_name(name)
    except (AttributeError, ImportError, ValueError) as error:
        raise UsageError(f"cannot import {name}: {error}") from error
    return celery_sender(found) if arguments.celery else found


def _print_status(status: Status, as_json: bool) -> None:
    if as_json:
        output.print_json({**status._asdict(), "failing_events": [one._asdict() for one in status.failing_events]})
        return
    age = f", the oldest for {status.age:.1f} s" if status.pending else ""
    output.print_text(
        f"pending  {status.pending}{age}\nfailing  {status.failing}\nrelay    {status.relay or 'none is publishing'}\n"
    )
    if status.failing_events:
        output.print_text("\n")
        output.print_table(
            ("id", "aggregate type", "aggregate id", "type", "bytes", "age", "error"),
            [(*event[:5], f"{event.age:.0f} s", event.error) for event in status.failing_events],
        )
        output.print_text("\nThe relay keeps trying. Remove the cause, or run `quorate outbox discard ID`.\n")
