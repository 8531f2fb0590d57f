"""``quorate lock``: runs a command while holding a lock, so that only one instance runs across all hosts.

The exit status is that of the command, or 128 plus the number of the signal that ended it. It is 1 if the lock was not
acquired in time or was lost, and 2 for a usage error.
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

from quorate.cli import duration, interrupts
from quorate.cli.commands.registry import client_options, connection_arguments
from quorate.clients.registry.aio import Client
from quorate.clients.registry.errors import RegistryError
from quorate.clients.registry.locks import Lock
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.runtime.process import pdeathsig

GRACE: Final = 5 * SECOND
"""The time from SIGTERM to SIGKILL after the lock is lost.

The store's lock delay, during which no client can acquire a lost lock, is longer than this.
"""
_SIGNALLED: Final = 128
_LOCK_HELD_ENVIRONMENT: Final = {"CONSUL_LOCK_HELD": "true"}
"""Added to the command's environment, for scripts written for ``consul lock``."""
_TOKEN: Final = "QUORATE_LOCK_TOKEN"
"""The environment variable that passes the lock's fencing token to the command."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The command gets the lock's fencing token in $QUORATE_LOCK_TOKEN. If the lock is lost, the command gets "
        "SIGTERM, and SIGKILL 5 s later."
    )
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
        help="minimum time that the lock stays held if this program crashes (default: %(default)s)",
    )
    parser.add_argument(
        "--limit",
        type=int,
        default=1,
        metavar="N",
        help="number of commands that may run at once; all must use the same limit (default: %(default)s)",
    )
    parser.add_argument("name", metavar="NAME", help="the lock's name; `consul lock NAME` uses the same lock")
    parser.add_argument("words", metavar="COMMAND", nargs=argparse.REMAINDER, help="the command and its arguments")


def run(arguments: argparse.Namespace) -> int:
    """Run the command under the lock, and return its exit status. Raises UsageError or QuorateError."""
    words = arguments.words[1:] if arguments.words[:1] == ["--"] else arguments.words
    if not words:
        raise UsageError("a command to run is missing (see quorate lock --help)")
    if shutil.which(words[0]) is None:
        raise UsageError(f"{words[0]}: there is no such command")
    address, options = client_options(arguments)
    client = Client(address, **options)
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
                sys.stderr.write(f"quorate: lock {name} stays held until its session ends: {error}\n")

    def _on_signal(self, number: signal.Signals) -> None:
        self._signal = number
        if self._child is None:
            assert self._waiting is not None
            self._waiting.cancel()
        elif number != signal.SIGINT or not interrupts.in_foreground():
            self._child.send_signal(number)

    async def _run(self, lock: Lock) -> int:
        """Run the command, and return its exit status. Raises QuorateError if the lock is lost."""
        child = self._child = self._start(lock.token)
        ended = asyncio.create_task(asyncio.to_thread(child.wait))
        lost = asyncio.create_task(lock.lost.wait())
        await asyncio.wait((ended, lost), return_when=asyncio.FIRST_COMPLETED)
        if ended.done():
            lost.cancel()
            status = ended.result()
            return status if status >= 0 else _SIGNALLED - status
        child.terminate()
        if not (await asyncio.wait((ended,), timeout=GRACE / SECOND))[0]:
            child.kill()
            await ended
        raise QuorateError(f"lock {lock.name} was lost, and the command was terminated")

    def _start(self, token: int) -> subprocess.Popen[bytes]:
        # The command must die with this process, which alone can detect the loss of the lock.
        dying = pdeathsig.die_with_parent(signal.SIGTERM)
        token_variable = {_TOKEN: str(token)} if token else {}
        return subprocess.Popen(
            self._words, env={**os.environ, **_LOCK_HELD_ENVIRONMENT, **token_variable}, preexec_fn=dying
        )


async def _report_holders(client: Client, name: str) -> None:
    """Show the lock's holders on the terminal, if the lock is not acquired quickly."""
    if not sys.stderr.isatty():
        return
    await asyncio.sleep(1.0)
    with contextlib.suppress(QuorateError):
        holders = await client.holders(name)
        if holders:
            sys.stderr.write(f"quorate: waiting for lock {name}, held by {', '.join(holders)}\n")
