"""Builds a request for a route from the application's rows and the document's examples. This module does no I/O."""

import json
import re
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from random import Random
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests.forms import encoded_form
from quorate.explore.requests.generation import subjects
from quorate.explore.requests.generation.fields import Field
from quorate.explore.requests.generation.known_ids import KnownIds
from quorate.explore.requests.generation.openapi import ApiOperation
from quorate.explore.requests.generation.subjects import Link
from quorate.explore.requests.generation.tables import Row, Tables, plain, row_of

_CHANGES_A_ROW: Final = re.compile(r"update|edit|modify|change|delete|remove|\bset", re.IGNORECASE)
_OFTEN_UNIQUE: Final = re.compile(r"(name|title|code|key|slug|label|path|url|phone|mobile|phonenumber)$")
_AMOUNT: Final = re.compile(r"(count|quantity|qty|amount|rank|sort)$")
_PASSWORD: Final = "Example-pass-1"
_TEXT_MAX: Final = 4096
_ITEMS_MAX: Final = 20


class Rows(Enum):
    """The rows that a request names besides its subject."""

    COPIED = auto()
    """The rows to which an existing row of the home refers."""
    NEW = auto()
    ANY = auto()


class Style(NamedTuple):
    """One way to fill a request."""

    rows: Rows
    turn: int
    """Selects the value of a field that has only a few, such as a status."""
    uses_data: bool = True
    """Whether the values come from a row, and not from the document."""
    optional_share: float = 1.0
    varies_names: bool = True
    omitted: frozenset[str] = frozenset()
    """The optional fields about which the application has complained."""


STYLES: Final = (
    Style(Rows.COPIED, 0),
    Style(Rows.NEW, 1, optional_share=0.0, uses_data=False),
    Style(Rows.NEW, 1),
    Style(Rows.ANY, 2, uses_data=False),
    Style(Rows.NEW, 0, varies_names=False),
    Style(Rows.ANY, 2, optional_share=0.5),
    Style(Rows.NEW, 3, optional_share=0.5, uses_data=False),
)


class Filler:
    """The source of all values of one recording."""

    def __init__(self, app: str, tables: Tables, ids: KnownIds) -> None:
        self.app = app
        self.tables = tables
        self.ids = ids
        self.random = Random(1)
        self.serial = 0

    def request(self, operation: ApiOperation, home: str, style: Style) -> WebRequest:
        return _Form(self, operation, home, style).request()


def named_tables(operation: ApiOperation, home: str, style: Style, tables: Tables) -> tuple[list[str], bool]:
    """Return the tables whose rows a request names, and whether it has a subject. The home is last."""
    in_path = [link.table for link in subjects.path_links(operation, home, tables.layouts) if link]
    links = list(subjects.body_links(operation.inputs, home, tables.layouts))
    own = [field for field, link in links if link.table == home and not plain(field.name).startswith("parent")]
    # A POST often has a field for the id of the row that it creates.
    may_create = operation.method == "POST" and not _CHANGES_A_ROW.search(operation.path)
    is_needed = any(field.type == "array" for field in own) or not may_create or not style.varies_names
    has_subject = home in in_path or (bool(own) and is_needed)
    others = dict.fromkeys(table for table in [*in_path, *(link.table for _, link in links)] if table != home)
    return [*others, *([home] if has_subject else [])], has_subject


