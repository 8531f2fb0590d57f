"""Receives the notifications that the application sends with NOTIFY or ``pg_notify``.

The server stores no notification, and a client can only listen on channels that it names. So the search reads the
channels from the statements, functions and rules, and listens before a statement reaches the server. It then gets
exactly the notifications that were committed. A channel's name may also be computed, so on the search's own servers
``pg_notify`` is replaced with a function that also sends a copy of each notification to one known channel.

Job queues notify from triggers, on computed channels, or on channels on which an app listens. They also poll, so such a
notification is only a ``SIGNAL``.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import psycopg
from psycopg.sql import SQL, Identifier

from quorate.explore.common.data import DataEntry
from quorate.explore.services.messages import publication
from quorate.explore.services.postgres import values
from quorate.explore.services.postgres.tables import Cursor
from quorate.explore.services.schema import OWN_SCHEMA
from quorate.explore.services.store import StoreError
from quorate.faults.protocols.sql_request import SqlRequest

_NAME: Final = r"""(?: "(?P<quoted>[^"]+)" | (?P<plain>[\w$]+) )"""
_LISTEN: Final = re.compile(rf"\blisten \s* {_NAME}", re.IGNORECASE | re.VERBOSE)
_NOTIFY: Final = re.compile(
    rf"""\bnotify \b \s* {_NAME} \s* (?:[,;]|$)
    | \bpg_notify \s* \( \s* (?: (?: '(?P<literal>[^']+)' | \$(?P<parameter>\d+) ) (?:::\w+)? \s* , )?""",
    re.IGNORECASE | re.VERBOSE,
)
_DYNAMIC_NOTIFY: Final = re.compile(
    r"""\bexecute \s* (?:format \s* \( \s*)? '\s* notify \b""", re.IGNORECASE | re.VERBOSE
)
_COPIES: Final = OWN_SCHEMA
"""The channel of the copies. A copy's payload has the length of its channel's name, a space, that name and its text."""
_ORIGINAL: Final = f"{OWN_SCHEMA}_notify"
_SEND_COPIES: Final = f"""
    DO $$ BEGIN IF to_regproc('pg_catalog.{_ORIGINAL}') IS NULL THEN
        ALTER FUNCTION pg_catalog.pg_notify RENAME TO {_ORIGINAL};
        CREATE FUNCTION pg_catalog.pg_notify(text, text) RETURNS void LANGUAGE sql AS '
            SELECT {_ORIGINAL}($1, $2);
            SELECT {_ORIGINAL}(''{_COPIES}'', concat(
                length($1), '' '', $1, CASE WHEN octet_length($2) < 7900 THEN $2 ELSE md5($2) END
            ))';
        CREATE SCHEMA {_ORIGINAL};
        DROP SCHEMA {_ORIGINAL};
    END IF; END $$
"""
"""A payload has less than 8,000 bytes. The change of a schema makes all sessions forget their plans."""


def _channels(pattern: re.Pattern[str], sql: str, parameters: list[str | bytes]) -> Iterator[str | None]:
    """Yield the channel of each match, or None if it is computed."""
    for found in pattern.finditer(sql):
        groups = found.groupdict()
        if groups.get("parameter") and 0 < int(groups["parameter"]) <= len(parameters):
            yield str(parameters[int(groups["parameter"]) - 1])
        elif groups["plain"]:
            yield groups["plain"].lower()
        else:
            yield groups["quoted"] or groups.get("literal")


class Listener:
    """The notifications of one database. Its methods block, because a statement must not overtake a LISTEN."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connection: psycopg.Connection[tuple[object, ...]] | None = None
        self._gets_copies = False
        self._wanted: set[str] = set()
        self._listened: set[str] = set()
        self._named_by_apps: set[str] = set()
        """The channels that are named in a statement of an app, or in a function other than a trigger."""
        self._received_by_apps: set[str] = set()
        self._computing_senders: set[str] = set()
        """The functions and statements that compute a channel's name for ``pg_notify``."""
        self._hidden_senders: set[str] = set()
        """Those that compute it in a way that sends no copy."""
        self._notifications: list[tuple[str, str]] = []

    @property
    def gaps(self) -> dict[str, str]:
        return {
            sender: f"The notifications of {sender}, because the name of their channel is computed on the server."
            for sender in sorted(self._hidden_senders | (set() if self._gets_copies else self._computing_senders))
        }

    async def request_copies(self, cursor: Cursor) -> None:
        """Replace ``pg_notify``. Never call this method for an upstream server."""
        if not self._gets_copies:
            await cursor.execute(_SEND_COPIES)
            self._gets_copies = True

    def learn_notifiers(self, notifiers: Iterable[tuple[str, str, bool, bool]]) -> None:
        """Learn the rows of ``catalog.NOTIFIERS``."""
        for name, source, is_trigger, is_bound in notifiers:
            channels = self._learn(name, source.replace(_ORIGINAL, "pg_notify"), [], is_bound=is_bound)
            self._named_by_apps.update(() if is_trigger else channels)

    def _learn(self, sender: str, sql: str, parameters: list[str | bytes], *, is_bound: bool = False) -> set[str]:
        """Prepare for the notifications of some SQL, and return the channels that it names."""
        channels = list(_channels(_NOTIFY, sql, parameters))
        named = set(filter(None, channels))
        self._wanted |= named
        if None in channels:
            self._wanted.add(_COPIES)
            (self._hidden_senders if is_bound else self._computing_senders).add(sender)
        if _DYNAMIC_NOTIFY.search(sql):
            self._hidden_senders.add(sender)
        return named

    def observe(self, request: SqlRequest) -> None:
        """Listen on the channels of an app's request, which the server has yet to see."""
        may_name_channel = any(
            statement.command in ("LISTEN", "NOTIFY", "DO") or "pg_notify" in statement.calls
            for statement in request.statements
        )
        for execution in request.capture.executions if may_name_channel and request.capture else ():
            sql, parameters = execution.statement.sql.decode(errors="replace"), values.parameters(execution)
            if "LISTEN" in request.also:
                self._received_by_apps.update(filter(None, _channels(_LISTEN, sql, parameters)))
            self._named_by_apps |= self._learn(request.statement, sql, parameters)
        if request.write:
            with suppress(psycopg.OperationalError):  # The server is restarting, so the request fails too.
                self._listen()

    def _listen(self) -> None:
        for channel in self._wanted - self._listened:
            if self._connection is None:
                self._connection = psycopg.connect(self._url, autocommit=True, hostaddr="")
                self._connection.add_notify_handler(self._receive)
            self._connection.execute(SQL("LISTEN {}").format(Identifier(channel)))
            self._listened.add(channel)

    def _receive(self, notification: psycopg.Notify) -> None:
        channel, payload = notification.channel, notification.payload
        if channel == _COPIES:
            length, _, text = payload.partition(" ")
            channel, payload = text[: int(length)], text[int(length) :]
            if channel in self._listened:
                return
        self._notifications.append((channel, payload))

    def take(self) -> list[DataEntry]:
        """Return the notifications since the previous call."""
        if self._connection:
            try:
                self._connection.execute("SELECT")  # The server sends all pending notifications before it responds.
            except psycopg.Error as error:
                self.close()
                raise StoreError(f"cannot read the notifications of PostgreSQL: {error}") from error
        taken, self._notifications = self._notifications, []
        for_others = self._named_by_apps - self._received_by_apps
        return [publication(channel, payload, is_signal=channel not in for_others) for channel, payload in taken]

    def close(self) -> None:
        connection, self._connection, self._listened = self._connection, None, set()
        if connection:
            connection.close()
