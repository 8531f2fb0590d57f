"""Bug: two requests both add a vote to the count that they read. The login is correct, and works as Django's does.

Exposed by: pausing one UPDATE while the same request runs again.
Fix: let the database add.
Hard because: a failed login of the twin leaves an empty session, whose key nobody has received. Seen in Turkle 2.3.
"""

import secrets

from _web import FIXED, database, serve


def login(name):
    key = secrets.token_hex(16)
    with database(autocommit=True) as db:
        db.execute("INSERT INTO sessions VALUES (%s, '', now() + interval '14 days')", [key])
        db.execute("UPDATE users SET last_login = now() WHERE name = %s", [name])
        db.execute("UPDATE sessions SET data = %s WHERE key = %s", [name, key])
    return 200, {"session": key}


def vote():
    with database() as db:
        [votes] = db.execute("SELECT votes FROM poll").fetchone()
        db.execute("UPDATE poll SET votes = votes + 1" if FIXED else f"UPDATE poll SET votes = {votes + 1}")
    return 200, {}


serve(login, vote)
