"""Asks a running process for its stacks.

The calls block for some milliseconds, and that is intended: the proxies pass no statement in the meantime.
"""

import json
import os
import re
import signal
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.explore.stacks.frames import RawFrame, Stack, Statement, Thread
from quorate.runtime.process.syscalls import process_status, read_procfs

_HOOK: Final = Path(__file__).with_name("hook")
_NODE_HOOK: Final = Path(__file__).with_name("node") / "hook.cjs"
_TIMEOUT: Final = 2.0
_ATTACH_INTERVAL: Final = 0.005
_JAVA_FRAME: Final = re.compile(r"^\tat ([\w.$]+)\.([\w$<>]+)\((?:[^/)\n]*/)*([^:)\n]*):?(\d*)\)", re.MULTILINE)
_CAUGHT_SIGNALS: Final = 31
"""The index of ``sigcatch`` in the result of ``process_status``."""


def with_hook(environment: Mapping[str, str], folder: Path) -> dict[str, str]:
    """Return an environment in which each process of Python or Node.js serves its stacks on a socket in ``folder``."""
    path = os.pathsep.join(filter(None, [str(_HOOK), environment.get("PYTHONPATH", "")]))
    options = f"--require {json.dumps(str(_NODE_HOOK), ensure_ascii=False)} {environment.get('NODE_OPTIONS', '')}"
    return {**environment, "PYTHONPATH": path, "NODE_OPTIONS": options.strip(), "QUORATE_STACKS": str(folder)}


def stacks_of(pid: int, folder: Path) -> list[Stack]:
    """Return the stacks of a process, or none if it is neither Python nor a JVM. Raises OSError."""
    if _is_hotspot(pid):
        return _java_stacks(pid)
    with suppress(FileNotFoundError, ConnectionRefusedError):
        return _python_stacks(pid, _ask(folder / str(pid), b""))
    return []


def node_stacks_of(pid: int, folder: Path, statement: Statement) -> list[Stack]:
    """Return the stacks of the calls that may have sent a statement, if the process is Node.js. Raises OSError."""
    try:
        answer = _ask(folder / f"{pid}.node", json.dumps(statement._asdict()).encode() + b"\n")
    except FileNotFoundError, ConnectionRefusedError:
        return []
    return [
        Stack(Thread(pid, pid), tuple(RawFrame(_node_module(file), file, line, name) for file, line, name in rows))
        for rows in json.loads(answer or "[]")
    ]


def _node_module(file: str) -> str:
    return file.rpartition("/node_modules/")[2] if "/node_modules/" in file else ""


def remove_attach_socket(pid: int) -> None:
    """Remove the socket that a JVM leaves behind if it is killed."""
    with suppress(OSError):
        _attach_socket(pid).unlink()


def _ask(path: Path, question: bytes) -> str:
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(_TIMEOUT)
        client.connect(str(path))
        if question:
            client.sendall(question)
        return b"".join(iter(lambda: client.recv(1 << 16), b"")).decode(errors="replace")


def _python_stacks(pid: int, text: str) -> list[Stack]:
    stacks = []
    for block in filter(None, text.split("\n\n")):
        header, *lines = block.split("\n")
        thread, *descriptor = map(int, header.split())
        rows = [fields for fields in (line.split("\t") for line in lines) if len(fields) == len(RawFrame._fields)]
        frames = tuple(RawFrame(module, file, int(line), function) for module, file, line, function in rows)
        stacks.append(Stack(Thread(pid, thread), frames, *descriptor))
    return stacks


def _is_hotspot(pid: int) -> bool:
    """Return whether a process is a JVM that SIGQUIT does not harm. OpenJ9 would write a file into the project."""
    if read_procfs(f"{pid}/comm").strip() != "java":
        return False
    if _attach_socket(pid).exists():
        return True
    status, maps = process_status(str(pid)), read_procfs(f"{pid}/maps")
    catches_quit = bool(status and int(status[_CAUGHT_SIGNALS]) & 1 << (signal.SIGQUIT - 1))
    return catches_quit and "libjvm.so" in maps and "libj9" not in maps


def _attach_socket(pid: int) -> Path:
    return Path(f"/tmp/.java_pid{pid}")  # HotSpot ignores TMPDIR.


def _java_stacks(pid: int) -> list[Stack]:
    """Get a thread dump as jcmd does, but without starting another JVM."""
    if not _attach_socket(pid).exists():
        _start_attach_listener(pid)
    dump = _ask(_attach_socket(pid), b"1\0threaddump\0\0\0\0")
    stacks = []
    for block in dump.split("\n\n"):
        if thread := re.search(r"\bnid=(0x[0-9a-f]+|\d+)", block):
            rows = _JAVA_FRAME.findall(block)
            frames = tuple(RawFrame(owner, file, int(line or 0), method) for owner, method, file, line in rows)
            stacks.append(Stack(Thread(pid, int(thread[1], 0)), frames))
    return stacks


def _start_attach_listener(pid: int) -> None:
    trigger = Path(f"/tmp/.attach_pid{pid}")
    trigger.touch(exist_ok=False)
    try:
        os.kill(pid, signal.SIGQUIT)
        deadline = time.monotonic() + _TIMEOUT
        while not _attach_socket(pid).exists() and time.monotonic() < deadline:
            time.sleep(_ATTACH_INTERVAL)
    finally:
        trigger.unlink()
