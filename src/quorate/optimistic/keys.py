"""The base class of the resources that are one key of a store with a conditional write."""

from abc import abstractmethod
from collections.abc import Callable
from typing import Any, ClassVar, NamedTuple

from quorate.errors import UsageError
from quorate.optimistic.core import Resource, Versioned
from quorate.optimistic.errors import ConflictError, MissingValueError, OutcomeUnknownError
from quorate.optimistic.retry import Retry
from quorate.optimistic.versions import compare
from quorate.sql.current import note_commit

_MISSING_VERSION = "0"
"""The version of a default value."""


class KeyState(NamedTuple):
    """A stored value. ``metadata`` is what its store needs for the next write."""

    value: Any
    version: str
    metadata: Any = None


class Key(Resource[Any]):
    """A key, which an update creates if it is missing and has a default."""

    _kind: ClassVar[str]
    _value_types: ClassVar[tuple[type, ...]] = (bytes,)

    def __init__(self, client: Any, key: Any, default: object, *, is_async: bool) -> None:
        self.is_async = is_async
        self._client = client
        self._key = key
        self._default = default

    def __str__(self) -> str:
        return f"{self._kind} {self._key!r}"

    async def _read(self) -> Versioned[Any]:
        found = await self._get()
        return self._versioned(found)

    async def _update(self, change: Callable[[Any], Any], version: str | None, retry: Retry | None) -> Versioned[Any]:
        return await self._repeat(lambda: self._attempt(change, version), retry)

    async def _attempt(self, change: Callable[[Any], Any], version: str | None) -> Versioned[Any]:
        old = await self._get()
        current = self._versioned(old)
        compare(current.version, version, self)
        value = await self._apply(change, current.value)
        if not isinstance(value, self._value_types):
            expected = " or ".join(kind.__name__ for kind in self._value_types)
            raise UsageError(f"change returned {type(value).__name__} for {self}, expected {expected}")
        is_undone = False
        note_commit(self, lambda: not is_undone)
        try:
            if (new := await self._put(old, value)) is None:
                raise ConflictError(f"{self} has changed since it was read")
        except Exception as error:
            is_undone = not isinstance(error, OutcomeUnknownError)
            raise
        return Versioned(new.value, new.version)

    @abstractmethod
    async def _get(self) -> KeyState | None:
        """Return the key's state, or None if it is missing."""

    @abstractmethod
    async def _put(self, old: KeyState | None, value: Any) -> KeyState | None:
        """Write if the key is still as ``_get`` found it. Return the new state, or None after a conflict."""

    def _versioned(self, found: KeyState | None) -> Versioned[Any]:
        if found is not None:
            return Versioned(found.value, found.version)
        if self._default is None:
            raise MissingValueError(f"{self} does not exist, and has no default")
        return Versioned(self._default, _MISSING_VERSION)

    def _unknown(self, reason: Exception | str) -> OutcomeUnknownError:
        shown = str(reason) or type(reason).__name__
        return OutcomeUnknownError(f"the write to {self} may or may not have been applied: {shown}")
