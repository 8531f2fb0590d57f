"""``quorate logs``: prints the logs of the members of ``quorate up``, also after the cluster has stopped."""

import argparse
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence

from quorate.cli import output, running_cluster
from quorate.cluster import discovery
from quorate.cluster.data_dir import log_files, recorded_members
from quorate.cluster.services import ALIASES
from quorate.errors import UsageError

_BLOCK = 1 << 16


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "names",
        metavar="NAME",
        nargs="*",
        help="a service (kafka), a member (kafka/2), or up for a detached supervisor (default: all)",
    )
    parser.add_argument("-f", "--follow", action="store_true", help="keep printing new lines, until Ctrl-C")
    parser.add_argument("-n", "--tail", metavar="N", type=int, help="start with the last N lines of each log")
    running_cluster.add_argument(parser)
    output.add_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Print the logs one after another, and return 0. If there are several, each line starts with its member's name."""
    if arguments.tail is not None and arguments.tail < 0:
        raise UsageError(f"--tail: expected 0 or more lines, found {arguments.tail}")
    folder = discovery.find_folder(arguments.data_dir)
    by_container = {container: member for member, container in recorded_members(folder).items() if container}
    paths = _select(log_files(folder), [by_container.get(name, name) for name in arguments.names])
    width = max(map(len, paths), default=0)
    logs = {name: _Log(path, arguments.tail) for name, path in paths.items()}
    try:
        while True:
            for name, log in logs.items():
                prefix = f"{name:{width}} | ".encode() if len(logs) > 1 else b""
                for line in log.new_lines(arguments.follow):
                    if arguments.json:
                        output.print_json({"member": name, **output.bytes_fields("line", line)})
                    else:
                        output.print_value(prefix + line, b"\n")
            sys.stdout.flush()
            if not arguments.follow:
                return 0
            time.sleep(0.1)
    except BrokenPipeError:
        # The reader has exited. Keep the interpreter from flushing again at shutdown.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0


def _select(paths: Mapping[str, str], names: Sequence[str]) -> Mapping[str, str]:
    selected: dict[str, str] = {}
    for name in names:
        service, separator, number = name.partition("/")
        selector = ALIASES.get(service, service) + separator + number
        found = {member: path for member, path in paths.items() if selector in (member, member.partition("/")[0])}
        if not found:
            raise UsageError(f"there is no log of {name!r}, expected a service or one of {', '.join(paths)}")
        selected |= found
    return selected or paths


class _Log:
    """A position in a log file, which may be missing, or be truncated while it is followed."""

    def __init__(self, path: str, tail: int | None) -> None:
        self._path = path
        self._offset = _tail_offset(path, tail) if tail is not None and os.path.exists(path) else 0

    def new_lines(self, whole: bool) -> Iterator[bytes]:
        """Yield the lines since the last call. With ``whole``, an unfinished last line is left for the next call."""
        if not os.path.exists(self._path):
            return
        with open(self._path, "rb") as file:
            if self._offset > os.fstat(file.fileno()).st_size:
                self._offset = 0
            file.seek(self._offset)
            for line in file:
                if whole and not line.endswith(b"\n"):
                    return
                self._offset += len(line)
                yield line.removesuffix(b"\n")


def _tail_offset(path: str, lines: int) -> int:
    """Return the offset of the last ``lines`` lines of a file, which is read backwards."""
    with open(path, "rb") as file:
        size = file.seek(0, os.SEEK_END)
        if not lines:
            return size
        # The last byte belongs to the last line, even if it is a newline.
        for end in range(size - 1, 0, -_BLOCK):
            start = file.seek(max(0, end - _BLOCK))
            block = file.read(end - start)
            at = len(block)
            while (at := block.rfind(b"\n", 0, at)) >= 0:
                lines -= 1
                if not lines:
                    return start + at + 1
    return 0
