"""A key of Quorate's store.

The client sends a write again after a lost response, and the store responds with the result of the first attempt. So
the outcome is unknown only after the client's timeout, or the end of its session.
"""

from typing import Any

from quorate.optimistic.keys import Key, KeyState
from quorate.runtime.coroutines import resolved


class KvKey(Key):
    """The value of a key in Quorate's store, as bytes. A write keeps its lease and its flags.

    The version is the revision of the last change, which does not repeat when the key is created again.

    Args:
        client: A client of ``quorate.clients.kv``, blocking or for asyncio.
        key: The key.
        default: The value that is passed to ``change`` if the key is missing. The key is then created.

    Examples:
        >>> apples = optimistic.KvKey(store, "stock/apples")
        >>> optimistic.update(apples, lambda units: b"%d" % (int(units) - 1)).value
        b'9'
    """

    _kind = "the key"

    def __init__(self, client: Any, key: str | bytes, *, default: bytes | None = None) -> None:
        super().__init__(client, key, default, is_async=hasattr(client, "__aenter__"))

    async def _get(self) -> KeyState | None:
        item = await resolved(self._client.get(self._key))
        return None if item is None else KeyState(item.value, str(item.modified), item)

    async def _put(self, old: KeyState | None, value: bytes) -> KeyState | None:
        from quorate.clients.kv import errors, records

        if old is None:
            unchanged, lease = records.absent(self._key), 0
        else:
            unchanged, lease = records.modified_at(self._key, old.metadata.modified), old.metadata.lease
        try:
            committed = await resolved(self._client.commit([unchanged], [records.put(self._key, value, lease=lease)]))
        except errors.ConflictError, errors.LeaseExpiredError:  # The end of a lease deletes its keys.
            return None
        except errors.OutcomeUnknownError as error:
            raise self._unknown(error) from error
        except errors.DeadlineExceededError as error:
            if error.maybe_done:
                raise self._unknown(error) from error
            raise
        return KeyState(value, str(committed.revision))
