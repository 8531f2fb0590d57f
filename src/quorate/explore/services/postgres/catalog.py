"""The queries of PostgreSQL's system catalogs. Objects with an OID below 16384 belong to PostgreSQL itself."""

from typing import Final

from quorate.explore.services.schema import OWN_SCHEMA
from quorate.explore.services.store import DECISION_LOG

_USER_SCHEMA: Final = "nspname !~ '^pg_' AND nspname <> 'information_schema'"
_IS_USER_ROUTINE: Final = "oid >= 16384 AND prolang > 13 AND proname <> 'pg_notify'"
"""Leaves out the routines in C, and the search's replacement for ``pg_notify``."""
_CLASSES: Final = "pg_class class JOIN pg_namespace namespace ON namespace.oid = relnamespace"

OTHER_DATABASES: Final = """
    SELECT datname::text FROM pg_database
    WHERE datallowconn AND NOT datistemplate AND datname <> current_database() ORDER BY 1
"""
_WITH_OID: Final = "class proc type namespace trigger constraint rewrite policy enum attrdef extension"
VERSION: Final = "SELECT concat_ws(' ', (SELECT count(*) FROM pg_roles), {})".format(
    ", ".join(
        f"(SELECT count(*) || ':' || sum(xmin::text::bigint) FROM {rows})"
        for rows in (
            *(f"pg_{name} WHERE oid >= 16384" for name in _WITH_OID.split()),
            "pg_attribute WHERE attrelid >= 16384",
            "pg_db_role_setting",
        )
    )
)
"""Changes whenever a definition changes, and is much faster than ``TABLES`` and ``SCHEMA``."""

TABLES: Final = f"""
    SELECT nspname::text, relname::text, class.oid, relkind = 'm', relispopulated,
        (
            SELECT coalesce(json_agg(json_build_array(
                attname, format_type(atttypid, atttypmod), attgenerated <> '',
                EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisprimary AND attnum = ANY(indkey))
            ) ORDER BY attnum), '[]')
            FROM pg_attribute WHERE attrelid = class.oid AND attnum > 0 AND NOT attisdropped
        ),
        EXISTS (SELECT FROM pg_constraint WHERE conrelid = class.oid AND contype = 'c' AND NOT convalidated),
        EXISTS (
            SELECT FROM pg_trigger WHERE tgrelid = class.oid AND tgenabled IN ('A', 'R') AND tgname <> '{OWN_SCHEMA}'
            UNION ALL SELECT FROM pg_rewrite WHERE ev_class = class.oid AND ev_enabled IN ('A', 'R')
        ),
        CASE WHEN relkind = 'm' THEN class.xmin::text ELSE (
            SELECT relfilenode || ' ' || xmin FROM pg_trigger
            WHERE tgrelid = class.oid AND tgname = '{OWN_SCHEMA}' AND tgenabled = 'A'
        ) END
    FROM {_CLASSES}
    WHERE relkind IN ('r', 'm') AND {_USER_SCHEMA} AND relname NOT IN {DECISION_LOG}
        OR class.oid IN ('pg_largeobject'::regclass, 'pg_largeobject_metadata'::regclass)
            AND has_table_privilege('pg_largeobject', 'SELECT')
    ORDER BY nspname, relname
"""
"""Lists everything that stores the application's rows, with the fields of ``tables.Relation``."""

UNREADABLE: Final = """
    SELECT relname::text, 'the foreign table ' || relname FROM pg_class WHERE relkind = 'f'
    UNION ALL SELECT proname::text, 'large objects' FROM pg_proc
    WHERE proname >= 'lo' AND proname < 'lp' AND proname ~ '^lo(_|write)' AND oid < 16384
        AND NOT has_table_privilege('pg_largeobject', 'SELECT')
"""
"""Lists the tables and functions whose data the search cannot read, each with a description of that data."""

