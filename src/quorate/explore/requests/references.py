"""Finds and replaces the values with which a request refers to rows or keys. This module does no I/O.

The rules are heuristics, but they only choose which requests to try, so a wrong guess cannot cause a false finding. A
modified request is used only if it works when it runs alone, and it is compared only with its own fault-free runs.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.footprints import stable_name

_SEGMENT: Final = re.compile(rb"(?<=/)[^/]+?(?=(?:\.json|\.xml)?(?:/|$))")
_PARAMETER: Final = re.compile(rb"(?:^|[?&])([\w%.\[\]-]+)=([^&\s]+)")
_JSON_FIELD: Final = re.compile(rb'"([\w-]+)"\s*:\s*("[^"\\]*"|\d+|\[[^\[\]{}]*\])')
_JSON_ITEM: Final = re.compile(rb'"([^"\\]*)"|(\d+)')
_MULTIPART_FIELD: Final = re.compile(rb'name="([^"]+)"\r\n\r\n([^\r\n]+)(?=\r\n--)')
_API_VERSION: Final = re.compile(r"api|v\d")
ID_NAME: Final = re.compile(r"(^|[_-])(id|pk|uuid)s?\W*$|I[dD]s?$|^(from|to)$")
_UNMISTAKABLE_LENGTH: Final = 16
_KEY_SEPARATOR: Final = re.compile(r"([:/])")


class Slot(NamedTuple):
    """A value in a request, with its position."""

    section: str
    """The section of the request: ``path``, ``query`` or ``body``."""
    start: int
    end: int
    label: str
    """The name of the field, or the previous segment of the path."""
    value: str
    is_url_encoded: bool

    @property
    def is_id_in_path(self) -> bool:
        return self.section == "path" and stable_name(self.value) != self.value


class Column(NamedTuple):
    """A column of a table. For a part of a key's name, ``table`` is a pattern such as ``cart:*``."""

    table: str
    name: str = ""


class Reference(NamedTuple):
    """A value that names a row or a key."""

    slot: Slot
    column: Column

    @property
    def may_be_fixed_word(self) -> bool:
        """Whether this may be a part of the route that equals a name by chance, unlike the last in /users/admin."""
        is_word = self.slot.section == "path" and self.slot.value.isalpha()
        return is_word and not _resembles(self.slot.label, self.column.table)


def slots(request: WebRequest) -> Iterator[Slot]:
    """Yield the segments of the path, and the values in the query and in a body that is JSON or a form."""
    path = request.target.partition(b"?")[0]
    label = ""
    for found in _SEGMENT.finditer(path):
        yield Slot("path", *found.span(), label, unquote(found[0]), True)
        label = unquote(found[0])
    for found in _PARAMETER.finditer(request.target, len(path)):
        yield Slot("query", *found.span(2), unquote(found[1]), unquote(found[2]), True)
    if request.body.lstrip().startswith((b"{", b"[")):
        for found in _JSON_FIELD.finditer(request.body):
            for item in _JSON_ITEM.finditer(request.body, *found.span(2)):
                group = item.lastindex or 0
                yield Slot("body", *item.span(group), found[1].decode(), item[group].decode(errors="replace"), False)
    else:
        is_form = not request.body.startswith(b"--")
        for found in (_PARAMETER if is_form else _MULTIPART_FIELD).finditer(request.body):
            yield Slot("body", *found.span(2), unquote(found[1]), unquote(found[2]), is_form)


def substitute(request: WebRequest, values: Mapping[Slot, str]) -> WebRequest:
    """Return a request with other values in some of its slots."""
    target, body = bytearray(request.target), bytearray(request.body)
    for slot in sorted(values, key=lambda slot: -slot.start):
        if values[slot] != slot.value:
            text = quote(values[slot], safe="{}") if slot.is_url_encoded else values[slot]
            (body if slot.section == "body" else target)[slot.start : slot.end] = text.encode()
    return request._replace(target=bytes(target), body=bytes(body))


