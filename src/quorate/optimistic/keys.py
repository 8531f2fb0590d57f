"""The base class of the resources that are one key of a store with a conditional write."""

from abc import abstractmethod
from typing import Any, ClassVar, NamedTuple

from quorate.errors import UsageError
from quorate.optimistic.core import Apply, Resource, Steps, Versioned
from quorate.optimistic.errors import ConflictError, MissingValueError, OutcomeUnknownError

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

    def read(self) -> Steps[Versioned[Any]]:
        found = yield from self._get()
        return self._versioned(found)

    def attempt(self, apply: Apply[Any]) -> Steps[Versioned[Any]]:
        old = yield from self._get()
        value = yield apply(self._versioned(old))
        if not isinstance(value, self._value_types):
            expected = " or ".join(kind.__name__ for kind in self._value_types)
            raise UsageError(f"change returned {type(value).__name__} for {self}, expected {expected}")
        new = yield from self._put(old, value)
        if new is None:
            raise ConflictError(f"{self} has changed since it was read")
        return Versioned(new.value, new.version)

    @abstractmethod
    def _get(self) -> Steps[KeyState | None]:
        """Return the key's state, or None if it is missing."""

    @abstractmethod
    def _put(self, old: KeyState | None, value: Any) -> Steps[KeyState | None]:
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
