"""Bug: a slow reader stores the old price in the cache after the writer has invalidated it.

Exposed by: pausing the reader after its SELECT while the writer runs.
Fix: the reader locks the row until it has stored the price, so the writer has to wait, and invalidates afterwards.
"""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from _shared import FIXED, database
from redis import Redis

cache = Redis.from_url(os.environ["REDIS_URL"])


def price():
    if cached := cache.get("price"):
        return int(cached)
    with database() as db:
        lock = " FOR SHARE" if FIXED else ""
        [value] = db.execute(f"SELECT price FROM items{lock}").fetchone()
        cache.set("price", value, ex=3600)
    return value


def reprice(value):
    with database() as db:
        db.execute("UPDATE items SET price = %s", [value])
    cache.delete("price")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond({"price": price()})

    def do_POST(self):
        reprice(20)
        self.respond({})

    def respond(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