class _Form:
    """One request that is being filled."""

    def __init__(self, filler: Filler, operation: ApiOperation, home: str, style: Style) -> None:
        self._filler, self._operation, self._home, self._style = filler, operation, home, style
        self._tables, self._random = filler.tables, filler.random
        self._has_subject = named_tables(operation, home, style, filler.tables)[1]
        self._rows: dict[str, Row] = {}

    def request(self) -> WebRequest:
        operation, path = self._operation, self._path()
        query: dict[str, object] = {}
        for name, value in self._object(operation.in_query, self._home).items():
            query |= value if isinstance(value, dict) else {name: value}
        headers = [(field.name, _text(self._value(field, ""))) for field in operation.in_headers if field.is_required]
        body = b""
        if operation.body:
            content = self._value(operation.body, self._home)
            content_type, body = _encoded(operation.media_type, operation.body, content)
            headers.append(("Content-Type", content_type))
            if isinstance(content, dict):  # In Google's style of API, an update lists the fields that it sets.
                masks = [field.name for field in operation.in_query if field.format == "field-mask"]
                query |= dict.fromkeys(masks, ",".join(self._masked(content)))
        target = path + (f"?{urlencode(list(_pairs(query)))}" if query else "")
        lines = [(quote(name).encode(), quote(value, safe=" /;=,:@+*").strip().encode()) for name, value in headers]
        return WebRequest(self._filler.app, operation.method, target.encode(), lines, body)

    def _masked(self, content: Mapping[str, object]) -> list[str]:
        columns = self._tables.layouts[self._home].columns if self._home else {}
        names = [name for name in content if plain(name) in columns] or [*content]
        return [re.sub(r"[A-Z]", r"_\g<0>", name).lower() for name in self._random.sample(names, min(1, len(names)))]

    def _path(self) -> str:
        operation = self._operation
        path, *pieces = (quote(piece, safe="/%:@=,;+") for piece in operation.path.split("{id}"))
        links = subjects.path_links(operation, self._home, self._tables.layouts)
        for field, link, piece in zip(operation.in_path, links, pieces, strict=True):
            # Some APIs show other ids than their keys. A parameter that is named after a column needs that column.
            is_key = not link or link.column == self._tables.layouts[link.table].key
            known = self._filler.ids.under(path) if is_key and not field.choices else []
            # The oldest owner, as in /users/1/keys, is often the one who has logged in.
            is_old = self._style.rows is Rows.COPIED and "/" in piece
            shown = known[0 if is_old else -1] if known else None
            stored = self._linked(field, link, self._home, is_in_path=True) if link else None
            if stored is not None and (shown is None or field.type != "string" or not self._style.uses_data):
                path += quote(stored, safe="")
            else:
                path += shown or quote(_text(self._content(field, "")), safe="")
            path += piece
        return path

    def _row(self, table: str) -> Row:
        """Return the row of a table that this request names or copies."""
        if table not in self._rows:
            created, seed = self._tables.created_in(table), self._tables.seed_of(table)
            if self._style.rows is Rows.NEW or (table == self._home and self._has_subject):
                entries = created[-1:] or seed
            else:
                entries = seed or created[-1:]
            self._rows[table] = row_of(self._random.choice(entries)) if entries else {}
        return self._rows[table]

    def _linked(self, field: Field, link: Link, home: str, *, is_in_path: bool = False) -> str | None:
        """Return the id that a field names. A subject keeps its parents, as in /owners/1/pets/2."""
        name = plain(field.name)
        is_own = link.table == home and not name.startswith("parent")
        is_copied = self._style.rows is Rows.COPIED or (is_in_path and self._has_subject)
        row = self._row(home) if home and is_copied and not is_own and name != "id" else {}
        if copied := row.get(name) or row.get(f"{name}id"):
            return copied
        if is_own and home == self._home and not self._has_subject:
            return None
        if link.table == home and not is_own and (self._has_subject or self._style.rows is Rows.COPIED):
            return self._row(home).get(name)  # A row must not become its own parent.
        return self._row(link.table).get(link.column)

    def _object(self, fields: Sequence[Field], home: str) -> dict[str, Any]:
        style = self._style
        # Many documents mark no field as required.
        share = style.optional_share or float(not any(field.is_required for field in fields))
        content = {}
        for field in fields:
            is_nested = field.type == "object" or any(part.type == "object" for part in field.parts)
            is_link = subjects.link_of(field, home, self._tables.layouts) is not None
            # Applications differ in their formats for times, and an optional object is often only part of responses.
            is_risky = field.format == "date-time" or self._is_time(field, home) or is_nested
            is_wanted = self._random.random() < share and not (is_risky and style.turn < 2)
            is_wanted |= bool(is_link and share) or len(fields) == 1
            if field.is_required or (is_wanted and field.name not in style.omitted):
                content[field.name] = self._value(field, home)
        return {name: value for name, value in content.items() if value is not None}

    def _is_time(self, field: Field, home: str) -> bool:
        columns = self._tables.layouts[home].columns if home else {}
        return columns.get(plain(field.name), "").startswith(("datetime", "timestamp"))

    def _value(self, field: Field, home: str) -> Any:
        layouts = self._tables.layouts
        if field.type == "object":
            if field.examples and not field.parts:
                return field.examples[0]
            return self._object(field.parts, subjects.nested_home(field, home, layouts))
        link = subjects.link_of(field, home, layouts)
        item = field.parts[0] if field.type == "array" and field.parts else field
        if link:
            if (value := self._linked(field, link, home)) is not None:
                return [_typed(item, value)] if field.type == "array" else _typed(item, value)
            if not field.is_required and (subjects.is_id(field.name) or field.type == "array"):
                return [] if field.type == "array" else None
        if field.type == "array":
            count = min(int(field.low or 1), _ITEMS_MAX)
            return [self._value(part, home) for part in field.parts for _ in range(count)]
        return self._content(field, home)

    def _content(self, field: Field, home: str) -> Any:
        """Return a value that names no row."""
        style, name = self._style, plain(field.name)
        known = self._row(home).get(name) if home else None
        if known is None and not (home and name in self._tables.layouts[home].columns):
            known = self._tables.value_anywhere(name) if home or field.type == "string" else None
        # An update must change something, and a status in the path is the one to be set.
        is_new_state = field in self._operation.in_path or (self._has_subject and style.turn)
        if not style.uses_data or (is_new_state and (field.choices or field.type != "string")):
            known = None
        if field.choices:
            same = [choice for choice in field.choices if _text(choice).lower() == (known or "").lower()]
            return (same or field.choices[style.turn % len(field.choices) :])[0]
        if field.type == "boolean":
            return known in ("1", "true") if known else bool(style.turn % 2)
        # Springfox describes a Java Byte as a string.
        if field.type in ("integer", "number") or (field.format == "byte" and (known or "0").isdigit()):
            return self._number(field, known)
        # In Google's style of API, a reference is a path such as notes/7.
        is_reference = name in ("name", "names") or subjects.is_id(field.name)
        if is_reference and style.uses_data and style.turn and (path := self._reference(home)):
            return path
        # An invented type or status may be stored, and then break each later read of its table.
        if self._is_state(field) and not (known or field.examples or field.is_required) and style.turn < 2:
            return None
        return self._string(field, known, home)

    def _reference(self, home: str) -> str | None:
        """Return the newest name of an entry of a table, or else of the collection that the route is about."""
        paths = self._filler.ids.paths
        named = [each for each in paths if subjects.table_named(each, "", self._tables.layouts) == home]
        return next((paths[each] for each in named or self._operation.path.split("/") if each in paths), None)

    def _number(self, field: Field, known: str | None) -> float:
        self._filler.serial += 1
        candidates = [known, *field.examples, (1, 0, 2, 1)[self._style.turn] if self._is_state(field) else 1]
        if _AMOUNT.search(plain(field.name)):
            candidates.insert(0, 1 + self._random.randrange(3))
        numbers = [_typed(field._replace(type="number"), _text(each)) for each in candidates]
        number: float = next(each for each in numbers if isinstance(each, int | float))
        if field.type != "string":
            number = max(number, number if field.low is None else field.low)
            number = min(number, number if field.high is None else field.high)
        return number if field.type == "number" else int(number)

    def _is_state(self, field: Field) -> bool:
        return field in self._operation.in_path or bool(
            re.search(r"stat(us|e)$|type$|flag$|^is|ed$", plain(field.name))
        )

    def _string(self, field: Field, known: str | None, home: str) -> str:
        self._filler.serial += 1
        serial, name = self._filler.serial, plain(field.name)
        layout = self._tables.layouts.get(home)
        column_type = layout.columns.get(name, "") if layout else ""
        texts = [text[:_TEXT_MAX] for text in [known, *map(_text, field.examples)] if text]
        if field.format in ("date", "date-time") or column_type.startswith(("date", "timestamp")):
            return _time(field, texts, self._style.turn)
        # A column has only a hash, which suits only a field that is named after one.
        if re.search(r"(password|passwd|pwd)(confirm\w*)?$", name):
            texts.insert(0, _PASSWORD)
        usual = _usual_text(field.format or name, column_type, serial)
        is_unique = bool(_OFTEN_UNIQUE.search(name) or (layout and name in layout.unique))
        if self._style.varies_names and (is_unique or "email" in (field.format or name)):
            texts = [*(_varied(text, serial, field) for text in texts if text.isdigit() or not usual), usual, *texts]
        texts += [usual, _varied("text", serial, field).ljust(min(int(field.low or 0), _TEXT_MAX), "a")]
        return next((text for text in texts if text and field.allows(text)), texts[-1])


