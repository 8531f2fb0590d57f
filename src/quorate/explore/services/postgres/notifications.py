"""Receives the notifications that the application sends with NOTIFY or ``pg_notify``.

The server stores no notification, and a client can only listen on channels that it names. So the search reads the
channels from the statements and the functions, and listens before a statement reaches the server. It then gets exactly
the notifications that were committed.

If an app of the scenario listens on a channel, the work that the notification starts is compared instead. A job queue
that also polls may lose such a notification without harm.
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
from quorate.explore.services.store import StoreError
from quorate.faults.protocols.sql_request import SqlRequest

_NAME: Final = r"""(?: "(?P<quoted>[^"]+)" | (?P<plain>[\w$]+) )"""
_LISTEN: Final = re.compile(rf"\blisten \s* {_NAME}", re.IGNORECASE | re.VERBOSE)
_NOTIFY: Final = re.compile(
    rf"""\bnotify \b \s* {_NAME} \s* (?:[,;]|$)
    | \bpg_notify \s* \( \s* (?: (?: '(?P<literal>[^']+)' | \$(?P<parameter>\d+) ) (?:::\w+)? \s* , )?""",
    re.IGNORECASE | re.VERBOSE,
)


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
        self._wanted: set[str] = set()
        self._listened: set[str] = set()
        self._received_by_apps: set[str] = set()
        self._opaque_functions: set[str] = set()
        """The functions that compute the names of their channels."""
        self._opaque_senders: set[str] = set()
        self._notifications: list[psycopg.Notify] = []

    @property
    def gaps(self) -> dict[str, str]:
        if self._received_by_apps:  # These are presumably the computed channels.
            return {}
        return {
            sender: f"The notifications of {sender}, because the name of their channel is computed on the server."
            for sender in sorted(self._opaque_senders)
        }

    def learn_functions(self, functions: Iterable[tuple[str, str]]) -> None:
        for name, source in functions:
            channels = set(_channels(_NOTIFY, source, []))
            self._wanted.update(filter(None, channels))
            if None in channels:
                self._opaque_functions.add(name)

    def observe(self, request: SqlRequest) -> None:
        """Listen on the channels of an app's request, which the server has yet to see."""
        self._opaque_senders |= self._opaque_functions.intersection(request.names.get("function", ()))
        may_name_channel = any(
            statement.command in ("LISTEN", "NOTIFY", "DO") or "pg_notify" in statement.calls
            for statement in request.statements
        )
        for execution in request.capture.executions if may_name_channel and request.capture else ():
            sql, parameters = execution.statement.sql.decode(errors="replace"), values.parameters(execution)
            if "LISTEN" in request.also:
                self._received_by_apps.update(filter(None, _channels(_LISTEN, sql, parameters)))
            channels = set(_channels(_NOTIFY, sql, parameters))
            self._wanted.update(filter(None, channels))
            if None in channels:
                self._opaque_senders.add(request.statement)
        if request.write:
            with suppress(psycopg.OperationalError):  # The server is restarting, so the request fails too.
                self._listen()

    def _listen(self) -> None:
        for channel in self._wanted - self._listened - self._received_by_apps:
            if self._connection is None:
                self._connection = psycopg.connect(self._url, autocommit=True, hostaddr="")
                self._connection.add_notify_handler(self._notifications.append)
            self._connection.execute(SQL("LISTEN {}").format(Identifier(channel)))
            self._listened.add(channel)

    def take(self) -> list[DataEntry]:
        """Return the notifications since the previous call."""
        if self._connection:
            try:
                self._connection.execute("SELECT")  # The server sends all pending notifications before it responds.
            except psycopg.Error as error:
                self.close()
                raise StoreError(f"cannot read the notifications of PostgreSQL: {error}") from error
        taken = [each for each in self._notifications if each.channel not in self._received_by_apps]
        self._notifications.clear()
        return [publication(each.channel, each.payload) for each in taken]

    def close(self) -> None:
        connection, self._connection, self._listened = self._connection, None, set()
        if connection:
            connection.close()
