"""A notes service with logins, and two bugs that no one has to guess.

Bugs: renaming and starring each save the whole row, so one undoes the other. A tag can be created twice.
Exposed by: the traffic of notes_test.py, in which each test has its own user and note, and nothing is concurrent.
Fix: write only the column that changes; a unique index with ON CONFLICT.
"""

import json
import os
import secrets
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg

FIXED = os.environ.get("FIXED") == "1"
SCHEMA = f"""
CREATE TABLE users (id serial PRIMARY KEY, name text UNIQUE, token text);
CREATE TABLE notes (id serial PRIMARY KEY, owner int REFERENCES users, title text, starred bool);
CREATE TABLE tags (id serial PRIMARY KEY, owner int REFERENCES users, name text{", UNIQUE (owner, name)" * FIXED});
"""


def edit(db, user, note, column, value):
    row = db.execute("SELECT title, starred FROM notes WHERE id = %s AND owner = %s", [note, user]).fetchone()
    if row is None:
        return 404, {}
    columns = {column: value} if FIXED else {"title": row[0], "starred": row[1], column: value}
    assignments = ", ".join(f"{name} = %s" for name in columns)
    db.execute(f"UPDATE notes SET {assignments} WHERE id = %s", [*columns.values(), note])
    return 200, {}


def handle(db, method, path, cookie, body):
    if path == ["users"]:
        token = secrets.token_hex(16)
        insert = "INSERT INTO users (name, token) VALUES (%s, %s) ON CONFLICT DO NOTHING"
        return (201, {"token": token}) if db.execute(insert, [body["name"], token]).rowcount else (409, {})
    [user] = db.execute("SELECT id FROM users WHERE token = %s", [cookie.removeprefix("login=")]).fetchone() or [None]
    if user is None:
        return 401, {}
    match method, path:
        case "POST", ["notes"]:
            insert = "INSERT INTO notes (owner, title, starred) VALUES (%s, %s, false) RETURNING id"
            return 201, {"id": db.execute(insert, [user, body["title"]]).fetchone()[0]}
        case "GET", ["notes"]:
            return 200, db.execute("SELECT title, starred FROM notes WHERE owner = %s ORDER BY id", [user]).fetchall()
        case "PUT", ["notes", note, "title"]:
            return edit(db, user, note, "title", body["title"])
        case "PUT", ["notes", note, "star"]:
            return edit(db, user, note, "starred", True)
        case "PUT", ["tags", name]:
            if not db.execute("SELECT 1 FROM tags WHERE owner = %s AND name = %s", [user, name]).fetchone():
                db.execute("INSERT INTO tags (owner, name) VALUES (%s, %s) ON CONFLICT DO NOTHING", [user, name])
            return 200, {}
    return 404, {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        try:
            with psycopg.connect(os.environ["DATABASE_URL"]) as db:
                status, result = handle(
                    db, self.command, self.path[1:].split("/"), self.headers.get("Cookie", ""), body
                )
        except psycopg.Error:
            status, result = 500, {}
        content = json.dumps(result).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST


if sys.argv[1] == "schema":
    print(SCHEMA)
else:
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