def columns_of(entry: DataEntry) -> Iterator[tuple[Column, str]]:
    """Yield the values by which a request could name an entry."""
    if entry.kind is EntryKind.ROW:
        for name, value in entry.fields.items():
            yield Column(entry.resource, name), value
    elif not entry.kind.is_message:
        segments = _KEY_SEPARATOR.split(entry.resource)
        for index in range(2, len(segments), 2):
            yield Column("".join([*segments[:index], "*", *segments[index + 1 :]])), segments[index]


def references(
    request: WebRequest,
    entries: Sequence[DataEntry],
    changed: Collection[DataEntry],
    unique: Collection[tuple[str, str]] = (),
) -> list[Reference]:
    """Return the values in a request that identify one of ``entries``.

    ``entries`` holds the data of the tables and keys that the request uses, and ``changed`` the entries that it
    changed. Any value of a column in ``unique``, which is ``Catalog.unique``, names its row.
    """
    values = [slot for slot in slots(request) if not _API_VERSION.fullmatch(slot.value)]
    holders: dict[str, list[tuple[Column, DataEntry]]] = {slot.value: [] for slot in values}
    for entry in entries:
        for column, value in columns_of(entry):
            if value in holders:
                holders[value].append((column, entry))
    found = []
    for slot in values:
        # A value such as 1 matches a primary key in many tables. So prefer a table that matches the label, and a
        # changed row.
        scores = [
            (_resembles(slot.label, column.table), _is_key(column, entry), entry in changed, column)
            for column, entry in holders[slot.value]
            if _may_name(slot, column, entry)
            or _is_natural_key(column, entry, unique)
            or (entry in changed and _repeats_column(slot, column))
        ]
        if scores:
            found.append(Reference(slot, max(scores)[-1]))
    return found


def _is_key(column: Column, entry: DataEntry) -> bool:
    return entry.kind is not EntryKind.ROW or entry.identity == (column.name,)


def _is_natural_key(column: Column, entry: DataEntry, unique: Collection[tuple[str, str]]) -> bool:
    """Return whether a column is unique. A primary key has its own rules, because any small number equals one."""
    return (column.table.rpartition(".")[2].lower(), column.name.lower()) in unique and not _is_key(column, entry)


def _may_name(slot: Slot, column: Column, entry: DataEntry) -> bool:
    is_named = _resembles(slot.label, column.table)
    if _is_key(column, entry):
        is_id = bool(ID_NAME.search(slot.label)) or len(slot.value) >= _UNMISTAKABLE_LENGTH
        return slot.section == "path" or is_named or is_id or slot.label == column.name
    if slot.value.isdigit():
        return slot.section == "path" and column.name in (*entry.identity, "number", "index")
    # A slug or a user's name identifies a row in a path. In a body, it is usually the new content.
    is_identifier = column.name.lower() in ("slug", "username", "uuid", "code", "sku")
    return slot.section == "path" and (is_named or is_identifier or not slot.value.isalpha())


def _repeats_column(slot: Slot, column: Column) -> bool:
    """Return whether a field may be a natural key, as in ``{"sku": "hat"}``.

    Values that consist of digits are excluded, because an amount can equal a column's value by chance.
    """
    is_named = slot.section == "path" or singular(slot.label) == singular(column.name)
    return is_named and bool(slot.value) and not slot.value.isdigit()


def _resembles(label: str, table: str) -> bool:
    """Return whether a label such as ``categoryId`` or ``categories`` fits a table such as ``shop_category``."""
    stem = singular(ID_NAME.sub("", label))
    return len(stem) > 2 and singular(table).endswith(stem)


def singular(name: str) -> str:
    return re.sub(r"(ies|es|s|y|e)$", "", re.sub(r"[\W_]", "", name.lower()))


def links_of(entry: DataEntry) -> set[tuple[str, str]]:
    """Return a row's primary and foreign keys, normalized so that ``users.id`` and ``user_id`` compare equal."""
    links = set()
    for name, value in entry.fields.items():
        if entry.identity == (name,):
            links.add((singular(entry.resource.rpartition("_")[2]), value))
        elif ID_NAME.search(name) and value != "null":
            links.add((singular(ID_NAME.sub("", name)), value))
    return links
