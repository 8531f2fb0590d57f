"""The analysis of PostgreSQL's SQL, as far as faults depend on it.

Values are removed first, by the rules of the manual's section 4.1. That keeps them out of reports, and lets one cached
analysis serve all executions of a statement. sqlparse then yields the tokens. It validates nothing, so syntax that it
has never seen does no harm.
"""

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from sqlparse import lexer

COMMENT_OR_VALUE: Final = re.compile(
    r"""(?=["'$/\dEe-]) (?: (?P<name>"[^"]*") | (?P<comment>--[^\n]* | /\*.*?(?:\*/|\Z))
    | (?<![\w$]) (?: [Ee]'(?>(?:[^'\\]+|\\.|'')*)'? | \$?\d[\w.]* | (?P<tag>\$\w*\$).*?(?:(?P=tag)|\Z) )
    | (?:'[^']*'?)+ )""",
    re.VERBOSE | re.DOTALL,
)
_LIST: Final = re.compile(r"\?(?:\s*,\s*\?)+")
_EQUAL_ROWS: Final = re.compile(r"(\([^()]*\))(?:\s*,\s*\1)+")
_QUOTED_WORD: Final = re.compile(r'"(\w+)"')
_COLUMN: Final = r"[\w.]+(?: AS \w+| ?= ?[\w?:]+)?"
_MANY_COLUMNS: Final = re.compile(rf"(?<![\w.])((?:{_COLUMN}, ?){{3}}){_COLUMN}(?:, ?{_COLUMN})+")
CACHED_LENGTH_MAX: Final = 16 << 10
_SYNONYMS: Final = {"START": "BEGIN", "END": "COMMIT", "ABORT": "ROLLBACK", "TABLE": "SELECT", "VALUES": "SELECT"}
_CHANGES: Final = ("insert", "update", "delete", "merge")
_OTHER_WRITES: Final = ("TRUNCATE", "CALL", "DO", "NOTIFY", "CREATE", "ALTER", "DROP", "REFRESH", "GRANT", "REVOKE")
_BEFORE_NAME: Final = ("into", "from", "table", "only", "lateral")


class Statement(NamedTuple):
    """One statement. The names of tables and functions do not include their schema."""

    command: str = ""
    """The main keyword, in upper case. For a WITH query, this is its first modifying command, or else SELECT."""
    tables: Sequence[str] = ()
    """The tables that the statement changes. If it changes none, these are the tables that it reads."""
    calls: Sequence[str] = ()
    """The names before parentheses, which include all functions that it calls."""
    writes: bool = False
    counted: bool = False
    """Whether the count in its command tag covers all rows that it changes."""
    locks: bool = False
    prepared: str = ""
    """For PREPARE and EXECUTE: the statement's name. The other fields of PREPARE describe the prepared statement."""
    defines: bool = False
    """True for PREPARE."""
    names: frozenset[str] = frozenset()
    """All of its identifiers and keywords. They include every table that it names, whatever the syntax."""
    assigned: frozenset[str] = frozenset()
    """The columns that it may update, in lower case."""
    autocommit: bool | None = None
    """The value that the statement assigns to MySQL's ``autocommit`` variable, or None if it assigns none."""


class Script(NamedTuple):
    """The statements of one text, and that text on one line, without values."""

    statements: Sequence[Statement]
    text: str


def analyze(sql: str) -> Script:
    """Return the statements in ``sql``, even if it is not valid SQL."""
    text = without_values(sql, COMMENT_OR_VALUE)
    return _script(text) if len(text) <= CACHED_LENGTH_MAX else _script.__wrapped__(text)


def without_values(sql: str, comment_or_value: re.Pattern[str]) -> str:
    """Return a text without comments, and with one placeholder for each value or list of values."""
    text = comment_or_value.sub(lambda found: found["name"] or (" " if found["comment"] else "?"), sql)
    return _EQUAL_ROWS.sub(r"\1", _LIST.sub("?", text))


@lru_cache(maxsize=1024)
def _script(text: str) -> Script:
    return Script([_statement(words) for words in _split(text) if words], abridged(text))


def abridged(text: str) -> str:
    """Shorten the lists of columns that an ORM writes, which would hide the table and the condition."""
    line = _QUOTED_WORD.sub(r"\1", " ".join(text.split()))
    return _MANY_COLUMNS.sub(r"\1…", line)


def _words(text: str) -> Iterator[str]:
    """Yield the tokens, in lower case unless they are quoted."""
    # Replace PostgreSQL's operator #, which sqlparse would read as the start of a comment.
    for _, token in lexer.tokenize(text.replace("# ", "^ ")):  # type: ignore[no-untyped-call]
        yield from [token] if token.startswith('"') else token.lower().split()


