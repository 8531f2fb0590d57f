"""Sequential specifications: the results that a register, map, queue or lock gives to one operation at a time.

A model converts operations into calls, with one list of calls for each key that can be checked independently. It also
defines how a call changes a state. States are small, hashable and immutable. Operation names are Quorate's or Jepsen's:

======== ======================= ============================= ===================================================
model    operation               value                         result
======== ======================= ============================= ===================================================
register read                                                  the value
         write                   the value
cas-     the above, and cas      [old, new]                    false if the value was different
register
kv       get (read)                                            the value, null, or {"value": v, "version": n}
         put (write, set)        the value                     {"version": n} if there are versions
         append                  the string to add at the end  {"version": n} if there are versions
         cas                     [old, new], or {"version": n  false on a mismatch;
                                 or null, "value": v}          {"version": n} if there are versions
         delete                  {"version": n} to expect one  whether the key was deleted
regis-   txn                     [["r", key, null],            the same list with the values that were read
ters                             ["w", key, value], ...]
queue    enqueue (push, offer)   the value
         dequeue (pop, poll)                                   the value, or null if the queue was empty
         drain                                                 the list of dequeued values
lock     acquire (lock)          {"owner": name}; the default  a fencing token or {"token": n} if there are any;
                                 is the process                false if the lock was held
         release (unlock)        the same                      false if the process did not hold the lock
         lost (expire): the      the same
         holder's lease ended
======== ======================= ============================= ===================================================

Other results of successful operations are ignored. A failed operation had no effect and reveals nothing. A read that
returned null found no value. With ``null_unknown`` it reveals nothing, as in Jepsen's registers. Versions increase
while a key exists, and restart after a delete.

The models ``registers``, ``queue``, ``lock`` and ``znode`` have their own modules.
"""

from collections.abc import Iterator
from typing import Any, Final

from lab.checkers.history import NEVER, History, Operation
from lab.checkers.values import ANY, Marker, freeze, show
from quorate.errors import UsageError

INCONSISTENT: Final = Marker("inconsistent")
"""The result of ``Model.step`` for a call that is illegal in the given state."""


class Call:
    """An operation in a model's terms. The model defines ``code``, ``argument``, ``seen`` and ``owner``, all hashable.

    If ``known`` is set, the call took effect between ``began`` and ``finished``. Otherwise, it took effect at most once
    after ``began``.
    """

    def __init__(
        self,
        operation: Operation,
        code: int,
        argument: Any = None,
        seen: Any = None,
        owner: str = "",
        known: bool | None = None,
    ) -> None:
        self.operation = operation
        self.code = code
        self.argument = argument
        self.seen = seen
        self.owner = owner
        self.known = operation.outcome != "unknown" if known is None else known
        self.began = operation.began
        self.finished = operation.finished if self.known else NEVER

    def signature(self) -> tuple[Any, ...]:
        """Return a key that is equal for interchangeable calls with unknown outcome."""
        return (self.code, self.argument, self.seen, self.owner)


class Model:
    """A sequential specification.

    Each key starts in the state ``initial``. Some models accept ANY for an unknown one.
    """

    name: str = ""
    initial: Any = None
    codes: dict[str, int]
    pure: frozenset[int] = frozenset()
    """The codes of calls that never change the state."""
    null_unknown = False
    """True if a read that returned null has an unknown result."""

    def step(self, state: Any, call: Call) -> Any:
        """Return the state after ``call``, or INCONSISTENT. Return the object ``state`` itself if nothing changes."""
        raise NotImplementedError

    def explain(self, state: Any, call: Call) -> str:
        """Return the reason why ``step`` rejects ``call`` in ``state``."""
        raise NotImplementedError

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        """Yield the calls of an operation. Yield none if the operation neither changed nor revealed anything."""
        raise NotImplementedError

    def prepare(self, calls: list[Call]) -> list[Call]:
        """Return one key's calls for the search.

        A model may omit calls with unknown outcome whose effect cannot have been observed, where that is sound. It may
        also precompute the arguments of calls from the whole list.
        """
        return calls

    def describe(self, state: Any) -> str:
        return show(state)

    def key(self, operation: Operation) -> Any:
        return freeze(operation.key)

    def subhistories(self, history: History) -> list[tuple[Any, list[Call]]]:
        """Return the calls by key, in invocation order. Raise UsageError for an unsupported operation."""
        split: dict[Any, list[Call]] = {}
        for number, operation in enumerate(history.operations):
            try:
                code = self.codes.get(operation.name)
                if code is None:
                    known = ", ".join(self.codes)
                    raise UsageError(
                        f"the model {self.name} does not support the operation {operation.name!r}, only {known}"
                    )
                if self.null_unknown and code in self.pure and operation.result is None:
                    continue
                for call in self.calls(operation, code):
                    split.setdefault(self.key(operation), []).append(call)
            except UsageError as error:
                raise UsageError(f"{history.location(number)}: {error}") from None
        return list(split.items())


