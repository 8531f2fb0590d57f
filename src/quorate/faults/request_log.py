"""The requests that the application has sent to a test cluster.

Each member appends to its own file in the supervisor's private directory: one line of JSON when a request arrives, and
one before its response leaves. So a client never has a response that the log lacks, even if the member crashes.
"""

import json
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from json.encoder import encode_basestring_ascii as quoted
from typing import Any, Final, NamedTuple

from quorate.common.time_units import SECOND

NO_RESPONSE: Final = "no response"

_PREFIX: Final = "requests-"
_OLDER: Final = ".older"
_FILE_BYTES: Final = 2 << 20
"""The size at which a log file is rotated, which is about 12,000 requests. One older file is kept."""
_NAMES_MAX: Final = 100
_NAME_LENGTH_MAX: Final = 1000
_NAMES_SHOWN: Final = 3


class LoggedRequest(NamedTuple):
    """A request of the application. ``str`` gives one readable line."""

    time: float
    """The time of its arrival, in seconds since the Unix epoch."""
    service: str
    """The service, as rules name it."""
    member: str
    """The member that received it, as ``service/number``."""
    pid: int
    """The process that sent it, or 0 if that is unknown."""
    client: str
    """The name that the client has given itself, if any."""
    operation: str
    """The operation, as rules name it."""
    names: Mapping[str, Sequence[str]]
    """Its topics, paths or keys, by selector. At most 100 of each are kept, with at most 1,000 characters."""
    write: bool
    """Whether the request can change stored data."""
    outcome: str
    """The result that the client got: "" for success, the name of an error, or "no response"."""
    fault: str
    """The action of the rule that fired for this request, or "" if none did."""

    def __str__(self) -> str:
        words = [self.service, self.operation]
        for selector, names in self.names.items():
            more = f",+{len(names) - _NAMES_SHOWN}" if len(names) > _NAMES_SHOWN else ""
            words.append(f"{selector}={','.join(names[:_NAMES_SHOWN])}{more}")
        words += [f"client={self.client}"] if self.client else []
        words += ["->", self.outcome or "ok", *([f"[fault: {self.fault}]"] if self.fault else [])]
        return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in " ".join(words))


def path_of(folder: str, member: str) -> str:
    """Return the path of the file to which a member, such as ``kafka/1``, appends."""
    return os.path.join(folder, _PREFIX + member.replace("/", "@"))


class LogWriter:
    """Appends to one member's log file. If the file cannot be written, the requests are served without a log.

    Logging slows down every request, so the lines are formatted by hand, which is much faster than ``json.dumps``.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._descriptor = -1
        self._size = 0
        self._lines: list[str] = []
        self._last_number = time.time_ns() // 1000
        """Numbering starts from the current time, so that a restarted member does not reuse numbers."""

    def arrived(
        self, service: str, pid: int, client: str, operation: str, names: Mapping[str, Sequence[str]], write: bool
    ) -> int:
        """Note a request, and return its number."""
        self._last_number += 1
        selectors = []
        for selector, some in names.items():
            if some:
                selectors.append(f'"{selector}":[{_listed(some)}]')
        self._lines.append(
            f'[{self._last_number},{time.time_ns()},"{service}",{pid},{quoted(client[:_NAME_LENGTH_MAX])},'
            f"{quoted(operation)},{{{','.join(selectors)}}},{'true' if write else 'false'}]\n"
        )
        return self._last_number

    def update(self, number: int, outcome: str, fault: str) -> None:
        """Log the outcome of the request with this number. The number 0 means that the request is not logged."""
        if number:
            self._lines.append(f'[{number},{quoted(outcome)},"{fault}"]\n')

    def flush(self) -> None:
        if not self._lines:
            return
        data, self._lines = "".join(self._lines).encode(), []
        try:
            if self._descriptor < 0:
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
                self._size = os.fstat(self._descriptor).st_size
            self._size += os.write(self._descriptor, data)
            if self._size >= _FILE_BYTES:
                os.close(self._descriptor)
                self._descriptor = -1
                os.replace(self._path, self._path + _OLDER)
        except OSError:
            return


def _listed(names: Sequence[str]) -> str:
    """Return the names that are kept, as the items of a JSON array."""
    if len(names) == 1:
        return quoted(names[0][:_NAME_LENGTH_MAX])
    return ",".join([quoted(name[:_NAME_LENGTH_MAX]) for name in names[:_NAMES_MAX]])


def _rows(path: str) -> list[list[Any]]:
    """Return the rows in a member's log files. Rows may appear twice if the log is rotated during the read."""
    rows: list[list[Any]] = []
    for each in (path, path + _OLDER):
        found = []
        with suppress(FileNotFoundError), open(each, encoding="ascii") as file:
            for line in file:
                with suppress(ValueError):  # The line is still being written, or the disk was full.
                    found.append(json.loads(line))
        rows[:0] = found
    return rows


def read(folder: str, members: Sequence[str], since: Mapping[str, float]) -> list[LoggedRequest]:
    """Return the members' requests in order of arrival. ``since`` maps a service to the earliest time to include."""
    requests: dict[tuple[str, int], LoggedRequest] = {}
    for member in members:
        for number, *row in _rows(path_of(folder, member)):
            key = member, number
            if len(row) > 2:
                arrival, service = row[0] / float(SECOND), row[1]
                if arrival >= since.get(service, 0):
                    requests[key] = LoggedRequest._make((arrival, service, member, *row[2:], NO_RESPONSE, ""))
            elif key in requests:
                requests[key] = requests[key]._replace(outcome=row[0], fault=row[1])
    return sorted(requests.values(), key=lambda request: request.time)
