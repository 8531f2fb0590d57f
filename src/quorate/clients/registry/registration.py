"""Keeps an instance registered while its program runs, with heartbeats in the background."""

import asyncio
import contextlib
import logging
import os
from collections.abc import Mapping
from typing import Any, Final

from quorate.clients.registry.errors import RegistryError, RequestRejectedError
from quorate.clients.registry.http import Transport, escaped, require_registry
from quorate.clients.registry.records import PASSING, STATUSES
from quorate.errors import UsageError

log = logging.getLogger(__name__)

_HEARTBEATS_PER_TTL: Final = 3


class Registration:
    """A registered instance, as returned by ``Client.register``. ``id`` is its service ID.

    Args:
        transport: The client's connection to the members.
        definition: The body for ``/v1/agent/service/register``, with a TTL check.
        ttl: The time to live of that check, in seconds.
        seconds: The time limit of a request.
    """

    def __init__(self, transport: Transport, definition: Mapping[str, Any], ttl: float, seconds: float) -> None:
        self.id: str = definition["ID"]
        self._transport = transport
        self._definition = definition
        self._ttl = ttl
        self._seconds = seconds
        self._state = {"Status": PASSING, "Output": ""}
        self._process = os.getpid()
        self._task: asyncio.Task[None] | None = None

    @property
    def ended(self) -> bool:
        """Whether the instance has been deregistered."""
        return self._task is None

    async def start(self) -> None:
        """Register the instance and start the heartbeats. Raises UnreachableError, RequestRejectedError."""
        await self._register(self._seconds)
        # A repeated registration keeps the old status, so a heartbeat must set it.
        await self._heartbeat(self._seconds)
        self._task = asyncio.create_task(self._send_heartbeats())

    async def report(self, status: str, output: str = "") -> None:
        """Set the status that this and all later heartbeats report.

        Args:
            status: "passing", "warning" or "critical".
            output: The reason, which becomes the check's output.

        Raises:
            UsageError: The status is invalid.
            UnreachableError: No member responded in time.
            RequestRejectedError: A member rejected the request.
        """
        if status not in STATUSES:
            raise UsageError(f"status {status!r}, expected one of {', '.join(STATUSES)}")
        self._state = {"Status": status, "Output": output}
        await self._heartbeat(self._seconds)

    async def deregister(self) -> None:
        """Deregister the instance. If this raises UnreachableError, the instance turns critical after its TTL."""
        task, self._task = self._task, None
        # After a fork, the instance still belongs to the parent.
        if task is None or os.getpid() != self._process:
            return
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        await self._transport.request("PUT", f"/v1/agent/service/deregister/{escaped(self.id)}", seconds=self._seconds)

    async def __aenter__(self) -> Registration:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.deregister()

    async def _register(self, seconds: float) -> None:
        check = {**self._definition["Check"], "Status": self._state["Status"]}
        definition = {**self._definition, "Check": check}
        require_registry(
            await self._transport.request("PUT", "/v1/agent/service/register", body=definition, seconds=seconds)
        )

    async def _heartbeat(self, seconds: float) -> None:
        path = f"/v1/agent/check/update/{escaped('service:' + self.id)}"
        try:
            response = await self._transport.request("PUT", path, body=self._state, seconds=seconds)
            known = not response.missing
        except RequestRejectedError as error:
            # Consul responds to an unknown check with a generic 500.
            if error.status < 500:
                raise
            known = False
        if not known:
            log.warning("instance %s is no longer registered: registering it again", self.id)
            await self._register(seconds)

    async def _send_heartbeats(self) -> None:
        pause = self._ttl / _HEARTBEATS_PER_TTL
        while True:
            await asyncio.sleep(pause)
            try:
                await self._heartbeat(pause)
            except RegistryError as error:
                log.warning("heartbeat of instance %s: %s", self.id, error)