_READ, _WRITE, _CAS, _DIFFERS = range(4)


def _pair(operation: Operation) -> tuple[Any, Any]:
    value = operation.value
    if isinstance(value, dict) and value.keys() == {"old", "new"}:
        value = (value["old"], value["new"])
    if not isinstance(value, list | tuple) or len(value) != 2:
        raise UsageError(f"the value of {operation.name} is {show(value)}, expected [old, new]")
    return freeze(value[0]), freeze(value[1])


class Register(Model):
    """A read/write register. With ``cas``, it also supports compare-and-set."""

    pure = frozenset({_READ, _DIFFERS})

    def __init__(self, cas: bool = False, initial: Any = None) -> None:
        self.name = "cas-register" if cas else "register"
        self.initial = initial if initial is ANY else freeze(initial)
        self.codes = {"read": _READ, "write": _WRITE, "get": _READ, "put": _WRITE, "set": _WRITE}
        if cas:
            self.codes |= {"cas": _CAS, "compare-and-set": _CAS}

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        outcome = operation.outcome
        if outcome == "fail" or (code == _READ and outcome == "unknown"):
            return
        if code == _READ:
            yield Call(operation, code, seen=freeze(operation.result))
        elif code == _WRITE:
            yield Call(operation, code, freeze(operation.value))
        else:
            yield Call(operation, _DIFFERS if operation.result is False else _CAS, _pair(operation))

    def step(self, state: Any, call: Call) -> Any:
        code = call.code
        if code == _READ:
            if state == call.seen:
                return state
            return call.seen if state is ANY else INCONSISTENT
        if code == _WRITE:
            return call.argument
        old, new = call.argument
        if code == _CAS:
            return new if state == old or state is ANY else INCONSISTENT
        return INCONSISTENT if state == old else state

    def explain(self, state: Any, call: Call) -> str:
        if call.code == _READ:
            return f"it read {show(call.seen)}, the register holds {show(state)}"
        if call.code == _CAS:
            return f"it found {show(call.argument[0])}, the register holds {show(state)}"
        return f"it did not find {show(call.argument[0])}, which the register holds"

    def prepare(self, calls: list[Call]) -> list[Call]:
        # An unknown write can be omitted if no read returned its value and no cas expects it. The exception is a
        # history with a failed cas, which any value other than the expected one can explain.
        if any(call.code == _DIFFERS for call in calls):
            return calls
        seen = {call.seen for call in calls if call.code == _READ} | {c.argument[0] for c in calls if c.code == _CAS}
        return [call for call in calls if call.known or call.code != _WRITE or call.argument in seen]


_GET, _PUT, _KV_CAS, _NOT_SWAPPED, _DELETE, _APPEND = range(6)