SCHEMA: Final = f"""
    WITH relations AS (
        SELECT class.*, format('%I.%I', nspname, relname) AS name, CASE relkind
            WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'S' THEN 'sequence' WHEN 'c' THEN 'type'
            WHEN 'i' THEN 'index' WHEN 'I' THEN 'index' WHEN 'f' THEN 'foreign table' ELSE 'table' END AS kind
        FROM {_CLASSES} WHERE {_USER_SCHEMA} AND relname NOT IN {DECISION_LOG}
    ), objects (rank, catalog, id, kind, name, definition, relation) AS (
        SELECT 1, 'pg_class', oid, kind, name, concat_ws(
            ' ', relowner, relacl, relrowsecurity, pg_get_expr(relpartbound, oid), pg_get_indexdef(oid)
        ), (SELECT indrelid FROM pg_index WHERE indexrelid = relations.oid) FROM relations
        UNION ALL SELECT 2, 'pg_trigger', oid, 'trigger', quote_ident(tgname),
            pg_get_triggerdef(oid) || tgenabled::text, tgrelid
            FROM pg_trigger WHERE NOT tgisinternal AND tgname <> '{OWN_SCHEMA}'
        UNION ALL SELECT 2, 'pg_policy', oid, 'policy', quote_ident(polname),
            concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)), polrelid FROM pg_policy
        UNION ALL SELECT 2, 'pg_rewrite', 0, 'rule', quote_ident(rulename), pg_get_ruledef(oid), ev_class
            FROM pg_rewrite WHERE oid >= 16384
        UNION ALL SELECT 2, 'pg_constraint', oid, 'constraint', quote_ident(conname), pg_get_constraintdef(oid),
            conrelid FROM pg_constraint WHERE oid >= 16384 AND conrelid <> 0 AND conislocal AND contype <> 't'
        UNION ALL SELECT 3, 'pg_class', 0, 'column', quote_ident(attname),
            concat_ws(' ', format_type(atttypid, atttypmod), attnotnull, pg_get_expr(adbin, adrelid)), attrelid
            FROM pg_attribute JOIN relations ON relations.oid = attrelid AND kind = 'table'
                LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
            WHERE attnum > 0 AND NOT attisdropped AND attislocal
        UNION ALL SELECT 4, 'pg_proc', pg_proc.oid, 'routine', pg_proc.oid::regprocedure::text, md5(prosrc), NULL
            FROM pg_proc JOIN pg_namespace ON pg_namespace.oid = pronamespace
            WHERE pg_proc.oid >= 16384 AND {_USER_SCHEMA}
        UNION ALL SELECT 4, 'pg_type', oid, 'type', oid::regtype::text,
            ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = pg_type.oid ORDER BY enumsortorder)::text, NULL
            FROM pg_type WHERE oid >= 16384 AND typtype IN ('d', 'e', 'r')
        UNION ALL SELECT 5, 'pg_extension', oid, 'extension', quote_ident(extname), extversion, NULL FROM pg_extension
        UNION ALL SELECT 6, 'pg_namespace', oid, 'schema', quote_ident(nspname), '', NULL FROM pg_namespace
            WHERE {_USER_SCHEMA}
        UNION ALL SELECT 7, 'pg_authid', oid, 'role', quote_ident(rolname), '', NULL FROM pg_roles
            WHERE oid >= 16384 AND NOT rolsuper
        UNION ALL SELECT 8, 'pg_authid', 0, 'settings', 'of the roles and databases',
            ARRAY(SELECT settings::text FROM pg_db_role_setting settings ORDER BY 1)::text, NULL
    )
    SELECT concat(objects.kind, ' ', objects.name, ' on ' || parent.name), definition,
        CASE
            WHEN objects.kind IN ('constraint', 'column') THEN format(
                'ALTER TABLE IF EXISTS %s DROP %s IF EXISTS %s CASCADE', parent.name, objects.kind, objects.name
            )
            WHEN objects.kind = 'role' THEN format('DROP OWNED BY %1$s; DROP ROLE %1$s', objects.name)
            ELSE concat(
                'DROP ', objects.kind, ' IF EXISTS ', objects.name, CASE rank WHEN 2 THEN ' ON ' || parent.name END,
                ' CASCADE'
            )
        END,
        concat(parent.kind || ' ', parent.name)
    FROM objects LEFT JOIN relations parent ON parent.oid = relation
    WHERE (relation IS NULL OR parent.oid IS NOT NULL) AND NOT EXISTS (
        SELECT FROM pg_depend WHERE deptype = 'e' AND classid = 'pg_class'::regclass AND objid = relation
        UNION ALL SELECT FROM pg_depend
        WHERE classid = catalog::regclass AND objid = id AND deptype IN ('e', 'i', 'P') AND refobjid <> id
    )
    ORDER BY rank, 1
"""
"""Lists the application's objects, with the fields of ``SchemaObject``.

It leaves out the parts of extensions and of other objects, and the superusers, which the gateway creates at a login.
"""

INDIRECT: Final = f"""
    SELECT relname::text, relkind = 'v' OR relispartition OR relrowsecurity,
        relhasrules OR relispartition OR EXISTS (
            SELECT FROM pg_trigger WHERE tgrelid = class.oid AND NOT tgisinternal AND tgname <> '{OWN_SCHEMA}'
        )
    FROM pg_class class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v')
    UNION ALL SELECT relname::text, true, true FROM pg_inherits JOIN pg_class ON oid IN (inhrelid, inhparent)
    WHERE relkind = 'r' AND NOT relispartition
    UNION ALL SELECT proname::text, true, false FROM pg_proc
    WHERE {_IS_USER_ROUTINE} AND provolatile <> 'i' OR proname IN ('lo_get', 'loread', 'lo_export')
"""
"""The relations and functions, and whether reading or writing each may reach other tables."""
COLUMNS: Final = f"""
    SELECT concat_ws(' ', relname, attname, format_type(atttypid, NULL), attnotnull)
    FROM {_CLASSES} JOIN pg_attribute ON class.oid = attrelid
    WHERE class.oid >= 16384 AND relkind = 'r' AND relpersistence <> 't' AND attnum > 0 AND NOT attisdropped
        AND {_USER_SCHEMA}
"""
FOREIGN_KEYS: Final = """
    SELECT child.relname::text, parent.relname::text, confdeltype NOT IN ('a', 'r'), ARRAY(
        SELECT lower(attname) FROM pg_attribute
        WHERE attrelid = confrelid AND attnum = ANY(confkey) AND confupdtype NOT IN ('a', 'r')
    )
    FROM pg_constraint JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid
"""
UNIQUE: Final = """
    SELECT relname::text, attname::text
    FROM pg_index JOIN pg_class class ON class.oid = indrelid
        JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE class.oid >= 16384 AND indisunique AND indnkeyatts = 1
"""
NOTIFIERS: Final = f"""
    SELECT * FROM (
        SELECT proname::text, CASE prosrc WHEN '' THEN pg_get_functiondef(oid) ELSE prosrc END AS source,
            prorettype IN ('trigger'::regtype, 'event_trigger'::regtype), prosrc = ''
        FROM pg_proc WHERE {_IS_USER_ROUTINE}
        UNION ALL SELECT ev_class::regclass::text, pg_get_ruledef(oid), true, true FROM pg_rewrite WHERE oid >= 16384
    ) notifiers WHERE source ~* 'notify'
"""
"""Lists the routines and rules that may send notifications.

Each has its name, its source, whether it acts like a trigger, and whether its calls were resolved at its creation.
"""
