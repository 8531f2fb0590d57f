"""Locks that several clients may hold at once, in the form of ``consul lock -n`` and of Consul's client for Go.

The key ``<name>/.lock`` says who has a place, as JSON: ``{"Limit": 2, "Holders": {"<session>": true}}``. It is changed by compare-and-set. Each client that has
one or wants one also has the key ``<name>/<session>``, which goes with its session: so a place is free again when its holder has died.
"""

import base64
import json
from typing import Any, Final, NamedTuple

from quorate.registry.client.errors import RequestRejectedError
from quorate.registry.client.http import Response, Transport
from quorate.registry.client.locks import Lock

FLAGS: Final = 0xE0F69A2BAA414DE0
"""On each key that belongs to a lock of this form."""
_WAIT_SECONDS: Final = 30.0


class _State(NamedTuple):
    seen: int
    """The index, for a blocking read."""
    modified: int
    """Of the common key, 0 if there is none."""
    limit: int
    """0 if there is none."""
    holders: tuple[str, ...]
    """Sessions that live."""
    values: dict[str, str]
    """Of all who have a place or want one, by session."""


class Semaphore(Lock):
    """One of ``limit`` places."""

    _behavior = "delete"

    def __init__(self, transport: Transport, name: str, limit: int, ttl: float, seconds: float, value: str) -> None:
        super().__init__(transport, name, ttl, seconds, value)
        self._limit = limit
        self._seen = 0

    async def _read_state(self, index: int = 0, **query: object) -> _State:
        """Raises Refused if the lock is of another form."""
        query = {"recurse": "", **({"index": index} if index else {}), **query}
        return _state(
            self.name, await self._request("GET", f"{self.folder}/", query, wait=_WAIT_SECONDS if index else 0)
        )

    async def _write(self, state: _State, holders: tuple[str, ...]) -> bool:
        """False if somebody else was faster."""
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
    """The values of a lock's holders, whatever its form. Raises Unreachable, Refused, UsageError."""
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
    """Raises Refused."""
    entries = [] if response.missing else response.json()
    common = next((entry for entry in entries if entry["Key"].endswith("/.lock")), None)
    values = {entry["Session"]: _text(entry) for entry in entries if entry.get("Session")}
    if common is None:
        return _State(response.index, 0, 0, (), values)
    if common["Flags"] != FLAGS:
        raise RequestRejectedError(409, f"lock {name}: it is one that a single client can hold")
    found = json.loads(_text(common))
    living = tuple(holder for holder in found["Holders"] or {} if holder in values)
    return _State(response.index, common["ModifyIndex"], found["Limit"], living, values)
