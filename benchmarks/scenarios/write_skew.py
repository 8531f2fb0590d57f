"""An application with write skew: each of two doctors sees that the other is on call, and leaves."""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


def leave(doctor: str) -> bool:
    with psycopg.connect(os.environ["DATABASE_URL"]) as database:
        if len(database.execute("SELECT name FROM doctors WHERE on_call").fetchall()) < 2:
            return False
        database.execute("UPDATE doctors SET on_call = false WHERE name = %s", [doctor])
    return True


class Handler(BaseHTTPRequestHandler):
    """Serves ``POST /leave/DOCTOR``."""

    def do_POST(self) -> None:
        try:
            self.send_response(200 if leave(self.path.removeprefix("/leave/")) else 409)
        except psycopg.Error:
            self.send_response(500)
        self.end_headers()


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
