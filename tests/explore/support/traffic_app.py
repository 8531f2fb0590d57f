"""A notes service on Redis, with logins and forms, and its API tests. Saving a note loses a concurrent update.

Arguments: ``serve PORT``, ``work`` or ``test [PATH …]``. Without $SECRET, each process generates its own.
"""

import hmac
import json
import os
import secrets
import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.request import Request, urlopen

SECRET = os.environ.get("SECRET") or secrets.token_hex()
FORM = '<form method="post" action="{}"><input name="csrf" value="{}"><button id="{}">Go</button></form>'


def connect() -> Any:
    import redis

    return redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def sign(text: str) -> str:
    return hmac.new(SECRET.encode(), text.encode(), "sha256").hexdigest()


class Handler(BaseHTTPRequestHandler):
    database: Any

    def respond(self, status: int, page: str = "", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": "text/html", **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(page.encode())

    def user(self) -> str | None:
        name, _, signature = self.headers.get("Cookie", "").removeprefix("login=").partition(".")
        return name if signature == sign(name) else None

    def do_GET(self) -> None:
        user = self.user()
        paths = [f"/notes/{user}/star", f"/notes/{user}/pin"] if user else ["/users"]
        self.respond(200, "".join(FORM.format(path, sign(f"form {user}"), path.rpartition("/")[2]) for path in paths))

    def do_POST(self) -> None:
        form, user = self.rfile.read(int(self.headers["Content-Length"])).decode(), self.user()
        match self.path.split("/")[1:]:
            case ["users"]:
                user = str(self.database.incr("users"))
                self.respond(200, sign(f"form {user}"), Set_Cookie=f"login={user}.{sign(user)}")
            case ["itself"]:
                post("/users")
                self.respond(200)
            case ["file"]:
                with open("own-data.txt", "a") as file:
                    file.write("x")
                self.respond(200, str(self.database.get("users")) if os.environ.get("READS") else "")
            case ["sqlite"]:
                with closing(sqlite3.connect("own.sqlite3")) as own, own:
                    own.execute("create table if not exists notes (text)")
                    own.execute("insert into notes values ('a')")
                self.respond(200, str(self.database.incr("cache")))
            case ["visits"]:
                self.database.lpush("jobs", "visit")
                self.respond(202)
            case ["notes", owner, flag] if owner == user and form == f"csrf={sign(f'form {user}')}":
                note = json.loads(self.database.get(f"note:{user}") or "{}")
                self.database.set(f"note:{user}", json.dumps(note | {flag: True}))
                self.respond(303, Location="/")
            case _:
                self.respond(303, Location="/login")


def post(path: str, form: str = "", cookie: str = "") -> tuple[str, str]:
    with urlopen(Request(os.environ["WEB"] + path, form.encode(), {"Cookie": cookie})) as response:
        return response.read().decode(), response.headers.get("Set-Cookie", "")


def test(*paths: str) -> None:
    """Send some requests, or else run two tests, each with its own user."""
    for path in paths:
        post(path)
    for number, flag in enumerate(() if paths else ("star", "pin"), 1):
        token, cookie = post("/users")
        post(f"/notes/{number}/{flag}", f"csrf={token}", cookie)


def serve(port: str) -> None:
    Handler.database = connect()
    ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()


def migrate() -> None:
    connect().setnx("version", 1)


def work() -> None:
    database = connect()
    while True:
        if database.brpop("jobs", 1):
            database.incr("visits")


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
