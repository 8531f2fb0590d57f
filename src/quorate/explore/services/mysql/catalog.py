"""Reads the definitions of a MySQL or MariaDB server from ``information_schema``."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from pymysql.converters import escape_string

from quorate.explore.common.footprints import Catalog, ForeignKey
from quorate.explore.services.mysql.connection import Connection
from quorate.explore.services.mysql.tables import MySqlColumn, MySqlTable, quoted
from quorate.explore.services.schema import OWN_SCHEMA, Schema, SchemaObject
from quorate.explore.services.store import DECISION_LOG

_USER_SCHEMAS: Final = f"NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema', '{OWN_SCHEMA}')"
_IS_OWN_TRIGGER: Final = f"LEFT(trigger_name, {len(OWN_SCHEMA)}) = '{OWN_SCHEMA}'"
_COUNTERS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name REGEXP '^Com_(create|alter|drop|rename|truncate|grant|revoke)'"
)
"""Counts the statements that have changed a definition. That is much faster than reading the definitions."""
_UNLOGGED_WRITES: Final = ("Com_truncate", "Com_alter_table", "Com_rename_table")
_TABLES: Final = f"""
    SELECT table_schema, table_name, table_type, engine FROM information_schema.tables
    WHERE table_schema {{}} AND table_name NOT IN {DECISION_LOG}
"""
_COLUMNS: Final = """
    SELECT table_schema, table_name, column_name, data_type, column_key = 'PRI',
        coalesce(generation_expression, '') <> '', extra LIKE '%auto_increment%'
    FROM information_schema.columns WHERE table_schema {} ORDER BY ordinal_position
"""
_TRIGGERS: Final = f"""
    SELECT trigger_schema, trigger_name, event_object_table, {_IS_OWN_TRIGGER}, event_manipulation, action_statement
    FROM information_schema.triggers WHERE event_object_schema {{}} ORDER BY action_order
"""
_VIEWS: Final = "SELECT table_schema, table_name, view_definition FROM information_schema.views WHERE table_schema {}"
_PROGRAMS: Final = """
    SELECT routine_schema, routine_name, lower(routine_type), routine_definition FROM information_schema.routines
    WHERE routine_schema {0}
    UNION ALL SELECT event_schema, event_name, 'event', event_definition FROM information_schema.events
    WHERE event_schema {0}
"""
_INDEXES: Final = """
    SELECT table_schema, table_name, index_name, GROUP_CONCAT(column_name, non_unique ORDER BY seq_in_index)
    FROM information_schema.statistics WHERE table_schema {} GROUP BY 1, 2, 3
"""
_CONSTRAINTS: Final = """
    SELECT table_schema, table_name, constraint_name, constraint_type FROM information_schema.table_constraints
    WHERE table_schema {} AND constraint_type IN ('FOREIGN KEY', 'CHECK')
"""
_PARTITIONS: Final = """
    SELECT table_schema, table_name, GROUP_CONCAT(partition_name ORDER BY partition_name)
    FROM information_schema.partitions WHERE table_schema {} AND partition_name IS NOT NULL GROUP BY 1, 2
"""
_ACCOUNTS: Final = "SELECT user, host FROM mysql.user WHERE LEFT(user, 8) <> 'quorate_' AND host <> ''"
"""Leaves out the account that the gateway creates at the first login, and MariaDB's roles."""
_FOREIGN_KEYS: Final = """
    SELECT constraint_schema, rules.table_name, referenced_table_schema, rules.referenced_table_name,
        delete_rule NOT IN ('RESTRICT', 'NO ACTION'),
        IF(update_rule IN ('RESTRICT', 'NO ACTION'), NULL, lower(referenced_column_name))
    FROM information_schema.referential_constraints AS rules
        JOIN information_schema.key_column_usage USING (constraint_schema, constraint_name)
    WHERE constraint_schema {} AND referenced_column_name IS NOT NULL
"""
"""Lists each column of each foreign key."""
_UNIQUE: Final = """
    SELECT table_name, column_name FROM information_schema.columns WHERE table_schema {} AND column_key = 'UNI'
"""
_NONTRANSACTIONAL: Final = ("MyISAM", "MRG_MyISAM", "Aria", "MEMORY", "CSV")


