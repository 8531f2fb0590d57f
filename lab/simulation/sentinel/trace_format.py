"""Formats RESP for the trace: the commands of sentinels, servers and writers, and their replies."""

import re
from collections.abc import Iterator
from typing import Final

from lab.simulation.engine.trace_format import Formatters, StreamFormatter
from quorate.servers.sentinel.protocol.resp import ReplyParser, Value

_TEXT_MAX: Final = 160
_ID: Final = re.compile(r"\b([0-9a-f]{6})[0-9a-f]{34}\b")
"""A run id or a replication id. Only its start is shown."""
_SNAPSHOT: Final = re.compile(rb"(\+FULLRESYNC [^\r]*\r\n)\$(\d+)\r\n")
_ROLE: Final = re.compile(rb"^role:\w+", re.MULTILINE)
_HELLO: Final = re.compile(r"(__sentinel__:hello) \S+,(\d+),[^,]+,([^,]+),(\d+),(\d+)")


class _RespReader:
    def __init__(self, toward_server: bool) -> None:
        self._toward_server = toward_server
        self._parser = ReplyParser()
        self._replicating = False
        """True once the server sends its replication stream, which consists of commands."""
        self._line = b""
        self._snapshot_left = 0

    def read(self, data: bytes) -> Iterator[str]:
        """Parse line by line, because a snapshot lacks the final CRLF of a bulk string and must be skipped."""
        self._line += data
        while True:
            if left := self._snapshot_left:
                self._snapshot_left, self._line = max(left - len(self._line), 0), self._line[left:]
                yield "snapshot"
            if snapshot := _SNAPSHOT.match(self._line):
                line, self._line, self._snapshot_left = snapshot[1], self._line[snapshot.end() :], int(snapshot[2])
            elif b"\r\n" in self._line and not self._line.startswith(b"+FULLRESYNC"):
                line, end, self._line = self._line.partition(b"\r\n")
                line += end
            else:
                return
            self._replicating |= line.startswith((b"+FULLRESYNC", b"+CONTINUE"))
            yield from map(self._describe, self._parser.feed(line))

    def _describe(self, value: Value) -> str:
        if isinstance(value, list) and (self._toward_server or self._replicating or value[:1] == [b"message"]):
            text = _HELLO.sub(r"\1 epoch \2, master \3:\4 of epoch \5", " ".join(map(_text, value)))
        else:
            text = _text(value) if isinstance(value, str) else f"reply {_text(value)}"
        return _ID.sub(r"\1", text)[:_TEXT_MAX]


def _text(value: Value) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_text, value))}]"
    if isinstance(value, bytes):
        if role := _ROLE.search(value):
            return f"INFO {role[0].decode()}"
        return value.decode() if value.isascii() and value.decode().isprintable() else f"({len(value)} bytes)"
    return "nil" if value is None else str(value)


def resp_formatters() -> Formatters:
    return StreamFormatter(_RespReader(True).read), StreamFormatter(_RespReader(False).read)
