"""The analysis of MySQL's and MariaDB's SQL, as far as faults depend on it.

As in ``sql``, values are removed first, so that one cached analysis serves all executions of a statement. sqlglot finds
the tables. If it cannot parse a statement, the names that follow keywords such as FROM and INTO are taken as the
tables.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from typing import Final

from quorate.common.extras import importing
from quorate.faults.protocols import sql
from quorate.faults.protocols.sql import Script, Statement

with importing("mysql-proxy", "The proxy for MySQL"):
    import sqlglot
    from sqlglot import exp
    from sqlglot.dialects.mysql import MySQL

COMMENT_OR_VALUE: Final = re.compile(
    r"""(?P<name>`[^`]*` | \bautocommit\s*:?=\s*[01]\b)
    | (?P<comment>(?:\#|--(?!\S))[^\n]* | /\*M?!\d* | /\*.*?(?:\*/|\Z) | \*/(?!\*))
    | (?:\b(?:_binary|_utf8\w{0,3})\ ?|\b[nxb])?
      (?P<string>'(?>(?:[^'\\]+|\\.|'')*)'? | "(?>(?:[^"\\]+|\\.|"")*)"?)
    | (?<![\w$])\d[\w.]* | \?""",
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
"""Matches comments and values. The server executes the text in ``/*! … */``, so only its delimiters are removed."""
CHANGES: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE")
DEFINITIONS: Final = ("CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE", "GRANT", "REVOKE")

_WRITES: Final = (*CHANGES, *DEFINITIONS, "CALL", "LOAD", "EXECUTE", "XA_COMMIT")
_WORD: Final = re.compile(r"`[^`]+`|[\w$]+|\S")
_STATEMENT: Final = re.compile(r"(?>(?:`[^`]*`|[^;])+)")
_PROGRAM: Final = re.compile(r"\s*(?:CREATE\b.*\bBEGIN\b(?!`)|BEGIN\s+NOT\s+ATOMIC)", re.IGNORECASE | re.DOTALL)
_AUTOCOMMIT: Final = re.compile(r"(?<!global[ .])\bautocommit\s*:?=\s*(\w+)", re.IGNORECASE)
_MODIFIER: Final = re.compile(r"(?<!`)\b(?:LOW_PRIORITY|HIGH_PRIORITY|DELAYED|IGNORE(?! (?:INDEX|KEY)))\s", re.I)
_COLUMN_PROBE: Final = re.compile(r"select \* from [\w.`]+ where 1 ?= ?0", re.IGNORECASE)
"""Matches the query with which Hibernate reads a table's columns at each start. The query reads no row."""
_BEFORE_TABLE: Final = ("from", "join", "into", "update", "table", "tables", "truncate")
_LOCKING: Final = {("for", "update"), ("for", "share"), ("share", "mode"), ("get_lock", "(")}


def analyze(text: str) -> Script:
    """Return the statements in ``text``, even if it is not valid SQL."""
    if _COLUMN_PROBE.fullmatch(text):
        return Script([_statement(text)._replace(tables=[])], text.replace("`", ""))
    text = sql.without_values(text, COMMENT_OR_VALUE)
    return _script(text) if len(text) <= sql.CACHED_LENGTH_MAX else _script.__wrapped__(text)


@lru_cache(maxsize=1024)
def _script(text: str) -> Script:
    return Script([_statement(part) for part in _split(text)], sql.abridged(text.replace("`", "")))


def _split(text: str) -> Iterator[str]:
    """Yield each statement. A stored program has semicolons of its own, so it takes the rest of the text."""
    for found in _STATEMENT.finditer(text):
        if _PROGRAM.match(found[0]):
            yield text[found.start() :]
            return
        if not found[0].isspace():
            yield found[0].strip()


def _command(words: list[str]) -> str:
    match words:
        case ["xa", verb, *_]:
            return "XA_START" if verb == "begin" else f"XA_{verb.upper()}"
        case ["start", "transaction", *_]:
            return "BEGIN"
        case ["begin", "not", *_]:
            return "CALL"
        case ["rollback", *rest] if "to" in rest:
            return "ROLLBACK_TO"
        case ["create" | "drop", "temporary", *_]:
            return "TEMPORARY"
        case ["set", "statement", *rest] if "for" in rest:
            return next((word.upper() for word in rest[rest.index("for") + 1 :]), "SET")
        case ["with", *rest]:
            changes = (word for before, word in pairwise(rest) if before == ")" and word in ("update", "delete"))
            return next(changes, "select").upper()
        case ["(" | "table" | "values", *_]:
            return "SELECT"
    return words[0].upper()


def _statement(text: str) -> Statement:
    spelled = _WORD.findall(text)
    words = [word.lower() for word in spelled]
    command = _command(words)
    tables = _parsed_tables(text) if command == "SELECT" or command in CHANGES else None
    if tables is None:
        tables = _tables_after_keywords(spelled) if command not in ("SHOW", "CREATE", "DROP", "CALL") else []
    autocommit = _AUTOCOMMIT.search(text) if command == "SET" else None
    return Statement(
        command,
        tables=list(dict.fromkeys(tables)),
        calls=list(dict.fromkeys(name.strip("`") for name, after in pairwise(words) if after == "(")),
        writes=command in _WRITES,
        counted=command in CHANGES,
        locks=command in ("LOCK", "TRUNCATE") or not _LOCKING.isdisjoint(pairwise(words)),
        names=frozenset(word.strip("`") for word in (*words, *spelled) if _is_name(word)),
        assigned=sql.assigned_columns(words),
        autocommit=autocommit[1].lower() not in ("0", "off", "false") if autocommit else None,
    )


def _is_name(word: str) -> bool:
    return word[0] in "`_" or word[0].isalpha()


def _tables_after_keywords(words: list[str]) -> list[str]:
    tables = []
    for at, (keyword, name) in enumerate(pairwise(words)):
        if keyword.lower() in _BEFORE_TABLE and name.lower() not in _BEFORE_TABLE and _is_name(name):
            has_schema = at + 3 < len(words) and words[at + 2] == "."
            tables.append((words[at + 3] if has_schema else name).strip("`"))
    return tables


def _parsed_tables(text: str) -> list[str] | None:
    """Return the tables that a statement changes, or else those that it reads. Return None if sqlglot cannot tell."""
    if len(text) > sql.CACHED_LENGTH_MAX or text.lower().startswith(("set", "table")):
        return None
    try:
        tree = sqlglot.parse_one(re.sub(r"(?i)^replace", "INSERT", _MODIFIER.sub("", text)), read=MySQL)
    except Exception:  # sqlglot's function builders expect literals, and may raise anything for a placeholder.
        return None
    if not isinstance(tree, exp.Insert | exp.Update | exp.Delete):
        others = {"", "dual", "DUAL", *(query.alias for query in tree.find_all(exp.CTE))}
        read = [table.name for table in tree.find_all(exp.Table) if not isinstance(table.parent, exp.Into | exp.Lock)]
        return [name for name in read if name not in others]
    if not tree.this:
        return None
    aliases = {table.alias: table.name for table in tree.find_all(exp.Table) if table.alias}
    targets = [table.name for table in tree.args.get("tables") or tree.this.find_all(exp.Table)]
    if isinstance(tree, exp.Update):
        columns = [assignment.find(exp.Column) for assignment in tree.expressions]
        owners = [column.table if column else "" for column in columns]
        targets = owners if owners and all(owners) else targets
    return [aliases.get(name, name) for name in targets]
