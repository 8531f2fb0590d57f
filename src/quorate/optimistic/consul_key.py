"""A key of Consul.

The write is a transaction with one ``cas`` operation, because ``PUT /v1/kv`` does not return the new index.

HTTP defines PUT as idempotent, so aiohttp repeats it after a lost response, and so does urllib3 with a ``Retry``. The
repeated request would mistake the first one for a concurrent write, and the change would be applied twice. The request
therefore has a body that can be sent only once.
"""

import base64
import json
from collections.abc import AsyncIterator, Iterator
from http import HTTPStatus
from typing import Any

from quorate.errors import QuorateError
from quorate.optimistic.keys import Key, KeyState
from quorate.runtime.coroutines import resolved

_REJECTIONS = frozenset(
    (
        HTTPStatus.UNAUTHORIZED,
        HTTPStatus.FORBIDDEN,
        HTTPStatus.CONFLICT,
        HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
        HTTPStatus.TOO_MANY_REQUESTS,
    )
)
"""The statuses that prove that a write had no effect.

400 is not among them, because it may be the response to a repeated request with an empty body.
"""
_STALE = "index is stale"
"""The error text that identifies a failed comparison.

Only the text can identify it, because a denied operation has the same HTTP status and Consul sends no error code.
"""


class _Body:
    """A request body that the HTTP client can read only once."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.sent = False

    def _take(self) -> bytes:
        if self.sent:
            raise QuorateError("the request failed, and the HTTP client tried to repeat it")
        self.sent = True
        return self._data


class _RequestsBody(_Body):
    def __len__(self) -> int:
        return len(self._data)

    def __iter__(self) -> Iterator[bytes]:
        yield self._take()


class _AiohttpBody(_Body):
    async def __aiter__(self) -> AsyncIterator[bytes]:
        yield self._take()


class ConsulKey(Key):
    """The value of a Consul key, as bytes. Its version is the ``ModifyIndex``. A write keeps its flags and its lock.

    Args:
        client: A ``consul.Consul`` or ``consul.aio.Consul`` of py-consul. Its token and datacenter apply.
        key: The key.
        default: The value that is passed to ``change`` if the key is missing. The key is then created.

    Examples:
        >>> from consul import Consul
        >>> client = Consul(**cluster.registry.py_consul_config())
        >>> guests = optimistic.ConsulKey(client, "guests", default=b"alice")
        >>> optimistic.update(guests, lambda names: names + b",bob").value
        b'alice,bob'
    """

    _kind = "the Consul key"
    _value_types = (bytes, str)

    def __init__(self, client: Any, key: str, *, default: bytes | None = None) -> None:
        is_async = any(base.__module__ == "consul.aio" for base in type(client.http).__mro__)
        super().__init__(client, key, default, is_async=is_async)
        # Never use a stale read, because it could contradict a version that the caller has seen.
        self._consistency = "default" if client.consistency == "stale" else client.consistency

    async def _get(self) -> KeyState | None:
        _, found = await resolved(self._client.kv.get(self._key, consistency=self._consistency))
        return None if found is None else _state(found["Value"], found)

    async def _put(self, old: KeyState | None, value: bytes | str) -> KeyState | None:
        transaction = self._transaction(old, value)
        body = _AiohttpBody(transaction) if self.is_async else _RequestsBody(transaction)
        try:
            response = await resolved(self._send(body))
        except Exception as error:
            if not body.sent:
                raise
            raise self._unknown(error) from error
        return self._written(value, response)

    def _transaction(self, old: KeyState | None, value: bytes | str) -> bytes:
        index, flags = (0, 0) if old is None else (old.metadata["ModifyIndex"], old.metadata["Flags"])
        encoded = base64.b64encode(_bytes(value)).decode()
        operation = {"Verb": "cas", "Key": self._key, "Value": encoded, "Index": index, "Flags": flags}
        return json.dumps([{"KV": operation}]).encode()

    def _send(self, body: _Body) -> Any:
        client = self._client
        parameters = [("dc", client.dc)] if client.dc else []
        headers = client.prepare_headers()
        return client.http.put(lambda response: response, "/v1/txn", params=parameters, data=body, headers=headers)

    def _written(self, value: bytes | str, response: Any) -> KeyState | None:
        if response.code == HTTPStatus.OK:
            return _state(value, json.loads(response.body)["Results"][0]["KV"])
        if response.code == HTTPStatus.CONFLICT and _STALE in response.body:
            return None
        reason = f"status {response.code}: {response.body.strip()}"
        if response.code in _REJECTIONS:
            raise QuorateError(f"{self}: the write was rejected with {reason}")
        raise self._unknown(reason)


def _bytes(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else value


def _state(value: bytes | str | None, fields: dict[str, Any]) -> KeyState:
    return KeyState(_bytes(value or b""), str(fields["ModifyIndex"]), fields)
