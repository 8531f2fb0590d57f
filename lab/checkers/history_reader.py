"""The reader of history files: our JSON lines (see ``history``), the same events as a JSON array, and Jepsen's EDN.

An event is a map with ``type`` (``invoke``, ``ok``, ``fail``, ``unknown`` or Jepsen's ``info``), ``process``, ``name``
(or ``f``), ``key``, ``value``, ``result``, ``time`` and ``id``. As in Jepsen, a completion without ``id`` belongs to
the open operation of its process, and one without ``result`` has the result in ``value``. In Jepsen's ``independent``
workloads, values are ``[key value]``, and the key is split off. Operations of the nemesis are ignored.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from lab.checkers import edn
from lab.checkers.history import FORMAT, HEADER, Completion, History, Operation
from lab.checkers.values import show
from quorate.errors import UsageError

MAX_BYTES: Final = 1 << 30
"""The size limit of a file."""

_ENDINGS: Final[dict[Any, Completion]] = {"ok": "ok", "fail": "fail", "unknown": "unknown", "info": "unknown"}
_NEMESIS: Final = "nemesis"
_BLANK: Final = re.compile(r"[ \t\r\n]*")
_EDN_START: Final = re.compile(r"\s*[\[(]?\s*(?:#|;|\{\s*:|\()")

_Events = Iterator[tuple[Any, int]]


def read_history(file: Path, *, independent: bool | None = None) -> History:
    """Read a history file. The suffix (.edn, .json, .jsonl) determines the notation, or else the start of the text.

    Args:
        file: The path of the file.
        independent: True if the values are Jepsen's ``[key value]``. None detects this.

    Raises:
        UsageError: The content is invalid. The message names the file and the line.
        OSError: The file cannot be read.
    """
    if file.stat().st_size > MAX_BYTES:
        raise UsageError(f"{file}: longer than {MAX_BYTES >> 20} MiB")
    try:
        text = file.read_text(encoding="utf-8-sig")
    except UnicodeDecodeError as error:
        raise UsageError(f"{file}: offset {error.start}: not UTF-8 text") from None
    notation = {".edn": "edn", ".json": "json", ".jsonl": "json"}.get(file.suffix)
    return parse_history(text, str(file), notation=notation, independent=independent)


def parse_history(text: str, source: str, *, notation: str | None = None, independent: bool | None = None) -> History:
    """Parse ``text`` as ``read_history`` does. ``notation`` is ``edn``, ``json``, or None to detect it."""
    if notation is None:
        notation = "edn" if _EDN_START.match(text) else "json"
    events = edn.elements(text, source) if notation == "edn" else _json_elements(text, source)
    history = _assemble(events, source)
    if not history.operations:
        raise UsageError(f"{source}: contains no operations, expected a history")
    if independent is None:
        independent = notation == "edn" and _looks_independent(history)
    if independent:
        _split_keys(history)
    return history


def _json_elements(text: str, source: str) -> _Events:
    """Yield the top-level values of ``text``, or the elements of its single array, each with its line number."""
    decode = json.JSONDecoder(parse_constant=_refuse).raw_decode
    at = line = 0
    counted = 0

    def skip_blanks(offset: int) -> int:
        blank = _BLANK.match(text, offset)
        return offset if blank is None else blank.end()

    at = skip_blanks(0)
    array = text.startswith("[", at)
    at = skip_blanks(at + 1) if array else at
    first = True
    while at < len(text):
        line += text.count("\n", counted, at)
        counted = at
        if array:
            if text[at] == "]":
                if skip_blanks(at + 1) < len(text):
                    raise UsageError(
                        f"{source}:{line + 1}: unexpected data after the array, expected the end of the file"
                    )
                return
            if not first:
                if text[at] != ",":
                    raise UsageError(f"{source}:{line + 1}: expected ',' or ']'")
                at = skip_blanks(at + 1)
                line += text.count("\n", counted, at)
                counted = at
        first = False
        try:
            value, at = decode(text, at)
        except json.JSONDecodeError as error:
            raise UsageError(f"{source}:{error.lineno}: not JSON: {error.msg} at column {error.colno}") from None
        except RecursionError:
            raise UsageError(f"{source}:{line + 1}: unsupported JSON: it nests too deeply") from None
        except ValueError as error:
            raise UsageError(f"{source}:{line + 1}: not JSON: {error}") from None
        yield value, line + 1
        at = skip_blanks(at)
    if array:
        line += text.count("\n", counted)
        raise UsageError(f"{source}:{line + 1}: the file ends, expected ']'")


def _refuse(constant: str) -> Any:
    raise ValueError(f"{constant} is not a valid value")


def _assemble(events: _Events, source: str) -> History:
    now = 0
    history = History(lambda: now)
    history.source = source
    open_by_process: dict[str, list[Operation]] = {}
    open_by_id: dict[Any, Operation] = {}
    for number, (event, line) in enumerate(events):
        where = f"{source}:{line}"
        if not isinstance(event, dict):
            raise UsageError(f"{where}: {show(event)} is not an event, expected a map with a type")
        if HEADER in event:
            history.model = _header(event, number, where)
            continue
        kind = event.get("type")
        if kind != "invoke" and not (isinstance(kind, str) and kind in _ENDINGS):
            raise UsageError(f"{where}: the type is {show(kind)}, expected invoke, ok, fail, unknown or info")
        process = event.get("process")
        if process == _NEMESIS or isinstance(process, edn.Name):
            continue
        now = _time(event, number, where)
        identity = event.get("id")
        if identity is not None and type(identity) not in (int, str):
            raise UsageError(f"{where}: the id is {show(identity)}, expected a number")
        if kind == "invoke":
            name = event.get("name", event.get("f"))
            if not isinstance(name, str):
                raise UsageError(f"{where}: the name is {show(name)}, expected a word, such as read")
            if type(process) not in (int, str):
                raise UsageError(f"{where}: the process is {show(process)}, expected a name or number")
            operation = history.invoke(str(process), str(name), event.get("key"), event.get("value"))
            history.lines.append(line)
            if identity is None:
                waiting = open_by_process.setdefault(operation.process, [])
                if waiting:
                    raise UsageError(
                        f"{where}: process {process} invokes {name} before its last operation has ended, expected an id"
                    )
                waiting.append(operation)
            elif identity in open_by_id:
                raise UsageError(f"{where}: the id {identity} belongs to an operation that has not ended")
            else:
                open_by_id[identity] = operation
            continue
        if identity is None:
            waiting = open_by_process.get(str(process), [])
            if not waiting:
                raise UsageError(f"{where}: process {show(process)} has no pending operation to complete")
            operation = waiting.pop()
        else:
            found = open_by_id.pop(identity, None)
            if found is None:
                raise UsageError(f"{where}: the id {identity} does not belong to an open operation")
            operation = found
        outcome = _ENDINGS[kind]
        result = event.get("result", event.get("value") if outcome == "ok" else event.get("error"))
        history.end(operation, outcome, result)
    return history


def _header(event: dict[Any, Any], number: int, where: str) -> str | None:
    if number:
        raise UsageError(f"{where}: a second header, expected an event")
    if event[HEADER] != FORMAT:
        raise UsageError(f"{where}: a history of format {show(event[HEADER])}, expected {FORMAT}")
    model = event.get("model")
    if model is not None and not isinstance(model, str):
        raise UsageError(f"{where}: the model is {show(model)}, expected a name")
    return model


def _time(event: dict[Any, Any], number: int, where: str) -> int:
    time = event.get("time", number)
    if type(time) is not int:
        raise UsageError(f"{where}: the time is {show(time)}, expected a number of nanoseconds")
    return time


def _looks_independent(history: History) -> bool:
    """Return whether every value is a pair, and that of every cas contains a pair.

    In other histories, a read has no value and a cas has two plain values.
    """
    return all(
        op.name != "txn" and _is_pair(op.value) and (op.name != "cas" or _is_pair(op.value[1]))
        for op in history.operations
    )


def _is_pair(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2


def _split_keys(history: History) -> None:
    for number, operation in enumerate(history.operations):
        if not _is_pair(operation.value):
            raise UsageError(f"{history.location(number)}: the value is {show(operation.value)}, expected [key value]")
        operation.key, operation.value = operation.value
        if operation.outcome == "ok" and _is_pair(operation.result):
            operation.result = operation.result[1]