def _usual_text(kind: str, column_type: str, serial: int) -> str:
    """Return a text for a format, or for a name that implies one. It is empty if any text may do."""
    usual = {
        r"email(address)?$": f"user{serial}@example.com",
        r"(ur[li]|link|website)$": f"https://example.test/{serial}",
        r"uuid\d?$": str(uuid.UUID(int=serial, version=4)),
        r"(phone|mobile)(number)?$": f"138{serial:08}",
    }
    found = [text for pattern, text in usual.items() if re.search(pattern, kind)]
    return "{}" if column_type.startswith("json") else "".join(found[:1])


def _varied(text: str, serial: int, field: Field) -> str:
    """Return a similar text that no row has. Digits stay digits, and other texts get letters."""
    if text.isdigit():
        return (text + f"{serial:04}")[: max(len(text) - 4, 0)] + f"{serial:04}"
    suffix = "".join(chr(ord("a") + int(digit)) for digit in str(serial))
    return text[: max(int(min(field.high or 12, 12)) - len(suffix), int(field.low or 0) - len(suffix), 0)] + suffix


def _time(field: Field, texts: Sequence[str], turn: int) -> str:
    """Return a time. Some rules want one in the past, and others one in the future."""
    moment = datetime.now(UTC) + timedelta(days=30 if turn % 2 else -30)
    if field.format == "date-time":
        return moment.strftime("%Y-%m-%dT%H:%M:%SZ" if turn else "%Y-%m-%dT%H:%M:%S")
    return texts[0] if texts and not turn else moment.strftime("%Y-%m-%d")