class KeyValue(Model):
    """A map whose keys are checked independently.

    A key's state is None (absent) or ``(value, version, exact)``. If ``exact`` is False, the real version is greater
    than ``version``.
    """

    name = "kv"
    pure = frozenset({_GET, _NOT_SWAPPED})

    def __init__(self, initial: Any = None) -> None:
        self.initial = initial if initial is None or initial is ANY else (freeze(initial), -1, False)
        self.codes = {
            "get": _GET, "put": _PUT, "cas": _KV_CAS, "delete": _DELETE, "read": _GET, "write": _PUT, "set": _PUT,
            "append": _APPEND,
        }  # fmt: skip

    def key(self, operation: Operation) -> Any:
        if operation.key is None:
            raise UsageError(f"{operation.name} has no key")
        return freeze(operation.key)

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        outcome, value, result = operation.outcome, operation.value, operation.result
        if outcome == "fail" or (code == _GET and outcome == "unknown"):
            return
        version = result.get("version") if isinstance(result, dict) else None
        if version is not None and type(version) is not int:
            raise UsageError(f"the version in the result of {operation.name} is {show(version)}, expected an integer")
        if code == _GET:
            if isinstance(result, dict) and result.keys() == {"value", "version"}:
                yield Call(operation, code, seen=(freeze(result["value"]), version))
            else:
                yield Call(operation, code, seen=(freeze(result), None))
        elif code == _PUT:
            yield Call(operation, code, freeze(value), version)
        elif code == _APPEND:
            if not isinstance(value, str):
                raise UsageError(f"the value of append is {show(value)}, expected a text")
            yield Call(operation, code, value, version)
        elif code == _DELETE:
            there = bool(result) if isinstance(result, int) else None
            yield Call(operation, code, _expected(value), there)
        else:
            code = _NOT_SWAPPED if result is False else code
            if isinstance(value, dict) and value.keys() == {"version", "value"}:
                yield Call(operation, code, (True, _expected(value), freeze(value["value"])), version)
            else:
                yield Call(operation, code, (False, *_pair(operation)), version)

    def step(self, state: Any, call: Call) -> Any:
        code = call.code
        if code == _GET:
            value, version = call.seen
            if state is None or state is ANY:
                if version is None:
                    if value is None:
                        return None
                    return (value, -1, False) if state is ANY else INCONSISTENT
                return (value, version, True) if state is ANY else INCONSISTENT
            if state[0] != value:
                return INCONSISTENT
            return state if version is None else _at(state, version)
        if code == _PUT:
            return _after(state, call.argument, call.seen)
        if code == _APPEND:
            if state is ANY:
                return state
            before = "" if state is None else state[0]
            return _after(state, before + call.argument, call.seen) if isinstance(before, str) else INCONSISTENT
        if code == _DELETE:
            return self._delete(state, call.argument, call.seen)
        by_version, old, new = call.argument
        if code == _KV_CAS:
            if not _cas_matches(state, by_version, old):
                return INCONSISTENT
            if by_version and old is not None:
                state = ("", old, True)
            return _after(state, new, call.seen)
        if state is ANY:
            return state
        if by_version and old is not None:
            return INCONSISTENT if state is not None and state[2] and state[1] == old else state
        return INCONSISTENT if _cas_matches(state, by_version, old) else state

    def _delete(self, state: Any, version: int | None, deleted: bool | None) -> Any:
        if state is ANY:
            return state if deleted is False and version is not None else None
        if version is None:
            there = state is not None
            return None if deleted is None or deleted is there else INCONSISTENT
        if deleted is False:
            return INCONSISTENT if state is not None and state[2] and state[1] == version else state
        return None if _cas_matches(state, True, version) else INCONSISTENT

    def explain(self, state: Any, call: Call) -> str:
        held = "the key is " + self.describe(state)
        if call.code == _GET:
            value, version = call.seen
            return f"it got {show(value)}{'' if version is None else f' at version {version}'}, {held}"
        if call.code in (_PUT, _APPEND):
            return f"it made version {call.seen}, {held}"
        if call.code == _DELETE:
            if call.argument is not None:
                return f"it {'did not find' if call.seen is False else 'found'} version {call.argument}, {held}"
            return f"it found the key {'present' if call.seen else 'absent'}, {held}"
        by_version, old, _ = call.argument
        expected = "no key" if old is None else f"version {old}" if by_version else show(old)
        if call.code == _NOT_SWAPPED:
            return f"it did not find {expected}, {held}"
        if _cas_matches(state, by_version, old):
            return f"it made version {call.seen}, {held}"
        return f"it found {expected}, {held}"

    def describe(self, state: Any) -> str:
        if state is None or state is ANY:
            return "absent" if state is None else "not known"
        value, version, exact = state
        if exact:
            return f"{show(value)} at version {version}"
        return show(value) if version < 0 else f"{show(value)} after version {version}"

    def prepare(self, calls: list[Call]) -> list[Call]:
        # The rule is that of ``Register``. But versions and the results of deletes reveal writes whose values were
        # never read.
        expected = set()
        for call in calls:
            code = call.code
            if code in (_NOT_SWAPPED, _APPEND) or (
                code == _DELETE and (call.seen is not None or call.argument is not None)
            ):
                return calls
            if code == _KV_CAS:
                if call.argument[0]:
                    return calls
                expected.add(call.argument[1])
        versioned = any(call.seen is not None for call in calls if call.code in (_PUT, _KV_CAS))
        seen = {call.seen[0] for call in calls if call.code == _GET} | expected
        versioned = versioned or any(call.seen[1] is not None for call in calls if call.code == _GET)

        def needed(call: Call) -> bool:
            if call.known or call.code not in (_PUT, _DELETE):
                return True
            if call.code == _DELETE:
                return versioned or None in seen
            return call.argument in seen

        return [call for call in calls if needed(call)]


def _expected(value: Any) -> int | None:
    """Return the version that a conditional operation expects, or None."""
    version = value.get("version") if isinstance(value, dict) else None
    if version is not None and type(version) is not int:
        raise UsageError(f"the expected version is {show(version)}, expected an integer")
    return version


def _cas_matches(state: Any, by_version: bool, old: Any) -> bool:
    if state is ANY:
        return True
    if state is None:
        return old is None
    if not by_version:
        return bool(state[0] == old)
    if old is None:
        return False
    return bool(state[1] == old if state[2] else state[1] < old)


def _at(state: Any, version: int) -> Any:
    """Return ``state`` refined to the exact ``version``, or INCONSISTENT."""
    if state[2]:
        return state if state[1] == version else INCONSISTENT
    return (state[0], version, True) if version > state[1] else INCONSISTENT


def _after(state: Any, value: Any, version: int | None) -> Any:
    """Return the state after writing ``value``. ``version`` is the resulting version, if it is known."""
    bound = -1 if state is None or state is ANY else state[1]
    if version is None:
        return (value, bound, False)
    return (value, version, True) if version > bound else INCONSISTENT
