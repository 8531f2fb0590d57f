"""Guesses from their names which table a route is about, and which rows its fields name. This module does no I/O.

A route's *home* is the table that it is mainly about. Its *subject* is an existing row there that the request names.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from quorate.explore.requests.generation.fields import Field
from quorate.explore.requests.generation.openapi import ApiOperation
from quorate.explore.requests.generation.tables import TableLayout, plain
from quorate.explore.requests.references import singular

_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_ID: Final = re.compile(r"(?:(?:^|[_-])(?i:id|pk)|Id|ID)(?:s|_?[Ll]ist)?(?:\[\])?$")
_NATURAL_KEY: Final = re.compile(r"(?:^|[_-])(no|sn|slug|uu?id|number)$|(No|Sn|Slug|Uu?id|UU?ID|Number)$")
_JSON_TYPES: Final = {
    "boolean": r"bool|tinyint|bit",
    "integer": r"[a-z]*int(eger)?\b",
    "number": r"numeric|decimal|float|double|real",
}

Layouts = Mapping[str, TableLayout]


class Link(NamedTuple):
    """The column whose values a field takes."""

    table: str
    column: str


def words_of(name: str) -> list[str]:
    return [singular(word) or word.lower() for word in _WORD.findall(name)]


def is_id(name: str) -> bool:
    return bool(_ID.search(name))


def home_of(operation: ApiOperation, layouts: Layouts, among: Collection[str]) -> str:
    """Return the table that best fits a route's path and fields, or an empty string if none fits."""
    words = words_of(operation.path.replace("{id}", ""))
    names = {plain(field.name) for field in operation.fields} - {"id"}

    def fit(table: str) -> float:
        own = words_of(table.removesuffix("_info")) or [table]
        # In /owners/{id}/pets, the last word counts most.
        place = max((index + 1 for index, word in enumerate(words) if word == own[-1]), default=0)
        shared = len(names & layouts[table].columns.keys())
        return shared + (1.5 + place / len(words) if place else 0) + 0.9 * len({*own} & {*words}) - 0.1 * len(own)

    best = max(sorted(among), key=fit, default="")
    return best if best and (fit(best) > 0 or len(among) == 1) else ""


def table_named(name: str, home: str, layouts: Layouts) -> str:
    """Return the table that a name such as ``cartItem`` or ``pettypes`` stands for, or an empty string."""
    stem, words = singular(name), words_of(name)
    if not stem:
        return ""

    def fit(table: str) -> tuple[int, bool, bool, int]:
        own, key = singular(table.removesuffix("_info")), layouts[table].key.removesuffix("id")
        is_exact = own == stem or words_of(table.removesuffix("_info"))[-len(words) :] == words
        is_ending = len(own) > 2 and (stem.endswith(own) or (len(stem) > 2 and own.endswith(stem)))
        has_key = bool(key) and plain(name).endswith(key)
        is_related = bool(home) and table in layouts[home].parents
        return 2 * (is_exact or plain(name) == key) or is_ending or has_key, is_related, table == home, -len(table)

    best = max(sorted(layouts), key=fit, default="")
    return best if best and fit(best)[0] else ""


def link_of(field: Field, home: str, layouts: Layouts) -> Link | None:
    """Return the column that a field of a body or a query names, or None if it is content."""
    name, columns = plain(field.name), layouts[home].columns if home else {}
    item = field.parts[0] if field.type == "array" and field.parts else field
    if item.type in ("object", "boolean"):
        return None
    if _NATURAL_KEY.search(field.name) and name in columns:
        return Link(home, name)
    if is_id(field.name):
        stem = _ID.sub("", field.name)
    elif f"{name}id" in columns or (field.type == "array" and item.type == "integer"):
        stem = field.name
    else:
        return None
    table = home if plain(stem) in ("", "parent") else table_named(stem, home, layouts)
    if not table and f"{plain(stem)}id" in columns:
        # A column such as author_id refers to a table that no other column is named after.
        named = {table_named(column[:-2], home, layouts) for column in columns if column.endswith("id")}
        table = next((parent for parent in layouts[home].parents if parent not in named), "")
    return Link(table, layouts[table].key) if table else None


def path_links(operation: ApiOperation, home: str, layouts: Layouts) -> Iterator[Link | None]:
    """Yield the column that each parameter of the path names."""
    for field, before in zip(operation.in_path, operation.path.split("{id}"), strict=False):
        name, collection = plain(field.name), before.rstrip("/").rpartition("/")[2]
        table = table_named(collection, home, layouts) or home
        if field.choices or not table:
            yield None
        elif is_id(field.name):
            yield link_of(field, table, layouts) or Link(table, layouts[table].key)
        elif field.type == "string" and name in layouts[table].columns:
            yield Link(table, name)
        else:
            table = table_named(field.name, home, layouts) if singular(name) == singular(collection) else ""
            yield Link(table, layouts[table].key) if table else None


def with_guessed_body(operation: ApiOperation, layout: TableLayout) -> ApiOperation:
    """Return a route whose body has a table's columns, for a document that does not describe it."""
    fields = []
    for column, kind in layout.columns.items():
        json_type = next((name for name, pattern in _JSON_TYPES.items() if re.match(pattern, kind)), "string")
        if column != layout.key and not kind.startswith(("date", "time", "json")):
            fields.append(Field(layout.spellings[column], json_type))
    return operation._replace(body=Field("", "object", parts=fields), media_type="application/json")


def nested_home(field: Field, home: str, layouts: Layouts) -> str:
    """Return the table of an object inside a body. A wrapper such as ``data`` has that of its parent."""
    return table_named(field.name, home, layouts) or home


def body_links(fields: Iterable[Field], home: str, layouts: Layouts) -> Iterator[tuple[Field, Link]]:
    """Yield the fields that name rows, including those of nested objects."""
    for field in fields:
        item = field.parts[0] if field.type == "array" and field.parts else field
        if item.type == "object":
            yield from body_links(item.parts, nested_home(field, home, layouts), layouts)
        elif link := link_of(field, home, layouts):
            yield field, link