def _typed(field: Field, text: str) -> object:
    """Return a stored value as the type that a field has."""
    if field.type in ("integer", "number"):
        with suppress(ValueError):
            return (
                int(text) if text.lstrip("-").isdigit() else float(text) if re.fullmatch(r"-?\d+\.\d+", text) else text
            )
    return text


def _text(value: object) -> str:
    if isinstance(value, list):
        return ",".join(map(_text, value))
    return value if isinstance(value, str) else json.dumps(value)


def _pairs(values: Mapping[str, object]) -> Iterator[tuple[str, str]]:
    for name, value in values.items():
        yield from ((name, _text(item)) for item in (value if isinstance(value, list) else [value]))


def _encoded(media_type: str, body: Field, content: object) -> tuple[str, bytes]:
    """Return the content type and the bytes of a body."""
    if "form" in media_type and isinstance(content, dict):
        files = {part.name for part in body.parts if "binary" in (part.format, *(item.format for item in part.parts))}
        file = {"fileName": "example.txt", "contentType": "text/plain"}
        parts = [{"name": name, "value": text, **(file if name in files else {})} for name, text in _pairs(content)]
        return encoded_form(media_type, parts)
    if "json" in media_type or "*" in media_type:
        return "application/json" if "*" in media_type else media_type, json.dumps(content).encode()
    return media_type, _text(content).encode(errors="replace")
