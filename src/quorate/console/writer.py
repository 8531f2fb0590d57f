"""The *writer*: a test client on the Faults page that writes numbers to a service, and counts those that are lost.

The writer periodically reads its data back. A write is lost if it was acknowledged before a read-back began, and that
read-back lacks it. Each read-back reads all writes, so it also detects the loss of a write that an earlier read-back
has seen. A read-back first writes a marker, and is valid only if it finds that marker. A copy that has the marker is at
least as new as every earlier write.

A run has a time limit, which bounds its memory and its data. It deletes the data when it ends.
"""

import asyncio
import itertools
import logging
import os
import re
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.cluster.inspection.errors import AlreadyExistsError, InspectionError, NotFoundError
from quorate.common.time_units import HOUR, MILLISECOND, MINUTE, SECOND
from quorate.console.explanation import Loss, Run
from quorate.console.language import _
from quorate.console.sources import Sources
from quorate.console.writer_targets import PREFIX, Target
from quorate.errors import QuorateError

log = logging.getLogger(__name__)

_RUN_TIME: Final = 10 * MINUTE
_ENDING_TIMEOUT: Final = 1 * MINUTE
"""The time for which the last read-back and the deletion are retried."""
_READ_PAUSE: Final = 1 * SECOND
_SLOW_AFTER: Final = 500 * MILLISECOND
"""A write that takes this long counts as an outage, because some clients wait for a leader instead of failing."""
_NAME: Final = re.compile(rf"{PREFIX}(\d{{10}})-[0-9a-f]{{8}}")
_ABANDONED_AFTER: Final = 1 * HOUR
"""The age at which data is assumed to be left over from a killed console.

Newer data may belong to another console that is still running.
"""


class _Write(NamedTuple):
    value: str
    sent: float
    acknowledged: float
    server: str


class Writer:
    """One run, which starts at once. Times are in seconds since the Unix epoch.

    Attributes:
        state: "starting", "writing", "stopping" or "stopped".
        failed: The number of writes without an acknowledgement. They may or may not be stored.
        verified: The number of acknowledged writes that the last successful read-back has looked for.
        lost: The lost writes, each with the address of the first server that lacked it.
        errors: The error of each activity whose last attempt failed.
    """

    def __init__(self, kind: type[Target], mode: str, connect: Callable[[], Sources]) -> None:
        self._name = f"{PREFIX}{int(time.time())}-{os.urandom(4).hex()}"
        self._clients = connect(), connect()
        self.target = kind(self._name, mode, *self._clients)
        self.state = "starting"
        self.acknowledged: list[_Write] = []
        self.failed = self.verified = 0
        self.lost: dict[_Write, str] = {}
        self.errors: dict[str, str] = {}
        self.started, self.ended = time.time(), 0.0
        self._outages: list[tuple[float, float]] = []
        self._waiting_since = 0.0
        """The start time of the first write since the last acknowledgement, or 0."""
        self._markers = itertools.count(1)
        self._until = time.monotonic() + _RUN_TIME / SECOND
        self._task = asyncio.create_task(self._run())

    @property
    def unavailable(self) -> bool:
        """Whether the latest write has failed or is slow."""
        since = self._waiting_since
        return bool(since) and ("write" in self.errors or time.time() - since >= _SLOW_AFTER / SECOND)

    @property
    def outages(self) -> list[tuple[float, float]]:
        """The start and the end of each period without acknowledgements. The current one ends now."""
        return self._outages + [(self._waiting_since, self.ended or time.time())] * self.unavailable

    def observed(self, member_at: Callable[[str], str]) -> Run:
        """Return the observations so far. ``member_at`` returns the name of the member at an address."""
        losses = []
        groups = itertools.groupby(self.acknowledged, lambda write: (write.server, self.lost.get(write)))
        for (server, lacking), writes in groups:
            if lacking is not None:
                times = [write.acknowledged for write in writes]
                losses.append(Loss(len(times), times[0], times[-1], member_at(server), member_at(lacking)))
        return Run(
            mode=self.target.mode,
            started=self.started,
            until=self.ended or time.time(),
            verified=self.verified,
            verified_until=self.acknowledged[self.verified - 1].sent if self.verified else 0.0,
            losses=losses,
            outages=self.outages,
            unavailable=self.unavailable,
        )

    def stop(self) -> None:
        """Stop writing. A last read-back and the deletion follow."""
        if self.state != "stopped":
            self.state, self._until = "stopping", 0.0

    async def close(self) -> None:
        """End the run without a last read-back."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            await self._retry("start", self._create, lambda: self._until)
            self.started = time.time()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._keep_writing())
                while time.monotonic() < self._until:
                    await asyncio.sleep(_READ_PAUSE / SECOND)
                    await self._attempt("read-back", self._read_back)
            deadline = time.monotonic() + _ENDING_TIMEOUT / SECOND
            if self.acknowledged:
                await self._retry("read-back", self._read_back, lambda: deadline)
            await self._retry("deletion", self._delete, lambda: deadline)
        except asyncio.CancelledError:
            await self._attempt("deletion", self._delete)
            raise
        except Exception:
            log.exception("the writer of %s failed", self._name)
            self.errors["run"] = _("the console's log has the reason")
        finally:
            self.state, self.ended = "stopped", self.ended or time.time()
            for clients in self._clients:
                await clients.close()

    async def _attempt(self, activity: str, action: Callable[[], Awaitable[None]]) -> bool:
        try:
            await action()
        except QuorateError as error:
            self.errors[activity] = str(error)
            return False
        self.errors.pop(activity, None)
        return True

    async def _retry(self, activity: str, action: Callable[[], Awaitable[None]], deadline: Callable[[], float]) -> None:
        while not await self._attempt(activity, action):
            if time.monotonic() >= deadline():
                return
            await asyncio.sleep(_READ_PAUSE / SECOND)

    async def _create(self) -> None:
        for name in await self.target.names():
            if (match := _NAME.fullmatch(name)) and int(match[1]) < time.time() - _ABANDONED_AFTER // SECOND:
                await self._delete(name)
        with suppress(AlreadyExistsError):  # The response to an earlier attempt was lost.
            await self.target.create()

    async def _delete(self, name: str = "") -> None:
        with suppress(NotFoundError):
            await self.target.delete(name or self._name)

    async def _keep_writing(self) -> None:
        while time.monotonic() < self._until:
            self.state, self._waiting_since = "writing", self._waiting_since or time.time()
            self.failed += not await self._attempt("write", self._write)
            await asyncio.sleep(0.1)
        self.state, self.ended = "stopping", time.time()

    async def _write(self) -> None:
        value = str(len(self.acknowledged) + self.failed + 1)
        sent = time.time()
        await self.target.write(value)
        self.acknowledged.append(_Write(value, sent, time.time(), self.target.server))
        self._outages, self._waiting_since = self.outages, 0.0

    async def _read_back(self) -> None:
        expected, marker = list(self.acknowledged), f"marker-{next(self._markers)}"
        try:
            found = await self.target.read_back(marker)
        except NotFoundError:
            await self._create()  # The target is gone, as after a reset. The next read-back counts the loss.
            raise
        if marker not in found:
            raise InspectionError(_("the response came from a member that is behind"))
        self.verified = len(expected)
        self.lost = {one: self.lost.get(one, self.target.read_from) for one in expected if one.value not in found}
