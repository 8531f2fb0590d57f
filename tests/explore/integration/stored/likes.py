"""The application of the stored recording. Two concurrent requests can lose a like."""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        post = int(self.path.split("/")[2])
        with psycopg.connect(os.environ["DATABASE_URL"]) as db:
            [(likes,)] = db.execute("select likes from posts where id = %s", [post]).fetchall()
            db.execute("update posts set likes = %s where id = %s", [likes + 1, post])
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
