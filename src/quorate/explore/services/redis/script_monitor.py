"""Receives the messages that Lua scripts and functions publish, which never pass a proxy.

MONITOR shows each command that a script runs. A subscription would be simpler, but PUBLISH counts it in its reply.
"""

import re
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from io import BufferedReader
from typing import Final

from quorate.common.address import split_host_port
from quorate.explore.common.data import DataEntry
from quorate.explore.services import messages
from quorate.servers.sentinel.protocol import resp
from quorate.servers.sentinel.protocol.split_args import words

_TIMEOUT: Final = 30.0
_PUBLICATION: Final = re.compile(rb'\+[\d.]+ \[\d+ lua\] "s?publish" (.*)', re.IGNORECASE)


class ScriptMonitor:
    """One connection, whose methods block because a script must not overtake MONITOR.

    ``login`` has the AUTH command, if the server needs it.
    """

    def __init__(self, address: str, login: Sequence[tuple[str, ...]]) -> None:
        self.error = ""
        """The reason why some messages may have been missed."""
        self._address = address
        self._login = login
        self._connection: tuple[socket.socket, BufferedReader] | None = None
        self._is_suspended = False
        self._messages: list[DataEntry] = []

    def start(self) -> None:
        """Begin to watch, unless that has happened."""
        if self._connection or self._is_suspended or self.error:
            return
        try:
            server = socket.create_connection(split_host_port(self._address), _TIMEOUT)
        except OSError as error:
            self.error = str(error)
            return
        self._connection = server, server.makefile("rb")
        for command in (*self._login, ("MONITOR",)):
            self._call(command, b"+OK\r\n")

    def take(self) -> list[DataEntry]:
        """Return the messages since the previous call."""
        self._call(("PING",), b"+PONG\r\n")
        taken, self._messages = self._messages, []
        return taken

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Do not watch during the block, in which the server would queue up a line for each key of a large seed."""
        self.close()
        self._is_suspended = True
        try:
            yield
        finally:
            self._is_suspended = False

    def close(self) -> None:
        for part in self._connection or ():
            part.close()
        self._connection = None

    def _call(self, command: tuple[str, ...], reply: bytes) -> None:
        if self._connection is None:
            return
        server, lines = self._connection
        try:
            server.sendall(resp.command(*command))
            while (line := lines.readline()) != reply:
                if not line.startswith(b"+"):
                    raise ConnectionError(resp.to_text(line[1:]).strip() or "the server has closed the connection")
                found = _PUBLICATION.match(line)
                if found:
                    channel, message = map(resp.to_bulk, words(found[1].decode()))
                    self._messages.append(messages.publication(channel, message, is_signal=True))
        except OSError as error:
            self.error = str(error)
            self.close()