class Definitions:
    """The definitions in all databases of the application, or with ``only_named`` in ``database`` alone.

    They are cached, so call ``refresh`` first.
    """

    def __init__(self, connection: Connection, database: str, *, only_named: bool) -> None:
        self._connection = connection
        self._database = database
        self._schemas = f"= '{escape_string(database)}'" if only_named else _USER_SCHEMAS
        self._counters: dict[str, str] = {}
        self._results: dict[str, Sequence[tuple[Any, ...]]] = {}
        self._tables: list[MySqlTable] | None = None
        self._schema: Schema | None = None

    def refresh(self) -> None:
        counters = dict(self._connection.execute(_COUNTERS))
        if counters != self._counters:
            self.forget()
            self._counters = counters

    def forget(self) -> None:
        self._counters, self._results, self._tables, self._schema = {}, {}, None, None

    def skip_own_changes(self) -> None:
        """Keep the cache after the store has dropped and created the same triggers."""
        counters = dict(self._connection.execute(_COUNTERS))
        self._counters |= {name: count for name, count in counters.items() if name.endswith("_trigger")}

    def _list(self, query: str) -> Sequence[tuple[Any, ...]]:
        if query not in self._results:
            self._results[query] = self._connection.execute(query.format(self._schemas))
        return self._results[query]

    @property
    def unlogged_writes(self) -> tuple[str, ...]:
        """The counts of the statements that can change rows without firing a trigger."""
        return tuple(self._counters[name] for name in _UNLOGGED_WRITES)

    @property
    def tables(self) -> list[MySqlTable]:
        if self._tables is None:
            columns = defaultdict(list)
            for schema, name, *column in self._list(_COLUMNS):
                columns[schema, name].append(MySqlColumn(*column))
            self._tables = [
                MySqlTable(schema, name, self._resource(schema, name), kind, engine, tuple(columns[schema, name]))
                for schema, name, kind, engine in sorted(self._list(_TABLES))
                if (schema, name) in columns
            ]
        return self._tables

    def _resource(self, schema: str, name: str) -> str:
        return name if schema == self._database else f"{schema}.{name}"

    def restore_triggers(self, table: MySqlTable) -> list[tuple[str, str]]:
        """Return the schema and the name of each trigger that a restore of a table would fire, in their order."""
        return [
            (schema, name)
            for schema, name, owner, _, event, _ in self._list(_TRIGGERS)
            if (schema, owner) == (table.schema, table.name) and event != "UPDATE"
        ]

    @property
    def own_triggers(self) -> set[tuple[str, str]]:
        """The schema and the name of each of the search's triggers."""
        return {(schema, name) for schema, name, _, is_own, *_ in self._list(_TRIGGERS) if is_own}

    def cascade_sources(self, table: MySqlTable) -> dict[MySqlTable, set[str]]:
        """Return the tables whose deletions or updates can cascade to a table, each with the columns that do."""
        by_name = {(each.schema, each.name): each for each in self.tables}
        sources: dict[MySqlTable, set[str]] = {}
        waiting = [table]
        while waiting:
            child = waiting.pop()
            for schema, name, parent_schema, parent_name, cascades, followed in self._list(_FOREIGN_KEYS):
                parent = by_name.get((parent_schema, parent_name))
                if (schema, name) == (child.schema, child.name) and parent and (cascades or followed):
                    waiting += [] if parent in sources else [parent]
                    sources.setdefault(parent, set()).update([followed] if followed else ())
        return sources

    @property
    def catalog(self) -> Catalog:
        views = {name for _, name, _ in self._list(_VIEWS)}
        return Catalog(
            indirect_readers=frozenset(views | {name for _, name, kind, _ in self._list(_PROGRAMS) if kind != "event"}),
            indirect_writers=frozenset(views | {row[2] for row in self._list(_TRIGGERS) if not row[3]}),
            foreign_keys=tuple(
                ForeignKey(child, parent, bool(cascades), frozenset([followed] if followed else ()))
                for _, child, _, parent, cascades, followed in self._list(_FOREIGN_KEYS)
            ),
            nontransactional=frozenset(table.name for table in self.tables if table.engine in _NONTRANSACTIONAL),
            columns=frozenset(" ".join(row[1:4]) for row in self._list(_COLUMNS)),
            unique=frozenset((table, name) for table, name in self._list(_UNIQUE)),
        )

    @property
    def schema(self) -> Schema:
        if self._schema is None:
            self._schema = self._read_schema()
        return self._schema

    def _read_schema(self) -> Schema:
        objects: dict[str, SchemaObject] = {}
        tables = {(table.schema, table.name): table for table in self.tables if table.type != "VIEW"}

        def add(kind: str, schema: str, name: str, definition: str, parent: str = "") -> None:
            removal = f"DROP {kind} IF EXISTS {quoted(schema)}.{quoted(name)}"
            objects[f"{kind} {schema}.{name}"] = SchemaObject(definition, removal, parent)

        def add_part(kind: str, schema: str, owner: str, name: str, definition: str) -> None:
            if table := tables.get((schema, owner)):
                removal = f"ALTER TABLE {table.identifier} DROP {kind} {quoted(name)}"
                parent = f"table {schema}.{owner}"
                objects[f"{kind} {name} on {schema}.{owner}"] = SchemaObject(definition, removal, parent)

        for schema, name, owner, is_own, _, statement in self._list(_TRIGGERS):
            if not is_own:
                add("trigger", schema, name, (statement or "").rstrip(";"), f"table {schema}.{owner}")
        for schema, name, definition in self._list(_VIEWS):
            add("view", schema, name, definition)
        for schema, name, kind, definition in self._list(_PROGRAMS):
            add(kind, schema, name, definition)
        for schema, owner, name, kind in self._list(_CONSTRAINTS):
            add_part("constraint", schema, owner, name, kind)
        for schema, owner, name, definition in self._list(_INDEXES):
            add_part("index", schema, owner, name, definition)
        partitions = {(schema, name): names for schema, name, names in self._list(_PARTITIONS)}
        for (schema, name), table in tables.items():
            add("table", schema, name, f"{table.engine} {partitions.get((schema, name))}")
            for column in table.columns:
                add_part("column", schema, name, column.name, column.type)
        for user, host in self._list(_ACCOUNTS):
            account = f"{quoted(user)}@{quoted(host)}"
            grants = sorted(self._connection.execute(f"SHOW GRANTS FOR {account}"))
            objects[f"account {user}@{host}"] = SchemaObject(str(grants), f"DROP USER {account}", "")
        return objects
