"""``quorate lock``: runs a command while it holds a lock, so that the command runs once at a time on all hosts.

Exit status: that of the command (128 and the signal's number if a signal ended it), 1 if the lock was not free in time or was lost, 2 for a mistake.
"""

import argparse
import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from typing import Final

from quorate.cli import duration
from quorate.cli.commands.registry import address_of, connection_arguments, token_of
from quorate.cli.tls import context
from quorate.errors import QuorateError, UsageError
from quorate.registry.client.aio import Client
from quorate.registry.client.errors import RegistryError
from quorate.registry.client.locks import Lock
from quorate.runtime.process import pdeathsig

GRACE_SECONDS: Final = 5.0
"""For a command that is told to end because its lock is lost. The store keeps a lost lock closed for longer."""
_NOTIFY_AFTER_SECONDS: Final = 1.0
_SIGNALLED: Final = 128
_HELD: Final = {"CONSUL_LOCK_HELD": "true"}
"""In the command's environment, as scripts for `consul lock` know it."""
_TOKEN: Final = "QUORATE_LOCK_TOKEN"
"""There, too: the lock's fencing token."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    connection_arguments(parser)
    parser.add_argument(
        "--wait",
        default="",
        metavar="TIME",
        help="give up after this time, such as 30s (default: wait until it is free)",
    )
    parser.add_argument(
        "--ttl",
        default="15s",
        metavar="TIME",
        help="how long the lock outlives a crash of this program, at least (default: %(default)s)",
    )
    parser.add_argument(
        "--limit",
        type=int,
        default=1,
        metavar="N",
        help="so many commands may run at once, all with the same limit (default: %(default)s)",
    )
    parser.add_argument("name", metavar="NAME", help="of the lock; `consul lock NAME` excludes it as well")
    parser.add_argument("words", metavar="COMMAND", nargs=argparse.REMAINDER, help="the command and its arguments")


def run(arguments: argparse.Namespace) -> int:
    """Raises UsageError, QuorateError."""
    words = arguments.words[1:] if arguments.words[:1] == ["--"] else arguments.words
    if not words:
        raise UsageError("a command to run is missing (see quorate lock --help)")
    if shutil.which(words[0]) is None:
        raise UsageError(f"{words[0]}: there is no such command")
    client = Client(address_of(arguments), timeout=arguments.timeout, tls=context(arguments), token=token_of(arguments))
    wait = duration.seconds("--wait", arguments.wait) or None
    ttl = duration.seconds("--ttl", arguments.ttl)
    return asyncio.run(_Run(words, arguments.limit).under(client, arguments.name, ttl, wait))


class _Run:
    """One command, started once the lock is held."""

    def __init__(self, words: list[str], limit: int) -> None:
        self._words = words
        self._limit = limit
        self._child: subprocess.Popen[bytes] | None = None
        self._waiting: asyncio.Task[Lock] | None = None
        self._signal = 0

    async def under(self, client: Client, name: str, ttl: float, wait: float | None) -> int:
        loop = asyncio.get_running_loop()
        self._waiting = asyncio.create_task(client.lock(name, limit=self._limit, ttl=ttl, wait=wait))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is not signal.SIG_IGN:
                loop.add_signal_handler(number, self._on_signal, number)
        reporter = asyncio.create_task(_report_holders(client, name))
        try:
            lock = await self._waiting
        except asyncio.CancelledError:
            return _SIGNALLED + self._signal
        finally:
            reporter.cancel()
        try:
            if self._signal:
                return _SIGNALLED + self._signal
            return await self._run(lock)
        finally:
            try:
                await lock.release()
            except RegistryError as error:
                sys.stderr.write(f"quorate: lock {name} stays closed until its session ends: {error}\n")

    def _on_signal(self, number: signal.Signals) -> None:
        self._signal = number
        if self._child is None:
            assert self._waiting is not None
            self._waiting.cancel()
        elif number != signal.SIGINT or not _in_foreground():
            self._child.send_signal(number)

    async def _run(self, lock: Lock) -> int:
        """Raises QuorateError if the lock is lost."""
        child = self._child = self._start(lock.token)
        ended = asyncio.create_task(asyncio.to_thread(child.wait))
        lost = asyncio.create_task(lock.lost.wait())
        await asyncio.wait((ended, lost), return_when=asyncio.FIRST_COMPLETED)
        if ended.done():
            lost.cancel()
            status = ended.result()
            return status if status >= 0 else _SIGNALLED - status
        child.terminate()
        if not (await asyncio.wait((ended,), timeout=GRACE_SECONDS))[0]:
            child.kill()
            await ended
        raise QuorateError(f"lock {lock.name} was lost, and the command was ended")

    def _start(self, token: int) -> subprocess.Popen[bytes]:
        # without this program nobody would notice that the lock is lost
        dying = pdeathsig.die_with_parent(signal.SIGTERM)
        token_variable = {_TOKEN: str(token)} if token else {}
        return subprocess.Popen(self._words, env={**os.environ, **_HELD, **token_variable}, preexec_fn=dying)


async def _report_holders(client: Client, name: str) -> None:
    """Tell a person who has the lock, if it is not free at once."""
    if not sys.stderr.isatty():
        return
    await asyncio.sleep(_NOTIFY_AFTER_SECONDS)
    with contextlib.suppress(QuorateError):
        holders = await client.holders(name)
        if holders:
            sys.stderr.write(f"quorate: waiting for lock {name}, held by {', '.join(holders)}\n")


def _in_foreground() -> bool:
    """Whether Ctrl-C on the terminal reaches the command without us."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    finally:
        os.close(terminal)
