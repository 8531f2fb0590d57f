"""Bug: a ban is read from a replica that is only just behind, as the last query of a transaction with one snapshot."""

import os

import psycopg
from _shared import FIXED, database, serve


def ban(user):
    with database() as db:
        db.autocommit = True
        db.execute("INSERT INTO bans VALUES (%s)", [user])


def post(user):
    with psycopg.connect(os.environ["DATABASE_URL" if FIXED else "REPLICA_URL"]) as replica:
        replica.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        replica.execute("SELECT * FROM forums").fetchall()
        if replica.execute("SELECT now() - pg_last_xact_replay_timestamp() > '30 seconds'").fetchone()[0]:
            return 503
        banned = replica.execute("SELECT 1 FROM bans WHERE name = %s", [user]).fetchone()
    with database() as db:
        db.execute("INSERT INTO posts VALUES (%s, %s)", [user, bool(banned)])
    return 200


serve(ban, post)
