"""A string key of Redis or Valkey.

Redis has no versions, so a script compares the value itself. ``WATCH`` would hold a connection while the change runs,
and is silently lost when the client reconnects.

The script is sent directly on a connection of the pool. The client's ``Retry`` would send it again after a lost
response, and the second run would mistake the first one for a concurrent write.
"""

import functools
import hashlib
import inspect
import sys
from typing import Any

from quorate.errors import UsageError
from quorate.optimistic.keys import Key, KeyState
from quorate.runtime.coroutines import resolved

_REPLACE = b"""if redis.call('GET', KEYS[1]) ~= ARGV[2] then return false end
return redis.call('SET', KEYS[1], ARGV[1], 'KEEPTTL')"""


class RedisKey(Key):
    """A string key of Redis 6 or later, or of Valkey. A write keeps its TTL.

    The version is a hash of the value, so a key that returns to an earlier value has its earlier version. The client
    must be allowed to run ``EVAL``.

    Args:
        client: A blocking or asyncio client of redis-py or valkey-py. It may come from ``Sentinel.master_for``.
        key: The key.
        default: The value that is passed to ``change`` if the key is missing. The key is then created.

    Raises:
        UsageError: The client is a pipeline, or a client of Redis Cluster.

    Examples:
        >>> from redis import Redis
        >>> guests = optimistic.RedisKey(Redis.from_url(cluster.redis.url), "guests", default=b"alice")
        >>> optimistic.update(guests, lambda names: names + b",bob").value
        b'alice,bob'
    """

    _kind = "the Redis key"
    _value_types = (bytes, str, int, float)

    def __init__(self, client: Any, key: str | bytes, *, default: bytes | str | None = None) -> None:
        if hasattr(client, "command_stack") or not hasattr(client, "connection_pool"):
            raise UsageError(
                f"RedisKey got a {type(client).__name__}, expected the client of one Redis or Valkey server"
            )
        super().__init__(client, key, default, is_async=hasattr(client, "__aenter__"))
        self._pool = client.connection_pool
        self._encoder = self._pool.get_encoder()

    async def _get(self) -> KeyState | None:
        value = await resolved(self._client.get(self._key))
        return None if value is None else self._state(value)

    async def _put(self, old: KeyState | None, value: Any) -> KeyState | None:
        new, handled = self._state(value), sys.exception()
        connection = await resolved(self._pool.get_connection(*_pool_arguments(type(self._pool).get_connection)))
        try:
            await resolved(connection.send_command(*self._command(old, new)))
            written = await resolved(connection.read_response())
        except Exception as error:
            if _is_rejection(error, handled):
                raise
            raise self._unknown(error) from error
        finally:
            await resolved(self._pool.release(connection))
        return new if written else None

    def _state(self, value: Any) -> KeyState:
        data = self._encoder.encode(value)
        return KeyState(self._encoder.decode(data), hashlib.blake2b(data, digest_size=16).hexdigest())

    def _command(self, old: KeyState | None, new: KeyState) -> tuple[object, ...]:
        if old is None:
            return "SET", self._key, new.value, "NX"
        return "EVAL", _REPLACE, 1, self._key, new.value, old.value


@functools.cache
def _pool_arguments(get_connection: Any) -> tuple[str, ...]:
    """Return the arguments for a pool's ``get_connection``.

    valkey-py requires a command name, whereas redis-py 5.3 deprecates that argument.
    """
    name = inspect.signature(get_connection).parameters.get("command_name")
    return ("EVAL",) if name is not None and name.default is name.empty else ()


def _is_rejection(error: Exception, handled: BaseException | None) -> bool:
    """Return True if the server responded with an error. ``handled`` is an exception that the caller is handling."""
    # A connection from Sentinel turns the response of a demoted master into a ConnectionError.
    demoted = error.__context__ is not handled and _has_base(error.__context__, "ReadOnlyError")
    return demoted or _has_base(error, "ResponseError")


def _has_base(error: BaseException | None, name: str) -> bool:
    """Like ``isinstance``, but by class name, because redis-py and valkey-py each have their own classes."""
    return any(base.__name__ == name for base in type(error).__mro__)
