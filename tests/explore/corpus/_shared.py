"""What the programs share: a database connection, an outgoing call and a small web server."""

import os
import sys
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

FIXED = os.environ.get("FIXED") == "1"


def database():
    """Return a new connection. Its `with` block is one transaction."""
    import psycopg

    return psycopg.connect(os.environ["DATABASE_URL"])


def post(path, key):
    """Call another company's API, which ignores a call whose key it has seen. Raises OSError."""
    connection = HTTPConnection(urlsplit(os.environ["HTTP_URL"]).netloc)
    connection.request("POST", path, headers={"Idempotency-Key": str(key)})
    if (status := connection.getresponse().status) != 200:
        raise OSError(f"{path} returned {status}")


def serve(*functions):
    """Serve `POST /function/argument` on the port in the last argument. A function may return a status."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            name, *arguments = self.path[1:].split("/")
            self.send_response({one.__name__: one for one in functions}[name](*arguments) or 200)
            self.end_headers()

    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[-1])), Handler).serve_forever()
