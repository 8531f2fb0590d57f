"""Locks that several clients can hold at once, compatible with ``consul lock -n`` and Consul's Go client.

The key ``<name>/.lock`` lists the holders as JSON, ``{"Limit": 2, "Holders": {"<session>": true}}``, and is changed by
compare-and-set. Each holder or waiter also has the contender key ``<name>/<session>``, which is deleted with its
session. A slot therefore becomes free when its holder dies.
"""

import base64
import json
from typing import Any, Final, NamedTuple

from quorate.clients.registry.errors import RequestRejectedError
from quorate.clients.registry.http import Response, Transport
from quorate.clients.registry.locks import Lock
from quorate.common.time_units import SECOND
from quorate.servers.registry.timings import QUERY_WAIT

FLAGS: Final = 0xE0F69A2BAA414DE0
"""The flags that mark a key as part of a semaphore (``SemaphoreFlagValue`` in Consul's Go client)."""


class _State(NamedTuple):
    seen: int
    """The index for the next blocking query."""
    modified: int
    """The ModifyIndex of the ``.lock`` key, or 0 if it does not exist."""
    limit: int
    """The limit in the ``.lock`` key, or 0 if it does not exist."""
    holders: tuple[str, ...]
    """The holders whose sessions are alive."""
    values: dict[str, str]
    """The values of all holders and waiters, by session."""


class Semaphore(Lock):
    """A lock with ``limit`` slots, of which this client holds one.

    Args:
        transport: The client's connection to the members.
        name: The lock's name, which is a key prefix.
        limit: The number of clients that may hold the lock at once.
        ttl: The time to live of the lock's session, in seconds.
        seconds: The time limit of a request.
        value: The value that ``holders`` returns for this client, or "" for the host name and PID.
    """

    _behavior = "delete"

    def __init__(self, transport: Transport, name: str, limit: int, ttl: float, seconds: float, value: str) -> None:
        super().__init__(transport, name, ttl, seconds, value)
        self._limit = limit
        self._seen = 0

    async def _read_state(self, index: int = 0, **query: object) -> _State:
        """Read the semaphore's keys. Raises RequestRejectedError if they belong to an exclusive lock."""
        query = {"recurse": "", **({"index": index} if index else {}), **query}
        return _state(
            self.name, await self._request("GET", f"{self.folder}/", query, wait=QUERY_WAIT / SECOND if index else 0)
        )

    async def _write(self, state: _State, holders: tuple[str, ...]) -> bool:
        """Write the holders with compare-and-set. Return False after a conflict."""
        content = json.dumps({"Limit": self._limit, "Holders": dict.fromkeys(holders, True)}).encode()
        response = await self._request("PUT", self._path, {"cas": state.modified, "flags": FLAGS}, content)
        return response.json() is True

    async def _try_acquire(self) -> bool:
        if not self._session or self.lost.is_set():
            await self._begin_session()
            mine = f"{self.folder}/{self._session}"
            await self._request("PUT", mine, {"acquire": self._session, "flags": FLAGS}, self._value)
        state = await self._read_state()
        if state.limit not in (0, self._limit):
            raise RequestRejectedError(409, f"lock {self.name}: its limit is {state.limit}, not {self._limit}")
        self._seen = state.seen
        return len(state.holders) < self._limit and await self._write(state, (*state.holders, self._session))

    async def _wait_until_free(self) -> None:
        if not self.lost.is_set():
            await self._read_state(self._seen)

    async def _release(self, session: str) -> None:
        while session in (state := await self._read_state()).holders:
            if await self._write(state, tuple(holder for holder in state.holders if holder != session)):
                break
        await self._request("DELETE", f"{self.folder}/{session}")
        await self._request("PUT", f"/v1/session/destroy/{session}")
        state = await self._read_state()
        if state.modified and not state.values:
            await self._request("DELETE", self._path, {"cas": state.modified})

    async def _holds(self, index: int) -> tuple[bool, int]:
        state = await self._read_state(index, consistent="")
        return self._session in state.holders, state.seen


async def holders(transport: Transport, name: str, seconds: float) -> list[str]:
    """Return the values of the holders of a lock or semaphore. Raises RegistryError or UsageError."""
    lock = Lock(transport, name, 0.0, seconds)
    response = await transport.request("GET", f"{lock.folder}/", {"recurse": ""}, seconds=seconds)
    found = {entry["Key"].rpartition("/")[2]: entry for entry in ([] if response.missing else response.json())}
    common = found.get(".lock")
    if common is None:
        return []
    if common["Flags"] != FLAGS:
        return [_text(common)] if common.get("Session") else []
    state = _state(name, response)
    return sorted(state.values[holder] for holder in state.holders)


def _text(entry: dict[str, Any]) -> str:
    return base64.b64decode(entry["Value"] or "").decode("utf-8", "replace")


def _state(name: str, response: Response) -> _State:
    """Parse the semaphore's keys. Raises RequestRejectedError if they belong to an exclusive lock."""
    entries = [] if response.missing else response.json()
    common = next((entry for entry in entries if entry["Key"].endswith("/.lock")), None)
    values = {entry["Session"]: _text(entry) for entry in entries if entry.get("Session")}
    if common is None:
        return _State(response.index, 0, 0, (), values)
    if common["Flags"] != FLAGS:
        raise RequestRejectedError(
            409, f"lock {name}: it is an exclusive lock for a single client, expected a semaphore"
        )
    found = json.loads(_text(common))
    live_holders = tuple(holder for holder in found["Holders"] or {} if holder in values)
    return _State(response.index, common["ModifyIndex"], found["Limit"], live_holders, values)