def _split(text: str) -> Iterator[list[str]]:
    """Yield the words of each statement. A semicolon inside parentheses or BEGIN ATOMIC does not end a statement."""
    words: list[str] = []
    depth = 0
    for word in _words(text):
        if word == ";" and not depth:
            yield words
            words = []
            continue
        if word in ("(", "case") or (word == "atomic" and words[-1:] == ["begin"]):
            depth += 1
        elif word in (")", "end") and depth:
            depth -= 1
        words.append(word)
    yield words


def _statement(words: list[str]) -> Statement:
    match words:
        case ["prepare", "transaction", *_]:
            return Statement("PREPARE_TRANSACTION")
        case ["commit" | "rollback" as verb, "prepared", *_]:
            return Statement(f"{verb.upper()}_PREPARED", writes=verb == "commit")
        case ["rollback", *rest] if "to" in rest:
            return Statement("ROLLBACK_TO")
        case ["prepare", name, *rest] if "as" in rest:
            return _plain(rest[rest.index("as") + 1 :])._replace(prepared=name.strip('"'), defines=True)
        case ["execute", name, *_]:
            return Statement("EXECUTE", prepared=name.strip('"'))
        case ["copy", name, *rest] if name != "(":
            return Statement("COPY", _names(words, 1), writes="from" in rest, counted=True)
        case ["truncate" | "lock" as verb, *_]:
            return Statement(verb.upper(), _names(words, 1), writes=verb == "truncate", locks=True)
    return _plain(words)


def _plain(words: list[str]) -> Statement:
    """Describe a statement that may contain queries."""
    first = next((word.upper() for word in words if word != "("), "")
    command = _SYNONYMS.get(first, first)
    changes: list[str] = []
    changed: list[str] = []
    read: list[str] = []
    calls: list[str] = []
    locks = False
    for at, word in enumerate(words):
        previous = words[at - 1] if at else "("
        # Check the previous word, because in other positions these keywords belong to FOR UPDATE, ON CONFLICT or MERGE.
        if word in _CHANGES and previous in ("(", ")", "analyze") and (targets := _names(words, at + 1)):
            changes.append(word.upper())
            changed += targets
        elif (word in ("from", "join") and previous != "distinct") or (word == "table" and previous == "("):
            read += _names(words, at + 1)
        elif word in ("update", "share") and previous in ("for", "key"):
            locks = True
        elif word == "(" and _is_name(previous):
            calls.append(previous.strip('"'))
    if command == "WITH":
        command = changes[0] if changes else "SELECT"
    return Statement(
        command,
        tables=list(dict.fromkeys(changed or read)),
        calls=list(dict.fromkeys(calls)),
        writes=bool(changes) or command in _OTHER_WRITES or (command == "SELECT" and "into" in words),
        # Assume that a WITH query's only change is its main statement, as in the usual poll of a job queue.
        counted=len(changes) == 1,
        locks=locks or any(name.startswith("pg_") and "advisory" in name and "_lock" in name for name in calls),
        names=frozenset(word.strip('"') for word in words if _is_name(word)),
        assigned=assigned_columns(words),
    )


def assigned_columns(words: Sequence[str]) -> frozenset[str]:
    """Return the names on the left of the assignments that follow each UPDATE. A few other names may be among them."""
    assigned: set[str] = set()
    target: list[str] = []
    depth, update_depth = 0, None
    for word in words:
        depth += (word == "(") - (word == ")")
        if word == "update" and update_depth is None:
            update_depth, target = depth, []
        elif update_depth is not None and (depth < update_depth or (depth == update_depth and word == "where")):
            update_depth = None
        elif depth == update_depth and word.startswith("="):
            assigned.update(target)
        elif depth == update_depth and word in (",", "set"):
            target = []
        elif _is_name(word):
            target.append(word.strip('"`').lower())
    return frozenset(assigned)


def _is_name(word: str) -> bool:
    return word[0] in '"_' or word[0].isalpha()


def _names(words: list[str], at: int) -> list[str]:
    """Return the names in the list that starts at an index."""
    names = []
    while at < len(words) and words[at] in _BEFORE_NAME:
        at += 1
    while at < len(words) and _is_name(words[at]):
        following = "".join(words[at + 1 : at + 2])
        if following != ".":
            names.append(words[at].strip('"'))
            if following != ",":
                break
        at += 2
    return names
